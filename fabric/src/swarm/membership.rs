//! Keeps the list of live members, and decides whom to dial.
//!
//! This module joins the [table of members](super::members), the [watch](super::watch) over the peers, and the
//! [dial policy](super::dial). Each node monitors the member that follows it in the ring of sorted ids, its *successor*: the
//! node stays connected to the successor, and suspects the successor when the connection breaks or cannot be made.
//! So every member has a watcher, also after many have died together, and a node at rest sends one ping at a time,
//! however large the fabric is.
//!
//! Never owns: signatures, sockets, clocks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::dial::{DialPolicy, Source, TARGET_DEGREE};
use super::frame::MAX_LISTED;
use super::health::Health;
use super::member::{Description, MemberInfo, Revision};
use super::members::{Entry, Members, News, State};
use super::replicate::{self, Message, Replica, Replicated};
use super::watch::Watch;
use crate::id::NodeId;

/// How long a peer has to connect again before it is suspected.
const RECONNECT: Duration = Duration::from_secs(1);
/// How long a successor has to become a peer. This node may delay its dial by two seconds, in case the successor dials first.
const PROBE_TIMEOUT: Duration = Duration::from_secs(6);
/// After each failure, `WIDENING` times as many successors are dialled at once, up to `MAX_PROBES`.
const WIDENING: usize = 4;
const MAX_PROBES: usize = 64;
/// Pauses before a successor is tried again that lives, but cannot be a peer. They double.
const FIRST_PAUSE: Duration = Duration::from_secs(30);
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
/// Shortest time between two refutations. Two processes with one key would outbid each other as fast as they can.
const REFUTE_EVERY: Duration = Duration::from_secs(1);

/// An action for the caller.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    /// Send the message to these peers.
    Send(Vec<NodeId>, Message<News>),
    /// Dial this address, and note the outcome in [`Membership::dial`].
    Dial(SocketAddr),
    /// Ping this peer, and let [`Membership::watch`] see its answer.
    Ping(NodeId),
    /// Sign this node's description with this revision, and call [`Membership::set_own`].
    Renew(Revision),
}

/// How a connection has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DisconnectReason {
    /// The peer may be dead.
    Broken,
    /// This node has closed it.
    Dropped,
    /// One of the two has no room for the other.
    Full,
}

/// A member whose connection broke. It does not count as live here, although other nodes may still list it as alive.
#[derive(Debug)]
struct LostMember {
    revision: Revision,
    suspect_at: Option<Instant>,
}

/// The search for this node's live successor.
#[derive(Debug)]
struct SuccessorSearch {
    /// The successors that are being dialled, and their deadlines.
    probes: BTreeMap<NodeId, Instant>,
    /// The successors that this search has suspected.
    suspected: BTreeSet<NodeId>,
    /// How many successors are dialled at once.
    width: usize,
    pause: Duration,
    /// The successor that cannot be a peer, and when it is tried again.
    paused: Option<(NodeId, Instant)>,
}

impl Default for SuccessorSearch {
    fn default() -> Self {
        Self {
            probes: BTreeMap::new(),
            suspected: BTreeSet::new(),
            width: 1,
            pause: FIRST_PAUSE,
            paused: None,
        }
    }
}

impl SuccessorSearch {
    /// Pauses the search while `successor`, which lives but cannot be a peer, stays the successor. Doubles the next pause.
    fn rest(&mut self, successor: NodeId, now: Instant) {
        *self = Self {
            pause: (self.pause * 2).min(LONGEST_PAUSE),
            paused: Some((successor, now + self.pause)),
            ..Self::default()
        };
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.probes.values().copied().chain(self.paused.map(|(_, until)| until)).min()
    }
}

/// One node's part in the membership.
#[derive(Debug)]
pub(crate) struct Membership {
    dial: DialPolicy,
    /// The cached deadline of the dial policy; stale if `is_dial_changed`. Computing it visits every address.
    dial_at: Option<Instant>,
    is_dial_changed: bool,
    pub(crate) watch: Watch,
    health: Health,
    /// What is added to all timeouts, because this node is slow.
    grace: Duration,
    replica: Replica<Members>,
    /// The peers, as they described themselves in their greetings.
    peers: BTreeMap<NodeId, Arc<Description>>,
    lost: BTreeMap<NodeId, LostMember>,
    search: SuccessorSearch,
    refute_at: Option<Instant>,
    /// Whether the successor may have changed.
    is_ring_changed: bool,
    /// Whether the list of live members may have changed.
    is_changed: bool,
}

impl Membership {
    pub(crate) fn new(members: Members, now: Instant) -> Self {
        let me = members.own().info.node;
        Self {
            dial: DialPolicy::new(me, TARGET_DEGREE),
            dial_at: None,
            is_dial_changed: false,
            watch: Watch::new(me, now),
            health: Health::new(now),
            grace: Duration::ZERO,
            replica: Replica::sparse(members, me),
            peers: BTreeMap::new(),
            lost: BTreeMap::new(),
            search: SuccessorSearch::default(),
            refute_at: None,
            is_ring_changed: true,
            is_changed: false,
        }
    }

    pub(crate) fn dial(&mut self) -> &mut DialPolicy {
        self.is_dial_changed = true;
        &mut self.dial
    }

    pub(crate) fn table(&self) -> &Members {
        &self.replica.table
    }

    pub(crate) fn own(&self) -> &Arc<Description> {
        self.table().own()
    }

    pub(crate) fn digest(&self) -> u64 {
        self.replica.digest()
    }

    /// Returns another address than its own that a description with this node's key has named since the last call.
    pub(crate) fn take_other_address(&mut self) -> Option<SocketAddr> {
        self.replica.table.take_other_address()
    }

    /// Returns the revision for this node's next description.
    pub(crate) fn next_revision(&self) -> Revision {
        self.table().to_exceed().unwrap_or(self.own().revision).next()
    }

    /// Returns the descriptions to send to a node that has greeted this one. If this node `is_full`, it disconnects the
    /// newcomer before the newcomer can pull the table, so the list then contains a sample of the live members.
    /// `greeted` is the revision in this node's greeting.
    pub(crate) fn introductions(
        &self,
        to: &Description,
        greeted: Revision,
        is_full: bool,
    ) -> Vec<Arc<Description>> {
        let mut list = Vec::new();
        if is_full {
            let mut live = self.live();
            live.retain(|member| ![self.own().info.node, to.info.node].contains(&member.info.node));
            let step = live.len().div_ceil(MAX_LISTED - 2).max(1);
            // Each newcomer gets another sample.
            let first = usize::from(to.info.node.0.as_bytes()[0]) % step;
            list.extend(live.into_iter().skip(first).step_by(step));
            // The newcomer must exceed the revisions of its earlier run, even if that run counts as dead.
            list.extend(self.table().get(to.info.node).map(|known| &known.member));
        }
        list.extend(Some(self.own()).filter(|own| own.revision != greeted));
        list.into_iter().cloned().collect()
    }

    /// Replaces this node's description, and sends it to all nodes.
    pub(crate) fn set_own(&mut self, me: Arc<Description>, now: Instant) {
        self.is_changed |= me.info != self.own().info;
        self.replica.table.set_own(Arc::clone(&me));
        self.replica.send(News::fresh(me), now);
    }

    /// Notes a new peer; `dialled` is its address if this node dialled it.
    pub(crate) fn peer_up(&mut self, peer: &Arc<Description>, dialled: Option<SocketAddr>, now: Instant) {
        let node = peer.info.node;
        self.learn_address(&peer.info, false, now);
        self.dial().connected(node, dialled);
        self.watch.peer_up(node, now);
        if !peer.is_watched() {
            self.watch.set_outside_ring(node);
        }
        self.lost.remove(&node);
        self.merge_description(Arc::clone(peer), false, now);
        // The peer sends its digest next.
        self.replica.peer_up(node, 0);
        self.peers.insert(node, Arc::clone(peer));
        self.mark_changed();
    }

    /// Notes that a peer is gone.
    pub(crate) fn peer_down(&mut self, node: NodeId, how: DisconnectReason, now: Instant) {
        if how == DisconnectReason::Full
            && self.successors().next().is_some_and(|successor| successor.member.info.node == node)
        {
            self.search.rest(node, now);
        }
        self.peers.remove(&node);
        self.dial().disconnected(node, how == DisconnectReason::Full, now);
        self.watch.peer_down(node, now);
        self.replica.peer_down(node);
        if self.peers.is_empty() {
            self.replica.table.forget_live();
            (self.lost, self.search) = Default::default();
        } else if let Some(known) =
            self.table().get(node).filter(|entry| how == DisconnectReason::Broken && entry.is_live())
        {
            self.lost.insert(
                node,
                LostMember { revision: known.member.revision, suspect_at: Some(now + RECONNECT) },
            );
        }
        self.mark_changed();
    }

    /// Sets the peers that a peer has in common with this node, and whether it has many.
    pub(crate) fn set_neighbours(&mut self, node: NodeId, common: Arc<BTreeSet<NodeId>>, has_many: bool) {
        self.replica.set_neighbours(node, common);
        self.replica.set_well_connected(node, has_many);
    }

    /// Handles a message from a peer. `is_dialled` says whether this node dialled that peer.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        is_dialled: bool,
        message: Message<News>,
        now: Instant,
    ) -> Vec<Action> {
        // Members that this node pulls from a peer that it dialled were in the fabric before this node.
        let is_older = is_dialled && matches!(message, Message::Pulled(_));
        let actions = self.replica.receive(from, message, now);
        self.carry_out(actions, is_older, now)
    }

    /// Merges a description that came without a state: in a greeting, or in a list. Returns whether it is new.
    /// `is_older` says whether its member was there before this node.
    pub(crate) fn merge_description(
        &mut self,
        member: Arc<Description>,
        is_older: bool,
        now: Instant,
    ) -> bool {
        let Ok(Some(news)) = self.replica.table.merge(&News::fresh(member), now) else { return false };
        self.note(&news, is_older, now);
        self.replica.send(news, now);
        true
    }

    /// Notes that this node woke up at `now` for a deadline at `due`. A late wake-up extends its timeouts.
    pub(crate) fn woke(&mut self, due: Instant, now: Instant) {
        self.grace = self.health.update(now.saturating_duration_since(due), now);
        self.watch.set_grace(self.grace);
    }

    /// Returns what is due now.
    pub(crate) fn poll(&mut self, now: Instant) -> Vec<Action> {
        let Self { replica, peers, lost, grace, .. } = self;
        let has_died = now
            .checked_sub(*grace)
            .is_some_and(|overdue| replica.table.expire_due(|node| peers.contains_key(&node), overdue));
        lost.retain(|node, lost| {
            replica
                .table
                .get(*node)
                .is_some_and(|entry| entry.is_live() && entry.member.revision <= lost.revision)
        });
        for (node, lost) in lost {
            if lost.suspect_at.take_if(|at| *at + *grace <= now).is_some() {
                replica.table.suspect(*node, now);
            }
        }
        if has_died {
            self.mark_changed();
        }
        if std::mem::take(&mut self.is_ring_changed)
            || self.search.next_deadline().is_some_and(|at| at + self.grace <= now)
        {
            self.seek_successor(now);
        }
        for news in self.replica.table.take_raised() {
            self.replica.send(news, now);
        }
        let actions = self.replica.poll(now);
        let mut actions = self.carry_out(actions, false, now);
        if let Some(revision) = self.table().to_exceed().filter(|_| self.refute_at.is_none_or(|at| at <= now))
        {
            self.refute_at = Some(now + REFUTE_EVERY);
            actions.push(Action::Renew(revision.next()));
        }
        let table = &self.replica.table;
        if has_died {
            // Pings the peers that the table declares dead: one that had just sent something got no ping when it was suspected.
            let dead =
                self.peers.keys().filter(|node| table.get(**node).is_some_and(|entry| !entry.is_live()));
            actions.extend(dead.filter(|node| self.watch.suspect(**node, now)).copied().map(Action::Ping));
        }
        self.is_dial_changed |=
            self.dial.reunite(table.count(), |node| table.get(node).is_some_and(Entry::is_live), now);
        if std::mem::take(&mut self.is_dial_changed) || self.dial_at.is_some_and(|at| at <= now) {
            actions.extend(self.dial.poll(now).into_iter().map(Action::Dial));
            self.dial_at = self.dial.next_deadline();
        }
        actions
    }

    /// Returns when [`poll`](Self::poll) has more to do. The watch has a deadline of its own.
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let refute_at = self.table().to_exceed().map(|_| self.refute_at.unwrap_or(now));
        let lost = self.lost.values().map(|lost| lost.suspect_at);
        let timeout = lost.chain([self.table().next_expiry(), self.search.next_deadline()]).flatten().min();
        let all = [
            timeout.map(|at| at + self.grace),
            self.replica.next_deadline(now),
            if self.is_dial_changed { Some(now) } else { self.dial_at },
            refute_at,
        ];
        all.into_iter().flatten().min()
    }

    /// Returns the live members, this node included, by id. A peer is live whatever the table says.
    pub(crate) fn live(&self) -> Vec<&Arc<Description>> {
        let listed = self.table().entries().filter(|entry| self.is_listed(entry)).map(|entry| &entry.member);
        let mut live: BTreeMap<NodeId, _> = listed.map(|member| (member.info.node, member)).collect();
        for (node, greeted) in &self.peers {
            let known = live.entry(*node).or_insert(greeted);
            // A node that has restarted begins with low revisions, and exceeds its earlier ones within a moment.
            if known.revision <= greeted.revision {
                *known = greeted;
            }
        }
        live.into_values().collect()
    }

    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        self.peers.contains_key(&node) || self.table().get(node).is_some_and(|entry| self.is_listed(entry))
    }

    fn is_listed(&self, entry: &Entry) -> bool {
        entry.is_live()
            && self.lost.get(&entry.member.info.node).is_none_or(|lost| lost.revision < entry.member.revision)
    }

    /// Whether this node must renew its description regularly: some member is no peer, and would let it expire.
    pub(crate) fn must_refresh(&self) -> bool {
        !self.own().is_watched() && self.table().count() > self.peers.len() + 1
    }

    /// Whether `member` precedes this node in the ring more closely than any peer. It then monitors this node, and needs a slot.
    pub(crate) fn is_predecessor(&self, member: &Description) -> bool {
        let me = self.own().info.node;
        let node = member.info.node;
        // The order of the ring, beginning after this node: the predecessor comes last.
        let place = |other: NodeId| (other < me, other);
        let mut watchers = self.peers.values().filter(|peer| peer.is_watched());
        member.is_watched() && watchers.all(|peer| place(peer.info.node) < place(node))
    }

    /// Marks the list as changed, also for an external reason such as a change of memberships.
    pub(crate) fn mark_changed(&mut self) {
        self.is_changed = true;
        self.is_ring_changed = true;
    }

    /// Whether [`Self::take_changed`] would return true.
    pub(crate) fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Whether the list may have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }

    fn carry_out(
        &mut self,
        actions: Vec<replicate::Action<News>>,
        is_older: bool,
        now: Instant,
    ) -> Vec<Action> {
        let mut sends = Vec::new();
        for action in actions {
            match action {
                replicate::Action::Send(to, message) => sends.push(Action::Send(to, message)),
                replicate::Action::NewItems(all) => {
                    for news in all {
                        self.note(&news, is_older, now);
                        // A peer counts as live for as long as its connection lasts, so a suspicion calls for a ping.
                        let node = news.member.info.node;
                        if news.state != State::Alive && self.watch.suspect(node, now) {
                            sends.push(Action::Ping(node));
                        }
                    }
                }
                // The table refuses nothing.
                replicate::Action::Offence(..) => {}
            }
        }
        sends
    }

    /// Acts on an entry that has changed.
    fn note(&mut self, News { member, state, .. }: &News, is_older: bool, now: Instant) {
        self.mark_changed();
        if *state == State::Dead {
            return;
        }
        let info = &member.info;
        let own = &self.own().info;
        let has_our_address = member.is_watched() && info.swarm_address() == own.swarm_address();
        if !has_our_address {
            self.learn_address(info, is_older, now);
        } else if is_older {
            // This machine has rebooted under a new key.
            self.replica.table.suspect(info.node, now);
        }
    }

    fn learn_address(&mut self, info: &MemberInfo, is_older: bool, now: Instant) {
        if let Some(at) = info.swarm_address() {
            let source = if is_older { Source::Listed(info.node) } else { Source::News(info.node) };
            let is_mate = !info.rack.is_empty() && info.rack == self.own().info.rack;
            self.dial().learn_member(at, source, is_mate, now);
        }
    }

    /// Returns the live members that can be monitored, in the order of the ring.
    fn successors(&self) -> impl Iterator<Item = &Entry> {
        self.table().successors().filter(|entry| entry.is_live() && entry.member.is_watched())
    }

    /// Dials the members between this node and its next peer in the ring, and suspects those that do not answer.
    fn seek_successor(&mut self, now: Instant) {
        let mut gap = self
            .successors()
            .take_while(|entry| !self.peers.contains_key(&entry.member.info.node))
            .peekable();
        let Some(first) = gap.peek().map(|entry| entry.member.info.node).filter(|_| !self.peers.is_empty())
        else {
            drop(gap);
            self.search = SuccessorSearch::default();
            return;
        };
        if self.search.paused.is_some_and(|(successor, until)| successor == first && now < until) {
            return;
        }
        let is_open = |entry: &&Entry| entry.state == State::Alive && self.is_listed(entry);
        let open: Vec<_> =
            gap.filter(is_open).take(2 * MAX_PROBES).map(|entry| Arc::clone(&entry.member)).collect();
        let Self { search, replica, dial, is_dial_changed, grace, .. } = self;
        if open.iter().any(|member| search.suspected.contains(&member.info.node)) {
            // A member that this node suspected has refuted the suspicion, so a firewall or a switch is in the way.
            return search.rest(first, now);
        }
        let probes = std::mem::take(&mut search.probes);
        let is_late =
            |member: &&Arc<Description>| probes.get(&member.info.node).is_some_and(|at| *at + *grace <= now);
        let (late, others): (Vec<_>, Vec<_>) = open.iter().partition(is_late);
        for member in &late {
            replica.table.suspect(member.info.node, now);
            search.suspected.insert(member.info.node);
        }
        if !late.is_empty() {
            search.width = (search.width * WIDENING).min(MAX_PROBES);
        }
        search.paused = None;
        for info in others.into_iter().take(search.width).map(|member| &member.info) {
            let deadline = probes.get(&info.node).copied().unwrap_or_else(|| {
                info.swarm_address().inspect(|at| dial.insist(*at, info.node, now));
                *is_dial_changed = true;
                now + PROBE_TIMEOUT
            });
            search.probes.insert(info.node, deadline);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Hash;

    fn member(number: u8) -> Arc<Description> {
        let node = NodeId(Hash::from_bytes([number; 32]));
        let info = MemberInfo { node, swarm_port: 1, ..MemberInfo::new("n", [10, 0, 0, number].into()) };
        Description::unsigned(info, Revision(1), crate::swarm::member::Presence::Refutes)
    }

    #[test]
    fn a_peer_is_pinged_when_it_dies_in_the_table() {
        let now = Instant::now();
        let peer = member(5);
        let mut membership = Membership::new(Members::new(member(1)), now);
        membership.peer_up(&peer, None, now);
        let suspicion = News { state: State::Suspect, ..News::fresh(Arc::clone(&peer)) };
        let ping = Action::Ping(peer.info.node);
        assert!(
            !membership.receive(peer.info.node, false, Message::Items(vec![suspicion]), now).contains(&ping)
        );
        assert!(membership.poll(membership.table().next_expiry().unwrap()).contains(&ping));
    }

    #[test]
    fn the_pause_for_one_successor_does_not_hold_for_the_next() {
        let now = Instant::now();
        let [full, new] = [5, 3].map(|number| member(number).info.node);
        let mut membership = Membership::new(Members::new(member(1)), now);
        membership.peer_up(&member(9), None, now);
        membership.peer_up(&member(5), None, now);
        membership.peer_down(full, DisconnectReason::Full, now);
        let state_after_probe = |membership: &mut Membership, node, start| {
            membership.poll(start);
            membership.poll(start + PROBE_TIMEOUT);
            membership.table().get(node).unwrap().state
        };
        assert_eq!(state_after_probe(&mut membership, full, now), State::Alive);
        membership.merge_description(member(3), false, now + PROBE_TIMEOUT);
        assert_eq!(state_after_probe(&mut membership, new, now + PROBE_TIMEOUT), State::Suspect);
    }
}
