//! The input of a simulation, as plain data.

use super::loss::Loss;
use super::net::SEGMENT;
use super::outcome::{Outcome, Sample};
use super::swarm::Swarm;
use crate::exchange::core::Time;
use crate::exchange::core::rng::Rng;
use crate::swarm::dial;

/// A swarm to simulate. Node 0 is the origin, which holds the blob from the start.
#[derive(Debug, Clone)]
pub struct Scenario {
    /// Fetching nodes, without the origin.
    pub nodes: u32,
    /// Neighbours of a node; in a smaller swarm, all other nodes.
    pub degree: u32,
    /// Bytes of the blob.
    pub size: u64,
    /// Mean bytes of a chunk. Chunks have a quarter to seven quarters of that.
    pub chunk: u32,
    /// Bytes per second of every link, each way.
    pub rate: u64,
    /// How much links differ from [`Scenario::rate`] at most, in percent; the origin's does not.
    pub spread: u32,
    /// The racks of the nodes.
    pub racks: Racks,
    /// Latency of a link in microseconds.
    pub latency: u64,
    /// Additional latency of a control message in microseconds: batching, wake-ups.
    pub control: u64,
    /// Microseconds that each node needs before it fetches: to connect, and to get the index. Part of its time.
    pub start: u64,
    /// Microseconds in queues from a busy sender to a busy receiver.
    pub queue: u64,
    /// Bytes of headers for each TCP segment of 1448; 66 is what Ethernet, IP and TCP take.
    pub headers: u32,
    /// Packet loss.
    pub loss: Loss,
    /// Microseconds until the neighbours notice that a node is gone.
    pub notice: u64,
    /// When each node starts, in the order of their numbers; the others start at once.
    pub joins: Vec<Time>,
    /// The faults to inject.
    pub faults: Vec<Fault>,
    /// The seed of all random numbers.
    pub seed: u64,
    /// The simulation ends at this time even if some nodes have not finished.
    pub limit: Time,
}

/// Racks of about equal size, which hold the nodes in the order of their numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Racks {
    /// The number of racks; with fewer than two there is one switch.
    pub count: u32,
    /// Bytes per second of a rack's uplink, each way.
    pub uplink: u64,
    /// Minimum number of neighbours in a node's own rack, if the rack has that many nodes.
    pub near: u32,
    /// Whether nodes know the racks.
    pub known: bool,
    /// Whether the origin is outside all racks, like an operator's computer. Otherwise it is in the first rack.
    pub origin_apart: bool,
}

/// Two nodes become neighbours, or cease to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    /// The time.
    pub at: Time,
    /// The nodes.
    pub ends: [u32; 2],
    /// Whether they are neighbours afterwards.
    pub is_up: bool,
}

/// A fault to inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The origin dies as soon as its neighbours hold a copy.
    OriginDiesAfterFirstCopy,
    /// A node dies.
    Dies {
        /// The node.
        node: u32,
        /// The time.
        at: Time,
    },
    /// A node dies and restarts with an empty store.
    Crashes {
        /// The node.
        node: u32,
        /// The time.
        at: Time,
        /// Microseconds until it restarts.
        down: u64,
    },
    /// One chunk in each answer of a node is wrong.
    Lies {
        /// The node.
        node: u32,
    },
    /// A node is busy: messages, requests, answers and timers wait for its processor.
    Busy {
        /// The node.
        node: u32,
        /// Most microseconds of a wait. Each has a random length.
        longest_wait: u64,
    },
}

impl Scenario {
    /// Creates a flash crowd: `nodes` on one switch that start at once and are all neighbours.
    #[must_use]
    pub fn flash_crowd(nodes: u32, size: u64, rate: u64) -> Self {
        Self {
            nodes,
            degree: nodes,
            size,
            chunk: 32 * 1024,
            rate,
            spread: 0,
            racks: Racks::default(),
            latency: 200,
            control: 3_000,
            start: 0,
            queue: 0,
            headers: 0,
            loss: Loss::default(),
            notice: 0,
            joins: Vec::new(),
            faults: Vec::new(),
            seed: 1,
            limit: Time(1_000_000 * (20 * size / rate.max(1)).max(60)),
        }
    }

    /// Puts the nodes into `count` racks, the origin into the first.
    /// A rack's uplink has the total bandwidth of its links divided by `oversubscription`. Neighbours are chosen
    /// without regard to racks, until [`Scenario::with_dialled_rack_mates`].
    #[must_use]
    pub fn in_racks(mut self, count: u32, oversubscription: u64) -> Self {
        let largest = (self.nodes + 1).div_ceil(count.max(1));
        let uplink = self.rate * u64::from(largest) / oversubscription.max(1);
        self.racks = Racks { count, uplink, near: 0, known: true, origin_apart: false };
        // Each node of a rack may import a copy of its own.
        self.limit = Time(self.limit.0.saturating_mul(oversubscription.max(1)));
        self
    }

    /// Gives each node as many neighbours in its rack and elsewhere as the dial policy wants. That raises the degree.
    #[must_use]
    pub fn with_dialled_rack_mates(mut self) -> Self {
        if self.nodes > self.degree {
            let degree = self.degree as usize;
            let size = (self.nodes + 1).div_ceil(self.racks.count.max(1)) as usize;
            let near = size.min(dial::rack_degree(degree));
            let all = near + dial::degree_elsewhere(degree, near);
            [self.racks.near, self.degree] = [near, all].map(|count| count.try_into().unwrap_or(u32::MAX));
        }
        self
    }

    /// Makes all nodes of a rack neighbours, and gives each as many others as the degree allows.
    #[must_use]
    pub fn with_all_rack_mates(mut self) -> Self {
        self.racks.near = (self.nodes + 1).div_ceil(self.racks.count.max(1));
        self
    }

    /// Lets `percent` of the nodes crash at random times within the time of one copy.
    /// They restart with an empty store after `down` microseconds, or never if that is `None`.
    #[must_use]
    pub fn with_churn(mut self, percent: u32, down: Option<u64>) -> Self {
        let mut rng = Rng::new(self.seed ^ u64::from(percent) ^ down.map_or(1, |_| 2) << 32);
        let mut nodes: Vec<u32> = (1..=self.nodes).collect();
        rng.shuffle(&mut nodes);
        nodes.truncate((u64::from(self.nodes) * u64::from(percent) / 100) as usize);
        let bound = self.bound();
        self.faults.extend(nodes.into_iter().map(|node| {
            let at = Time(rng.within(bound));
            match down {
                Some(down) => Fault::Crashes { node, at, down },
                None => Fault::Dies { node, at },
            }
        }));
        self
    }

    /// Lets the last `percent` of the nodes start at random times within the time of one copy.
    #[must_use]
    pub fn with_latecomers(mut self, percent: u32) -> Self {
        let mut rng = Rng::new(self.seed ^ 0x1a7e << 32);
        let late = u64::from(self.nodes) * u64::from(percent.min(100)) / 100;
        let early = u64::from(self.nodes) - late;
        let bound = self.bound();
        let join = |node: u64| if node < early { Time(0) } else { Time(rng.within(bound)) };
        self.joins = (0..u64::from(self.nodes)).map(join).collect();
        self
    }

    /// Lets `percent` of the nodes lie.
    #[must_use]
    pub fn with_liars(mut self, percent: u32) -> Self {
        let mut rng = Rng::new(self.seed ^ 0x11e5 << 32);
        let mut nodes: Vec<u32> = (1..=self.nodes).collect();
        rng.shuffle(&mut nodes);
        nodes.truncate((u64::from(self.nodes) * u64::from(percent.min(100)) / 100) as usize);
        self.faults.extend(nodes.into_iter().map(|node| Fault::Lies { node }));
        self
    }

    /// Returns the microseconds in which the slowest link carries one copy of the blob (size / bandwidth).
    #[must_use]
    pub fn bound(&self) -> u64 {
        self.size.saturating_mul(1_000_000) / self.slowest()
    }

    /// Returns the least possible microseconds until every node has the blob, if it has `pieces` pieces.
    ///
    /// That is `start`, plus the time of one copy with headers, plus one piece for each doubling until all nodes are reached
    /// (Mundinger, Weber, Weiss, J. Sched. 2008).
    #[must_use]
    pub fn least(&self, pieces: u32) -> u64 {
        let wire = self.size + self.size * u64::from(self.headers) / SEGMENT;
        let copy = wire.saturating_mul(1_000_000) / self.slowest();
        self.start + copy + copy * u64::from(self.nodes.max(1).ilog2()) / u64::from(pieces.max(1))
    }

    /// Returns the bytes per second of the slowest link or uplink.
    fn slowest(&self) -> u64 {
        let link = self.rate - self.rate * u64::from(self.spread.min(90)) / 100;
        let slowest = if self.racks.count > 1 { link.min(self.racks.uplink) } else { link };
        slowest.max(1)
    }

    /// Runs the simulation.
    #[must_use]
    pub fn run(&self) -> Outcome {
        self.run_watched(&mut |_| {})
    }

    /// Runs the simulation and calls `watch` about 200 times in the time that one copy takes.
    #[must_use]
    pub fn run_watched(&self, watch: &mut dyn FnMut(&Sample)) -> Outcome {
        Swarm::new(self, None).run(watch)
    }

    /// Runs the simulation like `run_watched`, but `links` decide which nodes are neighbours. They must be sorted by time.
    #[must_use]
    pub fn run_linked(&self, links: &[Link], watch: &mut dyn FnMut(&Sample)) -> Outcome {
        Swarm::new(self, Some(links)).run(watch)
    }
}
