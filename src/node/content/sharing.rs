//! Keeps a share of the root's blob after unpacking it, so that other nodes can still download it.
//!
//! The exchange chooses the share; the task repeats that choice, bounds the memory and reports the result.
//!
//! [`Sharing`] reads `release`, and waits for a request to begin. It alone writes `share`.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::content::BlobRef;
use fabric::exchange::{ExchangeHandle, FetchError, ShareReport};
use fabric::id::BlobId;
use fabric::store::Store;
use linux::memory;
use model::event::{Event, Events};
use model::root_memory;
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use super::root_dropped::note_dropped;
use super::unpack;
use crate::subjects::{KnownRelease, Options, Reader, Shared, Writer};
use crate::supervisor::{OnFailure, Stops, Task};

/// Pause between two reviews of the share: chunks that enough other nodes hold are deleted.
const REVIEW: Duration = Duration::from_secs(5);
/// Memory that stays free for programs.
const SPARE: u64 = root_memory::BESIDE_BLOBS_MIB << 20;

pub(crate) struct Sharing {
    pub(crate) options: Arc<Options>,
    pub(crate) store: Store,
    pub(crate) exchange: ExchangeHandle,
    pub(crate) events: Events,
    /// Signals that the root is unpacked, so that sharing can begin. Further signals have no effect while the node shares.
    pub(crate) begin: mpsc::Receiver<()>,
    pub(crate) release: Reader<Option<Shared<KnownRelease>>>,
    pub(crate) share: Writer<Option<(BlobId, ShareReport)>>,
}

impl Task for Sharing {
    const NAME: &'static str = "sharing";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        // After a restart the task continues without a request.
        let mut needs_request = self.share.get().is_none();
        loop {
            if needs_request && self.begin.recv().await.is_none() {
                return Ok(());
            }
            needs_request = true;
            match self.keep_share().await {
                Ok(()) => return Ok(()),
                Err(error) => self.events.emit(unpack::failed(&error, unpack::STAYS)),
            }
        }
    }
}

impl Sharing {
    /// Keeps a share until the exchange ends, or the blob leaves the store.
    async fn keep_share(&self) -> anyhow::Result<()> {
        let release = self.release.get().context("no release is known")?;
        let root = release.release.root;
        let mode = release.release.root_mode;
        let copies = self.options.shares_root(mode).context("this node keeps the whole blob")?;
        note_dropped(&self.options.state, &root.blob)?;
        ensure!(self.exchange.share(&root.blob, copies).await?, "the store does not hold the blob");
        let held = self.store.blob(&root.blob).map_or(0, |blob| blob.held_bytes());
        self.report(root, ShareReport { sharers: 1, copies, held, wanted: held, ..ShareReport::default() });
        let mut reviews = tokio::time::interval(REVIEW);
        reviews.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            reviews.tick().await;
            let room = memory::available().unwrap_or(0).saturating_sub(SPARE);
            match self.exchange.review_share(&root.blob, room).await {
                Ok(Some(report)) => self.report(root, report),
                Ok(None) | Err(FetchError::Stopped) => return Ok(()),
                Err(error) => {
                    tracing::warn!(%error, "cannot change the share of the root's blob; `bootfabric store verify` checks the store");
                }
            }
        }
    }

    fn report(&self, root: BlobRef, report: ShareReport) {
        if self.share.set(Some((root.blob, report))) {
            let ShareReport { sharers, copies, held, lacking, no_room, .. } = report;
            self.events.emit(Event::RootShared {
                blob: root.blob.to_string(),
                bytes: root.size,
                held,
                sharers,
                copies,
                lacking,
                no_room,
            });
        }
    }
}
