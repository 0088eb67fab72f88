//! Reads a proposal from a sender that may stall.
//!
//! The sender has a time budget, its *allowance*. Waiting uses it up, and each byte that arrives adds to it.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// How long a sender may send nothing.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for the first byte, if the proposal may be an image: the connection is open while the proposer builds.
pub(super) const BUILD_TIMEOUT: Duration = Duration::from_hours(6);
/// The waiting time that each byte earns. A sender must average 10 kB/s.
const PER_BYTE: Duration = Duration::from_micros(100);

/// A file or a pipe whose reads fail once the sender has used up its time.
pub(super) struct Input {
    file: File,
    /// How much longer the reads may wait.
    allowance: Duration,
    /// The upper limit of `allowance` after the first read.
    timeout: Duration,
}

impl Input {
    /// Waits up to `first` for the first byte, and up to `timeout` for later ones.
    pub(super) fn new(file: File, first: Duration, timeout: Duration) -> Self {
        Self { file, allowance: first, timeout }
    }

    fn wait(&mut self) -> io::Result<()> {
        let began = Instant::now();
        let timeout = PollTimeout::try_from(self.allowance).unwrap_or(PollTimeout::MAX);
        let ready = poll(&mut [PollFd::new(self.file.as_fd(), PollFlags::POLLIN)], timeout);
        self.allowance = self.allowance.saturating_sub(began.elapsed());
        match ready {
            Ok(0) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "its sender has stalled, or is too slow: send it again",
            )),
            Ok(_) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.wait()?;
        let count = self.file.read(buffer)?;
        let earned = PER_BYTE.saturating_mul(count.try_into().unwrap_or(u32::MAX));
        self.allowance = self.allowance.saturating_add(earned).min(self.timeout);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::fd::OwnedFd;
    use std::thread;

    use super::*;

    fn read_from(timeout: Duration, send: impl FnOnce(io::PipeWriter) + Send) -> io::Result<usize> {
        let (reader, writer) = io::pipe().unwrap();
        thread::scope(|scope| {
            scope.spawn(|| send(writer));
            Input::new(OwnedFd::from(reader).into(), BUILD_TIMEOUT, timeout).read_to_end(&mut Vec::new())
        })
    }

    #[test]
    fn a_sender_that_stalls_or_trickles_is_cut_off() {
        let short = Duration::from_millis(100);
        assert_eq!(read_from(TIMEOUT, |mut to| to.write_all(&vec![0; 1 << 20]).unwrap()).unwrap(), 1 << 20);
        for pause in [short / 10, short * 10] {
            let trickle = |mut to: io::PipeWriter| {
                while to.write_all(b"x").is_ok() {
                    thread::sleep(pause);
                }
            };
            assert_eq!(read_from(short, trickle).unwrap_err().kind(), io::ErrorKind::TimedOut);
        }
    }
}
