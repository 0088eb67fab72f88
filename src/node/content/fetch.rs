//! Fetches objects, releases and blobs into the store, unless the store already holds them.
//!
//! The exchange trades chunks with peers. If they send too little, the fetcher also downloads from distant holders:
//! nodes that have the blob but are not peers.
//!
//! Owns no task: each task that downloads has a [`Fetcher`].

use std::fmt;
use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use fabric::content::{BlobIndex, BlobRef, IndexObject};
use fabric::exchange::{ExchangeHandle, Fetch, FetchError, Priority};
use fabric::id::{BlobId, ObjectId};
use fabric::store::{Blob, Store, StoreError};
use fabric::swarm::SwarmHandle;
use fabric::trust::{SignedRelease, TrustRoot};
use linux::memory;
use model::event::{Event, Events, Source};
use model::settings::CONFIGURATION_HEAD;
use tokio::sync::broadcast;
use tokio::time::{sleep, timeout};

use super::holders::Holders;
use crate::subjects::{self, KnownRelease, Member, NotAdmitted, Reader, Releases, Shared};
use crate::transfer::distant::{DistantFetcher, Received};
use crate::transfer::objects;

/// Timeout until the first neighbour is connected.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of the download of an object.
const OBJECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a prefetch may receive nothing before it fails. The download continues meanwhile.
const STALL: Duration = Duration::from_secs(30);
/// How long only the peers are asked for the index of a blob, before its holders are dialled.
const DIAL_AFTER: Duration = Duration::from_secs(2);
/// Memory that stays free after a prefetch, so that the node continues to run.
pub(super) const RESERVE: u64 = 24 << 20;
/// Shortest time between two progress events of one download.
pub(crate) const PROGRESS_PACE: Duration = Duration::from_millis(500);
/// Most reports about the root that wait for their reader. A slow reader loses the oldest, never the last.
pub(crate) const ROOT_REPORTS: usize = 16;

/// What a blob is to its release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role<'a> {
    /// A boot loader, with its file name.
    Loader(&'a str),
    Kernel,
    FirstStage,
    Root,
}

impl Role<'_> {
    fn priority(self) -> Priority {
        if self == Self::Root { Priority::Root } else { Priority::Boot }
    }
}

/// Writes the name that events use.
impl fmt::Display for Role<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Loader(name) => name,
            Self::Kernel => "kernel",
            Self::FirstStage => "first-stage",
            Self::Root => "root",
        })
    }
}

/// How far the download of this machine's root has come.
#[derive(Debug, Clone)]
pub(crate) enum RootReport {
    /// `bytes` of `total` bytes are here.
    Progress { bytes: u64, total: u64 },
    /// All `total` bytes are here, and `reused` of them were not downloaded. `sent` has the address of each sender, if it is
    /// known, and its bytes.
    Complete { total: u64, reused: u64, sent: Vec<(Option<Ipv4Addr>, u64)> },
}

/// The memory has no room for a blob that other machines need.
#[derive(Debug, thiserror::Error)]
#[error(
    "{available_mib} MiB of free memory is too little to store {needed_mib} MiB: other nodes boot these machines"
)]
pub(crate) struct NoMemory {
    available_mib: u64,
    needed_mib: u64,
}

/// Fetches into the store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Fetcher {
    pub(crate) store: Store,
    pub(crate) role: subjects::Role,
    pub(crate) swarm: SwarmHandle,
    pub(crate) exchange: ExchangeHandle,
    pub(crate) distant: DistantFetcher,
    pub(crate) holders: Holders,
    pub(crate) events: Events,
    pub(crate) root_reports: broadcast::Sender<RootReport>,
    pub(crate) trust_root: TrustRoot,
    pub(crate) releases: Releases,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) connected: Reader<usize>,
    pub(crate) refused: Reader<Option<NotAdmitted>>,
}

impl Fetcher {
    /// Returns an object from the store, or fetches it from peers and stores it.
    pub(crate) async fn object(&self, id: ObjectId) -> anyhow::Result<bytes::Bytes> {
        match self.store.object(&id) {
            Some(bytes) => Ok(bytes),
            None => self.download(id, None).await,
        }
    }

    /// Returns a configuration's files from the store, or fetches them. Peers send only what differs from the active one.
    pub(crate) async fn configuration(&self, id: ObjectId) -> anyhow::Result<bytes::Bytes> {
        if let Some(bytes) = self.store.object(&id) {
            return Ok(bytes);
        }
        let active = self.store.head(CONFIGURATION_HEAD).ok().flatten();
        self.download(id, active.and_then(|active| self.store.object(&active))).await
    }

    async fn download(&self, id: ObjectId, similar: Option<bytes::Bytes>) -> anyhow::Result<bytes::Bytes> {
        self.join().await?;
        let deadline = tokio::time::Instant::now() + OBJECT_TIMEOUT;
        let bytes = objects::download(&self.swarm, id, similar, self.connected.receiver(), deadline).await;
        let bytes = bytes.with_context(|| format!("cannot get object {id}"))?;
        self.store.put_object(&bytes)?;
        Ok(bytes)
    }

    /// Waits a while for the first peer. Fails at once if the fabric refuses this node.
    pub(crate) async fn join(&self) -> anyhow::Result<()> {
        tokio::select! {
            biased;
            () = self.wait_for_peer() => Ok(()),
            refused = self.refused.known() => Err(refused.into()),
            () = tokio::time::sleep(PEER_TIMEOUT) => {
                bail!("no other node answered within {} s", PEER_TIMEOUT.as_secs())
            }
        }
    }

    /// Waits until a node is connected.
    pub(crate) async fn wait_for_peer(&self) {
        self.connected.until(|count| *count > 0).await;
    }

    /// Returns a release that an operator of the fabric signed.
    pub(crate) async fn release(&self, id: ObjectId) -> anyhow::Result<Shared<KnownRelease>> {
        if let Some(known) = self.releases.get(id) {
            return Ok(known);
        }
        let release = SignedRelease::decode(&self.object(id).await?)?.verify(&self.trust_root)?;
        Ok(Shared::new(KnownRelease { id, release }))
    }

    /// Returns a blob if the store holds all of it.
    pub(crate) fn complete(&self, reference: &BlobRef) -> Option<Arc<Blob>> {
        self.store.blob(&reference.blob).filter(|blob| blob.is_complete())
    }

    /// Fetches a blob for this machine, and reports the progress. `begun` gets the blob as soon as it is in the store.
    pub(crate) async fn blob(
        &self,
        reference: &BlobRef,
        role: Role<'_>,
        begun: impl FnOnce(&Arc<Blob>),
    ) -> anyhow::Result<Arc<Blob>> {
        if let Some(blob) = self.complete(reference) {
            begun(&blob);
            return Ok(blob);
        }
        let fetch =
            self.exchange.fetch(self.index(*reference, role.priority()).await?, role.priority()).await?;
        begun(fetch.blob());
        let progress = fetch.progress();
        let mut pace = tokio::time::interval(PROGRESS_PACE);
        let mut finished = pin!(self.finish(&fetch, reference, role.priority()));
        let mut received = loop {
            tokio::select! {
                done = &mut finished => break done?,
                _ = pace.tick() => {
                    let (bytes, total, peers) = {
                        let now = progress.borrow();
                        (now.bytes, now.total, now.peers)
                    };
                    self.report_progress(role, bytes, total, peers);
                }
            }
        };
        self.report_progress(role, reference.size, reference.size, 0);
        let last = progress.borrow().clone();
        for (node, bytes) in last.sources {
            *received.entry(node).or_default() += bytes;
        }
        self.report_complete(reference, role, &received, last.reused);
        Ok(Arc::clone(fetch.blob()))
    }

    /// Waits for a `fetch` of the blob `reference` or of its index. Returns what distant holders have sent.
    async fn finish(
        &self,
        fetch: &Fetch,
        reference: &BlobRef,
        priority: Priority,
    ) -> Result<Received, FetchError> {
        self.distant.complete(fetch, priority, || self.holders.of_blob(reference.blob)).await
    }

    /// Fetches a blob for other machines, or for this machine's next boot. Other downloads go first.
    pub(crate) async fn prefetch(&self, reference: &BlobRef) -> anyhow::Result<()> {
        if self.complete(reference).is_some() {
            return Ok(());
        }
        self.check_room(reference)?;
        let stalled = || format!("no node has sent a part of it for {} s", STALL.as_secs());
        let index =
            timeout(STALL, self.index(*reference, Priority::Prefetch)).await.ok().with_context(stalled)??;
        let fetch = self.exchange.fetch(index, Priority::Prefetch).await?;
        let mut finished = pin!(self.finish(&fetch, reference, Priority::Prefetch));
        loop {
            let before = fetch.blob().held_bytes();
            if let Ok(done) = timeout(STALL, &mut finished).await {
                return Ok(done.map(drop)?);
            }
            ensure!(fetch.blob().held_bytes() != before, stalled());
        }
    }

    /// Fetches a blob that a booting machine waits for.
    pub(crate) async fn at_once(&self, reference: &BlobRef) -> anyhow::Result<()> {
        if self.complete(reference).is_none() {
            let index = self.index(*reference, Priority::Boot).await?;
            let fetch = self.exchange.fetch(index, Priority::Boot).await?;
            self.finish(&fetch, reference, Priority::Boot).await?;
        }
        Ok(())
    }

    /// Checks that the memory has room for a blob that other machines need.
    fn check_room(&self, reference: &BlobRef) -> anyhow::Result<()> {
        if self.role.stores_in_memory() && self.store.blob(&reference.blob).is_none() {
            let available = memory::available()?;
            if available < reference.size.saturating_add(RESERVE) {
                bail!(NoMemory {
                    available_mib: available >> 20,
                    needed_mib: reference.size.div_ceil(1 << 20)
                });
            }
        }
        Ok(())
    }

    /// Waits for the first verified bytes of a root, reports them, and deletes them.
    pub(crate) async fn probe(&self, root: &BlobRef) -> anyhow::Result<()> {
        let fetch = self.exchange.fetch(self.index(*root, Priority::Root).await?, Priority::Root).await?;
        let mut progress = fetch.progress();
        let bytes = tokio::select! {
            done = self.finish(&fetch, root, Priority::Root) => done.map(|_| root.size)?,
            some = progress.wait_for(|now| now.bytes > 0) => some.context("the exchange has stopped")?.bytes,
        };
        self.forget(root.blob).await?;
        self.report_progress(Role::Root, bytes, root.size, 1);
        Ok(())
    }

    /// Stops fetching and serving a blob, and deletes it.
    pub(crate) async fn forget(&self, blob: BlobId) -> anyhow::Result<()> {
        self.exchange.forget(blob).await;
        let store = self.store.clone();
        tokio::task::spawn_blocking(move || store.forget(&blob)).await??;
        Ok(())
    }

    /// Returns the index of a blob, checked against its `reference`.
    pub(crate) async fn index(&self, reference: BlobRef, priority: Priority) -> anyhow::Result<BlobIndex> {
        let index_blob = match reference.index_from(&self.index_object(&reference).await?)? {
            IndexObject::Index(index) => return Ok(index),
            IndexObject::IndexBlob(index) => {
                let fetch = self.exchange.fetch(index, priority).await?;
                self.finish(&fetch, &reference, priority).await?;
                Arc::clone(fetch.blob())
            }
        };
        Ok(tokio::task::spawn_blocking(move || index_blob.index_in(&reference)).await??)
    }

    /// Returns the object that begins the index of a blob. If no peer sends it soon, dials the blob's holders.
    pub(crate) async fn index_object(&self, reference: &BlobRef) -> anyhow::Result<bytes::Bytes> {
        let mut object = pin!(self.object(reference.index));
        tokio::select! {
            done = &mut object => return done,
            () = sleep(DIAL_AFTER) => self.distant.dial(&self.holders.of_blob(reference.blob)).await,
        }
        object.await
    }

    /// Reports that `bytes` of a blob of `total` bytes are here.
    fn report_progress(&self, role: Role<'_>, bytes: u64, total: u64, peers: usize) {
        self.events.emit(Event::Progress { role: role.to_string(), bytes, total, peers });
        if role == Role::Root {
            // Sending fails only when the reader has stopped.
            let _ = self.root_reports.send(RootReport::Progress { bytes, total });
        }
    }

    /// Reports that a blob is complete, what each node has sent of it, and how many bytes were not downloaded.
    pub(crate) fn report_complete(
        &self,
        reference: &BlobRef,
        role: Role<'_>,
        received: &Received,
        reused: u64,
    ) {
        let members = self.members.get();
        let mut sources = Vec::new();
        let mut sent = Vec::new();
        for (node, bytes) in received {
            let member = members.iter().find(|member| member.info.node == *node);
            let address = member.map(|member| member.info.address);
            sent.push((address, *bytes));
            let address = address.map_or_default(|address| address.to_string());
            sources.push(Source { node: node.to_string(), address, bytes: *bytes });
        }
        let total = reference.size;
        let blob = reference.blob.to_string();
        self.events.emit(Event::BlobComplete { role: role.to_string(), blob, bytes: total, sources, reused });
        if role == Role::Root {
            let _ = self.root_reports.send(RootReport::Complete { total, reused, sent });
        }
    }
}

/// Whether a full store is the cause of `error`.
pub(crate) fn lacks_room(error: &anyhow::Error) -> bool {
    has_store_error(error, StoreError::is_full)
}

/// Whether a store error that matches the predicate `is` is among the causes of `error`.
pub(crate) fn has_store_error(error: &anyhow::Error, is: impl Fn(&StoreError) -> bool) -> bool {
    error.chain().any(|cause| {
        let shared = cause.downcast_ref::<Arc<StoreError>>().map(AsRef::as_ref);
        shared.or(cause.downcast_ref::<StoreError>()).is_some_and(&is)
    })
}
