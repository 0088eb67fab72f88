//! Accepts and drops peers, and dispatches their frames.
//!
//! A node becomes a peer when its greeting (its first frame) is verified, and there is a [place](crate::swarm::places) for it.
//! The *watch* is the failure detector. A *twin* is a second running node with the same key.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use libp2p::swarm::ConnectionId;

use super::{ConnectedPeer, Driver};
use crate::exchange::Ban;
use crate::id::NodeId;
use crate::swarm::SwarmEvent;
use crate::swarm::frame::{Frame, Goodbye, TableDigests};
use crate::swarm::handle::{Connected, PeerInfo};
use crate::swarm::members::MAX_MEMBERS;
use crate::swarm::membership::DisconnectReason;
use crate::swarm::pace::TokenBucket;
use crate::swarm::places::{PeerConnection, Slot, plan_neighbours};
use crate::swarm::records::batch::Batch;
use crate::swarm::replicate::{self, Action, WELL_CONNECTED};
use crate::swarm::session::{Channel, Ended, FromSession, Greeting, Link, SessionId};
use crate::swarm::streams::OpenError;

/// Descriptions that one peer may send, per second and at once: as many as when 4096 nodes restart together.
const LISTED_PER_SECOND: u32 = 100;
const LISTED_BURST: u32 = 5000;
/// New descriptions that one peer may send as news, per second and at once: the whole table, with the dead.
const NEWS_PER_SECOND: u32 = 1000;
const NEWS_BURST: u32 = 2 * MAX_MEMBERS as u32;

impl Driver {
    pub(super) fn on_session(&mut self, id: SessionId, what: FromSession, now: Instant) {
        let Some(session) = self.links.sessions.get(&id) else { return };
        let node = session.node;
        let connection = session.connection;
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
            self.peer_down(node, why.disconnect_reason(), now);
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
        self.drop_peer(node, DisconnectReason::Broken, now);
    }

    /// Ends a peer's session and connection at once.
    pub(super) fn drop_peer(&mut self, node: NodeId, how: DisconnectReason, now: Instant) {
        if let Some(peer) = self.links.peers.get(&node) {
            peer.link.cancel();
            let connection = peer.connection;
            self.peer_down(node, how, now);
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
        let Some(known) = self.links.connections.get(&connection) else {
            return;
        };
        let Some(session) = self.links.sessions.get(&id) else {
            return;
        };
        let dialled = known.dialled;
        let remote = known.remote;
        let link = session.link.clone();
        let revision = session.revision;
        // The node may have been banned after it opened this connection.
        if self.shared.bans.lock().has(node, now) || self.has_withdrawn() {
            return link.cancel();
        }
        let place =
            PeerConnection { node, address: remote.ip(), since: now, dialled_by_us: dialled.is_some() };
        if self.links.peers.get(&node).is_some_and(|old| old.place.outlasts(&place, self.shared.node)) {
            self.discovery.members.dial().connected(node, dialled);
            return link.cancel();
        }
        let Greeting { hello, member } = greeting;
        // The new peer may displace a twin. Take the twin's description first: if the twin was the only peer,
        // the table forgets all other live members when the twin is dropped.
        let elsewhere = self.discovery.members.table().get(node).map(|known| Arc::clone(&known.member));
        let elsewhere = elsewhere.filter(|known| known.info.swarm_address() != member.info.swarm_address());
        self.drop_peer(node, DisconnectReason::Dropped, now);
        let full = !self.make_room(&place, self.discovery.members.is_predecessor(&member));
        let mut members = self.discovery.members.introductions(&member, revision, full);
        // The long lists of members contain the twin's description already, and have no room for more.
        if !full {
            members.extend(elsewhere);
        }
        let members = Frame::Members(members.iter().map(|member| member.signed.clone()).collect());
        for frame in [Some(members), full.then_some(Frame::Goodbye(Goodbye::Full))].into_iter().flatten() {
            match frame.encode() {
                Ok(frame) => {
                    let _ = link.send_frame(frame);
                }
                Err(error) => tracing::warn!(%error, "cannot encode a frame"),
            }
        }
        if full {
            return link.finish();
        }

        self.discovery.members.peer_up(&member, dialled, now);
        self.replication.heads.peer_up(node, hello.digests.heads);
        self.replication.records.peer_up(node, hello.digests.records);
        let info = member.info.clone();
        let peer_info = PeerInfo { member: info.clone(), remote };
        let shared = Connected { info: peer_info, link: link.clone() };
        let channel = Channel(link.clone());
        self.shared.peers.write().insert(node, shared);
        self.links.peers.insert(
            node,
            ConnectedPeer {
                session: id,
                connection,
                link,
                place,
                list_pace: TokenBucket::new(LISTED_PER_SECOND, LISTED_BURST),
                news_pace: TokenBucket::new(NEWS_PER_SECOND, NEWS_BURST),
            },
        );
        tracing::info!(?node, name = info.name, %remote, "peer up");
        self.emit(SwarmEvent::PeerUp(node, info, remote, channel));
        self.send(node, &Frame::Neighbours(self.links.peers.keys().copied().collect()));
        plan_neighbours(&mut self.timers.neighbours_at, self.links.peers.len(), now);
        self.send_digest(node);
    }

    /// Finds room for a new peer; false if there is none.
    fn make_room(&mut self, new: &PeerConnection, is_predecessor: bool) -> bool {
        let places = self.links.peers.values().map(|peer| peer.place);
        let node = match new.room(places, is_predecessor) {
            Slot::InsteadOf(node) => node,
            room => return room == Slot::Free,
        };
        self.send(node, &Frame::Goodbye(Goodbye::Full));
        if let Some(peer) = self.links.peers.get(&node) {
            peer.link.finish();
        }
        tracing::debug!(?node, address = %new.address, "evicting a peer to make room for one from another address");
        self.peer_down(node, DisconnectReason::Full, new.since);
        true
    }

    fn peer_down(&mut self, node: NodeId, how: DisconnectReason, now: Instant) {
        if self.links.peers.remove(&node).is_none() {
            return;
        }
        self.shared.peers.write().remove(&node);
        self.replication.heads.peer_down(node);
        self.replication.records.peer_down(node);
        self.discovery.members.peer_down(node, how, now);
        plan_neighbours(&mut self.timers.neighbours_at, self.links.peers.len(), now);
        tracing::info!(?node, "peer down");
        self.emit(SwarmEvent::PeerDown(node));
    }

    fn on_frame(&mut self, from: NodeId, frame: Frame, now: Instant) {
        match frame {
            Frame::Ping(digests) => {
                self.discovery.members.watch.pinged_by(from, now);
                self.replication.heads.set_digest(from, digests.heads);
                self.replication.records.set_digest(from, digests.records);
            }
            // Report the answer at once, or the watch would wake the driver later only to check for it.
            Frame::Pong => self.discovery.members.watch.received(from, now),
            // The session handles these itself.
            Frame::Goodbye(_) | Frame::Exchange(_) => {}
            Frame::Suspect(node) => {
                self.update_watch(now);
                if self.discovery.members.watch.suspect(node, now) {
                    self.ping(node);
                }
            }
            Frame::Members(members) => self.on_members(from, members, now),
            Frame::Neighbours(nodes) => {
                let has_many = nodes.len() >= WELL_CONNECTED;
                let known = nodes.into_iter().filter(|node| self.links.peers.contains_key(node));
                let known: Arc<BTreeSet<NodeId>> = Arc::new(known.collect());
                self.replication.heads.set_neighbours(from, known.clone());
                self.replication.records.set_neighbours(from, known.clone());
                self.replication.records.set_well_connected(from, has_many);
                self.discovery.members.set_neighbours(from, known, has_many);
            }
            Frame::Membership(message) => self.on_news(from, message, now),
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

    /// Pings a peer. Returns its link and the ping's sequence number, with which `Link::answered` waits for the pong.
    pub(super) fn ping(&self, node: NodeId) -> Option<(Arc<Link>, u64)> {
        let link = &self.links.peers.get(&node)?.link;
        self.send_digest(node);
        Some((Arc::clone(link), link.send_ping(Frame::Ping(self.digests()).encode().ok()?)))
    }

    /// Tells the watch when each peer last sent something.
    pub(super) fn update_watch(&mut self, now: Instant) {
        for (node, peer) in &self.links.peers {
            self.discovery.members.watch.received(*node, peer.link.last_received(now));
        }
    }
}
