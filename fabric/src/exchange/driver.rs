//! The exchange in a running node: the task around the [core](super::core), and the handle to it.
//!
//! `docs/internals/architecture.md` follows a chunk from a peer to the disk, file by file.
//!
//! # Tasks
//! - *exchange*, one, spawned by [`Exchange::start`]: owns the core, feeds it and carries out its outputs. Ends when
//!   the last [`ExchangeHandle`] is gone or after [`ExchangeHandle::shutdown`].
//! - *transfer*, one for each request under way, owned by the exchange task. The core bounds their number. Cancelling
//!   one stops the download; a write that has begun is finished and reported, so the core never misses chunks that were
//!   kept.
//! - *copying*, one for each fetch of a blob that shares chunks with other blobs of the store, owned by the exchange
//!   task. Runs on the blocking pool, then the fetch asks peers for the rest.
//!
//! # Channels
//! - commands, bounded by `COMMANDS`: callers wait while it is full.
//! - messages of neighbours, bounded by `MESSAGES`: the neighbours wait while it is full. They take turns, so one
//!   that sends many messages delays each of the others by one at a time.
//! - messages to neighbours go straight to the [`Messenger`], which never waits and bounds what is queued for each.
//! - the store's notice of damage: the task stops offering the damaged chunks. The node must start a fetch to repair them.
//! - events, a broadcast of `EVENTS`: slow readers lose the oldest.
//!
//! Dropping the runtime or the handle loses nothing verified: the store keeps it, and a later fetch resumes.

mod fetch;
mod handle;
mod progress;
mod reuse;
mod task;
mod transfer;

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{broadcast, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::ban::Ban;
use super::core::{BlobReport, Core};
use super::event::ExchangeEvent;
use super::message::Message;
use super::source::Route;
use crate::id::NodeId;
use crate::store::Store;
pub use fetch::Fetch;
pub use handle::ExchangeHandle;
pub use progress::{FetchError, Progress};

/// Capacity of the command queue.
const COMMANDS: usize = 64;
/// Capacity of the queue for messages of neighbours: a few per neighbour.
const MESSAGES: usize = 256;
/// Events that a slow reader may lag behind.
const EVENTS: usize = 1024;

/// Carries messages to the neighbours and keeps the list of banned ones: the swarm, or a test.
pub trait Messenger: Send + Sync + 'static {
    /// Returns the key by which the neighbours know this node.
    fn me(&self) -> NodeId;

    /// Returns the number of nodes in the whole swarm; 0 if that is not known.
    fn member_count(&self) -> usize {
        0
    }

    /// Sends a message without waiting.
    /// The connection of a neighbour that is too slow is closed: it starts over when it is back.
    fn send(&self, to: NodeId, message: Message);

    /// Closes the connection of a peer that sent bad data, and refuses new ones for a while.
    fn ban(&self, peer: NodeId, ban: Ban);

    /// Returns the peers that are banned now.
    fn bans(&self) -> BTreeMap<NodeId, Ban>;
}

/// What the exchange has done so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The state of each known blob.
    pub blobs: Vec<BlobReport>,
    /// Verified bytes fetched from each neighbour.
    pub peers: BTreeMap<NodeId, u64>,
    /// The peers that are banned now, and why.
    pub bans: BTreeMap<NodeId, Ban>,
    /// How each neighbour is reached.
    pub routes: BTreeMap<NodeId, Route>,
}

/// Starts exchanges.
#[derive(Debug)]
pub struct Exchange;

impl Exchange {
    /// Starts the exchange over `store`, inside a tokio runtime.
    /// It serves and fetches nothing until the handle is used.
    #[must_use]
    pub fn start(store: Store, messenger: impl Messenger) -> ExchangeHandle {
        let (commands, command_queue) = mpsc::channel(COMMANDS);
        let (inbox, messages) = mpsc::channel(MESSAGES);
        let (events, _) = broadcast::channel(EVENTS);
        let me = messenger.me();
        let task = task::Task {
            core: Core::new(me, super::core::rank::name(me)),
            start: Instant::now(),
            sources: BTreeMap::new(),
            blobs: BTreeMap::new(),
            transfers: JoinSet::new(),
            cancels: BTreeMap::new(),
            copies: JoinSet::new(),
            buffers: task::Buffers::default(),
            messenger: Box::new(messenger),
            events: events.clone(),
        };
        tokio::spawn(task.run(command_queue, messages, store.subscribe_damage()));
        ExchangeHandle { store, commands, inbox, events }
    }
}

/// A blob of the store, as the tasks share it.
type SharedBlob = Arc<crate::store::Blob>;
type Events = broadcast::Sender<ExchangeEvent>;
