//! Finds damaged chunks in a blob, and remembers them until they are replaced.
//!
//! Whatever finds damage ends in [`Blob::drop_chunks`], which notifies the subscribers of
//! [`Store::subscribe_damage`]. The store fetches nothing itself.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::{Blob, Phase, bytes_of};
use crate::bitfield::{Bitfield, Run};
use crate::store::Store;
use crate::store::error::StoreError;
use crate::store::verify::verify_blob;

/// Chunks of one blob that are hashed per second because clients ask for it: 8 MiB at most.
const CHECKS_PER_SECOND: u32 = 64;
/// Rate-limits the chunk checks that other nodes request.
#[derive(Default)]
pub(super) struct Checks {
    /// When the current second began, and the checks in it.
    second: Option<Instant>,
    count: u32,
}

impl Store {
    /// Returns a receiver that is notified when a blob has dropped damaged chunks.
    #[must_use]
    pub fn subscribe_damage(&self) -> watch::Receiver<()> {
        self.dir().damage.subscribe()
    }

    /// Returns all blobs, sorted by id.
    #[must_use]
    pub fn open_blobs(&self) -> Vec<Arc<Blob>> {
        self.shared.blobs.lock().values().cloned().collect()
    }
}

impl Blob {
    /// Returns the chunks that were dropped as damaged and are still missing; `None` if there are none.
    #[must_use]
    pub fn damaged(&self) -> Option<Bitfield> {
        let state = self.state.lock();
        (state.damaged.count() > 0).then(|| state.damaged.clone())
    }

    /// Returns how many damaged chunks were dropped since the last call.
    pub fn take_dropped(&self) -> u32 {
        std::mem::take(&mut self.state.lock().dropped)
    }

    /// Counts `chunks` as merely missing, because this node need not replace them.
    pub(crate) fn dismiss_damage(&self, chunks: &Bitfield) {
        let mut state = self.state.lock();
        for run in chunks.runs() {
            state.damaged.remove_all(run);
        }
    }

    /// Hashes all held chunks, and drops the damaged ones. Blocks.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the damage cannot be recorded.
    pub fn verify(&self) -> Result<(), StoreError> {
        verify_blob(self, &mut |_| ()).map(drop)
    }

    /// Counts a client's request to check one chunk; false if there were too many in this second.
    pub fn admits_check(&self, now: Instant) -> bool {
        let mut checks = self.checks.lock();
        if checks.second.is_none_or(|began| now >= began + Duration::from_secs(1)) {
            checks.second = Some(now);
            checks.count = 0;
        }
        checks.count = checks.count.saturating_add(1);
        checks.count <= CHECKS_PER_SECOND
    }

    /// Removes `bad` chunks, which makes a complete blob a partial one.
    /// A lent blob, whose file is outside of the store, cannot be repaired and is forgotten.
    /// A read-only store only stops trusting the chunks.
    pub(in crate::store) fn drop_chunks(&self, bad: &[Run]) -> Result<(), StoreError> {
        let _writing = self.writing.write();
        let before = self.have();
        let removed = self.remove_chunks(bad);
        let mut state = self.state.lock();
        if removed.is_err() {
            // A failing disk may refuse all writes. The chunks must not be served all the same.
            for run in bad {
                state.have.remove_all(run.chunks());
            }
            state.held_bytes = bytes_of(&self.index, &state.have);
            if matches!(state.phase, Phase::Complete) {
                state.phase = Phase::ReadOnly;
            }
            self.held.send_replace(state.have.count());
        }
        for chunk in bad.iter().flat_map(|run| run.chunks()) {
            if before.has(chunk) && !state.have.has(chunk) {
                state.damaged.insert(chunk);
                state.dropped = state.dropped.saturating_add(1);
            }
        }
        drop(state);
        self.dir.damage.send_replace(());
        removed
    }
}
