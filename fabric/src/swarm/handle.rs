//! The interface of a running swarm.
//!
//! Queries are answered from shared state where possible; everything else is a command to the driver over a bounded
//! channel. The *driver* is the task that owns the swarm. A record's *topic* is a number for its kind.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::iter;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio_util::task::TaskTracker;

use super::admission::{AdmissionControl, BulkAccess, BulkToken, Waiting};
use super::bans::Bans;
use super::bulk::BulkReader;
use super::member::{MemberError, MemberInfo};
use super::objects::{self, ObjectError, ObjectSource, RequestError};
use super::patch::Base;
use super::records::{Draft, NewRecord, Record, RecordError, Succession};
use super::session::Link;
use super::shared_heads::SharedHeads;
use super::streams::{OpenError, Opened};
use super::twins::Twin;
use super::watch::ANSWER_WITHIN;
use crate::exchange::{Ban, Message, Messenger};
use crate::heads::{HeadError, Heads, merge_batch};
use crate::id::{NodeId, ObjectId};

/// Commands that may wait for the driver; then their senders wait.
pub(super) const COMMANDS: usize = 256;

/// A connected peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInfo {
    /// The peer's description of itself.
    pub member: MemberInfo,
    /// The peer's end of the connection. The port is that of its swarm only if this node dialled the peer.
    pub remote: SocketAddr,
}

/// Why a message is not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The node is not a peer.
    #[error("not connected to that node")]
    NotConnected,
    /// The peer does not read what was sent before; its connection is being closed.
    #[error("the peer is too slow and is dropped")]
    TooSlow,
}

/// The purpose of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StreamPurpose {
    Object,
    Patch,
    Bulk,
}

/// Compares what a member says about itself with the signed heads. Returns a corrected description if the member's is wrong.
pub type MemberCheck = Box<dyn Fn(&MemberInfo, &Heads) -> Option<MemberInfo> + Send + Sync>;

/// A command to the driver.
#[expect(clippy::large_enum_variant, reason = "the channel of commands is short")]
pub(super) enum Command {
    Open {
        to: NodeId,
        purpose: StreamPurpose,
        reply: oneshot::Sender<Opened>,
    },
    UpdateMe {
        me: MemberInfo,
        reply: oneshot::Sender<Result<(), MemberError>>,
    },
    CheckMembers(MemberCheck),
    /// Heads were merged outside of the driver.
    HeadsChanged(oneshot::Sender<()>),
    /// This node has a new voucher.
    Vouched(oneshot::Sender<()>),
    HasCaughtUp(oneshot::Sender<bool>),
    HasAllRecords(oneshot::Sender<bool>),
    /// Sends a record of this node to all peers, and then a ping. The reply has the number of each link's ping.
    ConfirmRecord {
        topic: u8,
        key: Vec<u8>,
        reply: oneshot::Sender<Vec<(Arc<Link>, u64)>>,
    },
    /// Sends signed heads to all peers, and then a ping. The reply has the number of each link's ping.
    ConfirmHeads {
        signed: Vec<Bytes>,
        reply: oneshot::Sender<Vec<(Arc<Link>, u64)>>,
    },
    /// Pings one peer; no ping if there is no connection to it.
    Ping {
        node: NodeId,
        reply: oneshot::Sender<Vec<(Arc<Link>, u64)>>,
    },
    PutRecords {
        records: Vec<Draft>,
        reply: oneshot::Sender<Result<(), RecordError>>,
    },
    Topic {
        topic: u8,
        reply: oneshot::Sender<Vec<Record>>,
    },
    EvictionOrder(Vec<u8>),
    ForgetRecords {
        topic: u8,
        kept: BTreeSet<Vec<u8>>,
    },
    ForgetAfterSuspend(u8),
    Dial(SocketAddr),
    TryAddress(SocketAddr),
    Seek,
    Offence {
        node: NodeId,
        why: &'static str,
    },
}

/// A peer, as driver and handles share it.
#[derive(Debug, Clone)]
pub(super) struct Connected {
    pub(super) info: PeerInfo,
    pub(super) link: Arc<Link>,
}

/// The state that driver and handles share.
pub(super) struct SwarmState {
    pub(super) node: NodeId,
    pub(super) peers: RwLock<HashMap<NodeId, Connected>>,
    pub(super) members: watch::Sender<Arc<[MemberInfo]>>,
    pub(super) twin: watch::Sender<Option<Twin>>,
    pub(super) listening: Vec<SocketAddr>,
    pub(super) bans: Mutex<Bans<Ban>>,
    pub(super) objects: Arc<dyn ObjectSource>,
    pub(super) bulk: OnceLock<Arc<dyn BulkReader>>,
    pub(super) heads: SharedHeads,
    /// `None` in an *open* fabric: one that lets any node connect, member or not.
    pub(super) admission: Option<Arc<AdmissionControl>>,
    pub(super) fetching: Semaphore,
    pub(super) tasks: TaskTracker,
}

/// A handle of a running swarm; cheap to clone.
#[derive(Clone)]
pub struct SwarmHandle {
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) shared: Arc<SwarmState>,
}

impl std::fmt::Debug for SwarmHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SwarmHandle").field("node", &self.shared.node).finish_non_exhaustive()
    }
}

impl SwarmHandle {
    /// Returns the id of this node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.shared.node
    }

    /// Returns the addresses where the swarm listens, with their actual ports.
    #[must_use]
    pub fn listening(&self) -> &[SocketAddr] {
        &self.shared.listening
    }

    /// Queues a message of the exchange for a peer. Queued runs of the same blob are merged. If the queue still exceeds
    /// 4 MiB, the peer is dropped and can reconnect.
    ///
    /// # Errors
    /// [`SendError`] if the node is not a peer or too slow; its `PeerDown` follows or has come.
    pub fn send(&self, to: NodeId, message: Message) -> Result<(), SendError> {
        let link = self.link(to).ok_or(SendError::NotConnected)?;
        link.send_exchange(message).map_err(|_| SendError::TooSlow)
    }

    /// Returns the connected peers.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerInfo> {
        let peers = self.shared.peers.read();
        peers.values().map(|peer| peer.info.clone()).collect()
    }

    /// Returns the live members, including this node, sorted by id.
    #[must_use]
    pub fn members(&self) -> Arc<[MemberInfo]> {
        self.shared.members.borrow().clone()
    }

    /// Reports the live members whenever they change.
    #[must_use]
    pub fn watch_members(&self) -> watch::Receiver<Arc<[MemberInfo]>> {
        self.shared.members.subscribe()
    }

    /// Lets `check` correct the other members before [`Self::members`] and the events report them.
    ///
    /// It replaces the earlier check, and runs again whenever members or memberships change.
    pub async fn check_members(&self, check: MemberCheck) {
        let _ = self.commands.send(Command::CheckMembers(check)).await;
    }

    /// Reports another running node with this node's key, and when it is gone.
    #[must_use]
    pub fn watch_twin(&self) -> watch::Receiver<Option<Twin>> {
        self.shared.twin.subscribe()
    }

    /// Returns the object with this hash from this node's store, or fetches and verifies it; `from` is asked before
    /// other peers.
    ///
    /// # Errors
    /// [`ObjectError`] if no peer sends it. New peers may have it.
    pub async fn object(&self, id: ObjectId, from: Option<NodeId>) -> Result<Bytes, ObjectError> {
        self.fetch_object(id, from, None).await
    }

    /// Like [`Self::object`], but peers send only what differs from the `similar` object. Older peers send all.
    ///
    /// # Errors
    /// [`ObjectError`] if no peer sends it. New peers may have it.
    pub async fn object_like(&self, id: ObjectId, similar: Bytes) -> Result<Bytes, ObjectError> {
        let base = tokio::task::spawn_blocking(move || Base::new(similar)).await.ok();
        self.fetch_object(id, None, base.as_ref()).await
    }

    async fn fetch_object(
        &self,
        id: ObjectId,
        from: Option<NodeId>,
        base: Option<&Base>,
    ) -> Result<Bytes, ObjectError> {
        let source = self.shared.objects.clone();
        let own = tokio::task::spawn_blocking(move || source.object(&id)).await;
        if let Ok(Some(object)) = own {
            return Ok(object);
        }
        let _permit = self.shared.fetching.acquire().await.map_err(|_| ObjectError::Closed)?;
        let mut order = objects::ask_order(self.shared.node, &id, from, self.nodes());
        if order.is_empty() {
            return Err(ObjectError::NoPeers(id));
        }
        let mut asked: HashSet<NodeId> = HashSet::new();
        for pause in iter::once(None).chain(objects::PAUSES.map(Some)) {
            if let Some(pause) = pause {
                tokio::time::sleep(pause).await;
            }
            let mut again = VecDeque::new();
            while let Some(node) = order.pop_front() {
                asked.insert(node);
                match self.object_from(node, &id, base).await? {
                    Ok(object) => return Ok(object),
                    Err(error) => {
                        tracing::debug!(?node, %id, %error, "a peer did not send an object");
                        if error.is_transient() {
                            again.push_back(node);
                        }
                        if error.is_offence() {
                            let why = "it sent a wrong object";
                            let _ = self.commands.send(Command::Offence { node, why }).await;
                        }
                    }
                }
            }
            order = again;
            if order.is_empty() {
                break;
            }
        }
        Err(ObjectError::NotFound { id, asked: asked.len() })
    }

    /// Changes the description of this node and publishes it.
    ///
    /// # Errors
    /// [`MemberError`] if a text is too long.
    pub async fn update_me(&self, me: MemberInfo) -> Result<(), MemberError> {
        // The description does not matter after the swarm has shut down.
        self.ask(|reply| Command::UpdateMe { me, reply }).await.unwrap_or(Ok(()))
    }

    /// Merges signed heads of an operator and sends them to all nodes.
    ///
    /// # Errors
    /// The first [`HeadError`]: a head is not signed by an operator of this fabric, or a newer one is known. Those
    /// before it are merged.
    pub async fn put_heads(&self, signed: &[Bytes]) -> Result<(), HeadError> {
        let merged = merge_batch(signed, |head| self.shared.heads.merge(head).map(drop));
        self.ask(Command::HeadsChanged).await.ok_or(HeadError::Closed)?;
        merged
    }

    /// Stores a [presented](Heads::present) voucher of this node, and joins the fabric with it.
    ///
    /// # Errors
    /// [`HeadError`] if the voucher does not count.
    pub async fn put_voucher(&self, presented: &[u8]) -> Result<(), HeadError> {
        self.shared.heads.merge_credential(presented)?;
        self.ask(Command::Vouched).await.ok_or(HeadError::Closed)
    }

    /// Reads the table of signed heads. The table is locked while `read` runs.
    pub fn heads<T>(&self, read: impl FnOnce(&Heads) -> T) -> T {
        self.shared.heads.read(read)
    }

    /// Whether this node has peers, and has received the signed heads of each.
    pub async fn has_caught_up(&self) -> bool {
        self.ask(Command::HasCaughtUp).await.unwrap_or(false)
    }

    /// Replicates records in this node's name.
    /// Returns when they are in this node's table; they are sent within milliseconds.
    ///
    /// # Errors
    /// The first [`RecordError`], if a record is too long or the table is full. The other records are
    /// replicated.
    pub async fn put_records(&self, records: Vec<NewRecord>) -> Result<(), RecordError> {
        self.put_drafts(records.into_iter().map(Draft::from).collect()).await
    }

    /// Replicates records in this node's name that other nodes' records can replace once this node is dead.
    ///
    /// # Errors
    /// As [`Self::put_records`].
    pub async fn put_replaceable(&self, records: Vec<(NewRecord, Succession)>) -> Result<(), RecordError> {
        self.put_drafts(records.into_iter().map(Draft::from).collect()).await
    }

    async fn put_drafts(&self, records: Vec<Draft>) -> Result<(), RecordError> {
        self.ask(|reply| Command::PutRecords { records, reply }).await.unwrap_or(Err(RecordError::Closed))
    }

    /// Sends this node's record with this topic and key to all peers, and returns how many have confirmed its arrival.
    /// A peer that does not answer delays the result by four seconds.
    pub async fn confirm_record(&self, topic: u8, key: Vec<u8>) -> usize {
        count_answers(self.ask(|reply| Command::ConfirmRecord { topic, key, reply }).await).await
    }

    /// Sends signed heads to all peers once more, after [`Self::put_heads`], and returns how many have confirmed their
    /// arrival. A peer that does not answer delays the result by four seconds.
    pub async fn confirm_heads(&self, signed: &[Bytes]) -> usize {
        count_answers(self.ask(|reply| Command::ConfirmHeads { signed: signed.to_vec(), reply }).await).await
    }

    /// Whether `node` is a peer, and answers now. If it does not, the result takes four seconds.
    pub async fn answers(&self, node: NodeId) -> bool {
        count_answers(self.ask(|reply| Command::Ping { node, reply }).await).await > 0
    }

    /// Whether a peer answers now. A node notices only after some seconds that its link is down.
    /// If none answers, the result takes four seconds.
    pub async fn is_in_contact(&self) -> bool {
        // When two nodes dial each other at once, one connection replaces the other, whose ping is lost.
        const ROUNDS: u32 = 8;
        let mut answers = FuturesUnordered::new();
        for _ in 0..ROUNDS {
            // Without heads, this command only pings all peers.
            let pings = self.ask(|reply| Command::ConfirmHeads { signed: Vec::new(), reply }).await;
            for (link, ping) in pings.into_iter().flatten() {
                answers.push(async move { link.answered(ping).await });
            }
            if let Ok(answer) = tokio::time::timeout(ANSWER_WITHIN / ROUNDS, answers.next()).await {
                // Without a peer there is nothing to wait for.
                return answer.is_some();
            }
        }
        false
    }

    /// Whether this node has peers, and has received the records of each.
    pub async fn has_all_records(&self) -> bool {
        self.ask(Command::HasAllRecords).await.unwrap_or(false)
    }

    /// Sets the order in which a full table evicts an author's topics. Unlisted topics are evicted first, the highest first.
    /// Records of the last topic stay unless they fill a quarter of the table. All nodes must set the same order.
    pub async fn set_eviction_order(&self, topics: Vec<u8>) {
        let _ = self.commands.send(Command::EvictionOrder(topics)).await;
    }

    /// Forgets the records of a topic on this node, except those whose key is `kept`. Peers that have them send them again.
    pub async fn forget_records(&self, topic: u8, kept: BTreeSet<Vec<u8>>) {
        let _ = self.commands.send(Command::ForgetRecords { topic, kept }).await;
    }

    /// Sets the topic whose records this node forgets when its computer wakes from a suspend, if it had peers before.
    pub async fn forget_after_suspend(&self, topic: u8) {
        let _ = self.commands.send(Command::ForgetAfterSuspend(topic)).await;
    }

    /// Returns all known records of a topic.
    pub async fn records(&self, topic: u8) -> Vec<Record> {
        self.ask(|reply| Command::Topic { topic, reply }).await.unwrap_or_default()
    }

    /// Adds a first peer.
    pub async fn dial(&self, address: SocketAddr) {
        let _ = self.commands.send(Command::Dial(address)).await;
    }

    /// Dials an address once, immediately and outside the dial policy's limits.
    /// The address is not remembered. The caller limits the rate.
    pub async fn try_address(&self, address: SocketAddr) {
        let _ = self.commands.send(Command::TryAddress(address)).await;
    }

    /// Dials more members than usual for a while, because no peer has what this node needs.
    pub async fn more_peers(&self) {
        let _ = self.commands.send(Command::Seek).await;
    }

    /// Starts to serve blobs to peers over the swarm. Only the first reader counts.
    pub fn serve_bulk(&self, reader: Arc<dyn BulkReader>) {
        if self.shared.bulk.set(reader).is_err() {
            tracing::debug!("a bulk reader is already set; ignoring the new one");
        }
    }

    /// Returns the machines that ask to be admitted, by name.
    #[must_use]
    pub fn waiting(&self) -> Vec<Waiting> {
        self.shared.admission.as_ref().map_or_default(|admission| admission.waiting(Instant::now()))
    }

    /// Whether this node is a member, as far as it knows; always true in an open fabric.
    #[must_use]
    pub fn is_admitted(&self) -> bool {
        self.shared.admission.as_ref().is_none_or(|admission| admission.admits(self.shared.node))
    }

    /// Whether only members can connect.
    #[must_use]
    pub fn is_private(&self) -> bool {
        self.shared.admission.is_some()
    }

    /// Returns the access to a peer's bulk service; `None` in an open fabric, and if the peer is gone or has no such
    /// service.
    #[must_use]
    pub fn bulk_access(&self, peer: NodeId) -> Option<BulkAccess> {
        self.shared.admission.as_ref()?.access(peer)
    }

    /// Returns the connected peer that got `token` from this node. Compares the tokens in constant time.
    #[must_use]
    pub fn holder_of(&self, token: &BulkToken) -> Option<NodeId> {
        self.shared.admission.as_ref()?.holder(token)
    }

    /// Returns when the swarm has shut down and its last task has ended.
    pub async fn stopped(&self) {
        self.shared.tasks.wait().await;
    }

    /// Opens a stream to a peer; `None` if the node is not one.
    pub(super) async fn open(&self, to: NodeId, purpose: StreamPurpose) -> Option<Opened> {
        self.ask(|reply| Command::Open { to, purpose, reply }).await
    }

    async fn ask<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.commands.send(command(reply)).await.ok()?;
        answer.await.ok()
    }

    /// Asks one peer for an object. The inner error is that peer's failure; the outer one means that the swarm has shut down.
    async fn object_from(
        &self,
        to: NodeId,
        id: &ObjectId,
        mut base: Option<&Base>,
    ) -> Result<Result<Bytes, RequestError>, ObjectError> {
        let broken = || RequestError::Io(std::io::ErrorKind::NotConnected.into());
        loop {
            let purpose = if base.is_some() { StreamPurpose::Patch } else { StreamPurpose::Object };
            let Some(opened) = self.open(to, purpose).await else {
                return if self.commands.is_closed() { Err(ObjectError::Closed) } else { Ok(Err(broken())) };
            };
            match tokio::time::timeout(objects::OPEN, opened).await {
                Ok(Ok(Ok(stream))) => return Ok(objects::fetch(stream, id, base).await),
                Ok(Ok(Err(OpenError::Unsupported))) if base.is_some() => base = None,
                Ok(_) => return Ok(Err(broken())),
                Err(_) => return Ok(Err(RequestError::Slow)),
            }
        }
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.shared.peers.read().keys().copied().collect()
    }

    fn link(&self, to: NodeId) -> Option<Arc<Link>> {
        let peers = self.shared.peers.read();
        peers.get(&to).map(|peer| peer.link.clone())
    }
}

/// Returns how many of these pings are answered in time.
async fn count_answers(pings: Option<Vec<(Arc<Link>, u64)>>) -> usize {
    let answers = pings.iter().flatten();
    let answers = answers.map(|(link, ping)| tokio::time::timeout(ANSWER_WITHIN, link.answered(*ping)));
    futures::future::join_all(answers).await.iter().flatten().count()
}

impl Messenger for SwarmHandle {
    fn me(&self) -> NodeId {
        self.node()
    }

    fn member_count(&self) -> usize {
        self.shared.members.borrow().len()
    }

    fn send(&self, to: NodeId, message: Message) {
        // Fails if the peer is gone or too slow: then its `PeerDown` follows.
        let _ = Self::send(self, to, message);
    }

    fn ban(&self, peer: NodeId, ban: Ban) {
        self.shared.bans.lock().add(peer, ban, Instant::now());
        if let Some(link) = self.link(peer) {
            link.cancel();
        }
    }

    fn bans(&self) -> BTreeMap<NodeId, Ban> {
        self.shared.bans.lock().all(Instant::now())
    }
}
