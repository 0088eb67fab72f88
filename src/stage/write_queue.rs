//! A bounded queue of lines for a device that may be slow or stuck.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::fd::AsFd;
use std::time::Instant;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Most bytes in the queue. A boot writes about 20 KiB, most of it progress.
const MAX_WAITING: usize = 256 << 10;

/// Queue size in bytes above which progress is dropped.
/// The next progress line supersedes it, whereas other lines occur only once.
const PROGRESS_LEVEL: usize = MAX_WAITING / 2;

/// Queued lines.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    bytes: Vec<u8>,
}

impl Queue {
    /// Adds a line, unless the queue is full. Drops a line with `is_progress` when the queue is half full.
    pub(crate) fn push(&mut self, line: Vec<u8>, is_progress: bool) {
        let level = if is_progress { PROGRESS_LEVEL } else { MAX_WAITING };
        if self.bytes.len() + line.len() <= level {
            self.bytes.extend(line);
        }
    }

    /// Writes as much as `out` takes without blocking.
    pub(crate) fn write_to(&mut self, out: &mut impl Write) -> std::io::Result<()> {
        while !self.bytes.is_empty() {
            match out.write(&self.bytes) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => {
                    self.bytes.drain(..count);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Writes until the queue is empty, at most until `end`. Returns whether it is empty.
    pub(crate) fn write_until(&mut self, out: &mut File, end: Instant) -> bool {
        while self.write_to(out).is_ok() && !self.bytes.is_empty() {
            let left = end.saturating_duration_since(Instant::now());
            let timeout = PollTimeout::try_from(left).unwrap_or(PollTimeout::ZERO);
            let mut set = [PollFd::new(out.as_fd(), PollFlags::POLLOUT)];
            if left.is_zero() || !poll(&mut set, timeout).is_ok_and(|ready| ready > 0) {
                break;
            }
        }
        self.bytes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A device that takes `room` bytes and then blocks.
    struct Slow {
        taken: Vec<u8>,
        room: usize,
    }

    impl Write for Slow {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            let count = bytes.len().min(self.room);
            self.room -= count;
            self.taken.extend(&bytes[..count]);
            if count == 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(count) }
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_slow_device_gets_whole_lines() {
        let mut queue = Queue::default();
        let mut slow = Slow { taken: Vec::new(), room: 0 };
        for n in 0..10 {
            queue.push(format!("line {n}\n").into_bytes(), false);
        }
        while !queue.bytes.is_empty() {
            slow.room = 3;
            queue.write_to(&mut slow).unwrap();
        }
        let text = String::from_utf8(slow.taken).unwrap();
        assert_eq!(text.lines().count(), 10);
        assert!(text.ends_with("line 9\n"));
    }

    #[test]
    fn a_stuck_device_loses_progress_before_other_events() {
        let mut queue = Queue::default();
        for _ in 0..10_000 {
            queue.push(vec![b'x'; 100], true);
        }
        assert!(queue.bytes.len() <= PROGRESS_LEVEL);
        queue.push(vec![b'y'; 100], false);
        assert_eq!(queue.bytes.last(), Some(&b'y'));
        for _ in 0..10_000 {
            queue.push(vec![b'y'; 100], false);
        }
        assert!(queue.bytes.len() <= MAX_WAITING);
    }
}
