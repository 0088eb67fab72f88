//! Peers: their greetings and frames.
//!
//! A node becomes a peer when its greeting is verified. If there are two connections to one node (both dialled at once,
//! or it restarted), both ends make the same choice: the newer one if the older has existed for a while, else the one
//! that the node with the lower id dialled.
//!
//! The number of peers that dialled this node is bounded. If there are too many, a new one takes the place of a peer
//! whose IP address has more of them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use libp2p::swarm::ConnectionId;

use super::{ConnectedPeer, Driver, MAX_ACCEPTED};
use crate::exchange::Ban;
use crate::id::NodeId;
use crate::swarm::SwarmEvent;
use crate::swarm::dial::Source;
use crate::swarm::fair::eviction_victim;
use crate::swarm::frame::{Frame, Goodbye, MAX_LISTED, TableDigests};
use crate::swarm::handle::{Connected, PeerInfo};
use crate::swarm::member::{MemberError, MemberInfo, SignedMember};
use crate::swarm::members::{Merged, republish_after_split};
use crate::swarm::pace::TokenBucket;
use crate::swarm::records::batch::Batch;
use crate::swarm::replicate::{self, Action};
use crate::swarm::session::{Channel, Ended, FromSession, Greeting, Link, SessionId};
use crate::swarm::streams::OpenError;

/// Two connections to one node count as dialled simultaneously if the first is younger than this.
const SAME_MOMENT: Duration = Duration::from_secs(5);
/// Delay before peers are sent the new set of neighbours, which may change again.
const SEND_NEIGHBOURS: Duration = Duration::from_millis(200);
/// Descriptions that one peer may send, per second and at once: as many as when 4096 nodes restart together.
const GOSSIP_PER_SECOND: u32 = 100;
const GOSSIP_BURST: u32 = 5000;

impl Driver {
    pub(super) fn on_session(&mut self, id: SessionId, what: FromSession, now: Instant) {
        let Some(session) = self.links.sessions.get(&id) else { return };
        let (node, connection) = (session.node, session.connection);
        match what {
            FromSession::Greeted(greeting) => self.on_greeting(id, node, connection, *greeting, now),
            FromSession::Frame(frame)
                if self.links.peers.get(&node).is_some_and(|peer| peer.session == id) =>
            {
                self.on_frame(node, frame, now);
            }
            FromSession::Frame(_) => {}
        }
    }

    pub(super) fn on_session_end(&mut self, id: SessionId, why: &Ended, now: Instant) {
        let Some(session) = self.links.sessions.remove(&id) else { return };
        let node = session.node;
        tracing::debug!(?node, reason = why as &dyn std::error::Error, "channel ended");
        if why.is_offence() {
            self.offence(node, "it violated the protocol", now);
        }
        if self.links.peers.get(&node).is_some_and(|peer| peer.session == id) {
            let turned_away = matches!(why, Ended::Goodbye(Goodbye::Full));
            self.peer_down(node, why.peer_lives(), turned_away, now);
        }
        // A node without our protocol reports its fabric and version in `identify`, so keep its connection until the
        // deadline.
        if !matches!(why, Ended::Open(OpenError::Unsupported)) {
            self.swarm.close_connection(session.connection);
        }
    }

    /// Drops a node that violated the protocol, and bans it for a while.
    pub(super) fn offence(&mut self, node: NodeId, why: &'static str, now: Instant) {
        if self.shared.bans.lock().add(node, Ban { why: why.to_owned(), proof: None }, now) {
            tracing::warn!(?node, why, "a peer is dropped and banned for ten minutes");
        }
        self.drop_peer(node, false, now);
    }

    /// Ends a peer's session and connection at once.
    pub(super) fn drop_peer(&mut self, node: NodeId, alive: bool, now: Instant) {
        if let Some(peer) = self.links.peers.get(&node) {
            peer.link.cancel();
            let connection = peer.connection;
            self.peer_down(node, alive, false, now);
            self.swarm.close_connection(connection);
        }
    }

    fn on_greeting(
        &mut self,
        id: SessionId,
        node: NodeId,
        connection: ConnectionId,
        greeting: Greeting,
        now: Instant,
    ) {
        let (Some(known), Some(session)) =
            (self.links.connections.get(&connection), self.links.sessions.get(&id))
        else {
            return;
        };
        let (dialled, remote) = (known.dialled, known.remote);
        let (link, revision) = (session.link.clone(), session.revision);
        // It may have been banned after it opened this connection.
        if self.shared.bans.lock().has(node, now) {
            return link.cancel();
        }
        if let Some(old) = self.links.peers.get(&node) {
            let by_lower_id = |dialled_by_us| dialled_by_us == (self.shared.node < node);
            let keep_old = now.duration_since(old.since) < SAME_MOMENT
                && old.dialled_by_us != dialled.is_some()
                && by_lower_id(old.dialled_by_us);
            if keep_old {
                if let Some(at) = dialled {
                    self.discovery.dial.connected(node, Some(at));
                }
                return link.cancel();
            }
            self.drop_peer(node, true, now);
        }
        let full = dialled.is_none() && !self.make_room(remote.ip(), now);
        self.learn_address(&greeting.info, false, now);
        let mut members = self.discovery.members.signed(MAX_LISTED);
        if revision != self.me.revision {
            // This node's description has changed since its greeting.
            members.push(self.me.signed.clone());
        }
        let members = Frame::Members(members);
        for frame in [Some(members), full.then_some(Frame::Goodbye(Goodbye::Full))].into_iter().flatten() {
            match frame.encode() {
                Ok(frame) => drop(link.send_frame(frame)),
                Err(error) => tracing::warn!(%error, "cannot encode a frame"),
            }
        }
        if full {
            return link.finish();
        }

        let Greeting { hello, info, revision } = greeting;
        self.discovery.dial.connected(node, dialled);
        self.discovery.watch.peer_up(node, now);
        self.replication.heads.peer_up(node, hello.digests.heads);
        self.replication.records.peer_up(node, hello.digests.records);
        if self.discovery.members.connected(info.clone(), revision, hello.member, now) {
            let soon = now + self.jittered(republish_after_split(self.discovery.members.count()));
            self.republish_by(soon);
        }
        let peer_info = PeerInfo { member: info.clone(), remote };
        let (shared, channel) = (Connected { info: peer_info, link: link.clone() }, Channel(link.clone()));
        self.shared.peers.write().insert(node, shared);
        let gossip_pace = TokenBucket::new(GOSSIP_PER_SECOND, GOSSIP_BURST);
        let (address, dialled_by_us) = (remote.ip(), dialled.is_some());
        self.links.peers.insert(
            node,
            ConnectedPeer { session: id, connection, address, link, since: now, dialled_by_us, gossip_pace },
        );
        tracing::info!(?node, name = info.name, %remote, "peer up");
        self.emit(SwarmEvent::PeerUp(node, info, remote, channel));
        self.send(node, &Frame::Neighbours(self.links.peers.keys().copied().collect()));
        self.timers.neighbours_at.get_or_insert(now + SEND_NEIGHBOURS);
        self.publish_soon(now);
    }

    /// Finds room for a peer that dialled this node from `address`; false if there is none.
    fn make_room(&mut self, address: IpAddr, now: Instant) -> bool {
        let accepted = || self.links.peers.iter().filter(|(_, peer)| !peer.dialled_by_us);
        if accepted().count() < MAX_ACCEPTED {
            return true;
        }
        let entries = accepted().map(|(node, peer)| (peer.address, (peer.since, *node)));
        let Some((_, node)) = eviction_victim(entries, &address) else { return false };
        self.send(node, &Frame::Goodbye(Goodbye::Full));
        if let Some(peer) = self.links.peers.get(&node) {
            peer.link.finish();
        }
        tracing::debug!(?node, %address, "evicting a peer to make room for one from another address");
        self.peer_down(node, true, true, now);
        true
    }

    fn peer_down(&mut self, node: NodeId, alive: bool, turned_away: bool, now: Instant) {
        if self.links.peers.remove(&node).is_none() {
            return;
        }
        self.shared.peers.write().remove(&node);
        self.discovery.dial.disconnected(node, turned_away, now);
        self.discovery.watch.peer_down(node, now);
        self.replication.heads.peer_down(node);
        self.replication.records.peer_down(node);
        self.discovery.members.disconnected(node, alive, now);
        self.timers.neighbours_at.get_or_insert(now + SEND_NEIGHBOURS);
        tracing::info!(?node, "peer down");
        self.emit(SwarmEvent::PeerDown(node));
    }

    fn on_frame(&mut self, from: NodeId, frame: Frame, now: Instant) {
        match frame {
            Frame::Ping(digests) => {
                self.discovery.watch.pinged_by(from, now);
                self.replication.heads.set_digest(from, digests.heads);
                self.replication.records.set_digest(from, digests.records);
            }
            // The watch would otherwise wake the node to look for the answer.
            Frame::Pong => self.discovery.watch.received(from, now),
            // The session handles these itself.
            Frame::Goodbye(_) | Frame::Exchange(_) => {}
            Frame::Suspect(node) => {
                self.update_watch(now);
                if self.discovery.watch.suspect(node, now) {
                    self.ping(node);
                }
            }
            Frame::Members(members) => {
                let before_us = self.links.peers.get(&from).is_some_and(|peer| peer.dialled_by_us);
                for member in members {
                    if !self.may_describe(from, now) {
                        return;
                    }
                    if let Err(error) = self.receive_member(member, before_us, now) {
                        tracing::debug!(?from, %error, "a member's description is not accepted");
                        if error.is_offence() {
                            return self.offence(from, "it sent a forged description of a member", now);
                        }
                    }
                }
            }
            Frame::Neighbours(nodes) => {
                let known: BTreeSet<NodeId> =
                    nodes.into_iter().filter(|node| self.links.peers.contains_key(node)).collect();
                self.replication.heads.set_neighbours(from, known.clone());
                self.replication.records.set_neighbours(from, known);
            }
            Frame::Heads(message) => {
                let actions = self.replication.heads.receive(from, message, now);
                self.replicate_heads(actions, now);
            }
            Frame::Records(message) => {
                let actions = self.replication.records.receive(from, message, now);
                self.replicate_records(actions, now);
            }
        }
    }

    pub(super) fn replicate_heads(&mut self, actions: Vec<Action<Vec<u8>>>, now: Instant) {
        // The shared table collects the new heads.
        self.replicate(actions, Frame::Heads, now);
        self.on_heads(now);
    }

    pub(super) fn replicate_records(&mut self, actions: Vec<Action<Batch>>, now: Instant) {
        let news = self.replicate(actions, Frame::Records, now);
        if !news.is_empty() {
            self.emit(SwarmEvent::Records(news.iter().flat_map(Batch::records).collect()));
        }
    }

    /// Carries out the actions of a replica; returns the new items.
    fn replicate<Item>(
        &mut self,
        actions: Vec<Action<Item>>,
        frame: impl Fn(replicate::Message<Item>) -> Frame,
        now: Instant,
    ) -> Vec<Item> {
        let mut news = Vec::new();
        for action in actions {
            match action {
                Action::Send(to, message) => self.send_all(&to, &frame(message)),
                Action::NewItems(mut items) => news.append(&mut items),
                Action::Offence(node, why) => self.offence(node, why, now),
            }
        }
        news
    }

    /// Returns the digests of this node's tables.
    pub(super) fn digests(&self) -> TableDigests {
        TableDigests { heads: self.replication.heads.digest(), records: self.replication.records.digest() }
    }

    /// Pings a peer. Returns its link, and the number of the ping there.
    pub(super) fn ping(&self, node: NodeId) -> Option<(Arc<Link>, u64)> {
        let link = &self.links.peers.get(&node)?.link;
        Some((Arc::clone(link), link.send_ping(Frame::Ping(self.digests()).encode().ok()?)))
    }

    /// Counts one description against the rate limit of the peer that sent it; false if it exceeds the limit.
    pub(super) fn may_describe(&mut self, from: NodeId, now: Instant) -> bool {
        self.links.peers.get_mut(&from).is_some_and(|peer| peer.gossip_pace.try_take(now))
    }

    /// Merges a member's description; `before_us` if the member was there before this node. True if it is new.
    pub(super) fn receive_member(
        &mut self,
        signed: SignedMember,
        before_us: bool,
        now: Instant,
    ) -> Result<bool, MemberError> {
        let (revision, claimed) = signed.claim()?;
        if !self.discovery.members.is_newer(claimed.node, revision) {
            return Ok(false);
        }
        let (revision, info) = signed.verify(self.tag)?;
        let node_info = info.clone();
        Ok(match self.discovery.members.merge(info, revision, signed, now) {
            Merged::New => {
                self.learn_address(&node_info, before_us, now);
                true
            }
            Merged::Known => false,
            Merged::Ourselves(revision) => {
                // An earlier run of this node, or another process with its key, published this.
                let outdated = revision == self.me.revision && node_info != self.me.info;
                if revision > self.me.revision || outdated {
                    self.republish_soon(revision, now);
                }
                false
            }
        })
    }

    fn learn_address(&mut self, info: &MemberInfo, before_us: bool, now: Instant) {
        if let Some(at) = info.swarm_address() {
            let source = if before_us { Source::Listed(info.node) } else { Source::Gossip(info.node) };
            self.discovery.dial.learn(at, source, now);
        }
    }

    /// Tells the watch when each peer last sent something.
    pub(super) fn update_watch(&mut self, now: Instant) {
        for (node, peer) in &self.links.peers {
            self.discovery.watch.received(*node, peer.link.last_received(now));
        }
    }
}
