//! Notices dead peers, with few wake-ups.
//!
//! A machine that loses power sends nothing, so a node must ping its peers. Each ping wakes two machines, which
//! disturbs their jobs. So a node *watches* only its *successors*, the next peers in the ring of node ids. If an answer is late,
//! the watcher reports the suspect to all its peers, and each of them pings it too. A peer that does not answer within
//! [`ANSWER_WITHIN`] is dead. Any message counts as an answer. A false alarm costs one ping from each peer.
//!
//! | peer | at rest | while alert, also |
//! |---|---|---|
//! | the first successor, and the first that this node [answers for](super::membership) | pinged every [`BEAT`] | |
//! | the first [`WATCHED`] successors | | pinged after [`WATCH_EVERY`] of silence |
//! | one that pings this node regularly | pinged once after [`MISSED`] of silence | |
//! | all others | pinged after [`IDLE`] of silence, by each end in turn | pinged after [`PING_EVERY`] of silence |
//!
//! The third row gives every node a watcher, even if it is nobody's successor in a sparse fabric. A node is alert for
//! [`ALERT`] after a peer came, went or was suspected: machines often fail together.
//!
//! Never owns: sockets, clocks, the list of members.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::id::NodeId;

/// How long a node stays alert.
const ALERT: Duration = Duration::from_secs(30);
/// Peers that an alert node watches closely.
const WATCHED: usize = 2;
const WATCH_EVERY: Duration = Duration::from_millis(1500);
/// Silence after which an alert node pings any peer: a ping and its answer are about 270 bytes with all headers.
const PING_EVERY: Duration = Duration::from_secs(30);
/// Interval of pings to the first successor. Other traffic does not replace them, because the successor expects them.
/// Sending one and answering one wake a node's threads about nine times.
const BEAT: Duration = Duration::from_secs(10);
/// Longest time between two pings that count as regular.
const MISSED: Duration = BEAT.saturating_add(Duration::from_secs(2));
/// Silence after which a node at rest pings any peer, if it is its turn. Pings carry digests, so both ends send some.
const IDLE: Duration = Duration::from_secs(240);
/// Interval at which a node at rest sends those pings together.
const ROUND: Duration = Duration::from_secs(60);
/// Replaces [`IDLE`] if it is the peer's turn to ping: the peer has had its round by then.
const IDLE_OUT_OF_TURN: Duration = IDLE.saturating_add(ROUND).saturating_add(ANSWER_WITHIN);
/// Time without an answer after which the watcher reports a suspect.
const SUSPECT_AFTER: Duration = Duration::from_millis(1500);
/// Timeout of a ping: virtual machines on a busy host pause for a second or two.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(4);

/// An action for the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Ping this peer.
    Ping(NodeId),
    /// Report to all peers that this one may be dead.
    Suspect(NodeId),
    /// Close the connection of this peer, which is dead.
    Dead(NodeId),
}

#[derive(Debug)]
struct WatchedPeer {
    /// When it last sent something.
    last: Instant,
    /// When this node last pinged it.
    asked: Instant,
    awaits_answer: bool,
    /// Whether this node has yet to report it if the answer is late.
    reports: bool,
    /// When it last pinged this node.
    pinged_us: Option<Instant>,
    /// Whether the peer pings this node regularly, less than `MISSED` apart.
    is_regular: bool,
    /// Whether this node, not the peer, sends the next ping after `IDLE` of silence.
    is_our_turn: bool,
    /// False if the peer has no address to dial, so that no predecessor monitors it as a member.
    is_in_ring: bool,
}

impl WatchedPeer {
    fn ask(&mut self, reports: bool, now: Instant) {
        self.asked = now;
        self.awaits_answer = true;
        self.reports = reports;
        self.is_our_turn = false;
    }
}

/// The times that apply to all peers.
#[derive(Debug, Clone, Copy)]
struct Schedule {
    first_round: Instant,
    alert_until: Instant,
    /// What is added to the short times while this node is [slow](super::health).
    grace: Duration,
}

impl Schedule {
    /// Returns when the next action for `peer` is due. `place` is its place among the successors, from 0.
    fn due(self, peer: &WatchedPeer, place: Option<usize>) -> Instant {
        if peer.awaits_answer {
            return peer.asked + self.grace + if peer.reports { SUSPECT_AFTER } else { ANSWER_WITHIN };
        }
        let alert = peer.last + self.grace + if place.is_some() { WATCH_EVERY } else { PING_EVERY };
        let idle = self.round_after(peer.last + if peer.is_our_turn { IDLE } else { IDLE_OUT_OF_TURN });
        let sooner = [
            (alert <= self.alert_until).then_some(alert),
            (place == Some(0)).then_some(peer.asked + BEAT),
            peer.is_regular.then_some(peer.last + self.grace + MISSED),
        ];
        sooner.into_iter().flatten().fold(idle, Instant::min)
    }

    fn round_after(self, time: Instant) -> Instant {
        let rounds = time.duration_since(self.first_round).as_secs() / ROUND.as_secs() + 1;
        self.first_round + Duration::from_secs(rounds * ROUND.as_secs())
    }
}

/// The watch over all connected peers.
#[derive(Debug)]
pub(crate) struct Watch {
    me: NodeId,
    peers: BTreeMap<NodeId, WatchedPeer>,
    schedule: Schedule,
}

impl Watch {
    pub(crate) fn new(me: NodeId, now: Instant) -> Self {
        Self {
            me,
            peers: BTreeMap::new(),
            schedule: Schedule { first_round: now, alert_until: now, grace: Duration::ZERO },
        }
    }

    pub(crate) fn peer_up(&mut self, node: NodeId, now: Instant) {
        let peer = WatchedPeer {
            last: now,
            asked: now,
            awaits_answer: false,
            reports: false,
            pinged_us: None,
            is_regular: false,
            is_our_turn: self.me < node,
            is_in_ring: true,
        };
        self.peers.insert(node, peer);
        self.alert(now);
    }

    /// Notes that no predecessor monitors this peer. The next peer in the ring is then watched as the first successor too.
    pub(crate) fn set_outside_ring(&mut self, node: NodeId) {
        self.peers.entry(node).and_modify(|peer| peer.is_in_ring = false);
    }

    pub(crate) fn set_grace(&mut self, grace: Duration) {
        self.schedule.grace = grace;
    }

    pub(crate) fn peer_down(&mut self, node: NodeId, now: Instant) {
        self.peers.remove(&node);
        self.alert(now);
    }

    /// Notes that the peer sent something at `at`.
    pub(crate) fn received(&mut self, node: NodeId, at: Instant) {
        if let Some(peer) = self.peers.get_mut(&node)
            && at >= peer.last
        {
            peer.last = at;
            peer.awaits_answer &= at < peer.asked;
        }
    }

    /// Notes that the peer has pinged this node.
    pub(crate) fn pinged_by(&mut self, node: NodeId, now: Instant) {
        self.received(node, now);
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.is_regular = peer.pinged_us.replace(now).is_some_and(|before| now < before + MISSED);
            peer.is_our_turn = true;
        }
    }

    /// Notes that a peer suspects `node`; true if `node` must be pinged now.
    pub(crate) fn suspect(&mut self, node: NodeId, now: Instant) -> bool {
        match self.peers.get_mut(&node) {
            Some(peer) if !peer.awaits_answer && now.duration_since(peer.last) >= WATCH_EVERY => {
                peer.ask(false, now);
                self.alert(now);
                true
            }
            _ => false,
        }
    }

    /// Returns what is due now.
    pub(crate) fn poll(&mut self, now: Instant) -> Vec<Action> {
        let place_of = self.places();
        let schedule = self.schedule;
        let mut actions = Vec::new();
        for (node, peer) in &mut self.peers {
            let place = place_of(node);
            if now < schedule.due(peer, place) {
                continue;
            }
            actions.push(if !peer.awaits_answer {
                peer.ask(place.is_some() || peer.is_regular, now);
                // The peer may have another successor by now.
                peer.is_regular &= now < peer.last + MISSED;
                Action::Ping(*node)
            } else if now >= peer.asked + schedule.grace + ANSWER_WITHIN {
                Action::Dead(*node)
            } else {
                peer.reports = false;
                Action::Suspect(*node)
            });
        }
        if actions.iter().any(|action| matches!(action, Action::Suspect(_))) {
            self.alert(now);
        }
        actions
    }

    /// Returns when [`poll`](Self::poll) has more to do.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let place_of = self.places();
        self.peers.iter().map(|(node, peer)| self.schedule.due(peer, place_of(node))).min()
    }

    fn alert(&mut self, now: Instant) {
        self.schedule.alert_until = now + ALERT;
    }

    /// Returns a function that gives the place of a peer among the successors.
    fn places(&self) -> impl Fn(&NodeId) -> Option<usize> + use<> {
        let after = self.peers.range(self.me..).chain(self.peers.range(..self.me));
        let in_ring = after.clone().find(|(_, peer)| peer.is_in_ring).map(|(node, _)| *node);
        let watched: Vec<_> = after.take(WATCHED).map(|(node, _)| *node).collect();
        move |node| {
            if in_ring == Some(*node) { Some(0) } else { watched.iter().position(|peer| peer == node) }
        }
    }
}

#[cfg(test)]
mod tests;
