//! Makes a file a block device, so that a blob can be mounted.
//!
//! The crate `loopdev-3` would need libclang to build.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use linux_raw_sys::loop_device::{
    LO_FLAGS_AUTOCLEAR, LO_FLAGS_DIRECT_IO, LO_FLAGS_READ_ONLY, LOOP_CHANGE_FD, LOOP_CONFIGURE,
    LOOP_CTL_GET_FREE, LOOP_SET_DIRECT_IO, loop_config,
};

/// A read-only block device over a file. The kernel removes it when it is neither open nor mounted.
#[derive(Debug)]
pub struct LoopDevice {
    /// The device file.
    pub path: PathBuf,
    /// Keeps the device open, so that it stays.
    file: File,
}

mod ioctl {
    use super::{LOOP_CHANGE_FD, LOOP_CONFIGURE, LOOP_CTL_GET_FREE, LOOP_SET_DIRECT_IO, loop_config};

    nix::ioctl_none_bad!(get_free, LOOP_CTL_GET_FREE);
    nix::ioctl_write_ptr_bad!(configure, LOOP_CONFIGURE, loop_config);
    nix::ioctl_write_int_bad!(change_fd, LOOP_CHANGE_FD);
    nix::ioctl_write_int_bad!(set_direct_io, LOOP_SET_DIRECT_IO);
}

/// Attempts to get a free device: another process may take it first.
const ATTEMPTS: u32 = 8;

/// How long the device file may take to appear. It normally exists when the driver answers.
const NODE_DEADLINE: Duration = Duration::from_secs(5);

impl LoopDevice {
    /// Sets up a device over the file `blob`. Calls `pause` while it waits for the device file.
    pub fn attach(blob: &Path, mut pause: impl FnMut(Duration)) -> anyhow::Result<Self> {
        let file = File::open(blob).with_context(|| format!("cannot open {}", blob.display()))?;
        for attempt in 1_u32.. {
            let device = Self::free(&mut pause)?;
            match configure(device.file.as_raw_fd(), &file, blob, 0) {
                Ok(()) => return Ok(device),
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy && attempt < ATTEMPTS => {}
                Err(error) => return Err(error).context(device.refusal()),
            }
        }
        bail!("no free loop device")
    }

    /// Opens a device that is not in use. Calls `pause` while it waits for the device file.
    pub fn free(pause: &mut impl FnMut(Duration)) -> anyhow::Result<Self> {
        let control = OpenOptions::new().read(true).write(true).open("/dev/loop-control");
        let control =
            control.context("the kernel has no loop driver: the image must contain the module `loop`")?;
        let number = get_free(control.as_raw_fd()).context("no free loop device")?;
        let path = PathBuf::from(format!("/dev/loop{number}"));
        Ok(Self { file: open_node(&path, pause)?, path })
    }

    /// Opens the device at `path`.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { file: File::open(path)?, path: path.to_owned() })
    }

    /// Sets up this free device over the block device `below`. `name` is what `losetup` shows later.
    ///
    /// Reads bypass the page cache of `below`: else they would be cached twice, and wait for each other.
    pub fn cover(&self, below: &Path, name: &Path) -> anyhow::Result<()> {
        let file = File::open(below).with_context(|| format!("cannot open {}", below.display()))?;
        configure(self.file.as_raw_fd(), &file, name, LO_FLAGS_DIRECT_IO as u32).context(self.refusal())
    }

    /// Makes the device read from `file`, which has the same size and content. Waits for the reads under way.
    #[expect(unsafe_code, reason = "ioctls of the loop driver")]
    pub fn change_to(&self, file: &File) -> io::Result<()> {
        // SAFETY: both requests take an integer; the driver takes its own reference to the file.
        unsafe {
            ioctl::change_fd(self.file.as_raw_fd(), file.as_raw_fd())?;
            ioctl::set_direct_io(self.file.as_raw_fd(), 0)?;
        }
        Ok(())
    }

    fn refusal(&self) -> String {
        format!("cannot set up {} over the blob (this needs Linux 5.8 or newer)", self.path.display())
    }
}

fn open_node(path: &Path, pause: &mut impl FnMut(Duration)) -> anyhow::Result<File> {
    /// Pause between attempts.
    const POLL: Duration = Duration::from_millis(20);
    let mut waited = Duration::ZERO;
    loop {
        match File::open(path) {
            Err(_) if waited < NODE_DEADLINE => pause(POLL),
            opened => return opened.with_context(|| format!("{} did not appear", path.display())),
        }
        waited += POLL;
    }
}

#[expect(unsafe_code, reason = "an ioctl of the loop driver")]
fn get_free(control: RawFd) -> io::Result<i32> {
    // SAFETY: LOOP_CTL_GET_FREE takes no argument; `control` is open while its owner is borrowed by the caller.
    Ok(unsafe { ioctl::get_free(control) }?)
}

#[expect(unsafe_code, reason = "an ioctl of the loop driver")]
fn configure(device: RawFd, file: &File, name: &Path, flags: u32) -> io::Result<()> {
    // SAFETY: the structure has only integers, and zero selects the default of each.
    let mut config: loop_config = unsafe { std::mem::zeroed() };
    config.fd = file.as_raw_fd().cast_unsigned();
    config.info.lo_flags = LO_FLAGS_READ_ONLY as u32 | LO_FLAGS_AUTOCLEAR as u32 | flags;
    // `losetup` shows this name; it must end with a zero byte.
    let text = name.as_os_str().as_encoded_bytes();
    for (to, from) in config.info.lo_file_name.iter_mut().take(63).zip(text) {
        *to = *from;
    }
    // SAFETY: `config` has the layout of `struct loop_config`, lives through the call and is only read; the driver
    // takes its own reference to the file behind `fd`.
    unsafe { ioctl::configure(device, &raw const config) }?;
    Ok(())
}
