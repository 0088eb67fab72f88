//! Writes events to a device, usually a second serial line, for programs that follow the boot.
//!
//! Events pass through a bounded queue, so that a slow or stuck device never stops the boot.

use std::fs::{File, OpenOptions};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use model::event::{Event, Record};
use nix::fcntl::OFlag;
use nix::sys::termios::{SetArg, cfmakeraw, tcgetattr, tcsetattr};

use crate::write_queue::Queue;

/// The event device with its queue.
#[derive(Default)]
pub(crate) struct EventSink {
    device: Option<File>,
    queue: Queue,
    /// The kernel command line names no device, or the device failed: events are discarded.
    closed: bool,
}

impl EventSink {
    /// Opens `device` and writes the events that are queued.
    pub(crate) fn open(&mut self, device: &Path) -> std::io::Result<()> {
        let flags = OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        let file = OpenOptions::new().write(true).custom_flags(flags.bits()).open(device)?;
        // Raw mode keeps the line ends as they are. A plain file needs no mode.
        if let Ok(mut terminal) = tcgetattr(file.as_fd()) {
            cfmakeraw(&mut terminal);
            tcsetattr(file.as_fd(), SetArg::TCSANOW, &terminal)?;
        }
        self.closed = false;
        self.device = Some(file);
        self.flush();
        Ok(())
    }

    /// Discards all events, queued and new.
    pub(crate) fn close(&mut self) {
        *self = Self { closed: true, ..Self::default() };
    }

    /// Queues one event.
    pub(crate) fn emit(&mut self, record: &Record) {
        if self.closed {
            return;
        }
        if let Ok(mut line) = serde_json::to_vec(record) {
            line.push(b'\n');
            self.queue.push(line, matches!(record.event, Event::Progress { .. }));
        }
        self.flush();
    }

    /// Writes as much of the queue as the device takes without blocking. After an error the device is not used again.
    pub(crate) fn flush(&mut self) {
        if let Some(device) = &mut self.device
            && self.queue.write_to(device).is_err()
        {
            self.close();
        }
    }

    /// Waits until the queue is written, at most `deadline`.
    pub(crate) fn drain(&mut self, deadline: Duration) {
        if let Some(device) = &mut self.device {
            self.queue.write_until(device, Instant::now() + deadline);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_one_line_of_json() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut sink = EventSink::default();
        let event = Event::HandedOver { init: "/sbin/init".into() };
        sink.emit(&Record { at: 7, from: "a".into(), event });
        sink.open(file.path()).unwrap();
        sink.drain(Duration::from_secs(1));
        let text = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(text, "{\"at\":7,\"from\":\"a\",\"event\":\"handed-over\",\"init\":\"/sbin/init\"}\n");
    }
}
