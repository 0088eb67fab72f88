//! The exchange's task: feeds the core and carries out its outputs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::fetch::Fetch;
use super::progress::{FetchError, Progress};
use super::reuse::{Copied, Reuse};
use super::transfer::{Transfer, TransferResult};
use super::{Events, Messenger, Report, SharedBlob};
use crate::bitfield::{Bitfield, Run};
use crate::exchange::core::grid::Grid;
use crate::exchange::core::{
    Core, Failure, Output, PeerHint, PeerHolding, Priority, RequestId, Review, Time,
};
use crate::exchange::event::ExchangeEvent;
use crate::exchange::message::Message;
use crate::exchange::source::ChunkSource;
use crate::id::{BlobId, NodeId};
use crate::store::Blob;

/// Bytes of buffers kept for reuse: a request under way for each of thirty neighbours.
/// New memory costs a page fault and a cleared page for every 4 KiB, more than hashing them.
const SPARE_BYTES: usize = 2 * 1024 * 1024;
/// Time between two updates of a fetch's progress: each wakes its readers.
const PROGRESS_PACE: Duration = Duration::from_millis(100);

/// A command of a handle.
pub(super) enum Command {
    PeerUp(NodeId, Arc<dyn ChunkSource>, PeerHint, oneshot::Sender<()>),
    PeerDown(NodeId),
    Fetch { known: KnownBlob, reuse: Option<Reuse>, priority: Priority, reply: oneshot::Sender<Fetch> },
    First(BlobId, Run),
    Early(BlobId, Bitfield),
    Imported(BlobId, Run),
    Holdings(BlobId, oneshot::Sender<Vec<PeerHolding>>),
    Seed(KnownBlob),
    Forget(BlobId),
    Share(BlobId, u8),
    Review(BlobId, u64, oneshot::Sender<Option<Review>>),
    Report(oneshot::Sender<Report>),
    Shutdown,
}

/// A blob of the store and its division into cells, the runs of chunks that the core requests.
pub(super) struct KnownBlob {
    blob: SharedBlob,
    grid: Arc<Grid>,
    fetch: Option<RunningFetch>,
    /// Bytes of the blob that each peer has supplied.
    supplied: BTreeMap<NodeId, u64>,
}

/// A running fetch.
struct RunningFetch {
    priority: Priority,
    progress: watch::Sender<Progress>,
    /// When the progress was last updated.
    updated: Instant,
    /// Stops the copying of chunks that the store has, which comes before the requests.
    copying: Option<CancellationToken>,
}

impl KnownBlob {
    pub(super) fn new(blob: SharedBlob) -> Self {
        let grid = Arc::new(Grid::new(Arc::clone(blob.index())));
        Self { blob, grid, fetch: None, supplied: BTreeMap::new() }
    }

    pub(super) fn blob(&self) -> &Blob {
        &self.blob
    }

    fn end(&mut self, end: Result<(), FetchError>) {
        let Some(fetch) = self.fetch.take() else { return };
        if let Some(copying) = fetch.copying {
            copying.cancel();
        }
        fetch.progress.send_modify(|progress| {
            progress.end = Some(end.map(|()| {
                progress.bytes = progress.total;
                progress.sources.clone_from(&self.supplied);
            }));
        });
    }
}

/// A pool of buffers for answers.
#[derive(Debug, Default)]
pub(super) struct Buffers {
    spare: Vec<Vec<u8>>,
    bytes: usize,
}

impl Buffers {
    fn take(&mut self) -> Vec<u8> {
        let buffer = self.spare.pop().unwrap_or_default();
        self.bytes -= buffer.capacity();
        buffer
    }

    fn put(&mut self, buffer: Vec<u8>) {
        if buffer.capacity() > 0 && self.bytes + buffer.capacity() <= SPARE_BYTES {
            self.bytes += buffer.capacity();
            self.spare.push(buffer);
        }
    }
}

/// The task's state.
pub(super) struct Task {
    pub(super) core: Core,
    pub(super) start: Instant,
    pub(super) sources: BTreeMap<NodeId, Arc<dyn ChunkSource>>,
    pub(super) blobs: BTreeMap<BlobId, KnownBlob>,
    pub(super) transfers: JoinSet<TransferResult>,
    pub(super) cancels: BTreeMap<RequestId, CancellationToken>,
    pub(super) copies: JoinSet<Copied>,
    pub(super) buffers: Buffers,
    pub(super) messenger: Box<dyn Messenger>,
    pub(super) events: Events,
}

impl Task {
    pub(super) async fn run(
        mut self,
        mut commands: mpsc::Receiver<Command>,
        mut messages: mpsc::Receiver<(NodeId, Message)>,
        mut damage: watch::Receiver<()>,
    ) {
        let mut timer = std::pin::pin!(sleep_until(self.start));
        loop {
            let deadline = self.core.deadline().map(|at| self.start + Duration::from_micros(at.0));
            if let Some(deadline) = deadline.filter(|&at| at != timer.deadline()) {
                timer.as_mut().reset(deadline);
            }
            tokio::select! {
                command = commands.recv() => match command {
                    Some(Command::Shutdown) | None => break,
                    Some(command) => self.command(command),
                },
                Some((peer, message)) = messages.recv() => self.core.message(self.now(), peer, &message),
                Some(ended) = self.transfers.join_next() => {
                    // A transfer neither panics nor is aborted; if it did, its request would expire.
                    if let Ok(ended) = ended {
                        self.transfer_ended(ended);
                    }
                }
                Some(copied) = self.copies.join_next() => {
                    // The task that copies neither panics nor is aborted.
                    if let Ok(copied) = copied {
                        self.copied(copied);
                    }
                }
                Ok(()) = damage.changed() => {
                    let blobs: Vec<BlobId> = self.blobs.keys().copied().collect();
                    for blob in blobs {
                        self.lose_damaged(blob);
                    }
                }
                () = &mut timer, if deadline.is_some() => self.core.tick(self.now()),
            }
            self.core.set_members(self.messenger.member_count());
            self.act();
        }
        self.cancels.values().for_each(CancellationToken::cancel);
        self.blobs.values_mut().for_each(|known| known.end(Err(FetchError::Stopped)));
        while self.transfers.join_next().await.is_some() {}
        while self.copies.join_next().await.is_some() {}
    }

    fn now(&self) -> Time {
        self.start.elapsed().into()
    }

    /// Carries out a command. A failed reply means that the caller gave up: nothing to do.
    fn command(&mut self, command: Command) {
        let now = self.now();
        match command {
            Command::PeerUp(peer, source, hint, reply) => {
                self.sources.insert(peer, source);
                self.core.peer_up(now, peer, hint);
                let _ = reply.send(());
            }
            Command::PeerDown(peer) => {
                self.sources.remove(&peer);
                self.core.peer_down(now, peer);
            }
            Command::Fetch { known, reuse, priority, reply } => {
                let _ = reply.send(self.fetch(known, reuse, priority));
            }
            Command::First(blob, run) => self.core.first(now, blob, run),
            Command::Early(blob, chunks) => self.core.early(now, blob, &chunks),
            Command::Imported(blob, run) => self.core.imported(now, blob, run),
            Command::Holdings(blob, reply) => _ = reply.send(self.core.holdings(&blob)),
            Command::Seed(known) => {
                let grid = Arc::clone(&known.grid);
                let have = known.blob.have();
                self.blobs.entry(grid.blob()).or_insert(known);
                self.core.seed(now, &grid, &have);
                self.lose_damaged(grid.blob());
            }
            Command::Forget(blob) => self.forget(blob),
            Command::Share(blob, copies) => self.core.share(now, blob, copies),
            Command::Review(blob, room, reply) => {
                // If the caller has given up, the store keeps chunks that are not announced any more.
                let _ = reply.send(self.review(blob, room));
            }
            Command::Report(reply) => {
                let _ = reply.send(Report {
                    blobs: self.core.blob_reports(),
                    peers: self.core.fetched(),
                    bans: self.messenger.bans(),
                    routes: self.sources.iter().map(|(&peer, source)| (peer, source.route())).collect(),
                });
            }
            Command::Shutdown => {}
        }
    }

    /// Tells the core which chunks of a blob the store has dropped as damaged, and returns them.
    fn lose_damaged(&mut self, blob: BlobId) -> Option<Bitfield> {
        let damaged = self.blobs.get(&blob)?.blob.damaged()?;
        self.core.lose(self.now(), blob, &damaged);
        Some(damaged)
    }

    /// Reviews the share of a blob. If the share lacks nothing, the store stops counting dropped chunks as damage to repair.
    fn review(&mut self, blob: BlobId, room: u64) -> Option<Review> {
        let damaged = self.lose_damaged(blob);
        let review = self.core.review(self.now(), blob, room)?;
        if let Some(damaged) = damaged.filter(|_| review.report.lacking == 0) {
            self.blobs.get(&blob)?.blob.dismiss_damage(&damaged);
        }
        Some(review)
    }

    /// Starts a fetch, or joins the running one of the same blob.
    fn fetch(&mut self, mut known: KnownBlob, reuse: Option<Reuse>, priority: Priority) -> Fetch {
        self.drop_forgotten();
        self.lose_damaged(known.grid.blob());
        let now = self.now();
        let id = known.grid.blob();
        let blob = Arc::clone(&known.blob);
        // If the store has replaced the blob by one with another index, the running fetch is not joined: a new one starts.
        let old = self.blobs.get_mut(&id).filter(|old| Arc::ptr_eq(&old.blob, &blob));
        if let Some(running) = old.and_then(|old| old.fetch.as_mut()) {
            if priority > running.priority {
                running.priority = priority;
                if running.copying.is_none() {
                    // Passes no chunks, although the store may have new ones: the transfers that wrote them report them.
                    self.core.fetch(now, &known.grid, &Bitfield::empty(known.grid.chunks()), priority);
                }
            }
            return Fetch { blob, progress: running.progress.subscribe() };
        }
        let (progress, updates) = watch::channel(Progress::new(&blob));
        let cancel = CancellationToken::new();
        let copying = reuse.is_some().then(|| cancel.clone());
        known.fetch =
            Some(RunningFetch { priority, progress: progress.clone(), updated: self.start, copying });
        let grid = Arc::clone(&known.grid);
        if let Some(mut old) = self.blobs.remove(&id) {
            old.end(Err(FetchError::Stopped));
            known.supplied = old.supplied;
        }
        self.blobs.insert(id, known);
        match reuse {
            Some(reuse) => {
                self.core.seed(now, &grid, &blob.have());
                self.copies.spawn(reuse.run(progress, cancel));
            }
            None => self.core.fetch(now, &grid, &blob.have(), priority),
        }
        Fetch { blob, progress: updates }
    }

    fn forget(&mut self, blob: BlobId) {
        self.core.forget(self.now(), blob);
        if let Some(mut known) = self.blobs.remove(&blob) {
            known.end(Err(FetchError::Stopped));
            if let Some(index_blob) = known.blob.index().index_blob() {
                self.forget(index_blob);
            }
        }
    }

    /// Closes the files of blobs that the store has dropped to make room for another.
    fn drop_forgotten(&mut self) {
        let forgotten: Vec<BlobId> =
            self.blobs.iter().filter(|(_, known)| known.blob.is_forgotten()).map(|(id, _)| *id).collect();
        forgotten.into_iter().for_each(|blob| self.forget(blob));
    }

    fn transfer_ended(&mut self, ended: TransferResult) {
        let now = self.now();
        self.cancels.remove(&ended.id);
        // A request that failed, expired or was cancelled can have brought chunks too.
        let new: u64 = ended.kept.into_iter().map(|run| self.core.stored(now, ended.blob, run)).sum();
        if let Some(known) = self.blobs.get_mut(&ended.blob).filter(|_| new > 0) {
            *known.supplied.entry(ended.peer).or_default() += new;
        }
        // The store may have dropped one of these chunks since.
        self.lose_damaged(ended.blob);
        self.core.finished(now, ended.id, ended.result);
        self.update_progress(&ended.blob);
        if let Some(error) = ended.fatal {
            self.core.stop(now, ended.blob);
            self.end(&ended.blob, Err(error));
        }
        self.buffers.put(ended.buffer);
    }

    /// Asks peers for the chunks that the store did not have.
    fn copied(&mut self, copied: Copied) {
        let id = copied.blob;
        let Some(known) = self.blobs.get_mut(&id).filter(|_| !copied.cancel.is_cancelled()) else { return };
        let Some(fetch) = &mut known.fetch else { return };
        fetch.copying = None;
        let grid = Arc::clone(&known.grid);
        let have = known.blob.have();
        let priority = fetch.priority;
        match copied.result {
            Ok(bytes) => {
                self.publish(ExchangeEvent::Reused { blob: id, bytes });
                self.core.fetch(self.now(), &grid, &have, priority);
            }
            Err(error) => self.end(&id, Err(error)),
        }
    }

    /// Updates the progress of a fetch: rate-limited while transfers are under way, at once otherwise.
    fn update_progress(&mut self, blob: &BlobId) {
        let Some(fetch) = self.blobs.get_mut(blob).and_then(|known| known.fetch.as_mut()) else { return };
        let now = Instant::now();
        if now < fetch.updated + PROGRESS_PACE && !self.transfers.is_empty() {
            return;
        }
        fetch.updated = now;
        let Some(report) = self.core.blob_report(blob) else { return };
        fetch.progress.send_modify(|progress| {
            progress.bytes = report.held;
            progress.peers = report.peers;
            progress.rate = report.rate;
        });
    }

    /// Ends a fetch, and frees the buffers: it may have been the last one for weeks.
    fn end(&mut self, blob: &BlobId, end: Result<(), FetchError>) {
        if let Some(known) = self.blobs.get_mut(blob) {
            known.end(end);
        }
        self.buffers = Buffers::default();
    }

    /// Whether `blob` contains the index of another blob. An index that is too long for an object is stored as a blob.
    fn is_index_blob(&self, blob: &BlobId) -> bool {
        self.blobs.values().any(|known| known.blob.index().index_blob() == Some(*blob))
    }

    fn publish(&self, event: ExchangeEvent) {
        // Fails without subscribers: then nobody needs the event.
        let _ = self.events.send(event);
    }

    /// Carries out all outputs of the core.
    fn act(&mut self) {
        while let Some(output) = self.core.poll() {
            match output {
                Output::Request { id, peer, blob, run, bytes } => self.request(id, peer, blob, run, bytes),
                Output::Cancel(id) => {
                    if let Some(cancel) = self.cancels.remove(&id) {
                        cancel.cancel();
                    }
                }
                Output::Send { to, message } => self.messenger.send(to, message),
                Output::Ban(peer, ban) => {
                    self.sources.remove(&peer);
                    self.publish(ExchangeEvent::PeerBanned { peer, why: ban.why.clone() });
                    self.messenger.ban(peer, ban);
                }
                // A copy of an index blob is useless without a copy of the blob itself.
                Output::Event(ExchangeEvent::FirstCopyOut { blob }) if self.is_index_blob(&blob) => {}
                Output::Event(event) => {
                    if let ExchangeEvent::BlobComplete { blob } = event {
                        self.end(&blob, Ok(()));
                    }
                    self.publish(event);
                }
            }
        }
    }

    fn request(&mut self, id: RequestId, peer: NodeId, blob: BlobId, run: Run, bytes: std::ops::Range<u64>) {
        let (Some(source), Some(known)) = (self.sources.get(&peer), self.blobs.get(&blob)) else {
            let failure = Failure::Transport("no source for this peer".into());
            return self.core.finished(self.now(), id, Err(failure));
        };
        let cancel = CancellationToken::new();
        self.cancels.insert(id, cancel.clone());
        let transfer = Transfer {
            id,
            peer,
            source: Arc::clone(source),
            blob: Arc::clone(&known.blob),
            run,
            bytes,
            buffer: self.buffers.take(),
            cancel,
        };
        self.transfers.spawn(transfer.run());
    }
}
