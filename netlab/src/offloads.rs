//! Checksum and segmentation offloads: work that the sender of a frame leaves to its receiver.
//! Virtual interfaces use them by default, which is what makes them fast (ethtool(8), `--features`).

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

/// Names of the features of an interface (`ETH_SS_FEATURES`, linux/ethtool.h).
const FEATURES: u32 = 4;
/// Length of a feature's name, padded with zeros (`ETH_GSTRING_LEN`).
const NAME: usize = 32;
/// `ETHTOOL_GSSET_INFO`.
const GET_COUNT: u32 = 0x37;
/// `ETHTOOL_GSTRINGS`.
const GET_NAMES: u32 = 0x1b;
/// `ETHTOOL_SFEATURES`.
const SET_FEATURES: u32 = 0x3b;

nix::ioctl_readwrite_bad!(
    /// Asks for or changes properties of an interface.
    ethtool,
    libc::SIOCETHTOOL,
    libc::ifreq
);

/// The offloads that a sender uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Offloads {
    /// All that the kernel supports: the default of new interfaces.
    All,
    /// Checksums and TCP segmentation, which the [header](crate::frames::OFFLOAD_HEADER) can describe on all kernels.
    Tcp,
    /// None: frames are segmented and have their checksums.
    None,
}

impl Offloads {
    /// Returns whether the feature `name` should be on; `None` to leave it unchanged.
    fn wants(self, name: &str) -> Option<bool> {
        match name {
            "tx-checksum-ip-generic"
            | "tx-generic-segmentation"
            | "tx-tcp-segmentation"
            | "tx-tcp-ecn-segmentation"
            | "tx-tcp6-segmentation" => Some(self != Offloads::None),
            "tx-gso-list" => Some(self == Offloads::All),
            _ if name.ends_with("-segmentation") => Some(self == Offloads::All),
            _ => None,
        }
    }
}

/// An interface whose transmit offloads can be set.
pub(crate) struct Interface {
    name: CString,
    socket: OwnedFd,
}

impl Interface {
    /// Finds an interface of this thread's namespace. Its offloads can be set from any thread.
    pub(crate) fn open(interface: &str) -> io::Result<Interface> {
        let socket = socket(AddressFamily::Inet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
        Ok(Interface { name: CString::new(interface)?, socket })
    }

    /// Sets the transmit offloads of the interface.
    pub(crate) fn set_offloads(&self, offloads: Offloads) -> io::Result<()> {
        let mut count = words(&[GET_COUNT, 0, 1 << FEATURES, 0, 0]);
        self.ioctl(&mut count)?;
        let count = count.last_chunk().map_or(0, |bytes| u32::from_ne_bytes(*bytes));
        let mut names = words(&[GET_NAMES, FEATURES, count]);
        let header = names.len();
        names.resize(header + count as usize * NAME, 0);
        self.ioctl(&mut names)?;
        // Blocks of 32 features: which of them are to change, and their new values.
        let mut blocks = vec![[0_u32; 2]; (count as usize).div_ceil(32)];
        for (number, name) in names.split_off(header).as_chunks::<NAME>().0.iter().enumerate() {
            let name = String::from_utf8_lossy(name);
            if let Some(on) = offloads.wants(name.trim_end_matches('\0'))
                && let Some([change, value]) = blocks.get_mut(number / 32)
            {
                *change |= 1 << (number % 32);
                *value |= u32::from(on) << (number % 32);
            }
        }
        let size = u32::try_from(blocks.len()).unwrap_or_default();
        let mut request = words(&[SET_FEATURES, size]);
        request.extend(words(blocks.as_flattened()));
        self.ioctl(&mut request)
    }

    /// Makes an ethtool request. The kernel reads `data` and writes the answer there, which is never longer.
    #[expect(unsafe_code, reason = "there is no safe wrapper for this ioctl")]
    fn ioctl(&self, data: &mut [u8]) -> io::Result<()> {
        // SAFETY: all bytes zero is a valid `ifreq`, which has integers, arrays and pointers only.
        let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
        for (to, from) in request.ifr_name.iter_mut().zip(self.name.as_bytes()).take(libc::IFNAMSIZ - 1) {
            *to = std::ffi::c_char::from_ne_bytes([*from]);
        }
        request.ifr_ifru.ifru_data = data.as_mut_ptr().cast();
        // SAFETY: the kernel reads and writes `request` and `data`, which live until the call returns. How much it
        // writes follows from the counts in `data`, for which there is room.
        unsafe { ethtool(self.socket.as_raw_fd(), &raw mut request) }?;
        Ok(())
    }
}

fn words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_ne_bytes()).collect()
}
