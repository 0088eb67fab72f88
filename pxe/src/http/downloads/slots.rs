//! Decides, without I/O, which large downloads of one service run, wait and pause.
//!
//! A *slot* is the permit for one large download. The downloads of boot scripts are also *paced*: only as many send at
//! once as it takes to fill the link. That number is the *window* (`window.rs`). Each address has a *quota* of downloads
//! at full priority, and ranks lower for each further quota that it uses up.
//!
//! The HTTP service and the simulator of a cold start both drive this module. It owns no clock, lock or connection.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

pub use super::window::Sent;
use super::window::Window;
use crate::http::head::Agent;
use crate::http::target::field;

/// Longest wait for a slot, shorter than [`NO_PROGRESS`](crate::http::NO_PROGRESS).
pub const LONGEST_WAIT: Duration = Duration::from_secs(25);
/// Longest wait of UEFI HTTP boot, which gives up after 5 s (EDK2 `PcdHttpIoTimeout`).
pub(super) const FIRMWARE_WAIT: Duration = Duration::from_secs(3);
/// Number of slots, for paced and unpaced downloads, unless the window is wider. On a gigabit link each download is still
/// as fast as firmware can receive, and the first machines serve others sooner than if all downloaded together.
pub const LEAST_SLOTS: usize = 8;
/// Clients that may wait at once: five switches of 48 ports.
const MAX_WAITING: usize = 256;
/// Clients whose first request is remembered.
const MAX_REMEMBERED: usize = 4096;
/// How long a client is remembered after its last request: longer than the longest pause of a boot script.
const REMEMBERED: Duration = Duration::from_secs(60);
/// Large files of a boot: kernel and first stage. After them a client has to queue up again.
const FILES: u8 = 2;
/// How long a machine keeps its place in the window between its kernel and its first stage.
pub const BETWEEN_PARTS: Duration = Duration::from_millis(250);
/// How often a download looks at the window: five times in each of its measurements.
pub const CHECK: Duration = Duration::from_millis(50);
/// Longest pause. The download then sends for a moment: a boot script leaves a peer after 10 s without data.
const LONGEST_PAUSE: Duration = Duration::from_secs(4);

/// A request for a large download.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DownloadRequest {
    /// The address of the client.
    pub client: IpAddr,
    /// The client's kind.
    pub agent: Agent,
    /// How long the client waits for a slot.
    pub max_wait: Duration,
    /// `None` if the download is not paced.
    pub part: Option<Part>,
}

impl DownloadRequest {
    /// Reads from the `query` how long the client waits, and which file of a boot it requests.
    #[must_use]
    pub fn new(client: IpAddr, agent: Agent, query: &str) -> Self {
        let asked = field(query, "wait").and_then(|seconds| seconds.parse().ok());
        let max_wait = match agent {
            Agent::Firmware => FIRMWARE_WAIT,
            Agent::Ipxe | Agent::Other => Duration::from_secs(asked.unwrap_or(0)).min(LONGEST_WAIT),
        };
        let part = match field(query, "part").as_deref() {
            Some("1") => Some(Part::Kernel),
            Some("2") => Some(Part::FirstStage),
            _ => None,
        };
        Self { client, agent, max_wait, part }
    }
}

/// A file of a boot script, which names it with `?part=1` or `?part=2`. Ordered by precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The machine starts after this file, so it is admitted whatever the window.
    FirstStage,
    /// The first file.
    Kernel,
}

/// A paced download that has a slot.
#[derive(Debug)]
struct Paced {
    /// The file, and the sequence number of the admission. The downloads that sort first may send.
    order: (Part, u64),
    has_paused: bool,
}

/// Sort key: the number of quotas that the address has used up, then the sequence numbers of its first request
/// and of this one.
pub type Priority = (usize, u64, u64);

#[derive(Debug)]
struct FirstRequest {
    /// The sequence number of the first request.
    number: u64,
    /// The time of the latest request.
    last: Instant,
    /// The downloads admitted since the first request.
    files: u8,
}

/// The answer to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entry {
    /// The download has a slot until [`Slots::end`].
    Admitted(Priority),
    /// The client waits until [`Slots::advance`] returns it, or until [`Slots::leave`].
    Waits(Priority),
    /// The service is busy.
    Refused,
}

/// The slots of a service. `W` is what the driver needs to wake a waiting client; it is dropped if that is evicted.
#[derive(Debug)]
pub struct Slots<W> {
    max: usize,
    /// The downloads that have a slot.
    running: BTreeSet<Priority>,
    /// The running downloads that are paced.
    paced: BTreeMap<Priority, Paced>,
    /// Until when each machine that has its kernel keeps its place in the window, earliest first.
    reserved: VecDeque<Instant>,
    window: Window,
    /// In the order in which they are served.
    waiting: BTreeMap<Priority, (DownloadRequest, W)>,
    first_requests: HashMap<IpAddr, FirstRequest>,
    requests: u64,
    admissions: u64,
}

impl<W> Slots<W> {
    /// Creates free slots, whose number grows with the window up to `max`.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self {
            max,
            running: BTreeSet::new(),
            paced: BTreeMap::new(),
            reserved: VecDeque::new(),
            window: Window::new(max),
            waiting: BTreeMap::new(),
            first_requests: HashMap::new(),
            requests: 0,
            admissions: 0,
        }
    }

    /// Updates the window from the bytes `sent` so far, and returns the waiting clients that get a slot.
    /// Call it before each [`Slots::enter`], after each [`Slots::end`], and regularly while there are clients.
    pub fn advance(&mut self, now: Instant, sent: Sent) -> Vec<(Priority, W)> {
        self.reserved.retain(|until| now < *until);
        let clients = self.paced.len() + self.waiting.values().filter(|(ask, _)| ask.part.is_some()).count();
        self.window.update(now, sent, clients);
        let mut admitted = Vec::new();
        while self.has_free_slot()
            && let Some((&priority, _)) = self.waiting.iter().find(|(_, (ask, _))| self.fits(ask))
            && let Some((ask, waiter)) = self.waiting.remove(&priority)
        {
            self.begin(priority, ask);
            admitted.push((priority, waiter));
        }
        admitted
    }

    /// Admits, queues or refuses a request. `quotas` is the number of quotas that its address has used up.
    pub fn enter(&mut self, now: Instant, quotas: usize, ask: DownloadRequest, waiter: W) -> Entry {
        let priority = self.priority(quotas, ask.client, now);
        // The script tries its other peers, which may have a free link. If none has, its next round waits at one of them.
        if ask.part == Some(Part::Kernel) && ask.max_wait.is_zero() && self.window.is_shared() {
            return Entry::Refused;
        }
        // This does not jump the queue: `advance` has already admitted every waiting client that could have a slot.
        if self.fits(&ask) && (self.has_free_slot() || self.take_over(now, priority)) {
            self.begin(priority, ask);
            return Entry::Admitted(priority);
        }
        if ask.max_wait.is_zero() || self.waiting.len() >= MAX_WAITING && !self.evict_waiter(priority) {
            return Entry::Refused;
        }
        self.waiting.insert(priority, (ask, waiter));
        Entry::Waits(priority)
    }

    /// Removes a client from the queue; `None` if it does not wait.
    pub fn leave(&mut self, priority: Priority) -> Option<W> {
        self.waiting.remove(&priority).map(|(_, waiter)| waiter)
    }

    /// Frees the slot of a download; false if it has none.
    pub fn end(&mut self, now: Instant, priority: Priority) -> bool {
        if self.paced.remove(&priority).is_some_and(|paced| paced.order.0 == Part::Kernel) {
            self.reserved.push_back(now + BETWEEN_PARTS);
        }
        self.running.remove(&priority)
    }

    /// Whether a download that has `paused` for so long must not send, because earlier ones fill the link.
    /// Each download asks once in each [`CHECK`].
    pub fn must_pause(&mut self, priority: Priority, paused: Duration) -> bool {
        let Some(own) = self.paced.get(&priority).map(|paced| paced.order) else { return false };
        let is_outside = self.paced.values().filter(|other| other.order < own).count() >= self.window.width();
        self.paced.entry(priority).and_modify(|paced| paced.has_paused |= is_outside);
        is_outside && paused < LONGEST_PAUSE
    }

    /// Returns the numbers of downloads that have a slot and of clients that wait.
    #[must_use]
    pub fn load(&self) -> (usize, usize) {
        (self.running.len(), self.waiting.len())
    }

    pub(super) fn is_paced(&self, priority: Priority) -> bool {
        self.paced.contains_key(&priority)
    }

    /// Whether the download had to pause since the last call.
    pub(super) fn take_has_paused(&mut self, priority: Priority) -> bool {
        self.paced.get_mut(&priority).is_some_and(|paced| std::mem::take(&mut paced.has_paused))
    }

    fn has_free_slot(&self) -> bool {
        self.running.len() < self.window.width().max(LEAST_SLOTS).min(self.max)
    }

    /// Whether the window lets a download start.
    fn fits(&self, ask: &DownloadRequest) -> bool {
        ask.part != Some(Part::Kernel) || self.paced.len() + self.reserved.len() < self.window.width()
    }

    /// Numbers a request and returns its sort key. Remembers a client's first request, so that a retry keeps its position.
    fn priority(&mut self, quotas: usize, client: IpAddr, now: Instant) -> Priority {
        self.requests += 1;
        let number = self.requests;
        let fresh = |first: &FirstRequest| now.saturating_duration_since(first.last) < REMEMBERED;
        if self.first_requests.len() >= MAX_REMEMBERED {
            self.first_requests.retain(|_, first| fresh(first));
        }
        if let Some(first) = self.first_requests.get_mut(&client).filter(|first| fresh(first)) {
            first.last = now;
            return (quotas, first.number, number);
        }
        if self.first_requests.len() < MAX_REMEMBERED {
            self.first_requests.insert(client, FirstRequest { number, last: now, files: 0 });
        }
        (quotas, number, number)
    }

    /// Frees a slot of an address that has used up more quotas. Its download continues.
    fn take_over(&mut self, now: Instant, priority: Priority) -> bool {
        self.running.last().copied().is_some_and(|last| last.0 > priority.0 && self.end(now, last))
    }

    /// Evicts a waiting client whose address has used up more quotas.
    fn evict_waiter(&mut self, priority: Priority) -> bool {
        let last = self.waiting.last_key_value();
        last.is_some_and(|(last, _)| last.0 > priority.0) && self.waiting.pop_last().is_some()
    }

    /// Gives a slot to a download.
    fn begin(&mut self, priority: Priority, DownloadRequest { client, part, .. }: DownloadRequest) {
        self.running.insert(priority);
        if let Some(part) = part {
            if part == Part::FirstStage {
                self.reserved.pop_front();
            }
            self.admissions += 1;
            self.paced.insert(priority, Paced { order: (part, self.admissions), has_paused: false });
        }
        if let Some(first) = self.first_requests.get_mut(&client) {
            first.files += 1;
            if first.files >= FILES {
                self.first_requests.remove(&client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_turns_away_an_address_with_more_requests() {
        let mut state = Slots::new(1);
        for priority in [(0, 1, 1), (1, 1, 2)] {
            state
                .waiting
                .insert(priority, (DownloadRequest::new([192, 0, 2, 1].into(), Agent::Ipxe, ""), ()));
        }
        assert!(
            !state.evict_waiter((1, 3, 3)) && state.evict_waiter((0, 3, 3)) && !state.evict_waiter((0, 4, 4))
        );
        assert_eq!(state.waiting.len(), 1);
    }

    #[test]
    fn only_a_fast_link_gets_more_slots_for_downloads_that_cannot_be_paced() {
        for (bytes_per_second, expected) in [(6_250_000, LEAST_SLOTS), (250_000_000, 20), (3_000_000_000, 64)]
        {
            let mut state = Slots::new(64);
            let start = Instant::now();
            state.advance(start, Sent::default());
            for client in 0..100 {
                let ask = DownloadRequest::new([192, 0, 2, client].into(), Agent::Ipxe, "wait=9");
                state.enter(start, 0, ask, ());
            }
            assert_eq!(state.load().0, LEAST_SLOTS);
            state.advance(start + Duration::from_millis(500), Sent { all: bytes_per_second / 2, paced: 0 });
            assert_eq!(state.load().0, expected);
        }
    }

    #[test]
    fn first_requests_are_forgotten_and_their_number_is_bounded() {
        let mut state = Slots::<()>::new(1);
        let start = Instant::now();
        for client in 0..=MAX_REMEMBERED as u32 {
            state.priority(0, std::net::Ipv4Addr::from(client).into(), start);
        }
        assert_eq!(state.first_requests.len(), MAX_REMEMBERED);
        let number = MAX_REMEMBERED as u64 + 2;
        assert_eq!(state.priority(0, [192, 0, 2, 1].into(), start + REMEMBERED), (0, number, number));
        assert_eq!(state.first_requests.len(), 1);
    }
}
