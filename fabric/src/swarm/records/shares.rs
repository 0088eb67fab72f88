//! Core: how many records each author has, and who loses one when the table is full.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::NodeId;

/// Dead authors keep this fraction of a full table, so that a flood does not erase what rebooting machines need.
const DEAD_PART: usize = 8;

#[derive(Debug, Clone, Copy)]
struct Share {
    records: usize,
    is_live: bool,
}

/// The shares of all authors that have records.
#[derive(Debug, Default)]
pub(super) struct Shares {
    by_author: BTreeMap<NodeId, Share>,
    /// The authors by their number of records.
    live: BTreeSet<(usize, NodeId)>,
    dead: BTreeSet<(usize, NodeId)>,
    /// The number of records of dead authors.
    of_dead: usize,
}

impl Shares {
    pub(super) fn count(&self, author: NodeId) -> usize {
        self.by_author.get(&author).map_or(0, |share| share.records)
    }

    /// Returns all authors, and whether they count as live.
    pub(super) fn authors(&self) -> impl Iterator<Item = (NodeId, bool)> {
        self.by_author.iter().map(|(author, share)| (*author, share.is_live))
    }

    pub(super) fn set(&mut self, author: NodeId, records: usize, is_live: bool) {
        if let Some(old) = self.by_author.remove(&author) {
            self.ranking(old.is_live).remove(&(old.records, author));
            self.of_dead -= if old.is_live { 0 } else { old.records };
        }
        if records > 0 {
            self.by_author.insert(author, Share { records, is_live });
            self.ranking(is_live).insert((records, author));
            self.of_dead += if is_live { 0 } else { records };
        }
    }

    /// Returns the author that loses a record in a full table: the one with the most among the dead, or among the live
    /// ones if the dead have no more than their part.
    pub(super) fn loser(&self, capacity: usize) -> Option<NodeId> {
        let ranking = if self.of_dead > capacity / DEAD_PART { &self.dead } else { &self.live };
        ranking.last().map(|(_, author)| *author)
    }

    fn ranking(&mut self, is_live: bool) -> &mut BTreeSet<(usize, NodeId)> {
        if is_live { &mut self.live } else { &mut self.dead }
    }
}
