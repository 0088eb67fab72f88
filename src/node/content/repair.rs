//! Replaces the damaged chunks of the store. A peer, a boot or `store verify` can find them.
//!
//! The store drops a damaged chunk, and the exchange stops offering it. This task then hashes the whole store, and
//! fetches what is missing. So blobs are hashed again only after this node has seen damage.
//!
//! [`StoreRepair`] reads `share`. It alone writes its part of `faults`. It hashes on the blocking pool.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use fabric::exchange::ShareReport;
use fabric::id::BlobId;
use fabric::store::{Blob, StoreError};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use model::event::Event;
use tokio::time::{Instant, sleep, sleep_until};

use super::fetch::Fetcher;
use crate::subjects::{Fault, FaultOutput, Reader};
use crate::supervisor::{OnFailure, Stops, Task};

/// How long a node reports a repair, so that a person learns of a failing disk or memory module.
const REPORTED: Duration = Duration::from_secs(3600);
/// Pause before another attempt to fetch, and between two counts of the missing chunks.
const RETRY: Duration = Duration::from_secs(2);
pub(crate) struct StoreRepair {
    pub(crate) fetcher: Fetcher,
    pub(crate) share: Reader<Option<(BlobId, ShareReport)>>,
    pub(crate) damage_fault: FaultOutput,
}

impl Task for StoreRepair {
    const NAME: &'static str = "repair";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        self.repair_all().await
    }
}

impl StoreRepair {
    /// Repairs each blob that has dropped chunks, and keeps the fault up to date.
    async fn repair_all(&self) -> anyhow::Result<()> {
        let mut damage = self.fetcher.store.subscribe_damage();
        let mut damaged: BTreeMap<BlobId, Arc<Blob>> = BTreeMap::new();
        let mut repairs = FuturesUnordered::new();
        let mut checks = FuturesUnordered::new();
        let mut replaced = Replaced::default();
        loop {
            let was_whole = damaged.is_empty();
            for blob in self.fetcher.store.open_blobs() {
                if damaged.contains_key(&blob.id()) || blob.is_forgotten() {
                    continue;
                }
                let dropped = blob.take_dropped();
                if dropped > 0 || blob.damaged().is_some() {
                    damaged.insert(blob.id(), Arc::clone(&blob));
                    repairs.push(self.repair(blob, dropped));
                }
            }
            // A blob counts until it is complete again, which is a moment after its last chunk has arrived.
            let missing = damaged.values().map(|blob| blob.damaged().map_or(1, |chunks| chunks.count()));
            let now = Instant::now();
            self.damage_fault.set(replaced.fault(now, missing.fold(0, u32::saturating_add)));
            if was_whole && !damaged.is_empty() && checks.is_empty() {
                checks.push(self.check_others(damaged.keys().copied().collect()));
            }
            let wake = if damaged.is_empty() { replaced.reported_until(now) } else { Some(now + RETRY) };
            tokio::select! {
                changed = damage.changed() => changed?,
                Some((blob, chunks)) = repairs.next() => {
                    damaged.remove(&blob);
                    replaced.add(Instant::now(), chunks);
                }
                Some(()) = checks.next() => {}
                () = sleep_until(wake.unwrap_or(now)), if wake.is_some() => {}
            }
        }
    }

    /// Hashes the blobs that are not known to be `damaged`.
    ///
    /// A bad disk or memory module seldom damages only one blob. And as long as this node reports a copy, other nodes
    /// may delete theirs.
    async fn check_others(&self, damaged: Vec<BlobId>) {
        for blob in self.fetcher.store.open_blobs() {
            if !damaged.contains(&blob.id()) {
                check(&blob, Blob::verify).await;
            }
        }
    }

    /// Repairs a blob that has `dropped` chunks. Returns how many were replaced: none if the blob has left the store.
    async fn repair(&self, blob: Arc<Blob>, dropped: u32) -> (BlobId, u32) {
        let id = blob.id();
        check(&blob, Blob::verify).await;
        let mut chunks = dropped.saturating_add(blob.take_dropped());
        self.fetcher.events.emit(Event::DamageFound { blob: id.to_string(), chunks });
        loop {
            let is_stored = self.fetcher.store.blob(&id).is_some_and(|stored| Arc::ptr_eq(&stored, &blob));
            if !is_stored || blob.is_forgotten() {
                return (id, 0);
            }
            // The exchange refills a share by itself. A fetch would end the share.
            let is_shared = self.share.get().is_some_and(|(shared, _)| shared == id);
            if !is_shared && let Err(error) = self.fetcher.at_once(&blob.reference()).await {
                tracing::debug!(blob = %id, "cannot fetch damaged chunks yet: {error:#}");
            }
            if blob.is_complete() || is_shared && blob.damaged().is_none() {
                break;
            }
            sleep(RETRY).await;
        }
        chunks = chunks.saturating_add(blob.take_dropped());
        self.fetcher.events.emit(Event::DamageRepaired { blob: id.to_string(), chunks });
        (id, chunks)
    }
}

/// Runs a check of a blob on the blocking pool.
async fn check(blob: &Arc<Blob>, hash: fn(&Blob) -> Result<(), StoreError>) {
    let checked = Arc::clone(blob);
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || hash(&checked)).await {
        tracing::warn!(%error, blob = %blob.id(), "cannot record damage in the store");
    }
}

/// Counts the chunks that were replaced lately, for the node's fault. Does no I/O.
#[derive(Default)]
struct Replaced {
    chunks: u32,
    last: Option<Instant>,
}

impl Replaced {
    fn add(&mut self, now: Instant, chunks: u32) {
        if chunks == 0 {
            return;
        }
        if self.reported_until(now).is_none() {
            self.chunks = 0;
        }
        self.chunks = self.chunks.saturating_add(chunks);
        self.last = Some(now);
    }

    /// Returns when the report of the repairs ends; `None` if there is none.
    fn reported_until(&self, now: Instant) -> Option<Instant> {
        self.last.map(|last| last + REPORTED).filter(|until| now < *until)
    }

    /// Returns the fault of a node that lacks `missing` damaged chunks.
    fn fault(&self, now: Instant, missing: u32) -> Option<Fault> {
        if missing > 0 {
            return Some(Fault::Damaged { chunks: missing });
        }
        self.reported_until(now).map(|_| Fault::Repaired { chunks: self.chunks })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_reported_until_it_is_repaired_and_the_repair_for_an_hour() {
        let now = Instant::now();
        let mut replaced = Replaced::default();
        assert_eq!(replaced.fault(now, 3), Some(Fault::Damaged { chunks: 3 }));
        replaced.add(now, 0);
        assert_eq!(replaced.fault(now, 0), None, "a blob that was deleted is not repaired");
        replaced.add(now, 3);
        replaced.add(now + RETRY, 2);
        assert_eq!(replaced.fault(now + RETRY, 1), Some(Fault::Damaged { chunks: 1 }));
        assert_eq!(replaced.fault(now + REPORTED, 0), Some(Fault::Repaired { chunks: 5 }));
        let later = now + RETRY + REPORTED;
        assert_eq!(replaced.fault(later, 0), None);
        replaced.add(later, 1);
        assert_eq!(replaced.fault(later, 0), Some(Fault::Repaired { chunks: 1 }));
    }
}
