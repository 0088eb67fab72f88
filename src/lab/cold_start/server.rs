//! Simulates a node that sends kernels and first stages. The product's [`Slots`] schedule them; this file models the link.
//!
//! The downloads that may send share the link evenly, each at the rate of firmware at most. Times are microseconds since
//! power-on.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use pxe::http::download_slots::{BETWEEN_PARTS, CHECK, DownloadRequest, Entry, Part, Priority, Sent, Slots};
use pxe::http::head::Agent;
use pxe::http::{LARGE_DOWNLOAD, MAX_DOWNLOADS};

use super::time::{SECOND, micros};

/// A machine's request for one file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Request {
    pub(super) machine: usize,
    pub(super) client: Ipv4Addr,
    pub(super) part: Part,
    pub(super) size: u64,
}

#[derive(Debug)]
struct Download {
    request: Request,
    /// The download's slot; `None` for a file that is too small to need one.
    slot: Option<Priority>,
    /// What remains to be sent, in millionths of a byte: a rate in bytes per second times microseconds has that unit.
    left: u64,
    next_check: u64,
    paused_since: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Server {
    slots: Slots<Request>,
    /// Power-on, on the clock of the slots.
    epoch: Instant,
    /// Bytes per second of the link, and of firmware.
    link: u64,
    firmware: u64,
    downloads: Vec<Download>,
    /// The clients that wait, and until when.
    waiting: Vec<(Priority, u64)>,
    now: u64,
    /// What the server has sent, in millionths of a byte.
    sent: Sent,
    /// Requests that have ended, and whether the machine got its file.
    pub(super) ended: Vec<(Request, bool)>,
}

impl Server {
    pub(super) fn new(link: u64, firmware: u64) -> Self {
        Self {
            slots: Slots::new(MAX_DOWNLOADS),
            epoch: Instant::now(),
            link,
            firmware,
            downloads: Vec::new(),
            waiting: Vec::new(),
            now: 0,
            sent: Sent::default(),
            ended: Vec::new(),
        }
    }

    /// Handles a request whose client waits for a slot up to `max_wait`.
    pub(super) fn request(&mut self, now: u64, request: Request, max_wait: Duration) {
        self.run_until(now);
        if request.size < LARGE_DOWNLOAD {
            return self.begin(request, None);
        }
        let ask = DownloadRequest {
            client: request.client.into(),
            agent: Agent::Ipxe,
            max_wait,
            part: Some(request.part),
        };
        // A machine loads one file at a time, so it never uses up its quota.
        match self.slots.enter(self.instant(), 0, ask, request) {
            Entry::Admitted(slot) => self.begin(request, Some(slot)),
            Entry::Waits(slot) => self.waiting.push((slot, now + micros(max_wait))),
            Entry::Refused => self.ended.push((request, false)),
        }
    }

    /// Sends until `now`, which must not be after the [deadline](Self::deadline), and does what is due then.
    pub(super) fn run_until(&mut self, now: u64) {
        let part = self.rate().saturating_mul(now - self.now);
        self.now = now;
        for download in self.downloads.iter_mut().filter(|download| download.paused_since.is_none()) {
            let part = part.min(download.left);
            download.left -= part;
            self.sent.all += u128::from(part);
            self.sent.paced += download.slot.map_or(0, |_| part.into());
        }
        let instant = self.instant();
        for download in self.downloads.extract_if(.., |download| download.left == 0) {
            if let Some(slot) = download.slot {
                self.slots.end(instant, slot);
            }
            self.ended.push((download.request, true));
        }
        for (slot, request) in self.slots.advance(instant, self.sent()) {
            self.waiting.retain(|(waiting, _)| *waiting != slot);
            self.begin(request, Some(slot));
        }
        for (slot, _) in self.waiting.extract_if(.., |(_, until)| *until <= now) {
            self.ended.extend(self.slots.leave(slot).map(|request| (request, false)));
        }
        for download in self.downloads.iter_mut().filter(|download| download.next_check <= now) {
            let Some(slot) = download.slot else { continue };
            let since = download.paused_since.unwrap_or(now);
            download.paused_since =
                self.slots.must_pause(slot, Duration::from_micros(now - since)).then_some(since);
            download.next_check = now + micros(CHECK);
        }
    }

    /// Returns when something is due next.
    pub(super) fn deadline(&self) -> Option<u64> {
        let least = self
            .downloads
            .iter()
            .filter(|download| download.paused_since.is_none())
            .map(|download| download.left)
            .min();
        let end = least.map(|left| self.now + left.div_ceil(self.rate()));
        let checks = self
            .downloads
            .iter()
            .filter(|download| download.slot.is_some())
            .map(|download| download.next_check);
        let waits = self.waiting.iter().map(|&(_, until)| until.min(self.now + micros(BETWEEN_PARTS)));
        checks.chain(waits).chain(end).min()
    }

    /// Returns the bytes sent so far.
    pub(super) fn sent(&self) -> Sent {
        Sent { all: self.sent.all / u128::from(SECOND), paced: self.sent.paced / u128::from(SECOND) }
    }

    fn begin(&mut self, request: Request, slot: Option<Priority>) {
        let left = request.size.saturating_mul(SECOND);
        self.downloads.push(Download { request, slot, left, next_check: self.now, paused_since: None });
    }

    /// Returns the bytes per second of each download that sends.
    fn rate(&self) -> u64 {
        let sending = self.downloads.iter().filter(|download| download.paused_since.is_none()).count();
        (self.link / sending.max(1) as u64).min(self.firmware).max(1)
    }

    fn instant(&self) -> Instant {
        self.epoch + Duration::from_micros(self.now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds after which each of four machines has a kernel of 10 MB.
    fn ends(link: u64, firmware: u64) -> Vec<u64> {
        let mut server = Server::new(link, firmware);
        for machine in 0..4_u8 {
            let client = Ipv4Addr::new(10, 0, 0, machine);
            let request = Request { machine: machine.into(), client, part: Part::Kernel, size: 10_000_000 };
            server.request(0, request, Duration::from_secs(60));
        }
        let mut ends = Vec::new();
        while let Some(now) = server.deadline() {
            server.run_until(now);
            ends.extend(server.ended.drain(..).filter(|(_, is_whole)| *is_whole).map(|_| now / SECOND));
        }
        assert_eq!(server.sent().all, 40_000_000);
        ends
    }

    #[test]
    fn a_slow_link_serves_machines_in_turn_and_slow_firmware_gets_more_slots() {
        assert_eq!(ends(2_000_000, u64::MAX), [5, 10, 15, 20]);
        assert_eq!(ends(100_000_000, 2_000_000), [5; 4]);
    }
}
