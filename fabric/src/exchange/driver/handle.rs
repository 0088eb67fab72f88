//! The handle through which a node uses its exchange.

use std::ops::Range;
use std::sync::Arc;

use tokio::sync::{broadcast, mpsc, oneshot};

use super::fetch::Fetch;
use super::progress::FetchError;
use super::reuse::Reuse;
use super::task::{Command, KnownBlob};
use super::{Events, Report};
use crate::bitfield::Bitfield;
use crate::content::BlobIndex;
use crate::exchange::core::{PeerHint, PeerHolding, Priority, ShareReport};
use crate::exchange::event::ExchangeEvent;
use crate::exchange::message::Message;
use crate::exchange::source::ChunkSource;
use crate::id::{BlobId, NodeId};
use crate::store::{Blob, Store, WriteError};

/// Sends commands to the exchange's task. Clones talk to the same task.
#[derive(Debug, Clone)]
pub struct ExchangeHandle {
    pub(super) store: Store,
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) inbox: mpsc::Sender<(NodeId, Message)>,
    pub(super) events: Events,
}

impl ExchangeHandle {
    /// Adds a neighbour, whose chunks come from `source`. For a known neighbour it replaces source and hint.
    ///
    /// When this returns, messages of the neighbour can be delivered to the [inbox](Self::inbox).
    pub async fn peer_up(&self, peer: NodeId, source: Arc<dyn ChunkSource>, hint: PeerHint) {
        let (reply, done) = oneshot::channel();
        self.command(Command::PeerUp(peer, source, hint, reply)).await;
        // Fails if the exchange has ended.
        let _ = done.await;
    }

    /// Removes a neighbour.
    pub async fn peer_down(&self, peer: NodeId) {
        self.command(Command::PeerDown(peer)).await;
    }

    /// Returns the queue for messages of neighbours. Those of one neighbour must be in the order in which it sent them.
    #[must_use]
    pub fn inbox(&self) -> mpsc::Sender<(NodeId, Message)> {
        self.inbox.clone()
    }

    /// Fetches the missing chunks of the blob of the trusted `index`, and serves them meanwhile.
    ///
    /// Chunks that other blobs of the store have are copied before peers are asked. If a fetch of the blob is running,
    /// this joins it; the higher priority counts.
    ///
    /// # Errors
    /// [`FetchError`] if the store cannot create the blob or the exchange has ended.
    pub async fn fetch(&self, index: BlobIndex, priority: Priority) -> Result<Fetch, FetchError> {
        let store = self.store.clone();
        let (known, reuse) = on_pool(move || {
            let blob = store.begin(index)?;
            let reuse = Reuse::plan(&store, &blob);
            Ok((KnownBlob::new(blob), reuse))
        })
        .await?;
        self.seed_index(known.blob()).await?;
        let (reply, fetch) = oneshot::channel();
        self.command(Command::Fetch { known, reuse, priority, reply }).await;
        fetch.await.map_err(|_| FetchError::Stopped)
    }

    /// Fetches the bytes `range` of a blob before its other bytes. A later call replaces the range.
    pub async fn first(&self, blob: &Blob, range: Range<u64>) {
        self.command(Command::First(blob.id(), blob.index().covering(range))).await;
    }

    /// Gives `chunks` the second priority within their blob, after the bytes of [`Self::first`].
    /// When many nodes fetch the blob at once, a seeder offers these chunks before all others.
    ///
    /// A later call replaces them. Does nothing unless the blob is being fetched or served.
    pub async fn early(&self, blob: BlobId, chunks: Bitfield) {
        self.command(Command::Early(blob, chunks)).await;
    }

    /// Verifies and stores chunks that came another way, so that they are not fetched again. Blocks while it hashes.
    ///
    /// # Errors
    /// As [`Blob::write_run`].
    pub async fn import(&self, blob: &Blob, first: u32, bytes: &[u8]) -> Result<(), WriteError> {
        let run = blob.write_run(first, bytes)?;
        self.command(Command::Imported(blob.id(), run)).await;
        Ok(())
    }

    /// Returns what the neighbours hold of a blob that is being fetched.
    pub async fn holdings(&self, blob: BlobId) -> Vec<PeerHolding> {
        let (reply, holdings) = oneshot::channel();
        self.command(Command::Holdings(blob, reply)).await;
        holdings.await.unwrap_or_default()
    }

    /// Serves the chunks that the store holds of a blob, and its index; false if it holds none.
    ///
    /// # Errors
    /// [`FetchError::Stopped`] if the exchange has ended.
    pub async fn seed(&self, blob: &BlobId) -> Result<bool, FetchError> {
        let Some(blob) = self.store.blob(blob) else { return Ok(false) };
        self.seed_index(&blob).await?;
        self.seed_blob(blob).await?;
        Ok(true)
    }

    /// Serves the index blob of `blob`, if there is one.
    async fn seed_index(&self, blob: &Blob) -> Result<(), FetchError> {
        match blob.index().index_blob().and_then(|id| self.store.blob(&id)) {
            Some(index_blob) => self.seed_blob(index_blob).await,
            None => Ok(()),
        }
    }

    async fn seed_blob(&self, blob: Arc<Blob>) -> Result<(), FetchError> {
        let known = on_pool(move || Ok(KnownBlob::new(blob))).await?;
        if self.command(Command::Seed(known)).await { Ok(()) } else { Err(FetchError::Stopped) }
    }

    /// Serves a blob and keeps only a share of it, such that `copies` of the sharing nodes hold each chunk.
    ///
    /// False if the store holds nothing of the blob. [`ExchangeHandle::review_share`] does the work.
    ///
    /// # Errors
    /// [`FetchError::Stopped`] if the exchange has ended.
    pub async fn share(&self, blob: &BlobId, copies: u8) -> Result<bool, FetchError> {
        if !self.seed(blob).await? {
            return Ok(false);
        }
        let done = self.command(Command::Share(*blob, copies)).await;
        if done { Ok(true) } else { Err(FetchError::Stopped) }
    }

    /// Adapts the share of a blob to the nodes that share it now.
    ///
    /// Frees the space of chunks that enough other nodes hold, and fetches those that this node should hold, as far as
    /// they fit into `room` bytes. Call it every few seconds, never twice at once. `None` if no share is kept.
    ///
    /// # Errors
    /// [`FetchError`] if the store fails or the exchange has ended.
    pub async fn review_share(&self, blob: &BlobId, room: u64) -> Result<Option<ShareReport>, FetchError> {
        let (reply, review) = oneshot::channel();
        self.command(Command::Review(*blob, room, reply)).await;
        let Some(review) = review.await.map_err(|_| FetchError::Stopped)? else { return Ok(None) };
        if let Some(blob) = self.store.blob(blob) {
            on_pool(move || {
                blob.withdraw(&review.free)?;
                blob.trim()?;
                Ok(())
            })
            .await?;
        }
        Ok(Some(review.report))
    }

    /// Stops fetching and serving a blob and its index, and tells the neighbours. Call it before the store drops the
    /// blob.
    pub async fn forget(&self, blob: BlobId) {
        self.command(Command::Forget(blob)).await;
    }

    /// Returns the state of blobs and neighbours; `None` if the exchange has ended.
    pub async fn report(&self) -> Option<Report> {
        let (reply, report) = oneshot::channel();
        self.command(Command::Report(reply)).await;
        report.await.ok()
    }

    /// Subscribes to the events from now on.
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<ExchangeEvent> {
        self.events.subscribe()
    }

    /// Returns a function that publishes an event among the exchange's own. It does not keep the exchange running.
    pub(crate) fn publisher(&self) -> impl Fn(ExchangeEvent) + Send + Sync + use<> {
        let events = self.events.clone();
        move |event| {
            // Fails without subscribers: then nobody needs the event.
            let _ = events.send(event);
        }
    }

    /// Ends the exchange: cancels requests, finishes writes that have begun, then returns.
    pub async fn shutdown(&self) {
        self.command(Command::Shutdown).await;
        self.commands.closed().await;
    }

    /// Queues `command` for the task; false if the exchange has ended.
    async fn command(&self, command: Command) -> bool {
        self.commands.send(command).await.is_ok()
    }
}

/// Runs blocking work on the blocking pool.
async fn on_pool<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FetchError> + Send + 'static,
) -> Result<T, FetchError> {
    tokio::task::spawn_blocking(work).await.map_err(|_| FetchError::Stopped)?
}
