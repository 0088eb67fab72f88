//! One terminal that the first stage writes to. Never blocks: text waits in a bounded queue.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::Instant;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::termios::{
    BaudRate, ControlFlags, FlushArg, SetArg, cfsetspeed, tcdrain, tcflush, tcgetattr, tcsetattr,
};

use crate::write_queue::Queue;

/// Where a terminal is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Device {
    pub(super) path: PathBuf,
    /// The speed of a serial port that the kernel has not set up as a console.
    pub(super) baud: Option<u32>,
}

impl Device {
    /// Opens the device without waiting for a modem's carrier, and sets its speed.
    fn open(&self) -> io::Result<File> {
        let flags = OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        let file = OpenOptions::new().read(true).write(true).custom_flags(flags.bits()).open(&self.path)?;
        if let Some(baud) = self.baud {
            let mut settings = tcgetattr(&file)?;
            cfsetspeed(&mut settings, rate(baud))?;
            settings.control_flags.insert(ControlFlags::CLOCAL);
            tcsetattr(&file, SetArg::TCSANOW, &settings)?;
        }
        Ok(file)
    }
}

fn rate(baud: u32) -> BaudRate {
    match baud {
        9600 => BaudRate::B9600,
        19200 => BaudRate::B19200,
        38400 => BaudRate::B38400,
        57600 => BaudRate::B57600,
        230_400 => BaudRate::B230400,
        460_800 => BaudRate::B460800,
        921_600 => BaudRate::B921600,
        1_500_000 => BaudRate::B1500000,
        _ => BaudRate::B115200,
    }
}

/// A terminal with its queue.
pub(super) struct Terminal {
    pub(super) device: Device,
    /// `None` if it does not work. The kernel lists `ttyS0` as a console even on a machine without that port.
    file: Option<File>,
    queue: Queue,
}

impl Terminal {
    pub(super) fn open(device: Device) -> Self {
        Self { file: device.open().ok(), device, queue: Queue::default() }
    }

    /// Opens the terminal for a program that expects reads and writes to block.
    pub(super) fn open_for_shell(&self) -> io::Result<File> {
        if self.file.is_none() {
            return Err(io::ErrorKind::NotConnected.into());
        }
        let file = self.device.open()?;
        fcntl(&file, FcntlArg::F_SETFL(OFlag::empty()))?;
        Ok(file)
    }

    /// Queues `text` and writes what it can. A queue that fills up drops text with `is_progress` first.
    pub(super) fn write(&mut self, text: &str, is_progress: bool) {
        if self.file.is_some() {
            self.queue.push(text.into(), is_progress);
            self.flush();
        }
    }

    /// Writes as much of the queue as the terminal takes.
    pub(super) fn flush(&mut self) {
        let Some(file) = &mut self.file else { return };
        if self.queue.write_to(file).is_ok() {
            return;
        }
        // The kernel hangs up a terminal when its shell exits. After that only a new descriptor works.
        let reopened = self.device.open().and_then(|mut file| self.queue.write_to(&mut file).map(|()| file));
        self.file = reopened.ok();
    }

    /// Waits until all text is sent, and discards what is left at `end`: closing a serial port would wait 30 s for it.
    pub(super) fn drain(&mut self, end: Instant) {
        self.flush();
        let Some(file) = &mut self.file else { return };
        if !self.queue.write_until(file, end) || !is_sent_by(file, end) {
            let _ = tcflush(&*file, FlushArg::TCOFLUSH);
        }
    }
}

/// Returns whether the kernel has sent its buffer by `end`. Waits on a thread, because `tcdrain` has no timeout.
fn is_sent_by(file: &File, end: Instant) -> bool {
    let Ok(file) = file.try_clone() else { return false };
    let (done, result) = mpsc::sync_channel(1);
    // Without a thread the channel closes at once.
    let _ = std::thread::Builder::new().spawn(move || done.send(tcdrain(&file)));
    result.recv_timeout(end.saturating_duration_since(Instant::now())).is_ok()
}
