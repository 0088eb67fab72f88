//! Core: the list of live nodes.
//!
//! A member is live while it is connected, or while the description that it signed is younger than [`max_age`]. After
//! its connection broke or it shut down, only a *newer* description makes the member live again: a dead peer disappears
//! at once, and old gossip does not bring it back. Members publish their description again every [`refresh_after`],
//! unless all that they know are their peers.
//!
//! Ages are measured with the local monotonic clock; the order comes from the revision in each description.
//! Never owns: signatures (verified before), addresses to dial, sockets, clocks.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::fair::eviction_victim;
use super::member::{MemberInfo, Revision, SignedMember};
use crate::id::NodeId;

/// Most members known, 0.5 KiB each: a cluster of 10,000 machines.
pub(crate) const MAX_MEMBERS: usize = 16_384;

/// Target interval between two descriptions that an idle node receives. Each costs about 3 kB on a node's links (a mesh
/// of six, some duplicates), and an idle node should use less than 2 kB/s in total.
const REFRESH_EVERY: Duration = Duration::from_secs(4);
const SHORTEST_REFRESH: Duration = Duration::from_secs(30);
const LONGEST_REFRESH: Duration = Duration::from_secs(600);

/// Returns how long a member waits before it publishes its description again, in a fabric of `members`.
pub(crate) fn refresh_after(members: usize) -> Duration {
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    REFRESH_EVERY.saturating_mul(members).clamp(SHORTEST_REFRESH, LONGEST_REFRESH)
}

/// Returns how long a member waits before it republishes its description after a network split has healed. All members
/// do so then, so the delay grows with the fabric.
pub(crate) fn republish_after_split(members: usize) -> Duration {
    Duration::from_secs(1) + Duration::from_millis(20) * u32::try_from(members).unwrap_or(u32::MAX)
}

/// Returns how long a description keeps its member live: three of them may be lost.
pub(crate) fn max_age(members: usize) -> Duration {
    refresh_after(members) * 4
}

/// The effect of a description.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Merged {
    /// It is newer than the known one.
    New,
    /// It is known, or there is no room for another member.
    Known,
    /// It describes this node, from an earlier run: the next revision must be higher.
    Ourselves(Revision),
}

#[derive(Debug)]
struct Entry {
    info: MemberInfo,
    revision: Revision,
    signed: SignedMember,
    updated: Instant,
    connected: bool,
    doubted: bool,
}

/// The known members.
#[derive(Debug)]
pub(crate) struct Members {
    me: NodeId,
    entries: BTreeMap<NodeId, Entry>,
    changed: bool,
}

impl Members {
    pub(crate) fn new(me: NodeId) -> Self {
        Self { me, entries: BTreeMap::new(), changed: false }
    }

    /// Whether a description is newer than the known one. Called before its signature is verified.
    pub(crate) fn is_newer(&self, node: NodeId, revision: Revision) -> bool {
        self.entries.get(&node).is_none_or(|known| revision > known.revision)
    }

    /// Merges a verified description that came by gossip or in a peer's list.
    pub(crate) fn merge(
        &mut self,
        info: MemberInfo,
        revision: Revision,
        signed: SignedMember,
        now: Instant,
    ) -> Merged {
        if info.node == self.me {
            return Merged::Ourselves(revision);
        }
        if !self.is_newer(info.node, revision) || !self.make_room(&info) {
            return Merged::Known;
        }
        let connected = self.entries.get(&info.node).is_some_and(|known| known.connected);
        self.put(Entry { info, revision, signed, updated: now, connected, doubted: false });
        Merged::New
    }

    /// Notes a new peer. Its description replaces the known one whatever its revision, because it came over the peer's
    /// own authenticated connection.
    ///
    /// Returns whether other members may consider this node dead: this peer has reconnected after its connection broke,
    /// and others have not. That indicates a network split, and members that do not reconnect need a new description.
    pub(crate) fn connected(
        &mut self,
        info: MemberInfo,
        revision: Revision,
        signed: SignedMember,
        now: Instant,
    ) -> bool {
        if info.node == self.me {
            return false;
        }
        if !self.make_room(&info) {
            self.forget_oldest();
        }
        let node = info.node;
        let is_back = self.entries.get(&node).is_some_and(|old| old.doubted);
        self.put(Entry { info, revision, signed, updated: now, connected: true, doubted: false });
        is_back && self.entries.values().any(|entry| entry.doubted && !entry.connected)
    }

    /// Notes that a connection ended; `alive` if the member is believed to be still running.
    pub(crate) fn disconnected(&mut self, node: NodeId, alive: bool, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&node) {
            entry.connected = false;
            entry.doubted = !alive;
            entry.updated = now;
            self.changed = true;
        }
    }

    /// Forgets members whose description is too old.
    pub(crate) fn expire(&mut self, now: Instant) {
        let max_age = max_age(self.entries.len());
        let before = self.entries.len();
        self.entries.retain(|_, entry| entry.connected || now.duration_since(entry.updated) < max_age);
        self.changed |= self.entries.len() != before;
    }

    /// Marks the list as changed for an external reason, such as a change of memberships.
    pub(crate) fn mark_changed(&mut self) {
        self.changed = true;
    }

    /// Whether [`Self::take_changed`] would return true.
    pub(crate) fn is_changed(&self) -> bool {
        self.changed
    }

    /// Whether the list may have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    /// Returns the live members except this node, by id.
    pub(crate) fn live(&self) -> impl Iterator<Item = &MemberInfo> {
        self.entries.values().filter(|entry| entry.connected || !entry.doubted).map(|entry| &entry.info)
    }

    /// Whether every known member is a peer. Those that are doubted count too: they may be beyond a network split.
    pub(crate) fn are_all_connected(&self) -> bool {
        self.entries.values().all(|entry| entry.connected)
    }

    pub(crate) fn count(&self) -> usize {
        self.entries.len() + 1
    }

    /// Returns the signed descriptions of live members for a new peer: at most `limit`, an even sample if there are
    /// more.
    pub(crate) fn signed(&self, limit: usize) -> Vec<SignedMember> {
        let live = || self.entries.values().filter(|entry| entry.connected || !entry.doubted);
        let step = live().count().div_ceil(limit.max(1)).max(1);
        live().step_by(step).map(|entry| entry.signed.clone()).collect()
    }

    fn put(&mut self, entry: Entry) {
        let news = self.entries.get(&entry.info.node).is_none_or(|old| {
            old.info != entry.info || (old.doubted && !old.connected) || old.connected != entry.connected
        });
        self.changed |= news;
        self.entries.insert(entry.info.node, entry);
    }

    /// If the list is full, evicts a member whose address has more entries than the newcomer's; false if there is none.
    fn make_room(&mut self, newcomer: &MemberInfo) -> bool {
        if self.entries.len() < MAX_MEMBERS || self.entries.contains_key(&newcomer.node) {
            return true;
        }
        let unconnected = self.entries.values().filter(|entry| !entry.connected);
        let entries = unconnected.map(|entry| (entry.info.address, (entry.updated, entry.info.node)));
        let removed = eviction_victim(entries, &newcomer.address);
        removed.is_some_and(|(_, node)| self.entries.remove(&node).is_some())
    }

    fn forget_oldest(&mut self) {
        let oldest =
            self.entries.iter().filter(|(_, entry)| !entry.connected).min_by_key(|(_, entry)| entry.updated);
        if let Some(node) = oldest.map(|(node, _)| *node) {
            self.entries.remove(&node);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::swarm::key::NodeKey;
    use crate::swarm::protocol::FabricTag;

    fn description(key: &NodeKey, count: u64) -> (MemberInfo, Revision, SignedMember) {
        let info = MemberInfo { node: key.node_id(), ..MemberInfo::new("n", Ipv4Addr::LOCALHOST) };
        let signed = SignedMember::sign(key, FabricTag::of(b"t"), &info, Revision(count)).unwrap();
        (info, Revision(count), signed)
    }

    fn live(members: &Members) -> Vec<NodeId> {
        members.live().map(|info| info.node).collect()
    }

    #[test]
    fn a_dead_peer_disappears_at_once_and_returns_only_with_a_newer_description() {
        let (me, peer, now) = (NodeKey::generate(), NodeKey::generate(), Instant::now());
        let mut members = Members::new(me.node_id());
        let (info, count, signed) = description(&peer, 3);
        members.connected(info.clone(), count, signed.clone(), now);
        assert!(members.take_changed());
        assert_eq!(live(&members), [peer.node_id()]);
        members.disconnected(peer.node_id(), false, now);
        assert!(members.take_changed());
        assert!(live(&members).is_empty());
        assert_eq!(members.merge(info, count, signed, now), Merged::Known);
        assert!(live(&members).is_empty());
        let (info, count, signed) = description(&peer, 4);
        assert_eq!(members.merge(info, count, signed, now), Merged::New);
        assert_eq!(live(&members), [peer.node_id()]);
    }

    #[test]
    fn the_first_reconnection_after_losing_all_peers_is_reported() {
        let (me, now) = (NodeKey::generate(), Instant::now());
        let mut members = Members::new(me.node_id());
        let peers = [NodeKey::generate(), NodeKey::generate()];
        let connect = |members: &mut Members, peer: &NodeKey| {
            let (info, count, signed) = description(peer, 1);
            members.connected(info, count, signed, now)
        };
        assert!(peers.iter().all(|peer| !connect(&mut members, peer)));
        members.disconnected(peers[0].node_id(), false, now);
        assert!(!connect(&mut members, &peers[0]), "only one connection broke, and it is back");
        peers.iter().for_each(|peer| members.disconnected(peer.node_id(), false, now));
        assert!(connect(&mut members, &peers[0]), "the other peer may consider this node dead");
        assert!(!connect(&mut members, &peers[1]));
    }

    #[test]
    fn after_a_goodbye_a_member_stays_until_its_description_is_old() {
        let (me, peer, now) = (NodeKey::generate(), NodeKey::generate(), Instant::now());
        let mut members = Members::new(me.node_id());
        let (info, count, signed) = description(&peer, 3);
        members.connected(info, count, signed, now);
        members.disconnected(peer.node_id(), true, now);
        members.expire(now + max_age(1) - Duration::from_secs(1));
        assert_eq!(live(&members), [peer.node_id()]);
        members.take_changed();
        members.expire(now + max_age(1));
        assert!(live(&members).is_empty() && members.take_changed());
    }

    #[test]
    fn a_renewed_description_is_no_change_and_the_nodes_own_is_recognised() {
        let (me, peer, now) = (NodeKey::generate(), NodeKey::generate(), Instant::now());
        let mut members = Members::new(me.node_id());
        let (info, count, signed) = description(&peer, 1);
        assert_eq!(members.merge(info, count, signed, now), Merged::New);
        assert!(members.take_changed());
        let (info, count, signed) = description(&peer, 2);
        assert_eq!(members.merge(info, count, signed, now), Merged::New);
        assert!(!members.take_changed());
        let (info, count, signed) = description(&me, 9);
        assert_eq!(members.merge(info, count, signed, now), Merged::Ourselves(Revision(9)));
        assert_eq!((members.count(), members.signed(10).len()), (2, 1));
    }

    #[test]
    fn fake_members_at_one_address_are_evicted_for_others() {
        let (me, now) = (NodeKey::generate(), Instant::now());
        let mut members = Members::new(me.node_id());
        let (info, revision, signed) = description(&me, 1);
        let mut add = |n: u32, address| {
            let node = NodeId(crate::id::Hash::of(&n.to_be_bytes()));
            members.merge(MemberInfo { node, address, ..info.clone() }, revision, signed.clone(), now)
        };
        let most = u32::try_from(MAX_MEMBERS).unwrap();
        assert!((0..most).all(|n| add(n, Ipv4Addr::new(10, 0, 0, 1)) == Merged::New));
        assert_eq!(add(most, Ipv4Addr::new(10, 0, 0, 1)), Merged::Known);
        assert_eq!(add(most, Ipv4Addr::new(10, 0, 0, 2)), Merged::New);
        assert_eq!(members.count(), MAX_MEMBERS + 1);
    }

    #[test]
    fn a_member_without_a_connection_needs_refreshes_until_it_expires() {
        let (me, peer, now) = (NodeKey::generate(), NodeKey::generate(), Instant::now());
        let mut members = Members::new(me.node_id());
        let (info, count, signed) = description(&peer, 1);
        members.merge(info.clone(), count, signed.clone(), now);
        assert!(!members.are_all_connected());
        members.connected(info, count, signed, now);
        assert!(members.are_all_connected());
        members.disconnected(peer.node_id(), false, now);
        assert!(!members.are_all_connected());
        members.expire(now + max_age(1));
        assert!(members.are_all_connected());
    }

    #[test]
    fn refreshing_gets_rarer_as_the_fabric_grows() {
        assert_eq!(refresh_after(1), SHORTEST_REFRESH);
        assert_eq!(refresh_after(50), Duration::from_secs(200));
        assert_eq!(refresh_after(usize::MAX), LONGEST_REFRESH);
    }
}
