//! The driver: the task that owns the libp2p swarm and the *cores*, which are state machines without I/O.
//!
//! A *session* is the task that exchanges frames with one node. Its first frame is the *greeting*, with the sender's signed
//! *description* of itself. A *twin* is another running node with this node's key. An *open* fabric admits every node.
//!
//! It waits for the first of: a libp2p event, a command, a frame from a session, the end of a session or of a serving
//! task, a finding of mDNS, room in the channel of events, a deadline of a core, shutdown. It handles each without waiting. While
//! [`EVENTS`] events wait for the user it reads no frames, so that sessions, and then peers, wait too.
//! All branches are cancel safe: `recv`, `join_next`, `reserve`, `changed` and `select_next_some` lose nothing.
//!
//! Its parts: [`connections`] (libp2p events), [`peers`] (greetings and frames), [`admitting`], [`describing`],
//! [`finding`], [`commands`], [`timers`], [`withdrawing`].

mod admitting;
mod commands;
mod connections;
mod describing;
mod finding;
mod peers;
mod start;
mod timers;
mod withdrawing;

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use libp2p::PeerId;
use libp2p::swarm::ConnectionId;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::admission::AdmissionControl;
use super::bans::Bans;
use super::behaviour::Behaviour;
use super::fair::Permits;
use super::frame::{Frame, Goodbye};
use super::handle::{Command, SwarmState};
use super::key::NodeKey;
use super::mdns::{self, Listeners, Mdns};
use super::member::Revision;
use super::membership::Membership;
use super::pace::TokenBucket;
use super::places::PeerConnection;
use super::protocol::{FabricTag, Names};
use super::records::table::Table;
use super::replicate::Replica;
use super::session::{Ended, FromSession, Link, SessionId};
use super::shared_heads::SharedHeads;
use super::twins::Twins;
use super::{EVENTS, SwarmEvent};
use crate::id::NodeId;
use admitting::changed;
pub(super) use start::start;

/// Longest sleep of the driver.
pub(super) const LONGEST_SLEEP: Duration = Duration::from_secs(20);
/// Frames that may wait for the driver.
const FRAMES: usize = 256;
/// Most extra frames handled in one pass of the loop. Each pass checks the deadlines, which visits every peer and member.
const FRAMES_AT_ONCE: usize = 32;
/// Time for peers to receive the goodbye at shutdown.
const FAREWELL: Duration = Duration::from_secs(1);

/// A libp2p connection.
struct Connection {
    peer: PeerId,
    node: NodeId,
    remote: SocketAddr,
    /// The address that this node dialled, if it did.
    dialled: Option<SocketAddr>,
    session: Option<SessionId>,
    /// When the connection is closed unless its greeting has been accepted.
    greet_by: Instant,
}

/// A session, which may not have received a greeting yet.
struct SessionState {
    node: NodeId,
    connection: ConnectionId,
    /// Revision of this node's description in its greeting.
    revision: Revision,
    link: Arc<Link>,
}

/// A node that has sent a valid greeting.
struct ConnectedPeer {
    session: SessionId,
    connection: ConnectionId,
    link: Arc<Link>,
    place: PeerConnection,
    /// Rate limit for the descriptions in the peer's member lists.
    list_pace: TokenBucket,
    /// Rate limit for the descriptions in the peer's gossip whose signature must be verified.
    news_pace: TokenBucket,
}

struct Driver {
    swarm: libp2p::Swarm<Behaviour>,
    key: NodeKey,
    tag: FabricTag,
    names: Names,
    shared: Arc<SwarmState>,
    /// `None` in an open fabric.
    admission: Option<Arc<AdmissionControl>>,
    commands: mpsc::Receiver<Command>,
    frames: mpsc::Receiver<(SessionId, FromSession)>,
    to_driver: mpsc::Sender<(SessionId, FromSession)>,
    events: mpsc::Sender<SwarmEvent>,
    /// Events that wait for room in `events`.
    backlog: VecDeque<SwarmEvent>,
    shutdown: CancellationToken,
    links: Links,
    serving: Serving,
    discovery: Discovery,
    replication: Replication,
    timers: Timers,
}

/// Connections, and what runs over them.
#[derive(Default)]
struct Links {
    connections: HashMap<ConnectionId, Connection>,
    dials: HashMap<ConnectionId, SocketAddr>,
    sessions: HashMap<SessionId, SessionState>,
    peers: HashMap<NodeId, ConnectedPeer>,
    tasks: JoinSet<(SessionId, Ended)>,
    next_session: u64,
}

/// Requests of peers for objects and blobs.
struct Serving {
    tasks: JoinSet<()>,
    requests: Permits,
    objects: Permits,
    bulk: Permits,
}

/// Finding peers, and noticing when they are gone.
struct Discovery {
    members: Membership,
    check: Option<super::MemberCheck>,
    twins: Twins,
    /// The members to dial when the twin that stays in the fabric is gone.
    former_peers: Vec<(SocketAddr, NodeId)>,
    /// Nodes of other fabrics that were reported already.
    met: Bans<()>,
    listeners: watch::Sender<Listeners>,
    mdns: Option<Mdns>,
    mdns_mode: Option<mdns::Mode>,
    mdns_wanted: bool,
    /// Whether this node is one of the few on its link that use mDNS although they have peers.
    is_beacon: bool,
}

/// State that all nodes share.
struct Replication {
    heads: Replica<SharedHeads>,
    records: Replica<Table>,
}

/// Deadlines of the driver itself; the cores have their own.
struct Timers {
    /// When to check next whether this node must renew its description, so that other members do not let it expire.
    refresh_at: Instant,
    /// When to send the changed list of this node's peers to all peers.
    neighbours_at: Option<Instant>,
    /// When the list of members may be published again.
    members_at: Instant,
    mdns_at: Option<Instant>,
    /// The computer's total time in suspend that is already accounted for in the ages of the records.
    suspended: Duration,
    /// The topic whose records a suspend removes.
    forgotten_after_suspend: Option<u8>,
}

impl Driver {
    async fn run(mut self) {
        let events = self.events.clone();
        let mut due = Instant::now();
        loop {
            self.discovery.members.woke(due, Instant::now());
            self.act(Instant::now());
            let now = Instant::now();
            due = self.next_deadline(now).max(now);
            let room = self.backlog.len() < EVENTS;
            tokio::select! {
                () = self.shutdown.cancelled() => break,
                event = self.swarm.select_next_some() => self.on_swarm_event(event, Instant::now()),
                command = self.commands.recv() => match command {
                    Some(command) => self.on_command(command, Instant::now()),
                    None => break,
                },
                Some((session, what)) = self.frames.recv(), if room => {
                    self.on_session(session, what, Instant::now());
                    self.take_frames(FRAMES_AT_ONCE);
                }
                Some(ended) = self.links.tasks.join_next(), if !self.links.tasks.is_empty() => {
                    if let Ok((session, why)) = ended {
                        // The session's last frames say why the session ends, or whom to dial instead.
                        self.take_frames(self.frames.len());
                        self.on_session_end(session, &why, Instant::now());
                    }
                }
                Some(_) = self.serving.tasks.join_next(), if !self.serving.tasks.is_empty() => {}
                Some(found) = mdns::next(self.discovery.mdns.as_mut()) => self.on_found(found, Instant::now()),
                () = changed(self.admission.as_deref()) => self.on_admission(Instant::now()),
                permit = events.reserve(), if !self.backlog.is_empty() => match permit {
                    Ok(permit) => {
                        if let Some(event) = self.backlog.pop_front() {
                            permit.send(event);
                        }
                    }
                    Err(_) => break,
                },
                () = tokio::time::sleep_until(due.into()) => {}
            }
        }
        self.farewell().await;
    }

    /// Handles up to `limit` frames that have arrived already.
    fn take_frames(&mut self, limit: usize) {
        for _ in 0..limit {
            let Ok((session, what)) = self.frames.try_recv() else { break };
            self.on_session(session, what, Instant::now());
        }
    }

    /// Says goodbye to all peers and waits a moment for them to receive it.
    async fn farewell(mut self) {
        self.frames.close();
        self.send_batches(Instant::now());
        self.announce_leaving();
        if let Ok(goodbye) = Frame::Goodbye(Goodbye::Leaving).encode() {
            for session in self.links.sessions.values() {
                let _ = session.link.send_frame(goodbye.clone());
                session.link.finish();
            }
        }
        let deadline = tokio::time::sleep(FAREWELL);
        tokio::pin!(deadline);
        loop {
            tokio::select! {
                ended = self.links.tasks.join_next() => if ended.is_none() { break },
                _ = self.swarm.select_next_some() => {}
                () = &mut deadline => break,
            }
        }
        self.links.tasks.shutdown().await;
        self.serving.tasks.shutdown().await;
        self.shared.peers.write().clear();
        self.shared.fetching.close();
    }

    /// Queues an event for the user. The newest list of members replaces an older one, and records and heads are
    /// joined. While the backlog is full, it drops the events that unknown hosts can cause without limit.
    fn emit(&mut self, event: SwarmEvent) {
        let full = self.backlog.len() >= EVENTS;
        match (self.backlog.back_mut(), event) {
            (_, SwarmEvent::Incompatible { .. }) if full => {
                tracing::debug!("event queue is full: dropping a report of another fabric");
            }
            (Some(SwarmEvent::Heads(last)), SwarmEvent::Heads(mut more)) => last.append(&mut more),
            (Some(SwarmEvent::Records(last)), SwarmEvent::Records(mut more)) => last.append(&mut more),
            (_, event) => {
                if matches!(event, SwarmEvent::Members(_)) {
                    self.backlog.retain(|waiting| !matches!(waiting, SwarmEvent::Members(_)));
                }
                self.backlog.push_back(event);
            }
        }
    }

    /// Sends a frame to a peer. If the peer is too slow, its session ends by itself.
    fn send(&self, to: NodeId, frame: &Frame) {
        self.send_all([&to], frame);
    }

    /// Sends one frame to many peers, encoding it once.
    fn send_all<'a>(&self, to: impl IntoIterator<Item = &'a NodeId>, frame: &Frame) {
        match frame.encode() {
            Ok(bytes) => {
                for peer in to.into_iter().filter_map(|node| self.links.peers.get(node)) {
                    let _ = peer.link.send_frame(bytes.clone());
                }
            }
            Err(error) => tracing::warn!(%error, "cannot encode a frame"),
        }
    }
}
