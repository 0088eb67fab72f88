//! Tracks how many records each author has, and which record is evicted when the table is full.
//!
//! The author with the most records loses one, of the topic that comes first in the order of eviction. The last topic
//! of that order is *protected*: its records are counted separately, and stay unless they fill over a quarter of the table.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::NodeId;

/// Dead authors keep this fraction of a full table, so that a flood does not erase what rebooting machines need.
const DEAD_PART: usize = 8;
/// The protected topic keeps this fraction of a full table: more than a record for each machine, but not enough for a
/// flood of such records to displace all others.
const PROTECTED_PART: usize = 4;

/// The shares of all authors that have records.
#[derive(Debug, Default)]
pub(super) struct Authors {
    /// The topics in the order of eviction. Other topics go before them, the highest first.
    order: Vec<u8>,
    common: Pool,
    protected: Pool,
}

impl Authors {
    pub(super) fn new(order: Vec<u8>) -> Self {
        Self { order, ..Self::default() }
    }

    #[cfg(test)]
    pub(super) fn count(&self, author: NodeId) -> usize {
        self.common.count(author) + self.protected.count(author)
    }

    /// Returns all authors, and whether they count as live. An author may come twice.
    pub(super) fn liveness(&self) -> impl Iterator<Item = (NodeId, bool)> {
        let all = self.common.by_author.iter().chain(&self.protected.by_author);
        all.map(|(author, usage)| (*author, usage.is_live))
    }

    pub(super) fn set_live(&mut self, author: NodeId, is_live: bool) {
        for pool in [&mut self.common, &mut self.protected] {
            pool.set(author, pool.count(author), is_live);
        }
    }

    pub(super) fn add(&mut self, author: NodeId, topic: u8, is_live: bool) {
        let pool = self.pool(topic);
        pool.set(author, pool.count(author) + 1, is_live);
    }

    pub(super) fn remove(&mut self, author: NodeId, topic: u8, is_live: bool) {
        let pool = self.pool(topic);
        pool.set(author, pool.count(author).saturating_sub(1), is_live);
    }

    /// Returns the author and the topic that lose a record in a full table. `topics` lists the topics of an author's records.
    pub(super) fn loser(&self, capacity: usize, topics: impl Fn(NodeId) -> Vec<u8>) -> Option<(NodeId, u8)> {
        let part = capacity / PROTECTED_PART;
        if self.protected.records > part {
            return self.protected.loser(part).zip(self.order.last().copied());
        }
        let author = self.common.loser(capacity)?;
        let place = |topic: &u8| (self.order.iter().position(|listed| listed == topic), u8::MAX - topic);
        Some((author, topics(author).into_iter().min_by_key(place)?))
    }

    fn pool(&mut self, topic: u8) -> &mut Pool {
        if self.order.last() == Some(&topic) { &mut self.protected } else { &mut self.common }
    }
}

#[derive(Debug, Clone, Copy)]
struct Usage {
    records: usize,
    is_live: bool,
}

/// Records that compete for room.
#[derive(Debug, Default)]
struct Pool {
    by_author: BTreeMap<NodeId, Usage>,
    /// The authors by their number of records.
    live: BTreeSet<(usize, NodeId)>,
    dead: BTreeSet<(usize, NodeId)>,
    /// The number of all records, and of those of dead authors.
    records: usize,
    of_dead: usize,
}

impl Pool {
    fn count(&self, author: NodeId) -> usize {
        self.by_author.get(&author).map_or(0, |usage| usage.records)
    }

    fn set(&mut self, author: NodeId, records: usize, is_live: bool) {
        if let Some(old) = self.by_author.remove(&author) {
            self.ranking(old.is_live).remove(&(old.records, author));
            self.records -= old.records;
            self.of_dead -= if old.is_live { 0 } else { old.records };
        }
        if records > 0 {
            self.by_author.insert(author, Usage { records, is_live });
            self.ranking(is_live).insert((records, author));
            self.records += records;
            self.of_dead += if is_live { 0 } else { records };
        }
    }

    /// Returns the author that loses a record: the dead author with the most records.
    /// If the dead hold at most `capacity / DEAD_PART` records, the live author with the most loses instead.
    fn loser(&self, capacity: usize) -> Option<NodeId> {
        let ranking = if self.of_dead > capacity / DEAD_PART { &self.dead } else { &self.live };
        ranking.last().map(|(_, author)| *author)
    }

    fn ranking(&mut self, is_live: bool) -> &mut BTreeSet<(usize, NodeId)> {
        if is_live { &mut self.live } else { &mut self.dead }
    }
}
