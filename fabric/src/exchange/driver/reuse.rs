//! Copies chunks that other blobs of the store have, before a fetch makes requests to peers.
//!
//! Runs on the blocking pool, one run of chunks at a time, so that it can be stopped between two. Each chunk is
//! verified as if a peer had sent it; peers send what cannot be read or is damaged. All copies are made before the
//! first request: that takes a second for a gigabyte, and no chunk is fetched that the store has.

use std::io;
use std::os::unix::fs::FileExt;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::SharedBlob;
use super::progress::{FetchError, Progress};
use crate::bitfield::{Bitfield, Run};
use crate::content::{BlobIndex, SharedRun, shared_runs};
use crate::id::BlobId;
use crate::store::{Store, WriteError};

/// The runs to copy, and from which blobs.
#[derive(Debug)]
pub(super) struct Reuse {
    blob: SharedBlob,
    sources: Vec<SharedBlob>,
    runs: Vec<SharedRun>,
}

/// The result of the copying for one fetch.
pub(super) struct Copied {
    pub(super) blob: BlobId,
    /// If cancelled, the fetch has ended.
    pub(super) cancel: CancellationToken,
    /// Bytes copied, or how the store failed.
    pub(super) result: Result<u64, FetchError>,
}

impl Reuse {
    /// Finds the missing chunks of `blob` that `store` has in other blobs; `None` if there are none.
    /// Blocks: it reads all indexes.
    pub(super) fn plan(store: &Store, blob: &SharedBlob) -> Option<Self> {
        let id = blob.id();
        let have = blob.have();
        if have.is_full() {
            return None;
        }
        let others = store.blobs().into_iter().map(|info| info.reference.blob).filter(|other| *other != id);
        let sources: Vec<SharedBlob> = others.filter_map(|other| store.blob(&other)).collect();
        let held: Vec<Bitfield> = sources.iter().map(|source| source.have()).collect();
        let indexes = sources.iter().map(|source| -> &BlobIndex { source.index() });
        let runs = shared_runs(blob.index(), &have, indexes.zip(&held));
        (!runs.is_empty()).then(|| Self { blob: SharedBlob::clone(blob), sources, runs })
    }

    /// Copies on the blocking pool. Never fails and never panics; returns early if cancelled.
    pub(super) async fn run(self, progress: watch::Sender<Progress>, cancel: CancellationToken) -> Copied {
        let blob = self.blob.id();
        let stop = cancel.clone();
        let result = tokio::task::spawn_blocking(move || self.copy(&progress, &stop)).await;
        // Should the copying panic, peers still have everything.
        Copied { blob, cancel, result: result.unwrap_or(Ok(0)) }
    }

    fn copy(self, progress: &watch::Sender<Progress>, cancel: &CancellationToken) -> Result<u64, FetchError> {
        let mut copied = 0;
        let mut buffer = Vec::new();
        for shared in self.runs.iter().take_while(|_| !cancel.is_cancelled()) {
            let Some(source) = self.sources.get(shared.source) else { continue };
            if let Err(error) = read(source, shared, &mut buffer) {
                tracing::warn!(path = %source.path().display(), %error, "cannot read a blob; fetching its chunks from peers");
                continue;
            }
            let before = self.blob.held_bytes();
            match self.blob.write_run(shared.run.first, &buffer) {
                Ok(_) => {}
                Err(WriteError::Store(error)) => return Err(error.into()),
                Err(error) => {
                    tracing::warn!(path = %source.path().display(), %error, "a blob is damaged; fetching its chunks from peers");
                }
            }
            let held = self.blob.held_bytes();
            copied += held.saturating_sub(before);
            progress.send_modify(|progress| {
                progress.bytes = held;
                progress.reused = copied;
            });
        }
        Ok(copied)
    }
}

/// Reads the bytes of `shared` from `source`.
fn read(source: &SharedBlob, shared: &SharedRun, buffer: &mut Vec<u8>) -> io::Result<()> {
    let run = Run { first: shared.first, count: shared.run.count };
    let range = source.index().byte_range(run).unwrap_or_default();
    buffer.resize(usize::try_from(range.end - range.start).unwrap_or(0), 0);
    source.file().read_exact_at(buffer, range.start)
}
