//! Rendezvous hashing: orders nodes for each item, identically on all nodes and without communication.

use crate::id::NodeId;

/// Returns the number that represents a node in [`rank`].
pub(crate) fn name(key: NodeId) -> u64 {
    key.0.first_bits()
}

/// Returns the rank of a node for an item: a cell, a part of a blob, or another node.
pub(crate) fn rank(name: u64, item: u32) -> u64 {
    // The finalizer of SplitMix64 (Steele, Lea, Flood, OOPSLA 2014).
    let mut z = name ^ u64::from(item).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
