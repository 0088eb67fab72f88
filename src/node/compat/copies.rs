//! Core: what follows from the rules of nodes up to release 0.2.0, which report only the files of foreign images.
//!
//! Such a node keeps a root if it is one of the first two in a ranking, and looks for the root at those two.

use std::cmp::Reverse;

use fabric::id::Hash;
use fabric::swarm::MemberInfo;

use crate::transfer::copies::{Copies, rank_hash};

/// The nodes of the ranking that keep a root.
const RANKED: usize = 2;
/// How many nodes with the most room are asked for a root: an operator's computer has a disk, and names only one image.
const LARGEST: usize = 2;

/// Whether `node` is such a node, and has downloaded the root that it runs. It may have unpacked and deleted that.
pub(crate) fn has_downloaded(node: &MemberInfo) -> bool {
    node.keeping.is_none() && node.spare_mib > 0
}

/// Returns the nodes at which such nodes expect the root; none if no such node is online.
pub(crate) fn expected_keepers(copies: Copies<'_>) -> Vec<&MemberInfo> {
    let Copies { root, nodes, .. } = copies;
    let mut keepers = Vec::new();
    if root.is_foreign || nodes.iter().all(|node| node.keeping.is_some()) {
        return keepers;
    }
    for &release in &root.releases {
        let others = nodes.iter().filter(|node| root.fits(node) && node.release != Some(release));
        keepers.extend(first(others, release.0));
    }
    keepers
}

/// Returns such nodes that may have the root without saying so.
pub(crate) fn possible_holders(copies: Copies<'_>) -> Vec<&MemberInfo> {
    let root = copies.root;
    if root.is_foreign {
        return Vec::new();
    }
    let is_silent = |node: &&MemberInfo| node.keeping.is_none() && root.fits(node) && !root.is_run_by(node);
    let mut holders: Vec<_> = expected_keepers(copies).into_iter().filter(is_silent).collect();
    let mut others: Vec<_> = copies.nodes.iter().filter(is_silent).collect();
    others.retain(|node| !holders.contains(node));
    others.sort_by_key(|node| Reverse(node.spare_mib));
    holders.extend(others.into_iter().take(LARGEST));
    holders.extend(copies.nodes.iter().filter(|node| root.is_run_by(node) && has_downloaded(node)));
    holders
}

fn first<'a>(nodes: impl Iterator<Item = &'a MemberInfo>, release: Hash) -> Vec<&'a MemberInfo> {
    let mut ranked: Vec<_> = nodes.collect();
    ranked.sort_by_cached_key(|node| Reverse(rank_hash(release, node)));
    ranked.truncate(RANKED);
    ranked
}
