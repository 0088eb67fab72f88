//! Unpacking the root during its download, by the commands of PID 1: `list root`, then `fill DIRECTORY`.
//!
//! Connects the blob in the store with [`linux::squashfs`], which reads it. The tables of the squashfs are downloaded
//! first; its content arrives in the order that is best for the swarm, and is unpacked in that order.
//!
//! Owns no task. `fill` works on the blocking pool and on threads of its own, which end with it. If the
//! process dies, PID 1 deletes the incomplete directory.

use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fabric::exchange::ExchangeHandle;
use fabric::store::Blob;
use linux::squashfs::unpack::unpack;
use linux::squashfs::{Source, Superblock, Tree};
use model::event::{Event, Events, millis};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, watch};

use crate::subjects::{Reader, Shared};

/// Pause between two checks whether the blob is still in the store, while nothing arrives.
const CHECK: Duration = Duration::from_secs(1);
/// Shortest time between two searches for arrived data: each one checks thousands of ranges.
const PAUSE: Duration = Duration::from_millis(10);
/// Shortest time between two progress events.
const PROGRESS_PACE: Duration = Duration::from_millis(250);
/// Phase and remedy of failures.
const PHASE: &str = "unpack";
const REMEDY: &str = "the first stage retries; if it keeps failing, check the free memory or disk space";
/// Remedy if the root's blob cannot be deleted.
pub(crate) const STAYS: &str = "nothing: the root's blob stays in memory and serves others";

/// Reads the root while it arrives.
pub(crate) struct Unpacker {
    exchange: ExchangeHandle,
    events: Events,
    root: Reader<Option<Shared<Blob>>>,
    /// The directory tree that [`Self::list`] has read, and [`Self::fill`] takes.
    tree: Mutex<Option<Tree>>,
}

impl Unpacker {
    pub(crate) fn new(exchange: ExchangeHandle, events: Events, root: Reader<Option<Shared<Blob>>>) -> Self {
        Self { exchange, events, root, tree: Mutex::default() }
    }

    /// Reports the size of the root's content, as soon as it is known.
    pub(crate) async fn list(self: Arc<Self>) {
        let listed = async {
            let mut known = self.tree.lock().await;
            let tree = self.tree_unless(known.take()).await?;
            let tree = known.insert(tree);
            anyhow::Ok(Event::RootListed { bytes: tree.bytes(), files: tree.count() as u64 })
        };
        self.events.emit(listed.await.unwrap_or_else(|error| failed(&error, REMEDY)));
    }

    /// Fills the empty directory `to` with the root.
    pub(crate) async fn fill(self: Arc<Self>, to: PathBuf) {
        let filled = self.try_fill(to).await;
        self.events.emit(filled.unwrap_or_else(|error| failed(&error, REMEDY)));
    }

    async fn try_fill(&self, to: PathBuf) -> anyhow::Result<Event> {
        let began = Instant::now();
        let listed = self.tree.lock().await.take();
        let tree = self.tree_unless(listed).await?;
        let arriving = DownloadingBlob::new(self.root.known().await.0);
        let total = tree.content();
        let done = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&done);
        let mut work = tokio::task::spawn_blocking(move || unpack(&tree, &arriving, &to, &counted));
        let mut pace = tokio::time::interval(PROGRESS_PACE);
        let worked_millis = loop {
            tokio::select! {
                result = &mut work => break millis(result??),
                _ = pace.tick() => {
                    let bytes = done.load(Ordering::Relaxed);
                    self.events.emit(Event::Progress { role: PHASE.to_owned(), bytes, total, peers: 0 });
                }
            }
        };
        Ok(Event::RootFilled { millis: millis(began.elapsed()), worked_millis })
    }

    /// Returns the `known` directory tree, or reads the tree from the root's blob if there is none.
    async fn tree_unless(&self, known: Option<Tree>) -> anyhow::Result<Tree> {
        match known {
            Some(tree) => Ok(tree),
            None => read_tree(self.root.known().await.0, &self.exchange).await,
        }
    }
}

/// Returns the event for a command of PID 1 that failed.
pub(crate) fn failed(error: &anyhow::Error, remedy: &str) -> Event {
    Event::PhaseFailed { phase: PHASE.to_owned(), error: format!("{error:#}"), remedy: remedy.to_owned() }
}

/// Reads the root's directory tree as soon as its tables have arrived.
async fn read_tree(blob: Arc<Blob>, exchange: &ExchangeHandle) -> anyhow::Result<Tree> {
    let arriving = DownloadingBlob::new(Arc::clone(&blob));
    let fetch = async |range: Range<u64>| {
        if !blob.holds(range.clone()) {
            exchange.first(&blob, range.clone()).await;
        }
        arriving.held(range).await
    };
    fetch(Superblock::RANGE).await?;
    let superblock = Superblock::read(&arriving)?;
    let range = superblock.tables();
    anyhow::ensure!(range.end <= blob.index().size(), "the squashfs is longer than its blob");
    fetch(range.clone()).await?;
    let tree = tokio::task::spawn_blocking(move || {
        let mut tables = vec![0; usize::try_from(range.end - range.start).unwrap_or(0)];
        arriving.read(&mut tables, range.start)?;
        anyhow::Ok(Tree::read(&superblock, &tables)?)
    });
    tree.await?
}

/// A blob during its download.
pub(crate) struct DownloadingBlob {
    blob: Arc<Blob>,
    changes: Mutex<watch::Receiver<u32>>,
    runtime: Handle,
}

impl DownloadingBlob {
    pub(crate) fn new(blob: Arc<Blob>) -> Self {
        Self { changes: Mutex::new(blob.subscribe()), blob, runtime: Handle::current() }
    }

    /// Waits until something has arrived since the last call.
    async fn more(&self) -> std::io::Result<()> {
        let mut changes = self.changes.lock().await;
        loop {
            if self.blob.is_forgotten() {
                return Err(std::io::Error::other("the blob left the store"));
            }
            if let Ok(changed) = tokio::time::timeout(CHECK, changes.changed()).await {
                return changed.map_err(std::io::Error::other);
            }
        }
    }

    /// Waits until all bytes of `range` are stored.
    async fn held(&self, range: Range<u64>) -> std::io::Result<()> {
        while !self.blob.holds(range.clone()) {
            self.more().await?;
        }
        Ok(())
    }
}

impl Source for DownloadingBlob {
    fn holds(&self, range: Range<u64>) -> bool {
        self.blob.holds(range)
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> std::io::Result<()> {
        self.blob.file().read_exact_at(buffer, offset)
    }

    fn wait(&self) -> std::io::Result<()> {
        std::thread::sleep(PAUSE);
        self.runtime.block_on(self.more())
    }
}
