//! Fetches a file: joins the swarm of a ticket, downloads and verifies the file, and finishes the `Output`.
//!
//! A ticket names the file's hash and the first peers. The chunks go into a store of their own, so that an interrupted
//! fetch resumes from the verified ones.

use std::convert::Infallible;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use fabric::content::{BlobIndex, IndexObject};
use fabric::exchange::{Priority, Progress};
use fabric::id::BlobId;
use fabric::store::{Blob, LockMode, Store, StoreOptions};
use fabric::swarm::ObjectError;
use model::event::{Event, Events, millis};

use super::node::{FileNode, Setup};
use super::output::{Output, WorkDir};
use super::ticket::Ticket;
use crate::transfer::objects;

/// Time between two reports of the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// Pause between two flushes of the file.
const FLUSH_PAUSE: Duration = Duration::from_secs(1);

/// The settings of a fetch.
#[derive(Debug)]
pub struct Plan {
    /// What to fetch, and from whom.
    pub ticket: Ticket,
    /// The output file.
    pub output: PathBuf,
    /// The options of the node that fetches.
    pub setup: Setup,
    /// Timeout without data.
    pub timeout: Duration,
}

/// A file that is complete and served to others.
pub struct Downloaded {
    node: FileNode,
    work: WorkDir,
}

impl Downloaded {
    /// Stops serving and removes the store.
    pub async fn stop(self) {
        self.node.stop().await;
        self.work.remove();
    }
}

/// Fetches a file and returns when the output is complete. Calls `watch` with the progress.
pub async fn fetch(plan: &Plan, events: &Events, watch: &dyn Fn(&Progress)) -> anyhow::Result<Downloaded> {
    let begun = Instant::now();
    let output = Output::open(&plan.output, plan.ticket.blob.size)?;
    let work = output.work()?;
    let store = open_store(work.path(), plan)?;
    output.prepare(&store, plan.ticket.blob.blob)?;
    let node = FileNode::start(&plan.setup, store.clone(), events).await?;
    let index = index(plan, &node).await?;
    let report = |now: &Progress| {
        watch(now);
        events.emit(Event::Progress {
            role: "file".into(),
            bytes: now.bytes,
            total: now.total,
            peers: now.peers,
        });
    };
    let blob = tokio::select! {
        blob = download(plan, &node, index, &report) => blob?,
        never = keep_flushing(&store, plan.ticket.blob.blob) => match never {},
    };
    tokio::task::spawn_blocking(move || output.finish(&store, blob.id())).await??;
    let file = plan.output.display().to_string();
    events.emit(Event::Done { file, bytes: plan.ticket.blob.size, millis: millis(begun.elapsed()) });
    Ok(Downloaded { node, work })
}

/// Writes a blob to the disk while it arrives, so that the last flush has little left to do.
async fn keep_flushing(store: &Store, blob: BlobId) -> Infallible {
    loop {
        tokio::time::sleep(FLUSH_PAUSE).await;
        let Some(path) = store.blob(&blob).map(|blob| blob.path()) else { continue };
        // Linux reports a write error once per open file. The store has opened the file separately, so its last flush
        // still sees an error that is ignored here.
        let _ = tokio::task::spawn_blocking(move || File::open(path)?.sync_data()).await;
    }
}

/// Opens the store of the fetch, and removes what belongs to other tickets from it.
fn open_store(work: &Path, plan: &Plan) -> anyhow::Result<Store> {
    let store =
        Store::open(work, StoreOptions { durable: false, lock: LockMode::Fail, ..StoreOptions::default() })
            .with_context(|| format!("cannot store the download in {}", work.display()))?;
    for other in store.blobs().iter().map(|info| info.reference) {
        // The blob and its index blob have the index object in common.
        if other.index != plan.ticket.blob.index {
            store.forget(&other.blob)?;
        }
    }
    Ok(store)
}

/// Fetches the index of the blob from the peers.
async fn index(plan: &Plan, node: &FileNode) -> anyhow::Result<BlobIndex> {
    let deadline = tokio::time::Instant::now() + plan.timeout;
    let reference = plan.ticket.blob;
    match objects::download(&node.swarm, reference.index, None, node.peers(), deadline).await {
        Ok(object) => {
            let wrong = "the index in the swarm is not that of the ticket's blob: the ticket is wrong";
            let index_blob = match reference.index_from(&object).context(wrong)? {
                IndexObject::Index(index) => return Ok(index),
                IndexObject::IndexBlob(index) => download(plan, node, index, &|_| ()).await?,
            };
            tokio::task::spawn_blocking(move || index_blob.index_in(&reference)).await?.context(wrong)
        }
        Err(ObjectError::NoPeers(_)) => {
            let asked: Vec<_> = plan.setup.peers.iter().map(ToString::to_string).collect();
            bail!(
                "no peer answers at {}: is `bootfabric seed` running there, and does a firewall block its port? \
                 Name other peers with --peer",
                asked.join(", ")
            )
        }
        Err(error @ ObjectError::NotFound { .. }) => {
            Err(error).context("no peer has the index of this blob: is the ticket outdated?")
        }
        Err(error @ ObjectError::Closed) => Err(error.into()),
    }
}

/// Fetches a blob. Calls `watch` with the progress.
async fn download(
    plan: &Plan,
    node: &FileNode,
    index: BlobIndex,
    watch: &dyn Fn(&Progress),
) -> anyhow::Result<Arc<Blob>> {
    let fetch = node.exchange.fetch(index, Priority::Root).await?;
    let progress = fetch.progress();
    let mut pace = tokio::time::interval(PROGRESS_INTERVAL);
    let mut last = 0;
    let mut since = Instant::now();
    loop {
        tokio::select! {
            blob = fetch.wait() => return Ok(blob?),
            _ = pace.tick() => {}
        }
        let now = progress.borrow().clone();
        watch(&now);
        if now.bytes != last {
            last = now.bytes;
            since = Instant::now();
        }
        ensure!(
            since.elapsed() < plan.timeout,
            "no data for {} s; {} of {} bytes are stored: run the same command again to resume",
            plan.timeout.as_secs(),
            now.bytes,
            now.total
        );
    }
}
