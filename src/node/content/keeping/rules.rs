//! Core: which nodes keep a root that they do not run, and when a node may delete its copy.
//!
//! All nodes put those that have room into the same order: machines before operators' computers, which may leave, holders before
//! other nodes, and then by a hash. The first [`KEEPERS`] keep the root. So a node that joins moves no copy, and a new
//! keeper is chosen only when one has left, or has no room any more.

use std::cmp::Reverse;
use std::time::Duration;

use fabric::id::NodeId;
use fabric::swarm::MemberInfo;

use crate::transfer::copies::{Copies, before_0_3, is_operator, mixed};

/// Nodes that keep the root of an image which they do not run.
pub(crate) const KEEPERS: usize = 2;
/// Nodes that report a spare copy at once when it is needed.
const FIRST_REPORTERS: usize = 8;
/// Time after which twice as many do. Their records have reached all nodes by then.
const REPORT_STEP: Duration = Duration::from_secs(5);

/// What a node does about a root that it does not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Duty {
    /// It downloads the root, and keeps it.
    Keep,
    /// It downloads nothing, and deletes nothing: too few other nodes have the root.
    Hold,
    /// It may delete its copy.
    Free,
}

/// Returns the nodes that are to keep a root, best first.
pub(crate) fn keepers(copies: Copies<'_>) -> Vec<&MemberInfo> {
    let root = copies.root;
    // A node that does not report its copies could never relieve another one.
    let reports = |node: &MemberInfo| node.keeping.is_some() || root.is_foreign && copies.is_holder(node);
    let mut ranked: Vec<_> = copies
        .nodes
        .iter()
        .filter(|node| reports(node) && root.fits(node) && !root.is_run_by(node))
        .collect();
    ranked.sort_by_cached_key(|node| {
        (is_operator(node), !copies.is_holder(node), Reverse(mixed(root.blob.blob.0, node)))
    });
    ranked.truncate(KEEPERS);
    ranked
}

/// Returns the duty of the node `me`.
///
/// A node relies only on machines that run the root, and on keepers before it. So two nodes never rely on each other.
pub(crate) fn duty(copies: Copies<'_>, me: NodeId) -> Duty {
    let keepers = keepers(copies);
    let expected = before_0_3::expected_keepers(copies);
    if keepers.iter().chain(&expected).any(|node| node.node == me) {
        return Duty::Keep;
    }
    let is_reliable = |node: &&MemberInfo| {
        let runs_it = copies.root.is_run_by(node) && node.keeping.is_some();
        node.node != me && !is_operator(node) && (runs_it || keepers.contains(node))
    };
    if copies.holders().filter(is_reliable).count() >= KEEPERS { Duty::Free } else { Duty::Hold }
}

/// Returns how long a root must have had too few holders before `me` reports a spare copy of it.
///
/// Thousands of machines may have one, on their disks or for a rollout, and only a few must write a record.
pub(crate) fn report_delay(copies: Copies<'_>, me: &MemberInfo) -> Duration {
    let seed = copies.root.blob.blob.0;
    let own = mixed(seed, me);
    let before = copies.nodes.iter().filter(|node| mixed(seed, node) > own).count();
    REPORT_STEP * (before / FIRST_REPORTERS + 1).ilog2()
}

#[cfg(test)]
mod tests;
