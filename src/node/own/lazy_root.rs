//! The agent's part of a lazy root: a root that is mounted before its download is complete.
//!
//! The [reader](crate::root_reader) is a separate process that answers the kernel's reads, and fetches missing chunks from
//! other nodes. The early chunks are the squashfs tables and the boot set: the chunks that machines have read while booting.
//!
//! [`LazyRoot`] has the [early chunks](super::early_chunks) fetched first, and tells PID 1 when it may mount. Then it
//! lists nodes for the reader, stores what the reader has fetched, and starts a reader if none runs. It reads `release`,
//! `root`, `phase` and the topic of boot sets, and alone writes `lazy`. It ends when the root is complete.

mod rules;

use std::fs;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use fabric::content::BlobRef;
use fabric::exchange::PeerHolding;
use fabric::id::NodeId;
use fabric::store::Blob;
use fabric::swarm::{MemberInfo, NodeKey};
use fabric::tls::pass;
use fabric::trust::RootMode;
use fleet::facts::Lazy;
use machine::lazy_root::{Holder, LazyFiles, LazyMode, reader_command};
use model::event::Event;
use model::paths::replace_file;
use tokio::time::{Instant, sleep};

use self::rules::RootAvailability;
use super::early_chunks::Early;
use crate::content::fetch::Fetcher;
use crate::peers::boot_sets::BootSets;
use crate::subjects::{KnownRelease, Options, Phase, Reader, Shared, Writer};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::Topic;
use crate::transfer::service::service_for_members;

/// Poll interval while PID 1 waits for the early chunks. `SLOW` applies afterwards.
const QUICK: Duration = Duration::from_millis(25);
const SLOW: Duration = Duration::from_millis(500);
/// Poll interval on a machine that only caches its root, and therefore polls for as long as it runs.
const AT_REST: Duration = Duration::from_secs(2);
/// How long a machine waits for a boot set, and for the other machines that boot at the same time to connect.
const BOOT_SET_TIMEOUT: Duration = Duration::from_secs(1);
/// Most entries in the reader's list, with those of nodes that have left.
const MAX_HOLDERS: usize = 96;

pub(crate) struct LazyRoot {
    pub(crate) options: Arc<Options>,
    pub(crate) fetcher: Fetcher,
    pub(crate) key: NodeKey,
    pub(crate) root: Reader<Option<Shared<Blob>>>,
    pub(crate) phase: Reader<Phase>,
    pub(crate) boot_sets: Topic<BootSets>,
    pub(crate) lazy: Writer<Lazy>,
}

/// A node in the reader's list: its id, its service, and its token if it is a peer in a private fabric.
type Listed = (NodeId, SocketAddr, Option<String>);

impl Task for LazyRoot {
    const NAME: &'static str = "lazy-root";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let files = LazyFiles::of(&self.options.state);
        let Some(mode) = files.mode() else { return Ok(()) };
        // First, because reads may be waiting, and the release may not be known until a peer has connected.
        self.ensure_reader(&files);
        let known = self.fetcher.releases.own.known().await;
        if self.options.root_mode(known.release.root_mode) == RootMode::Overlay
            && (files.is_mounted() || self.until_readable(&files, mode, &known).await?)
        {
            self.assist_reader(&files, mode, &known).await?;
        }
        // PID 1 or the reader has removed the files, but this task may have written one of them again since.
        if files.mode().is_none() {
            files.clear();
        }
        self.lazy.set(Lazy::default());
        Ok(())
    }
}

impl LazyRoot {
    /// Waits until PID 1 may mount the root, and tells it. Returns false if the root is complete before that.
    async fn until_readable(
        &self,
        files: &LazyFiles,
        mode: LazyMode,
        known: &KnownRelease,
    ) -> anyhow::Result<bool> {
        let BlobRef { blob, size, .. } = known.release.root;
        let held = if let LazyMode::Cache(_) = mode {
            // The task `download` writes it.
            while !files.index().exists() {
                if self.fetcher.complete(&known.release.root).is_some() {
                    return Ok(false);
                }
                sleep(QUICK).await;
            }
            0
        } else {
            let root = self.root.known().await.0;
            if !self.fetch_early(&root, mode, known).await {
                return Ok(false);
            }
            replace_file(&files.index(), &root.index().encode())?;
            root.held_bytes()
        };
        self.list_holders(files, known, &mut Vec::new()).await?;
        self.fetcher.events.emit(Event::RootReadable { blob: blob.to_string(), bytes: size, held });
        Ok(true)
    }

    /// Waits until the early chunks are here, and an early start is wanted. Returns false if the root is complete first.
    async fn fetch_early(&self, root: &Arc<Blob>, mode: LazyMode, known: &KnownRelease) -> bool {
        let exchange = &self.fetcher.exchange;
        let began = Instant::now();
        let mut inputs = None;
        let mut early = None;
        while !root.is_complete() {
            let now = Some((self.boot_sets.revision(), root.holds(0..1)));
            if now != inputs {
                inputs = now;
                let found = early.insert(Early::of(root, &self.boot_sets.read().await));
                exchange.early(root.id(), found.chunks.clone()).await;
            }
            let is_here = |early: &&Early| {
                let have = root.have();
                early.has_tables && early.chunks.runs().all(|run| have.has_all(run))
            };
            let is_known = |early: &&Early| early.has_boot_set || began.elapsed() >= BOOT_SET_TIMEOUT;
            let Some(early) = early.as_ref().filter(is_known).filter(is_here) else {
                sleep(QUICK).await;
                continue;
            };
            let holdings = exchange.holdings(root.id()).await;
            let rate = exchange.report().await.and_then(|report| report.blobs.first()?.rate);
            let missing = root.index().size() - root.held_bytes();
            if mode == LazyMode::Always
                || self
                    .supply(known, &holdings, |supply| supply.saves_time(missing, rate, early.has_boot_set))
            {
                return true;
            }
            sleep(SLOW).await;
        }
        false
    }

    /// Works for the reader until the root is complete, or PID 1 has given up mounting it early.
    async fn assist_reader(
        &self,
        files: &LazyFiles,
        mode: LazyMode,
        known: &KnownRelease,
    ) -> anyhow::Result<()> {
        let exchange = &self.fetcher.exchange;
        let mut listed = Vec::new();
        while files.mode().is_some() {
            self.ensure_reader(files);
            let waiting = files.waiting();
            if let Some(root) = self.root.get() {
                for (chunk, path) in files.cached() {
                    // The reader may have removed it. A chunk that fails here is fetched like any other.
                    let _ = exchange.import(&root, chunk, &fs::read(&path).unwrap_or_default()).await;
                    let _ = fs::remove_file(path);
                }
                // The exchange has a second way to a peer whose HTTP port is blocked.
                if let Some(waiting) = waiting {
                    exchange.first(&root, waiting.offset..waiting.offset + 1).await;
                }
            }
            let is_cached = matches!(mode, LazyMode::Cache(_));
            self.lazy.set(Lazy { is_arriving: !is_cached, is_cached, waits: waiting.is_some() });
            if let Err(error) = self.list_holders(files, known, &mut listed).await {
                tracing::debug!("the reader keeps its old list of nodes: {error:#}");
            }
            sleep(if is_cached && waiting.is_none() && !listed.is_empty() { AT_REST } else { SLOW }).await;
        }
        Ok(())
    }

    /// Starts a reader if the one of PID 1 was killed.
    fn ensure_reader(&self, files: &LazyFiles) {
        if self.phase.get() != Phase::FirstStage && files.lock().is_ok_and(|lock| lock.is_some()) {
            let mut reader = tokio::process::Command::from(reader_command(&self.options.state));
            match reader.stdin(Stdio::null()).stdout(Stdio::null()).spawn() {
                Ok(_) => tracing::warn!("the reader of the root has died, and starts again"),
                Err(error) => tracing::error!(%error, "the reader of the root has died, and cannot start"),
            }
        }
    }

    /// Writes the reader's list, unless its nodes are those that were `listed` last.
    ///
    /// Nodes that have left stay at its end: when they return, this process may not be running.
    async fn list_holders(
        &self,
        files: &LazyFiles,
        known: &KnownRelease,
        listed: &mut Vec<Listed>,
    ) -> anyhow::Result<()> {
        let Fetcher { swarm, exchange, .. } = &self.fetcher;
        let holdings = exchange.holdings(known.release.root.blob).await;
        let entry = |node: &MemberInfo| {
            let address = service_for_members(node, self.options.private);
            (node.node, address, swarm.bulk_access(node.node).map(|access| access.token.reveal()))
        };
        let now: Vec<Listed> =
            self.supply(known, &holdings, |supply| supply.holders().into_iter().map(entry).collect());
        if now == *listed {
            return Ok(());
        }
        // A pass is a signature with which the reader proves this node's id to one server. It stays valid after this
        // process has ended.
        let with_pass = now.iter().map(|(node, address, _)| {
            let pass = self.options.private.then(|| pass::sign(&self.key, *node).unwrap_or_default());
            Holder { address: *address, private: pass.map(|pass| (*node, pass)) }
        });
        let with_token = now.iter().filter_map(|(node, address, token)| {
            Some(Holder { address: *address, private: Some((*node, token.clone()?)) })
        });
        let left = files
            .holders()
            .into_iter()
            .filter(|old| now.iter().all(|(_, address, _)| *address != old.address));
        files.set_holders(&with_pass.chain(with_token).chain(left).take(MAX_HOLDERS).collect::<Vec<_>>())?;
        *listed = now;
        Ok(())
    }

    /// Calls `read` with what is known about the root now.
    fn supply<T>(
        &self,
        known: &KnownRelease,
        holdings: &[PeerHolding],
        read: impl FnOnce(RootAvailability<'_>) -> T,
    ) -> T {
        let chunks = self.root.get().map_or(u32::MAX, |root| root.index().count());
        let holders = &self.fetcher.holders;
        holders.copies(&holders.root_of(known), |copies| {
            read(RootAvailability {
                me: self.options.node,
                rack: self.options.rack(),
                copies,
                chunks,
                holdings,
            })
        })
    }
}
