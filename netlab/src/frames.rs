//! Raw frames of a network interface: packet sockets (packet(7)).
//!
//! VLAN tags do not pass: the kernel strips them from the frames that packet sockets receive.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, bind, recv, send, setsockopt, socket, sockopt,
};
use nix::sys::time::{TimeSpec, TimeVal};
use pcap_file::pcap::{PcapHeader, PcapPacket, PcapWriter};

use crate::tool;

/// The longest frame, with a VLAN tag, the largest MTU of these NICs, and an [`OFFLOAD_HEADER`].
pub(crate) const MAX_FRAME: usize = 65_563;
/// How long a capture waits for a frame.
const FRAME_TIMEOUT: Duration = Duration::from_secs(3600);
/// Size of the socket's receive buffer (bytes).
const BUFFER: usize = 4 << 20;
/// Length of the header that describes the [offloads](crate::offloads) of each frame: `struct virtio_net_hdr`
/// (linux/virtio_net.h, native byte order).
pub(crate) const OFFLOAD_HEADER: usize = 10;

/// A packet socket option that `nix` lacks.
mod option {
    use nix::{libc, setsockopt_impl, sockopt_impl};

    sockopt_impl!(
        /// Puts an [`OFFLOAD_HEADER`](super::OFFLOAD_HEADER) before each frame.
        OffloadHeaders,
        SetOnly,
        libc::SOL_PACKET,
        libc::PACKET_VNET_HDR,
        bool
    );
}

/// Receives the frames that arrive at an interface, and sends others from it.
pub(crate) struct PacketSocket(OwnedFd);

impl PacketSocket {
    /// Opens the `interface` of this thread's namespace, with an [`OFFLOAD_HEADER`] before each frame. Its peer must
    /// use no offloads beyond [`Offloads::Tcp`](crate::offloads::Offloads).
    pub(crate) fn with_headers(interface: &str) -> io::Result<PacketSocket> {
        let frames = PacketSocket::open(interface)?;
        setsockopt(&frames.0, option::OffloadHeaders, &true)?;
        Ok(frames)
    }

    /// Opens the `interface` of this thread's namespace.
    pub(crate) fn open(interface: &str) -> io::Result<PacketSocket> {
        let socket =
            socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll)?;
        let address = nix::ifaddrs::getifaddrs()?
            .filter(|entry| entry.interface_name == interface)
            .find_map(|entry| entry.address?.as_link_addr().copied());
        bind(socket.as_raw_fd(), &address.ok_or(Errno::ENODEV)?)?;
        setsockopt(&socket, sockopt::SendTimeout, &TimeVal::new(0, 200_000))?;
        // The kernel's limit may be lower, which only costs speed.
        let _ = setsockopt(&socket, sockopt::RcvBuf, &BUFFER);
        let frames = PacketSocket(socket);
        // Discards the frames of all interfaces that arrived before `bind`.
        while frames.receive(&mut [0]).is_ok_and(|length| length.is_some()) {}
        Ok(frames)
    }

    /// Waits for a frame, at most `within`.
    pub(crate) fn wait(&self, within: Duration) {
        let mut set = [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)];
        // A signal only ends the wait early.
        let _ = ppoll(&mut set, Some(TimeSpec::from(within)), None);
    }

    /// Returns the length of the next frame, if one has arrived.
    pub(crate) fn receive(&self, buffer: &mut [u8]) -> Result<Option<usize>, Errno> {
        loop {
            match recv(self.0.as_raw_fd(), buffer, MsgFlags::MSG_DONTWAIT) {
                Ok(length) => return Ok(Some(length)),
                // The kernel has dropped a frame that no header can describe.
                Err(Errno::EINVAL) => {}
                // The interface is down: its frames come when it is up again.
                Err(Errno::EAGAIN | Errno::EINTR | Errno::ENETDOWN) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }

    /// Sends a frame; waits a moment if the interface is busy. The frame may get lost, as on any cable.
    pub(crate) fn send(&self, frame: &[u8]) {
        let _ = send(self.0.as_raw_fd(), frame, MsgFlags::empty());
    }
}

impl AsFd for PacketSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Writes all frames of an `interface` of this thread's namespace to `out` in pcap format, until `out` is closed.
/// Unlike tcpdump it works for users that are root in a namespace only.
///
/// # Errors
/// When there is no such interface, or `out` cannot be written.
pub fn record(interface: &str, out: impl io::Write) -> io::Result<()> {
    // Without promiscuous mode, a bridge does not show the unicast frames that it forwards.
    tool::run("ip", &["link", "set", interface, "promisc", "on"]).map_err(io::Error::other)?;
    let frames = PacketSocket::open(interface)?;
    let header =
        PcapHeader { snaplen: u32::try_from(MAX_FRAME).unwrap_or(u32::MAX), ..PcapHeader::default() };
    let mut file = PcapWriter::with_header(out, header).map_err(failed)?;
    let mut buffer = vec![0; MAX_FRAME];
    loop {
        let Some(length) = frames.receive(&mut buffer)? else {
            frames.wait(FRAME_TIMEOUT);
            continue;
        };
        let at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let data = buffer.get(..length).unwrap_or_default();
        let length = u32::try_from(length).unwrap_or(u32::MAX);
        let packet = PcapPacket::new(at, length, data).map_err(failed)?;
        file.write_packet(&packet).map_err(failed)?;
    }
}

fn failed(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("cannot write the capture: {error}"))
}
