//! Decides which nodes keep a root that they do not run, and when a node may delete its copy.
//!
//! All nodes put those that have room into the same order: machines before operators' computers, which may leave, holders before
//! other nodes, and then by a hash. The first [`REPLICAS`] keep the root. So a node that joins moves no copy, and a new
//! keeper is chosen only when one has left, or has no room any more.

use std::cmp::Reverse;
use std::time::Duration;

use fabric::id::NodeId;
use fabric::swarm::MemberInfo;
pub(crate) use operator::store_plan::Duty;

use crate::transfer::copies::{Copies, is_operator, rank_hash};

/// Nodes that keep the root of an image which they do not run.
pub(crate) const REPLICAS: usize = 2;
/// A node offers its free memory divided by this number for roots that it does not run.
const OFFERED_PART: u64 = 2;
/// Number of nodes that report a spare copy (one on disk, or staged for a rollout) at once when a root has too few holders.
const FIRST_REPORTERS: usize = 8;
/// Interval after which twice as many nodes report their copies. The earlier reports have reached all nodes by then.
const REPORT_STEP: Duration = Duration::from_secs(5);

/// Returns the nodes that are to keep a root, best first.
pub(crate) fn keepers(copies: Copies<'_>) -> Vec<&MemberInfo> {
    let root = copies.root;
    // A holder needs no more room for this root. It offers none at all if it wants another node to take over.
    let has_room = |node: &MemberInfo| root.fits(node) || node.spare_mib > 0 && copies.is_holder(node);
    // A node must report its copies. Otherwise no other node could ever delete its own.
    let mut ranked: Vec<_> = copies
        .nodes
        .iter()
        .filter(|node| node.keeping.is_some() && has_room(node) && !root.is_run_by(node))
        .collect();
    ranked.sort_by_cached_key(|node| {
        (is_operator(node), !copies.is_holder(node), Reverse(rank_hash(root.id().0, node)))
    });
    ranked.truncate(REPLICAS);
    ranked
}

/// Whether no machine has a new root yet, so that the previous root must stay.
///
/// False if only an operator's computer has the new root, and no machine has room for it.
pub(crate) fn is_awaited(copies: Copies<'_>) -> bool {
    let has_room = keepers(copies).into_iter().any(|node| !is_operator(node));
    copies.holders().all(is_operator) && (has_room || copies.holders().next().is_none())
}

/// Returns the duty of the node `me`.
///
/// A node may delete its copy only if enough machines that run the root, or keepers, hold it. A keeper never deletes its
/// copy. So two nodes never rely on each other's copies.
pub(crate) fn duty(copies: Copies<'_>, me: NodeId) -> Duty {
    let keepers = keepers(copies);
    if keepers.iter().any(|node| node.node == me) {
        return Duty::Replicate;
    }
    let is_reliable = |node: &&MemberInfo| {
        node.node != me && !is_operator(node) && (copies.root.is_run_by(node) || keepers.contains(node))
    };
    if copies.holders().filter(is_reliable).count() >= REPLICAS { Duty::Free } else { Duty::Retain }
}

/// The size of a root that a node does not run, and how much of it the node has, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stored {
    pub(crate) size: u64,
    pub(crate) held: u64,
}

/// Returns the room that a node offers, in MiB: a power of two, so that the offer seldom changes.
///
/// The node's store can take `free` more bytes. What the node has of the `roots` counts as free, so that keeping a root does
/// not disqualify the node. The offer is less than any root that the node cannot store. It is zero if the node has a whole
/// root that is larger than the offer.
pub(crate) fn offer_mib(free: u64, roots: &[Stored]) -> u32 {
    let held: u64 = roots.iter().map(|root| root.held).sum();
    let mut offer = free.saturating_add(held) / OFFERED_PART;
    if roots.iter().any(|root| root.held == root.size && root.size > offer) {
        return 0;
    }
    for root in roots.iter().filter(|root| root.size - root.held > free) {
        offer = offer.min(root.size - 1);
    }
    let mib = u32::try_from(offer >> 20).unwrap_or(u32::MAX);
    mib.checked_ilog2().map_or(0, |bits| 1 << bits)
}

/// Returns how long a root must have had too few holders before `me` reports a spare copy of it.
///
/// Thousands of machines may have one, on their disks or for a rollout, and only a few must write a record.
pub(crate) fn report_delay(copies: Copies<'_>, me: &MemberInfo) -> Duration {
    let seed = copies.root.id().0;
    let own = rank_hash(seed, me);
    let before = copies.nodes.iter().filter(|node| rank_hash(seed, node) > own).count();
    REPORT_STEP * (before / FIRST_REPORTERS + 1).ilog2()
}

#[cfg(test)]
mod tests;
