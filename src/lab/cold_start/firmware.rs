//! Models how a crowd gets its kernels: boot scripts, download slots, and machines that become servers.
//!
//! It follows the rules of `node/serve/script.rs`, `node/own/demand.rs` and `pxe/src/http/downloads.rs`, but runs none
//! of their code. Times are microseconds since power-on.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use fabric::exchange::sim::Scenario;
use fabric::id::Hash;
use pxe::http::MAX_DOWNLOADS;

use super::{Machine, SECOND, content_rate, time};

/// Peers in a boot script, of which the origin is the first.
const SCRIPT_PEERS: usize = 5;
/// How long a client waits at one of them.
const WAIT: u64 = 2 * SECOND;
/// With fewer servers, each new node fetches the boot blobs first.
const ENOUGH_SERVERS: usize = 3;
/// Time in which a server doubles its downloads.
const DOUBLING: u64 = SECOND / 4;

/// The result.
#[derive(Debug, Default)]
pub(super) struct Boots {
    /// When each agent starts on its root, without [`Scenario::start`].
    pub(super) joins: Vec<u64>,
    /// When the last machine has kernel and first stage.
    pub(super) last_kernel: u64,
    /// Copies of kernel and first stage that the origin sent.
    pub(super) from_origin: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// A machine runs a new script.
    Script,
    /// The wait of a server's first waiting client may be over.
    Timeout(usize),
    /// A server can send to one more machine.
    Slot(usize),
    Agent,
    /// A machine has the boot blobs.
    Serves,
}

#[derive(Debug, Default)]
struct Server {
    free: u64,
    has_begun: bool,
    /// When the wait of each client ends.
    waiting: VecDeque<u64>,
}

struct Crowd {
    machine: Machine,
    /// Downloads of a server at once: as few as fill its link.
    slots: u64,
    /// Time of one of them.
    download: u64,
    /// Time in which an agent fetches the boot blobs.
    fetch: u64,
    start: u64,
    now: u64,
    events: BinaryHeap<Reverse<(u64, Event)>>,
    servers: Vec<Server>,
    /// Machines whose download has not begun.
    unserved: usize,
    random: (u64, u64),
    boots: Boots,
}

/// Powers on the nodes of `scenario` within one second.
pub(super) fn run(scenario: &Scenario, machine: Machine) -> Boots {
    let link = content_rate(scenario);
    let slots = link.div_ceil(machine.firmware_rate.max(1)).clamp(1, MAX_DOWNLOADS as u64);
    let mut crowd = Crowd {
        machine,
        slots,
        download: time(machine.boot_size, machine.firmware_rate.min(link / slots)),
        fetch: time(machine.boot_size, link),
        start: scenario.start,
        now: 0,
        events: BinaryHeap::new(),
        servers: Vec::new(),
        unserved: scenario.nodes as usize,
        random: (scenario.seed, 0),
        boots: Boots::default(),
    };
    crowd.handle(Event::Serves);
    for _ in 0..scenario.nodes {
        let delay = machine.firmware + crowd.below(SECOND);
        crowd.after(delay, Event::Script);
    }
    while let Some(Reverse((at, event))) = crowd.events.pop() {
        crowd.now = at;
        crowd.handle(event);
    }
    crowd.boots
}

impl Crowd {
    fn after(&mut self, delay: u64, event: Event) {
        self.events.push(Reverse((self.now + delay, event)));
    }

    /// Returns a random number below `bound`.
    fn below(&mut self, bound: u64) -> u64 {
        self.random.1 += 1;
        let hash = Hash::of(&[self.random.0.to_le_bytes(), self.random.1.to_le_bytes()].concat());
        hash.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes)) % bound
    }

    fn index_below(&mut self, bound: usize) -> usize {
        usize::try_from(self.below(bound as u64)).unwrap_or(0)
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Script => self.script(),
            Event::Timeout(server) => {
                if self.servers[server].waiting.pop_front_if(|end| *end <= self.now).is_some() {
                    let pause = SECOND * (1 + self.below(2));
                    self.after(pause, Event::Script);
                }
            }
            Event::Slot(server) => {
                self.servers[server].free += 1;
                if self.servers[server].waiting.pop_front().is_some() {
                    self.begin(server);
                }
            }
            Event::Agent if self.servers.len() < ENOUGH_SERVERS || self.unserved > 2 * self.servers.len() => {
                self.boots.from_origin += u64::from(self.servers.len() == 1);
                self.boots.joins.push(self.now + self.fetch);
                self.after(self.start + self.fetch, Event::Serves);
            }
            Event::Agent => self.boots.joins.push(self.now),
            Event::Serves => self.servers.push(Server { free: 1, ..Server::default() }),
        }
    }

    /// Tries each peer of a script, then waits at one of them.
    fn script(&mut self) {
        let mut peers = vec![0];
        while peers.len() < SCRIPT_PEERS.min(self.servers.len()) {
            let peer = self.index_below(self.servers.len());
            if !peers.contains(&peer) {
                peers.push(peer);
            }
        }
        if let Some(&free) = peers.iter().find(|&&peer| self.servers[peer].free > 0) {
            return self.begin(free);
        }
        let peer = peers[self.index_below(peers.len())];
        self.servers[peer].waiting.push_back(self.now + WAIT);
        self.after(WAIT, Event::Timeout(peer));
    }

    /// Begins a machine's download from `server`.
    fn begin(&mut self, server: usize) {
        self.servers[server].free -= 1;
        if !std::mem::replace(&mut self.servers[server].has_begun, true) {
            for slot in 1..self.slots {
                self.after(DOUBLING * u64::from(1 + slot.ilog2()), Event::Slot(server));
            }
        }
        self.unserved -= 1;
        self.boots.from_origin += u64::from(server == 0);
        self.boots.last_kernel = self.now + self.download;
        self.after(self.download, Event::Slot(server));
        self.after(self.download + self.machine.kernel, Event::Agent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_times_the_machines_take_less_than_twice_as_long() {
        let machine =
            Machine { firmware: 0, firmware_rate: 50_000_000, boot_size: 25_000_000, kernel: 5 * SECOND };
        let of = |nodes| run(&Scenario::flash_crowd(nodes, 1, 1_250_000_000), machine);
        let (few, many) = (of(200), of(2000));
        assert_eq!((few.joins.len(), many.joins.len()), (200, 2000));
        assert!((few.last_kernel..2 * few.last_kernel).contains(&many.last_kernel), "{few:?}");
        assert_eq!(of(200).joins, few.joins, "the same seed gives the same run");
    }
}
