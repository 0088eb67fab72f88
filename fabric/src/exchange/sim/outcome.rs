//! The results of a simulated scenario, and the figures computed from them.
//!
//! Most figures are relative to the *bound*: the time in which the slowest link carries one copy of the blob.

use crate::exchange::core::Time;

/// The progress of the swarm at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// The time.
    pub at: Time,
    /// Bytes that all running fetching nodes hold together.
    pub held: u64,
    /// Complete nodes.
    pub complete: u32,
    /// Running fetching nodes, complete ones included.
    pub present: u32,
}

/// The results of a scenario.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Outcome {
    /// For each fetching node the microseconds from its last start to its last byte; `None` if it did not finish.
    pub times: Vec<Option<u64>>,
    /// For each fetching node the time when it was complete.
    pub ends: Vec<Option<Time>>,
    /// Bytes that each node sent, the origin first; headers and messages included.
    pub sent: Vec<u64>,
    /// Bytes that each rack received from others.
    pub imported: Vec<u64>,
    /// Bytes of messages that each rack received from others.
    pub message_bytes: Vec<u64>,
    /// Nodes that died and did not restart.
    pub lost: u32,
    /// Messages between neighbours.
    pub messages: u64,
    /// Requests made.
    pub requests: u64,
    /// When the origin noticed that its neighbours hold a copy.
    pub first_copy: Option<Time>,
    /// Requests that failed or timed out.
    pub failures: u64,
    /// Peers banned, over all nodes.
    pub bans: u64,
    /// Nodes that lie; they are not part of the times.
    pub liars: u32,
    /// Wrong chunks that liars sent.
    pub offences: u64,
    /// Wasted bytes: wrong chunks and the received parts of cancelled answers.
    pub wasted: u64,
    /// Number of simulation events processed.
    pub steps: u64,
    /// Progress samples, about 200 in the time that one copy takes.
    pub progress: Vec<Sample>,
    /// The time of one copy: [`Scenario::bound`](super::Scenario::bound), in microseconds.
    pub bound: u64,
    /// The least time in which every node can have its copy: [`Scenario::least`](super::Scenario::least), in
    /// microseconds.
    pub least: u64,
    /// Bytes of the blob.
    pub size: u64,
}

impl Outcome {
    /// Returns the time of the last of `nodes` (numbers from 1) divided by the bound; infinite if one did not finish.
    #[must_use]
    pub fn stretch(&self, nodes: std::ops::RangeInclusive<u32>) -> f64 {
        let time = |node: u32| self.times.get(node as usize - 1).copied().flatten();
        let last = nodes.map(time).try_fold(0, |last: u64, time| Some(last.max(time?)));
        last.map_or(f64::INFINITY, |last| last as f64 / self.bound as f64)
    }

    /// Returns the time of the last node that finished divided by the bound.
    #[must_use]
    pub fn last(&self) -> f64 {
        self.times.iter().flatten().max().map_or(0.0, |&last| last as f64 / self.bound as f64)
    }

    /// Returns the time of the last node that finished divided by the least possible.
    #[must_use]
    pub fn over_least(&self) -> f64 {
        self.last() * self.bound as f64 / self.least.max(1) as f64
    }

    /// Returns the number of nodes that finished.
    #[must_use]
    pub fn complete(&self) -> usize {
        self.times.iter().flatten().count()
    }

    /// Returns a percentile of the times of all nodes that finished, divided by the bound.
    #[must_use]
    pub fn percentile(&self, percent: u32) -> f64 {
        let mut times: Vec<u64> = self.times.iter().flatten().copied().collect();
        times.sort_unstable();
        let rank = (times.len() * percent.min(100) as usize).div_ceil(100).max(1);
        times.get(rank - 1).map_or(0.0, |&time| time as f64 / self.bound as f64)
    }

    /// Returns how many copies of the blob the origin sent.
    #[must_use]
    pub fn copies(&self) -> f64 {
        self.sent.first().map_or(0.0, |&sent| self.in_copies(sent))
    }

    /// Returns how many copies of the blob each rack received from others, without messages.
    #[must_use]
    pub fn imports(&self) -> Vec<f64> {
        self.imported.iter().zip(&self.message_bytes).map(|(all, part)| self.in_copies(all - part)).collect()
    }

    fn in_copies(&self, bytes: u64) -> f64 {
        bytes as f64 / self.size.max(1) as f64
    }
}
