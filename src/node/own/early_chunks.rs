//! Prioritises the early chunks of a root: its squashfs tables and its [boot set](boot_sets), which is the set of chunks
//! that machines have read while booting that root.
//!
//! [`EarlyChunks`] makes this node offer them first when many machines boot at once, and adds this machine's own reads to
//! the boot set. It reads `release`, `held`, `root`, `phase`, `connected` and the topic of boot sets.

use std::fs;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use fabric::bitfield::Bitfield;
use fabric::store::Blob;
use linux::squashfs::Superblock;
use machine::lazy_root::LazyFiles;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::init;
use crate::content::fetch::Fetcher;
use crate::content::unpack::DownloadingBlob;
use crate::peers::boot_sets::{self, BootSets};
use crate::subjects::{Options, Phase, Reader, Releases, Shared, any_change};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::Topic;

/// How long changes are batched: when many machines boot at once, their nodes connect one by one.
const COLLECT: Duration = Duration::from_millis(250);
/// How long the reads must pause before they are published during the boot.
const QUIET: Duration = Duration::from_secs(3);
/// Reads count as part of the boot for this long at most.
const LONGEST_BOOT: Duration = Duration::from_secs(600);

/// The early chunks of a root, as far as they are known.
pub(super) struct Early {
    pub(super) chunks: Bitfield,
    /// False until the superblock is here, and for a blob that is no squashfs.
    pub(super) has_tables: bool,
    pub(super) has_boot_set: bool,
}

impl Early {
    pub(super) fn of(root: &Arc<Blob>, BootSets(records): &BootSets) -> Self {
        let mut chunks = boot_sets::known(root.index(), records);
        let has_boot_set = chunks.count() > 0;
        let mut tables = None;
        if root.holds(Superblock::RANGE)
            && let Ok(superblock) = Superblock::read(&DownloadingBlob::new(Arc::clone(root)))
            && superblock.tables().end <= root.index().size()
        {
            tables = Some(superblock.tables());
        }
        for range in tables.iter().cloned().chain([Superblock::RANGE]) {
            chunks.insert_all(root.index().covering(range).chunks());
        }
        Self { chunks, has_tables: tables.is_some(), has_boot_set }
    }
}

pub(crate) struct EarlyChunks {
    pub(crate) options: Arc<Options>,
    pub(crate) fetcher: Fetcher,
    pub(crate) root: Reader<Option<Shared<Blob>>>,
    pub(crate) phase: Reader<Phase>,
    pub(crate) boot_sets: Topic<BootSets>,
}

impl Task for EarlyChunks {
    const NAME: &'static str = "early-chunks";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        tokio::try_join!(self.offer(), self.publish_reads()).map(drop)
    }
}

impl EarlyChunks {
    async fn offer(&self) -> anyhow::Result<()> {
        let Fetcher { exchange, releases, connected, .. } = &self.fetcher;
        let Releases { mut own, mut held } = releases.clone();
        let mut connected = connected.clone();
        let mut boot_sets = self.boot_sets.clone();
        loop {
            let sets = boot_sets.read().await;
            for root in releases.all().values().filter_map(|known| self.fetcher.complete(&known.release.root))
            {
                let early = Early::of(&root, &sets);
                if early.has_tables {
                    exchange.early(root.id(), early.chunks).await;
                }
            }
            sleep(COLLECT).await;
            any_change([&mut own, &mut held, &mut connected, &mut boot_sets]).await;
        }
    }

    /// Publishes which chunks the system reads from its still incomplete root, until the system has booted.
    ///
    /// Publishes at the end, and whenever the reads pause: a unit may hold up the end of the boot until the root is complete.
    async fn publish_reads(&self) -> anyhow::Result<()> {
        let files = LazyFiles::of(&self.options.state);
        if !files.reads_file().exists() || !init::stays_node(&self.phase).await {
            return Ok(());
        }
        let booted = async {
            if files.is_mounted() {
                let mut booted = Command::new("systemctl");
                booted.args(["is-system-running", "--wait"]).stdout(Stdio::null()).kill_on_drop(true);
                // Without systemd, the reads so far must do.
                let _ = timeout(LONGEST_BOOT, booted.status()).await;
            }
        };
        let root = self.root.known().await;
        let mut booted = std::pin::pin!(booted);
        let mut seen = 0;
        let mut published = 0;
        let mut has_booted = false;
        while !has_booted {
            has_booted = timeout(QUIET, &mut booted).await.is_ok();
            let reads = files.reads();
            let is_quiet = reads.len() == seen;
            seen = reads.len();
            if (is_quiet || has_booted) && reads.len() > published {
                published = reads.len();
                self.publish(&root, &reads).await;
            }
        }
        Ok(fs::remove_file(files.reads_file())?)
    }

    /// Replaces this machine's part of the boot set.
    async fn publish(&self, root: &Blob, reads: &[u32]) {
        let BootSets(mut records) = self.boot_sets.read().await;
        records.retain(|record| record.author != self.options.node);
        let new = boot_sets::additions(root.index(), &records, reads);
        if !new.is_empty()
            && let Err(error) = self.boot_sets.write(new).await
        {
            tracing::debug!(%error, "the boot set was not replicated");
        }
    }
}
