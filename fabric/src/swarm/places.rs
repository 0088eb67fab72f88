//! Core: decides which connections become peers.
//!
//! If there are two connections to one node (both dialled at once, or it restarted), both ends make the same choice: the
//! newer one if the older has existed for a while, else the one that the node with the lower id dialled.
//!
//! The number of peers that dialled this node is bounded. If there are too many, a new one takes the place of a peer
//! whose IP address has more of them.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::dial::TARGET_DEGREE;
use super::fair::{counted_as, eviction_victim};
use crate::id::NodeId;

/// Most peers that dialled this node. Twice the number that a node wants, because it cannot choose who dials it.
pub(super) const MAX_ACCEPTED: usize = 64;
/// Further places for peers that dial this node because they answer for it.
const FOR_PREDECESSORS: usize = 8;
/// Two connections to one node count as dialled simultaneously if the first is younger than this.
const SAME_MOMENT: Duration = Duration::from_secs(5);
/// Delays before the peers are sent the new set of neighbours, which may change again: in a small fabric, and in a large one.
const SEND_NEIGHBOURS: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(10)];

/// Notes that the `peers` have changed, and must be sent their set `at` the latest. In a large fabric each boot changes it on
/// 32 nodes, and an old set only causes a few more copies of an item.
pub(super) fn plan_neighbours(at: &mut Option<Instant>, peers: usize, now: Instant) {
    let latest = now + SEND_NEIGHBOURS[usize::from(peers > TARGET_DEGREE)];
    *at = Some(at.map_or(latest, |at| at.min(latest)));
}

/// The connection to a peer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
    pub(super) node: NodeId,
    pub(super) address: IpAddr,
    pub(super) since: Instant,
    pub(super) dialled_by_us: bool,
}

/// Whether a node that has dialled this one can become a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    Free,
    InsteadOf(NodeId),
    Full,
}

impl Place {
    /// Whether the node `me` keeps this connection, and closes the `new` one to the same peer.
    pub(super) fn outlasts(&self, new: &Self, me: NodeId) -> bool {
        new.since.duration_since(self.since) < SAME_MOMENT
            && self.dialled_by_us != new.dialled_by_us
            && self.dialled_by_us == (me < self.node)
    }

    /// Finds room for this connection beside the `peers`.
    pub(super) fn room(&self, peers: impl Iterator<Item = Self> + Clone, is_predecessor: bool) -> Room {
        let accepted = peers.filter(|peer| !peer.dialled_by_us);
        // One machine can make keys for any place in the ring.
        let own = counted_as(self.address);
        let is_needed = is_predecessor && accepted.clone().all(|peer| counted_as(peer.address) != own);
        let places = MAX_ACCEPTED + if is_needed { FOR_PREDECESSORS } else { 0 };
        if self.dialled_by_us || accepted.clone().count() < places {
            return Room::Free;
        }
        let entries = accepted.map(|peer| (counted_as(peer.address), (peer.since, peer.node)));
        eviction_victim(entries, &own).map_or(Room::Full, |(_, node)| Room::InsteadOf(node))
    }
}
