//! Makes a file a block device, so that a blob can be mounted.
//!
//! The crates for this need libclang to build.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};

/// A read-only block device over a file. The kernel removes it when it is neither open nor mounted.
#[derive(Debug)]
pub(super) struct LoopDevice {
    /// Its device file.
    pub(super) path: PathBuf,
    /// Keeps the device open, so that it stays.
    _file: File,
}

/// `struct loop_info64` (linux/loop.h).
#[repr(C)]
struct LoopInfo64 {
    device: u64,
    inode: u64,
    rdevice: u64,
    offset: u64,
    size_limit: u64,
    number: u32,
    encrypt_type: u32,
    encrypt_key_size: u32,
    flags: u32,
    file_name: [u8; 64],
    crypt_name: [u8; 64],
    encrypt_key: [u8; 32],
    init: [u64; 2],
}

/// `struct loop_config` (linux/loop.h).
#[repr(C)]
struct LoopConfig {
    fd: u32,
    /// 0: the default of 512 bytes.
    block_size: u32,
    info: LoopInfo64,
    reserved: [u64; 8],
}

const LO_FLAGS_READ_ONLY: u32 = 1;
const LO_FLAGS_AUTOCLEAR: u32 = 4;

nix::ioctl_none_bad!(
    /// Returns the number of a free device; makes one if necessary.
    loop_ctl_get_free,
    0x4c82
);
nix::ioctl_write_ptr_bad!(
    /// Connects a file to a device.
    loop_configure,
    0x4c0a,
    LoopConfig
);

/// Attempts to get a free device: another process may take it first.
const ATTEMPTS: u32 = 8;

/// How long the device file may take to appear. It normally exists when the driver answers.
const NODE_DEADLINE: Duration = Duration::from_secs(5);

impl LoopDevice {
    /// Sets up a device over the file `blob`. Calls `pause` while it waits for the device file.
    pub(super) fn attach(blob: &Path, mut pause: impl FnMut(Duration)) -> anyhow::Result<Self> {
        let file = File::open(blob).with_context(|| format!("cannot open {}", blob.display()))?;
        let control = OpenOptions::new().read(true).write(true).open("/dev/loop-control");
        let control =
            control.context("the kernel has no loop driver: the image must contain the module `loop`")?;
        for attempt in 1_u32.. {
            let number = get_free(control.as_raw_fd()).context("no free loop device")?;
            let path = PathBuf::from(format!("/dev/loop{number}"));
            let device = open_node(&path, &mut pause)?;
            match configure(device.as_raw_fd(), &file, blob) {
                Ok(()) => return Ok(Self { path, _file: device }),
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy && attempt < ATTEMPTS => {}
                Err(error) => {
                    return Err(error).context(format!(
                        "cannot set up {} over the blob (this needs Linux 5.8 or newer)",
                        path.display()
                    ));
                }
            }
        }
        bail!("no free loop device")
    }
}

fn open_node(path: &Path, pause: &mut impl FnMut(Duration)) -> anyhow::Result<File> {
    /// Pause between attempts.
    const LOOK: Duration = Duration::from_millis(20);
    let mut waited = Duration::ZERO;
    loop {
        match File::open(path) {
            Err(_) if waited < NODE_DEADLINE => pause(LOOK),
            opened => return opened.with_context(|| format!("{} does not appear", path.display())),
        }
        waited += LOOK;
    }
}

#[expect(unsafe_code, reason = "an ioctl of the loop driver")]
fn get_free(control: RawFd) -> io::Result<i32> {
    // SAFETY: LOOP_CTL_GET_FREE takes no argument; `control` is open while its owner is borrowed by the caller.
    Ok(unsafe { loop_ctl_get_free(control) }?)
}

#[expect(unsafe_code, reason = "an ioctl of the loop driver")]
fn configure(device: RawFd, file: &File, name: &Path) -> io::Result<()> {
    let mut file_name = [0; 64];
    // `losetup` shows this name; it must end with a zero byte.
    let text = name.as_os_str().as_encoded_bytes();
    for (to, from) in file_name.iter_mut().take(63).zip(text) {
        *to = *from;
    }
    let config = LoopConfig {
        fd: u32::try_from(file.as_raw_fd()).unwrap_or(u32::MAX),
        block_size: 0,
        info: LoopInfo64 {
            device: 0,
            inode: 0,
            rdevice: 0,
            offset: 0,
            size_limit: 0,
            number: 0,
            encrypt_type: 0,
            encrypt_key_size: 0,
            flags: LO_FLAGS_READ_ONLY | LO_FLAGS_AUTOCLEAR,
            file_name,
            crypt_name: [0; 64],
            encrypt_key: [0; 32],
            init: [0; 2],
        },
        reserved: [0; 8],
    };
    // SAFETY: `config` has the layout of `struct loop_config`, lives through the call and is only read; the driver
    // takes its own reference to the file behind `fd`.
    unsafe { loop_configure(device, &raw const config) }?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_structures_have_the_kernel_s_sizes() {
        // `sizeof` on any 64-bit machine.
        assert_eq!(size_of::<LoopInfo64>(), 232);
        assert_eq!(size_of::<LoopConfig>(), 304);
    }
}
