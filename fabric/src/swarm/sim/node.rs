//! A simulated node. It wires up the real state machines as the [driver](crate::swarm::driver) does, and decides nothing itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::wires::End;
use super::{PORT, address, tag};
use crate::id::NodeId;
use crate::swarm::driver::LONGEST_SLEEP;
use crate::swarm::frame::Goodbye;
use crate::swarm::key::NodeKey;
use crate::swarm::member::{Description, MemberInfo, Presence, Revision};
use crate::swarm::members::{Members, News};
use crate::swarm::membership::{self, DisconnectReason, Membership};
use crate::swarm::places::{PeerConnection, Slot, plan_neighbours};
use crate::swarm::records::batch::{Batch, Signer};
use crate::swarm::records::table::Table;
use crate::swarm::records::{NewRecord, Succession};
use crate::swarm::replicate::{self, Replica, Replicated, WELL_CONNECTED};
use crate::swarm::watch;

/// Time to verify and merge a description that was pulled.
const VERIFYING: Duration = Duration::from_micros(100);
/// Delay until the table of records learns who is live. A real node is quicker, but that would make the simulation slow.
const LISTING: Duration = Duration::from_secs(1);
/// Bytes of the values of a boot's records: state, lease, host keys.
const RECORDS: [usize; 3] = [120, 30, 60];

/// A [frame](crate::swarm::frame::Frame) whose descriptions need no verifying.
/// The number in `Hello` and `Ping` is the digest of the sender's records.
#[derive(Clone)]
pub(super) enum Message {
    Hello(Arc<Description>, u64),
    Ping(u64),
    Pong,
    Suspect(NodeId),
    Goodbye(Goodbye),
    Members(Vec<Arc<Description>>),
    Neighbours(Arc<BTreeSet<NodeId>>),
    Records(Arc<replicate::Message<Batch>>),
    Membership(replicate::Message<News>),
}

impl Message {
    /// Returns the approximate length of the frame (bytes).
    pub(super) fn len(&self) -> usize {
        fn len<T: Replicated>(message: &replicate::Message<T::Item>) -> usize {
            match message {
                replicate::Message::Items(all) | replicate::Message::Pulled(all) => {
                    all.iter().map(T::wire_len).sum()
                }
                replicate::Message::Pull(digests) => 10 * digests.0.len(),
                replicate::Message::PullEnd { .. } | replicate::Message::Digest(_) => 11,
            }
        }
        7 + match self {
            Self::Hello(member, _) => member.signed.wire_len() + 22,
            Self::Ping(_) | Self::Suspect(_) => 32,
            Self::Pong | Self::Goodbye(_) => 0,
            Self::Members(all) => all.iter().map(|member| member.signed.wire_len()).sum(),
            Self::Neighbours(all) => 32 * all.len(),
            Self::Records(message) => len::<Table>(message),
            Self::Membership(message) => len::<Members>(message),
        }
    }
}

pub(super) enum Input {
    Time,
    /// The node is to announce that it boots others.
    Boots,
    Record(NewRecord),
    Shutdown,
    DialFailed(Ipv4Addr),
    DialledItself(Ipv4Addr),
    Connected {
        end: End,
        remote: usize,
        dialled: bool,
    },
    Message(End, Message),
    Closed(End),
}

pub(super) enum Output {
    Dial(SocketAddr),
    Send(End, Message),
    Close(End),
    /// The node spends this time computing, so the simulator pauses it.
    Busy(Duration),
    /// A machine that this one has dialled has become a peer, or has gone.
    Link {
        to: usize,
        is_up: bool,
    },
}

#[derive(Clone, Copy)]
struct Connection {
    remote: usize,
    dialled: Option<SocketAddr>,
    /// Revision of this node's description in its greeting.
    revision: Revision,
    peer: Option<NodeId>,
}

pub(super) struct Node {
    key: NodeKey,
    pub(super) members: Membership,
    pub(super) records: Replica<Table>,
    connections: BTreeMap<End, Connection>,
    peers: BTreeMap<NodeId, (End, PeerConnection)>,
    /// When the peers are next sent the set of this node's neighbours.
    neighbours_at: Option<Instant>,
    /// When the records next learn who is live.
    listing_at: Option<Instant>,
    outputs: Vec<Output>,
}

impl Node {
    pub(super) fn new(key: NodeKey, members: Members, now: Instant) -> Self {
        Self {
            records: Replica::sparse(Table::new(Signer { key: key.clone(), tag: tag() }), key.node_id()),
            key,
            members: Membership::new(members, now),
            connections: BTreeMap::new(),
            peers: BTreeMap::new(),
            neighbours_at: None,
            listing_at: None,
            outputs: Vec::new(),
        }
    }

    pub(super) fn write_records(&mut self, now: Instant) {
        let mac = self.members.own().info.mac.unwrap_or_default();
        let record = |(topic, len)| {
            let record = NewRecord { topic, key: mac.to_vec(), value: vec![0; len], lifetime: None };
            (record, Succession::Machine(mac))
        };
        for batch in self.records.table.put((0..).zip(RECORDS).map(record).collect(), now).0 {
            self.records.send(batch, now);
        }
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = usize> {
        self.connections
            .values()
            .filter(|connection| connection.peer.is_some())
            .map(|connection| connection.remote)
    }

    pub(super) fn handle(&mut self, input: Input, now: Instant) -> Vec<Output> {
        match input {
            Input::Time => self.act(now),
            Input::Boots => {
                let info = MemberInfo { boots: true, ..self.members.own().info.clone() };
                self.describe(info, self.members.next_revision(), now);
            }
            Input::Record(record) => {
                for batch in self.records.table.put(vec![record], now).0 {
                    self.records.send(batch, now);
                }
            }
            Input::Shutdown => self.leave(),
            Input::DialFailed(address) => self.members.dial().failed((address, PORT).into(), now),
            Input::DialledItself(address) => self.members.dial().ourselves((address, PORT).into()),
            Input::Connected { end, remote, dialled } => {
                let own = self.members.own();
                let dialled = dialled.then(|| (address(remote), PORT).into());
                self.connections
                    .insert(end, Connection { remote, dialled, revision: own.revision, peer: None });
                self.outputs.push(Output::Send(end, Message::Hello(Arc::clone(own), self.records.digest())));
            }
            Input::Message(end, Message::Hello(member, digest)) => {
                self.on_greeting(end, &member, digest, now);
            }
            Input::Message(end, message) => {
                if let Some(from) = self.connections.get(&end).and_then(|connection| connection.peer) {
                    self.on_message(from, end, message, now);
                }
            }
            Input::Closed(end) => self.close(end, DisconnectReason::Broken, now),
        }
        std::mem::take(&mut self.outputs)
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Instant {
        let members = &self.members;
        let records = &self.records;
        let all = [members.watch.next_deadline(), members.next_deadline(now), records.next_deadline(now)];
        all.into_iter()
            .chain([self.neighbours_at, self.listing_at])
            .flatten()
            .fold(now + LONGEST_SLEEP, Instant::min)
    }

    fn act(&mut self, now: Instant) {
        for action in self.members.watch.poll(now) {
            match action {
                watch::Action::Ping(node) => self.ping(node),
                watch::Action::Suspect(node) => self.send(self.others(Some(node)), &Message::Suspect(node)),
                watch::Action::Dead(node) => self.drop_peer(node, DisconnectReason::Broken, now),
            }
        }
        let actions = self.records.poll(now);
        self.act_for_records(actions);
        let actions = self.members.poll(now);
        self.act_for_members(actions, now);
        if self.neighbours_at.take_if(|at| *at <= now).is_some() {
            self.send(self.others(None), &self.neighbours());
        }
        if self.members.take_changed() && self.records.table.len() > 0 {
            self.listing_at.get_or_insert(now + LISTING);
        }
        if self.listing_at.take_if(|at| *at <= now).is_some() {
            let live = self.members.live();
            self.records.table.set_live(live.iter().map(|member| member.info.node));
            self.records.table.set_members(live.len());
        }
    }

    fn act_for_records(&mut self, actions: Vec<replicate::Action<Batch>>) {
        for action in actions {
            if let replicate::Action::Send(to, message) = action {
                self.send(to, &Message::Records(Arc::new(message)));
            }
        }
    }

    fn act_for_members(&mut self, actions: Vec<membership::Action>, now: Instant) {
        for action in actions {
            match action {
                membership::Action::Send(to, message) => self.send(to, &Message::Membership(message)),
                membership::Action::Dial(at) => self.outputs.push(Output::Dial(at)),
                membership::Action::Ping(node) => self.ping(node),
                membership::Action::Renew(revision) => {
                    self.describe(self.members.own().info.clone(), revision, now);
                }
            }
        }
    }

    fn on_greeting(&mut self, end: End, member: &Arc<Description>, digest: u64, now: Instant) {
        let Some(&Connection { remote, dialled, revision, .. }) = self.connections.get(&end) else { return };
        let node = member.info.node;
        let place = PeerConnection {
            node,
            address: address(remote).into(),
            since: now,
            dialled_by_us: dialled.is_some(),
        };
        if self.peers.get(&node).is_some_and(|(_, old)| old.outlasts(&place, self.members.own().info.node)) {
            self.members.dial().connected(node, dialled);
            return self.close(end, DisconnectReason::Dropped, now);
        }
        self.drop_peer(node, DisconnectReason::Dropped, now);
        let room =
            place.room(self.peers.values().map(|(_, place)| *place), self.members.is_predecessor(member));
        let list = self.members.introductions(member, revision, room == Slot::Full);
        self.outputs.push(Output::Send(end, Message::Members(list)));
        if room != Slot::Free {
            let unwanted = if let Slot::InsteadOf(other) = room { self.peers[&other].0 } else { end };
            self.outputs.push(Output::Send(unwanted, Message::Goodbye(Goodbye::Full)));
            self.close(unwanted, DisconnectReason::Full, now);
        }
        let Some(connection) = self.connections.get_mut(&end) else { return };
        connection.peer = Some(node);
        self.peers.insert(node, (end, place));
        self.members.peer_up(member, dialled, now);
        self.records.peer_up(node, digest);
        self.outputs.extend(dialled.map(|_| Output::Link { to: remote, is_up: true }));
        self.send([node], &self.neighbours());
        plan_neighbours(&mut self.neighbours_at, self.peers.len(), now);
        self.send_digest(node);
    }

    fn on_message(&mut self, from: NodeId, end: End, message: Message, now: Instant) {
        let is_dialled = self.peers.get(&from).is_some_and(|(_, place)| place.dialled_by_us);
        self.members.watch.received(from, now);
        match message {
            Message::Hello(..) | Message::Pong => {}
            Message::Ping(digest) => {
                self.send([from], &Message::Pong);
                self.members.watch.pinged_by(from, now);
                self.records.set_digest(from, digest);
            }
            Message::Suspect(node) => {
                if self.members.watch.suspect(node, now) {
                    self.ping(node);
                }
            }
            Message::Goodbye(Goodbye::Full) => self.close(end, DisconnectReason::Full, now),
            Message::Goodbye(Goodbye::Leaving) => self.close(end, DisconnectReason::Broken, now),
            Message::Members(all) => {
                for member in all {
                    self.members.merge_description(member, is_dialled, now);
                }
            }
            Message::Neighbours(all) => {
                let has_many = all.len() >= WELL_CONNECTED;
                self.records.set_neighbours(from, Arc::clone(&all));
                self.records.set_well_connected(from, has_many);
                self.members.set_neighbours(from, all, has_many);
            }
            Message::Records(message) => {
                let actions = self.records.receive(from, Arc::unwrap_or_clone(message), now);
                self.act_for_records(actions);
            }
            Message::Membership(message) => {
                if let replicate::Message::Pulled(all) = &message {
                    let is_new = |news: &&News| self.members.table().get(news.member.info.node).is_none();
                    let new = u32::try_from(all.iter().filter(is_new).count()).unwrap_or(u32::MAX);
                    self.outputs.push(Output::Busy(VERIFYING * new));
                }
                let actions = self.members.receive(from, is_dialled, message, now);
                self.act_for_members(actions, now);
            }
        }
    }

    fn drop_peer(&mut self, node: NodeId, how: DisconnectReason, now: Instant) {
        if let Some(&(end, _)) = self.peers.get(&node) {
            self.close(end, how, now);
        }
    }

    fn close(&mut self, end: End, how: DisconnectReason, now: Instant) {
        let Some(Connection { remote, dialled, peer, .. }) = self.connections.remove(&end) else { return };
        self.outputs.push(Output::Close(end));
        if let Some(node) = peer {
            self.peers.remove(&node);
            self.records.peer_down(node);
            self.members.peer_down(node, how, now);
            plan_neighbours(&mut self.neighbours_at, self.peers.len(), now);
            self.outputs.extend(dialled.map(|_| Output::Link { to: remote, is_up: false }));
        }
        if let Some(at) = dialled {
            self.members.dial().failed(at, now);
        }
    }

    fn describe(&mut self, info: MemberInfo, revision: Revision, now: Instant) {
        if let Ok(own) = Description::sign(&self.key, tag(), info, revision, Presence::Refutes) {
            self.members.set_own(own, now);
        }
    }

    fn leave(&mut self) {
        let info = self.members.own().info.clone();
        let revision = self.members.next_revision();
        if let Ok(last) = Description::sign(&self.key, tag(), info, revision, Presence::Left) {
            self.send(
                self.others(None),
                &Message::Membership(replicate::Message::Items(vec![News::fresh(last)])),
            );
        }
        self.send(self.others(None), &Message::Goodbye(Goodbye::Leaving));
    }

    fn ping(&mut self, node: NodeId) {
        self.send_digest(node);
        self.send([node], &Message::Ping(self.records.digest()));
    }

    fn send_digest(&mut self, node: NodeId) {
        self.send([node], &Message::Membership(replicate::Message::Digest(self.members.digest())));
    }

    fn neighbours(&self) -> Message {
        Message::Neighbours(Arc::new(self.peers.keys().copied().collect()))
    }

    /// Returns the peers, apart from one.
    fn others(&self, except: Option<NodeId>) -> Vec<NodeId> {
        self.peers.keys().copied().filter(|node| Some(*node) != except).collect()
    }

    fn send(&mut self, to: impl IntoIterator<Item = NodeId>, message: &Message) {
        let ends = to.into_iter().filter_map(|node| self.peers.get(&node));
        self.outputs.extend(ends.map(|(end, _)| Output::Send(*end, message.clone())));
    }
}
