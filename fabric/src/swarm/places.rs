//! Decides which connections become peers.
//!
//! If there are two connections to one node (both dialled at once, or it restarted), both ends make the same choice: the
//! newer one if the older has existed for a while, else the one that the node with the lower id dialled.
//!
//! The number of inbound peers is bounded. At the limit, a new one replaces a peer whose IP address has more inbound
//! connections than the new one's.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::dial::TARGET_DEGREE;
use super::fair::{counted_as, eviction_victim};
use crate::id::NodeId;

/// Most peers that dialled this node. Twice the number that a node wants, because it cannot choose who dials it.
pub(super) const MAX_ACCEPTED: usize = 64;
/// Extra slots for inbound peers that are this node's predecessors in the ring of ids.
const PREDECESSOR_SLOTS: usize = 8;
/// Two connections to one node count as dialled simultaneously if the first is younger than this.
const SIMULTANEOUS_WITHIN: Duration = Duration::from_secs(5);
/// Delays before the peers are sent the new set of neighbours, which may change again: in a small fabric, and in a large one.
const SEND_NEIGHBOURS: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(10)];

/// Sets `at` to when this node tells its peers its changed set of *neighbours* (its peers). An earlier time stays.
/// A large fabric waits longer: each boot changes the set on 32 nodes, and a stale set only causes a little duplicate gossip.
pub(super) fn plan_neighbours(at: &mut Option<Instant>, peers: usize, now: Instant) {
    let latest = now + SEND_NEIGHBOURS[usize::from(peers > TARGET_DEGREE)];
    *at = Some(at.map_or(latest, |at| at.min(latest)));
}

/// The connection to a peer.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeerConnection {
    pub(super) node: NodeId,
    pub(super) address: IpAddr,
    pub(super) since: Instant,
    pub(super) dialled_by_us: bool,
}

/// Whether there is a slot for a new peer, and which peer it would evict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Slot {
    Free,
    InsteadOf(NodeId),
    Full,
}

impl PeerConnection {
    /// Whether the node `me` keeps this connection, and closes the `new` one to the same peer.
    pub(super) fn outlasts(&self, new: &Self, me: NodeId) -> bool {
        new.since.duration_since(self.since) < SIMULTANEOUS_WITHIN
            && self.dialled_by_us != new.dialled_by_us
            && self.dialled_by_us == (me < self.node)
    }

    /// Finds a slot for this connection, given the existing `peers`.
    pub(super) fn room(&self, peers: impl Iterator<Item = Self> + Clone, is_predecessor: bool) -> Slot {
        let accepted = peers.filter(|peer| !peer.dialled_by_us);
        // One machine can make keys for any place in the ring, so only an address without inbound peers gets an extra slot.
        let own = counted_as(self.address);
        let is_needed = is_predecessor && accepted.clone().all(|peer| counted_as(peer.address) != own);
        let slots = MAX_ACCEPTED + if is_needed { PREDECESSOR_SLOTS } else { 0 };
        if self.dialled_by_us || accepted.clone().count() < slots {
            return Slot::Free;
        }
        let entries = accepted.map(|peer| (counted_as(peer.address), (peer.since, peer.node)));
        eviction_victim(entries, &own).map_or(Slot::Full, |(_, node)| Slot::InsteadOf(node))
    }
}
