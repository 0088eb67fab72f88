//! The share of a blob that a node keeps when it does not need the blob any more.
//!
//! Together the shares hold all chunks. There is no coordinator. A blob has *parts*, and for each part one hash ranks
//! all nodes (rendezvous hashing: Thaler, Ravishankar 1998). With k as the required number of copies, a node that shares
//! - wants the parts for which fewer than k of the sharing neighbours rank above it, and fetches the missing ones;
//! - drops a part only when k sharing neighbours that rank above it *announce that they hold it*.
//!
//! **Why each part keeps k copies.** Consider the k holders of a part that rank highest among all sharing nodes. None
//! of them may drop the part: too few holders rank above each of them. Outdated views do no harm: if a holder has
//! dropped the part since its last message, it did so because k holders rank above that holder, and these also rank
//! above every node that relies on that holder. So any view, however partial or late, is sufficient to drop a part.
//! Only failed nodes reduce the number of copies, and the nodes that then rank among the k fetch the part again.
//! The proof is by induction over the dropped parts; the tests check it against a model.
//!
//! **Delays.** A neighbour that has disconnected still counts as a future holder for [`ABSENCE`]: an agent that is
//! being upgraded is back by then. A node first announces that it no longer holds a part and frees it [`GRACE`] later,
//! so that requests under way succeed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::grid::Grid;
use super::rank::{name, rank};
use super::time::Time;
use crate::bitfield::{Bitfield, Run};
use crate::id::{BlobId, NodeId};

/// The version of the rule: how parts are cut and nodes ranked. Only nodes with the same rule count each other.
pub(crate) const RULE: u8 = 1;
/// Approximate size of a part in bytes. The store frees whole pages, so short parts would keep a page at each end.
const PART: u64 = 256 * 1024;
/// Most neighbours that count. A node with more neighbours would keep less, and then a node with few neighbours might
/// not find k copies of each chunk among them.
const COUNTED: usize = 32;
/// Time for which a disconnected neighbour counts as one that keeps its share.
const ABSENCE: Duration = Duration::from_secs(30);
/// Most disconnected neighbours that count: as many as the swarm connects. A hostile node could invent any number.
const MAX_ABSENT: usize = 64;
/// Time from the announcement that chunks are gone to freeing them.
const GRACE: Duration = Duration::from_secs(3);

/// The share of a blob that this node keeps.
#[derive(Debug)]
pub(crate) struct Share {
    me: NodeId,
    pub(super) copies: u8,
    /// The cells of each part.
    pub(super) parts: Vec<Range<u32>>,
    /// Disconnected neighbours, and until when they count.
    pub(super) absent: BTreeMap<NodeId, Time>,
    /// Chunks that were announced to be gone, and when.
    pub(super) leaving: Vec<(Time, Range<u32>)>,
}

/// A neighbour that shares, and the cells that it holds.
pub(super) struct Sharer<'a> {
    pub(super) key: NodeId,
    /// `None` while it is disconnected.
    pub(super) cells: Option<&'a Bitfield>,
}

impl Share {
    pub(super) fn new(me: NodeId, copies: u8, grid: &Grid) -> Self {
        Self { me, copies, parts: parts(grid), absent: BTreeMap::new(), leaving: Vec::new() }
    }

    /// Records that neighbour `key` has disconnected.
    pub(crate) fn lost(&mut self, now: Time, key: NodeId) {
        self.absent.insert(key, now + ABSENCE);
        if self.absent.len() > MAX_ABSENT {
            let oldest = self.absent.iter().min_by_key(|(_, until)| **until).map(|(&key, _)| key);
            oldest.map(|key| self.absent.remove(&key));
        }
    }

    /// Records that neighbour `key` is connected and shares.
    pub(crate) fn found(&mut self, key: NodeId) {
        self.absent.remove(&key);
    }

    /// Decides about each part, given the sharing neighbours.
    pub(super) fn verdicts(&self, id: BlobId, mut sharers: Vec<Sharer<'_>>) -> Vec<PartDecision> {
        if sharers.len() > COUNTED {
            // The same ones each time, and different ones on each node.
            sharers.sort_by_cached_key(|sharer| rank(name(self.me) ^ name(sharer.key), 0));
            sharers.truncate(COUNTED);
        }
        (0..).zip(&self.parts).map(|(part, cells)| judge(self, id, part, cells, &sharers)).collect()
    }

    /// Takes the chunks that can be freed: announced to be gone long enough ago, and not in `have` again.
    pub(super) fn due(&mut self, now: Time, have: &Bitfield) -> Vec<Run> {
        let (due, still): (Vec<_>, Vec<_>) =
            self.leaving.drain(..).partition(|(since, _)| now - *since >= GRACE);
        self.leaving = still;
        let gone = |chunks: &Range<u32>| !chunks.clone().any(|chunk| have.has(chunk));
        due.into_iter().map(|(_, chunks)| chunks).filter(gone).map(Run::from).collect()
    }
}

/// The decision about a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PartDecision {
    /// This node must hold it.
    Wanted,
    /// Enough other nodes hold it: this node may drop it.
    Spare,
    /// Other nodes must hold it and do not yet: this node keeps the chunks that it has.
    Pending,
}

/// Divides a blob into parts: runs of whole cells.
fn parts(grid: &Grid) -> Vec<Range<u32>> {
    let mut parts: Vec<Range<u32>> = Vec::new();
    let mut number = None;
    for cell in 0..grid.cells() {
        let at = grid.bytes_of(grid.chunks_of(cell..cell + 1)).start / PART;
        match parts.last_mut() {
            Some(part) if number == Some(at) => part.end = cell + 1,
            _ => parts.push(cell..cell + 1),
        }
        number = Some(at);
    }
    parts
}

/// Returns the rank of a node for a part of a blob. The nodes with the highest ranks hold it.
fn rank_for(node: NodeId, blob: BlobId, part: u32) -> (u64, NodeId) {
    (rank(name(node) ^ name(NodeId(blob.0)), part), node)
}

fn judge(share: &Share, blob: BlobId, part: u32, cells: &Range<u32>, sharers: &[Sharer<'_>]) -> PartDecision {
    let ours = rank_for(share.me, blob, part);
    let above = || sharers.iter().filter(|sharer| rank_for(sharer.key, blob, part) > ours);
    let copies = usize::from(share.copies);
    if above().count() < copies {
        return PartDecision::Wanted;
    }
    let holds = |sharer: &&Sharer<'_>| sharer.cells.is_some_and(|held| held.has_all(cells.clone()));
    if above().filter(holds).count() >= copies { PartDecision::Spare } else { PartDecision::Pending }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::sim;
    use crate::id::Hash;

    fn node(number: u32) -> NodeId {
        NodeId(Hash::of(&number.to_be_bytes()))
    }

    fn any_blob() -> BlobId {
        BlobId(Hash::of(b"blob"))
    }

    /// Nodes of all versions with this [`RULE`] must agree.
    /// If one of these figures changes, the rule needs a new number.
    #[test]
    fn the_rule_is_unchanged() {
        let lengths = (0..3000_u32).map(|n| 1000 + n * 7919 % 60_000);
        let grid = sim::grid(any_blob(), lengths);
        let parts = parts(&grid);
        assert_eq!((RULE, grid.size(), grid.cells(), parts.len()), (1, 92_941_500, 2064, 355));
        assert_eq!((parts[0].clone(), parts[1].clone(), parts[354].clone()), (0..6, 6..12, 2061..2064));
        let order = |part| {
            let mut nodes: Vec<u32> = (0..8).collect();
            nodes.sort_by_key(|&number| std::cmp::Reverse(rank_for(node(number), any_blob(), part)));
            nodes
        };
        assert_eq!((order(0), order(7)), (vec![0, 7, 2, 4, 6, 1, 5, 3], vec![3, 5, 0, 2, 7, 4, 6, 1]));
    }

    #[test]
    fn parts_are_runs_of_cells_without_gaps() {
        for length in [300, 40_000, 131_072] {
            let grid = sim::grid(any_blob(), vec![length; 5000]);
            let parts = parts(&grid);
            assert_eq!(parts.first().map(|part| part.start), Some(0));
            assert_eq!(parts.last().map(|part| part.end), Some(grid.cells()));
            assert!(parts.windows(2).all(|pair| pair[0].end == pair[1].start));
        }
        assert_eq!(parts(&sim::grid(any_blob(), [])), []);
    }

    /// Each of many nodes holds about as much as the others.
    #[test]
    fn ranks_are_spread_evenly() {
        let nodes = 12_u32;
        let parts = 2000_u32;
        let copies = 2_usize;
        let mut held = vec![0_u32; nodes as usize];
        for part in 0..parts {
            let mut order: Vec<u32> = (0..nodes).collect();
            order.sort_by_key(|&number| std::cmp::Reverse(rank_for(node(number), any_blob(), part)));
            order.iter().take(copies).for_each(|&number| held[number as usize] += 1);
        }
        let mean = parts * 2 / nodes;
        assert!(held.iter().all(|&held| held.abs_diff(mean) < mean / 5), "{held:?}");
    }
}
