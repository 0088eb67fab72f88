//! Checks a store by hashing everything in it.

use std::path::PathBuf;
use std::sync::Arc;

use super::Store;
use super::blob::Blob;
use super::check::read_chunk;
use super::error::StoreError;
use super::objects;
use crate::bitfield::Bitfield;
use crate::bitfield::Run;
use crate::id::{BlobId, Hash, ObjectId};

/// Result of [`Store::verify`].
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
pub struct VerifyReport {
    /// Number of blobs checked.
    pub blobs: usize,
    /// Number of bytes of blobs hashed.
    pub bytes: u64,
    /// Damaged blobs. The writer made them partial blobs, or forgot them if their files are outside of the store (`lent`).
    pub damaged: Vec<BlobDamage>,
    /// Damaged objects. The writer removed them.
    pub damaged_objects: Vec<ObjectId>,
}

/// A damaged blob.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, thiserror::Error)]
#[error(
    "{}: {bad} of {held} chunks of blob {blob} are damaged{}. {}", path.display(),
    if *bad == 0 { ", but the file has the wrong hash, so its index is wrong: remove the blob" } else { "" },
    if *lent { "The file was changed and is no longer served: serve it again" } else {
        "The undamaged chunks are kept: fetch the blob again to repair it, and check the device for errors"
    }
)]
pub struct BlobDamage {
    /// The blob.
    pub blob: BlobId,
    /// The file of the blob.
    pub path: PathBuf,
    /// Whether the file is outside of the store.
    pub lent: bool,
    /// Number of chunks held.
    pub held: u32,
    /// Number of damaged chunks; 0 if every chunk matches the index but the file has the wrong hash.
    pub bad: u32,
}

impl VerifyReport {
    /// Whether there is no damage.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.damaged.is_empty() && self.damaged_objects.is_empty()
    }
}

impl Store {
    /// Hashes all objects and all held chunks. The writer removes damaged objects, and makes a damaged blob a partial
    /// one that keeps its good chunks; a reader only reports. Calls `progress` with the number of bytes hashed so far.
    ///
    /// # Errors
    /// [`StoreError::Io`] if damage cannot be removed. Damage itself is in the report.
    pub fn verify(&self, progress: &dyn Fn(u64)) -> Result<VerifyReport, StoreError> {
        let damaged_objects = self.change(|| self.damaged_objects())?;
        let mut report = VerifyReport { damaged_objects, ..VerifyReport::default() };
        let blobs = self.open_blobs();
        for blob in &blobs {
            let damage = verify_blob(blob, &mut |bytes| {
                report.bytes += u64::from(bytes);
                progress(report.bytes);
            })?;
            if damage.as_ref().is_some_and(|damage| damage.lent) {
                self.deregister(blob);
            }
            report.damaged.extend(damage);
            report.blobs += 1;
        }
        if !self.dir().is_reader() {
            blobs.iter().try_for_each(|blob| self.restore_index(blob))?;
        }
        Ok(report)
    }

    /// Hashes all objects. Called during a [`change`](Store::change), so that this process removes none meanwhile.
    fn damaged_objects(&self) -> Result<Vec<ObjectId>, StoreError> {
        let dir = self.dir();
        let mut ids = self.objects()?;
        // A reader cannot keep the writer from collecting garbage.
        let was_collected = |id: &ObjectId| dir.is_reader() && !dir.object(id).exists();
        ids.retain(|id| objects::get(dir, id).is_none() && !was_collected(id));
        Ok(ids)
    }

    /// Removes a blob from the list, unless another has taken its place.
    fn deregister(&self, blob: &Arc<Blob>) {
        self.change(|| self.shared.blobs.lock().retain(|_, other| !Arc::ptr_eq(other, blob)));
    }

    /// Rewrites the index of `blob` from memory if it is damaged on disk.
    fn restore_index(&self, blob: &Blob) -> Result<(), StoreError> {
        self.change(|| match blob.index().index_blob() {
            Some(_) => self.add_index_blob(blob.index()),
            None if blob.is_lent() => Ok(()),
            None => objects::put(self.dir(), &blob.index().encode()).map(drop),
        })
    }
}

/// Hashes all held chunks of one blob and drops the damaged ones.
pub(super) fn verify_blob(
    blob: &Blob,
    hashed: &mut dyn FnMut(u32),
) -> Result<Option<BlobDamage>, StoreError> {
    let file = blob.file();
    let have = blob.have();
    let index = blob.index();
    let mut bad = Bitfield::empty(index.count());
    let mut whole = have.is_full().then(blake3::Hasher::new);
    let mut buffer = Vec::new();
    for (number, chunk) in (0..).zip(index.chunks()).filter(|(number, _)| have.has(*number)) {
        if !read_chunk(&file, &chunk, &mut buffer) {
            bad.insert(number);
        }
        if let Some(whole) = &mut whole {
            whole.update(&buffer);
        }
        hashed(chunk.len);
    }
    let runs: Vec<Run> = bad.runs().map(Run::from).collect();
    let wrong_index =
        runs.is_empty() && whole.is_some_and(|whole| Hash::from(whole.finalize()) != blob.id().0);
    if runs.is_empty() && !wrong_index {
        return Ok(None);
    }
    let damage = BlobDamage {
        blob: blob.id(),
        path: blob.path(),
        lent: blob.is_lent(),
        held: have.count(),
        bad: bad.count(),
    };
    tracing::warn!(%damage, "the store is damaged");
    if !runs.is_empty() {
        blob.drop_chunks(&runs)?;
    }
    Ok(Some(damage))
}
