//! Core: notices dead peers within a few seconds, at little cost.
//!
//! A machine that loses power sends nothing, so a node must ping its peers. Pinging all of them every second would cost
//! an idle fabric more than everything else. Instead each node *watches* the [`WATCHED`] peers that follow it in the
//! ring of node ids and pings them every [`WATCH_EVERY`]. If an answer is late, the watcher reports the suspect to all
//! its peers, and each of them pings it too. A peer that does not answer within [`ANSWER_WITHIN`] is dead. All other
//! peers are pinged every [`PING_EVERY`]. Any message counts as an answer. A false alarm costs one ping from each peer.
//!
//! Never owns: sockets, clocks, the list of members.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::id::NodeId;

/// Peers watched closely.
/// In a full mesh each node then has two watchers; if both die together with it, [`PING_EVERY`] applies.
const WATCHED: usize = 2;
const WATCH_EVERY: Duration = Duration::from_millis(1500);
/// Time without an answer after which the watcher reports a suspect.
const SUSPECT_AFTER: Duration = Duration::from_millis(1500);
/// Timeout of a ping: virtual machines on a busy host pause for a second or two.
const ANSWER_WITHIN: Duration = Duration::from_secs(4);
/// Interval of pings to all other peers: a ping and its answer are about 270 bytes with all headers.
const PING_EVERY: Duration = Duration::from_secs(30);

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
    last: Instant,
    pinged: Option<Instant>,
    suspected: bool,
}

/// The watch over all connected peers.
#[derive(Debug)]
pub(crate) struct Watch {
    me: NodeId,
    peers: BTreeMap<NodeId, WatchedPeer>,
}

impl Watch {
    pub(crate) fn new(me: NodeId) -> Self {
        Self { me, peers: BTreeMap::new() }
    }

    pub(crate) fn peer_up(&mut self, node: NodeId, now: Instant) {
        self.peers.insert(node, WatchedPeer { last: now, pinged: None, suspected: false });
    }

    pub(crate) fn peer_down(&mut self, node: NodeId) {
        self.peers.remove(&node);
    }

    /// Notes that the peer sent something at `at`.
    pub(crate) fn received(&mut self, node: NodeId, at: Instant) {
        if let Some(peer) = self.peers.get_mut(&node)
            && at >= peer.last
        {
            peer.last = at;
            if peer.pinged.is_some_and(|pinged| at >= pinged) {
                peer.pinged = None;
                peer.suspected = false;
            }
        }
    }

    /// Notes that a peer suspects `node`; true if `node` must be pinged now.
    pub(crate) fn suspect(&mut self, node: NodeId, now: Instant) -> bool {
        match self.peers.get_mut(&node) {
            Some(peer) if peer.pinged.is_none() && now.duration_since(peer.last) >= WATCH_EVERY => {
                peer.pinged = Some(now);
                peer.suspected = true;
                true
            }
            _ => false,
        }
    }

    /// Returns what is due now.
    pub(crate) fn poll(&mut self, now: Instant) -> Vec<Action> {
        let watched = self.watched();
        let mut actions = Vec::new();
        for (node, peer) in &mut self.peers {
            let is_watched = watched.contains(node);
            match peer.pinged {
                Some(pinged) if now >= pinged + ANSWER_WITHIN => actions.push(Action::Dead(*node)),
                Some(pinged) if is_watched && !peer.suspected && now >= pinged + SUSPECT_AFTER => {
                    peer.suspected = true;
                    actions.push(Action::Suspect(*node));
                }
                Some(_) => {}
                None if now >= peer.last + pause(is_watched) => {
                    peer.pinged = Some(now);
                    actions.push(Action::Ping(*node));
                }
                None => {}
            }
        }
        actions
    }

    /// Returns when [`poll`](Self::poll) has more to do.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let watched = self.watched();
        let due = |(node, peer): (&NodeId, &WatchedPeer)| {
            let is_watched = watched.contains(node);
            match peer.pinged {
                Some(pinged) if is_watched && !peer.suspected => pinged + SUSPECT_AFTER,
                Some(pinged) => pinged + ANSWER_WITHIN,
                None => peer.last + pause(is_watched),
            }
        };
        self.peers.iter().map(due).min()
    }

    fn watched(&self) -> Vec<NodeId> {
        let after = self.peers.range(self.me..).chain(self.peers.range(..self.me));
        after.take(WATCHED).map(|(node, _)| *node).collect()
    }
}

fn pause(is_watched: bool) -> Duration {
    if is_watched { WATCH_EVERY } else { PING_EVERY }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Hash;

    fn node(n: u8) -> NodeId {
        NodeId(Hash::from_bytes([n; 32]))
    }

    #[test]
    fn a_node_watches_its_two_successors_in_the_ring() {
        let now = Instant::now();
        let mut watch = Watch::new(node(5));
        for n in [1, 2, 4, 7] {
            watch.peer_up(node(n), now);
        }
        assert_eq!(watch.watched(), [node(7), node(1)]);
        assert_eq!(watch.poll(now + WATCH_EVERY), [Action::Ping(node(1)), Action::Ping(node(7))]);
        assert_eq!(watch.poll(now + PING_EVERY - Duration::from_millis(1)).len(), 2);
    }

    #[test]
    fn a_silent_watched_peer_is_suspected_and_then_dead() {
        let now = Instant::now();
        let mut watch = Watch::new(node(0));
        watch.peer_up(node(1), now);
        let mut time = now;
        let mut seen = Vec::new();
        while !seen.contains(&Action::Dead(node(1))) {
            time = watch.next_deadline().unwrap();
            seen.extend(watch.poll(time));
        }
        assert_eq!(seen, [Action::Ping(node(1)), Action::Suspect(node(1)), Action::Dead(node(1))]);
        assert_eq!(time - now, WATCH_EVERY + ANSWER_WITHIN);
    }

    #[test]
    fn any_message_after_the_ping_is_an_answer_and_an_older_one_is_not() {
        let now = Instant::now();
        let mut watch = Watch::new(node(0));
        watch.peer_up(node(1), now);
        watch.received(node(1), now + Duration::from_millis(10));
        let pinged = now + WATCH_EVERY + Duration::from_millis(10);
        assert_eq!(watch.poll(pinged), [Action::Ping(node(1))]);
        watch.received(node(1), pinged - Duration::from_millis(1));
        assert_eq!(watch.poll(pinged + SUSPECT_AFTER), [Action::Suspect(node(1))]);
        watch.received(node(1), pinged + SUSPECT_AFTER);
        assert_eq!(watch.poll(pinged + ANSWER_WITHIN), [Action::Ping(node(1))]);
    }

    #[test]
    fn a_suspicion_makes_every_peer_ping_once() {
        let now = Instant::now();
        let mut watch = Watch::new(node(0));
        for n in 1..=9 {
            watch.peer_up(node(n), now);
        }
        assert!(!watch.suspect(node(9), now), "it just sent something");
        let later = now + WATCH_EVERY;
        assert!(
            watch.suspect(node(9), later)
                && !watch.suspect(node(9), later)
                && !watch.suspect(node(99), later)
        );
        assert!(watch.poll(later + ANSWER_WITHIN).contains(&Action::Dead(node(9))));
    }
}
