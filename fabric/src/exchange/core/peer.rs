//! Tracks one neighbour over all blobs: its speed, how many requests it may have, and whether it may be asked at all.
//!
//! A *cell* is a run of chunks. A *stripe* is a group of adjacent cells that are requested together.

use std::collections::BTreeSet;
use std::time::Duration;

use super::PeerHint;
use super::rate::Rate;
use super::time::{Time, amount_in};
use crate::id::{BlobId, NodeId};

/// A neighbour's number in this core.
pub(crate) type NeighbourId = u32;

/// Fewest requests that a fetch spreads over its neighbours, before any speed is known. In a swarm other nodes keep a
/// neighbour's uplink busy between two requests of ours; a lone seeder must never wait for our next one.
const MIN_SPREAD: u32 = 4;
/// Pipeline depth for cells that a seeder offered. It offers no more than it can send soon, and every node waits for
/// them, so its uplink must not idle for the round trip between two requests.
const OFFERED_DEPTH: u32 = 3;
/// Most requests under way to one peer: further ones would only wait in its queue.
const MAX_DEPTH: u32 = 16;
/// How far ahead of a peer's answers bytes are requested, in sending time.
/// Covers the round trip and our own delays on a fast link.
const LEAD: Duration = Duration::from_millis(10);
/// Sending time of the bytes in one request: a fast peer gets longer requests.
const REQUEST_TIME: Duration = Duration::from_millis(10);
/// First backoff of a peer that failed; doubles with each failure in a row.
const FIRST_BACKOFF: Duration = Duration::from_millis(250);
/// Longest backoff: a machine that reboots is back in about this time.
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// Number of offences (invalid messages, or denials of announced chunks) that leads to a ban.
/// Honest mistakes (two messages that crossed) are rare and do not add up to this many.
const MAX_OFFENCES: u32 = 32;
/// Most unknown blobs for which a peer's interest is remembered.
const MAX_INTERESTS: usize = 64;
/// Bytes per second assumed of a peer that has not been measured: low, so that its timeouts are long.
pub(crate) const UNKNOWN_RATE: u64 = 64 * 1024;
/// Cells that the messages of one peer may make this node examine, per second and at once.
/// A node that receives at 10 Gbit/s completes 40,000 cells per second at most; the largest blob has 65,536. Examining
/// this many takes about 2 ms of each second.
const WORK_PER_SECOND: u64 = 200_000;
const MAX_WORK: u64 = 2_000_000;

/// The state of a fetch that determines how much may be requested from one neighbour.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Workload {
    /// Mean bytes of a cell, and of a stripe.
    pub(crate) cell: u64,
    pub(crate) stripe: u64,
    /// Most bytes under way, over all neighbours.
    pub(crate) budget: u64,
    /// Bytes missing.
    pub(crate) missing: u64,
    /// Bytes per second received from all neighbours.
    pub(crate) rate: u64,
    /// Neighbours that hold chunks and may be asked.
    pub(crate) suppliers: u32,
    /// Whether the neighbours hold more of the blob than this node.
    pub(crate) behind: bool,
}

impl Workload {
    /// Returns the bytes that each neighbour would send if all were equal.
    /// None gets requests for more at once, so that the last bytes do not all depend on one neighbour.
    fn fair_part(&self) -> u64 {
        self.missing / u64::from(self.suppliers.max(1))
    }
}

/// A neighbour.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) key: NodeId,
    pub(crate) hint: PeerHint,
    pub(crate) rate: Rate,
    /// When its last complete answer arrived.
    pub(crate) answered: Time,
    /// After a failure it is not asked before this time.
    pub(crate) backoff_until: Time,
    /// Requests and bytes under way.
    pub(crate) requests: u32,
    pub(crate) bytes: u64,
    failures: u32,
    pub(crate) offences: u32,
    /// A leaky bucket of the cells examined for its messages: the level, and when it was last updated.
    work: u64,
    charged: Time,
    /// Requests with a lower id were made before it last denied having a chunk: they may fail for the same reason.
    pub(crate) denied: u64,
    /// How often it was paused for damaged chunks, and the id of the first request after the last time.
    pub(crate) pauses: u32,
    pub(crate) paused_at: u64,
    /// Another neighbour has delivered a late request in its place, and it has delivered nothing since.
    pub(crate) is_outrun: bool,
    /// Blobs unknown to this node in which it is interested.
    pub(crate) interests: BTreeSet<BlobId>,
    /// Bytes received.
    pub(crate) fetched: u64,
}

impl Peer {
    pub(crate) fn new(now: Time, key: NodeId, hint: PeerHint) -> Self {
        Self {
            key,
            hint,
            rate: Rate::default(),
            answered: now,
            backoff_until: Time::default(),
            requests: 0,
            bytes: 0,
            failures: 0,
            offences: 0,
            work: 0,
            charged: now,
            denied: 0,
            pauses: 0,
            paused_at: 0,
            is_outrun: false,
            interests: BTreeSet::new(),
            fetched: 0,
        }
    }

    /// Whether the peer may get another request now. `offered` is true if the request is for cells that it has offered.
    pub(crate) fn takes_more(&self, now: Time, work: &Workload, offered: bool) -> bool {
        let least = if offered && self.failures == 0 { OFFERED_DEPTH } else { 0 };
        // Request no more than the peer has sent so far: the queue of an idle link takes the first bytes at once, and
        // makes a peer look a hundred times as fast as it is.
        let most = work.fair_part().min(self.fetched);
        self.ready(now)
            && self.requests < self.depth(work).max(least)
            && self.bytes < most.max(work.stripe.saturating_mul(u64::from(least.max(2))))
    }

    /// Whether it may be asked at all.
    pub(crate) fn ready(&self, now: Time) -> bool {
        self.backoff_until <= now
    }

    /// Whether the peer may get a duplicate of a request for `bytes` that is late at another peer.
    /// The peer must be idle, and not known to need more time than `longest`.
    pub(crate) fn may_race(&self, now: Time, bytes: u64, longest: Duration) -> bool {
        let is_slow = self.is_outrun || self.rate.per_second().is_some() && self.expected(bytes) > longest;
        self.requests == 0 && self.ready(now) && !is_slow
    }

    /// Returns the pipeline depth: how many requests may be under way to the peer.
    fn depth(&self, work: &Workload) -> u32 {
        if self.failures > 0 {
            return 1;
        }
        let ahead = self.worth(work, LEAD) / work.stripe.max(1);
        // A node that is behind makes one more request. With the same depth as all others, it would never catch up.
        let floor = (MIN_SPREAD / work.suppliers.max(1)).max(1 + u32::from(work.behind));
        floor.saturating_add(u32::try_from(ahead).unwrap_or(MAX_DEPTH)).min(MAX_DEPTH)
    }

    /// Returns the maximum size in bytes of one request to it.
    pub(crate) fn request_size(&self, work: &Workload) -> u64 {
        // Cells differ in size, and a stripe should not be split for that.
        let stripe = work.stripe + work.cell / 2;
        self.worth(work, REQUEST_TIME).min(work.fair_part() / 2).max(stripe).min(super::grid::MAX_CELL)
    }

    /// Returns the bytes that it can send in `time`: at its own speed, or at its part of the speed of all,
    /// because a peer that gets few requests seems slow.
    fn worth(&self, work: &Workload, time: Duration) -> u64 {
        let part = work.rate / u64::from(work.suppliers.max(1));
        let worth = amount_in(time, self.rate.per_second().unwrap_or(0).max(part));
        // As in `takes_more`.
        worth.min(self.fetched)
    }

    /// Returns the time until the bytes under way and `more` should have arrived.
    pub(crate) fn expected(&self, more: u64) -> Duration {
        self.rate.time_for(self.bytes.saturating_add(more), UNKNOWN_RATE)
    }

    /// Records a request for `bytes`.
    pub(crate) fn asked(&mut self, now: Time, bytes: u64) {
        if self.requests == 0 {
            self.rate.resumed(now);
        }
        self.requests += 1;
        self.bytes += bytes;
    }

    /// Records the end of a request for `bytes`, successful or not.
    pub(crate) fn over(&mut self, bytes: u64) {
        self.requests = self.requests.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Records a complete answer of `bytes`.
    pub(crate) fn delivered(&mut self, now: Time, bytes: u64) {
        self.rate.received(now, bytes);
        self.answered = now;
        self.fetched += bytes;
        self.failures = 0;
        self.is_outrun = false;
    }

    /// Records a failure: the peer is not asked for `backoff`, or for a time that grows with its failures in a row.
    pub(crate) fn failed(&mut self, now: Time, backoff: Option<Duration>) {
        let grown = FIRST_BACKOFF.saturating_mul(1 << self.failures.min(16)).min(MAX_BACKOFF);
        self.failures = self.failures.saturating_add(1);
        self.backoff_until = self.backoff_until.max(now + backoff.unwrap_or(grown));
    }

    /// Charges it for a message that makes this node examine `cells`. Returns false and charges nothing if that exceeds
    /// its budget.
    pub(crate) fn charge(&mut self, now: Time, cells: u64) -> bool {
        let allowed = amount_in(now - self.charged, WORK_PER_SECOND);
        if allowed > 0 {
            self.work = self.work.saturating_sub(allowed);
            self.charged = now;
        }
        let work = self.work.saturating_add(cells);
        if work <= MAX_WORK {
            self.work = work;
        }
        work <= MAX_WORK
    }

    /// Counts an offence; true if it was one too many.
    pub(crate) fn offended(&mut self) -> bool {
        self.offences = self.offences.saturating_add(1);
        self.offences == MAX_OFFENCES
    }

    /// Remembers that it is interested in a blob that this node does not know.
    pub(crate) fn remember(&mut self, blob: BlobId) {
        if self.interests.len() < MAX_INTERESTS {
            self.interests.insert(blob);
        }
    }
}
