//! Adds whole files and byte strings as blobs.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use tempfile::TempPath;

use super::blob::{Blob, COMPLETE_MODE};
use super::error::{StoreError, WriteError};
use super::item::Item;
use super::{Store, open};
use crate::bitfield::Run;
use crate::content::{BlobIndex, BlobRef, index_bytes, index_copy, index_of_index, index_reader};

/// Chunks written at a time when an import completes a partial blob: about a mebibyte.
const FILL_CHUNKS: u32 = 32;

impl Store {
    /// Copies the file `path` into the store, reading it once. Calls `progress` with the number of bytes read so far.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::Full`], [`StoreError::Limit`], [`StoreError::NotABlob`] for a file that is too
    /// large, [`StoreError::TooManyBlobs`].
    pub fn add_file(&self, path: &Path, progress: &dyn Fn(u64)) -> Result<BlobRef, StoreError> {
        let source = File::open(path).map_err(|error| self.dir().error("open", path, error))?;
        let size = source.metadata().map_err(|error| self.dir().error("stat", path, error))?.len();
        self.dir().check_room(size)?;
        self.check_limit(size)?;
        let mut copy = self.dir().temporary_file()?;
        let index = index_copy(source, |bytes| copy.write_all(bytes), progress);
        let index = index.map_err(|error| self.import_error(path, error, size))?;
        let (copy, aside) = copy.into_parts();
        self.install(&aside, &copy, index)
    }

    /// Moves the file `path` into the store, without copying it if it is on the same filesystem. Nobody may write to it
    /// any more.
    ///
    /// # Errors
    /// As [`Store::add_file`].
    pub fn adopt_file(&self, path: &Path, progress: &dyn Fn(u64)) -> Result<BlobRef, StoreError> {
        let aside = self.dir().temporary_file()?.into_temp_path();
        match fs::rename(path, &aside) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                let added = self.add_file(path, progress)?;
                self.dir().remove(path)?;
                return Ok(added);
            }
            Err(error) => return Err(self.dir().error("move", path, error)),
        }
        let index = || {
            let file = File::open(&aside)?;
            Ok((index_reader(&file, progress)?, file))
        };
        let indexed = index().map_err(|error| self.import_error(path, error, 0));
        indexed.and_then(|(index, file)| self.install(&aside, &file, index)).inspect_err(|_| {
            // Moves the file back: it is the caller's only copy.
            let _ = fs::rename(&aside, path);
        })
    }

    /// Adds `bytes` as a blob.
    ///
    /// # Errors
    /// As [`Store::add_file`].
    pub fn add_bytes(&self, bytes: &[u8]) -> Result<BlobRef, StoreError> {
        let mut file = self.dir().temporary_file()?;
        let index =
            index_bytes(bytes).map_err(|source| StoreError::NotABlob { path: file.path().into(), source })?;
        let written = file.write_all(bytes);
        written.map_err(|error| self.dir().error_for("write", file.path(), error, bytes.len() as u64))?;
        let (file, aside) = file.into_parts();
        self.install(&aside, &file, index)
    }

    /// Creates an empty directory in the store for files that are to be [adopted](Store::adopt_file).
    /// It is removed with its content the next time the store is opened.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn scratch(&self) -> Result<PathBuf, StoreError> {
        self.dir().check_lock()?;
        let number = self.shared.scratch.fetch_add(1, Ordering::Relaxed);
        let path = self.dir().tmp().join(format!("scratch-{number}"));
        fs::create_dir(&path).map_err(|error| self.dir().error("create", &path, error))?;
        Ok(path)
    }

    /// Makes the temporary file `aside`, which is open as `file`, the blob that `index` describes.
    /// Marks the blob as recently added, which protects it from garbage collection.
    fn install(&self, aside: &TempPath, file: &File, index: BlobIndex) -> Result<BlobRef, StoreError> {
        self.change(|| self.adding(Item::Blob(index.blob()), || self.install_locked(aside, file, index)))
    }

    /// Stores `index` as a blob of its own, if it is too long for an object and that blob is missing or partial. Called during a
    /// [`change`](Store::change).
    pub(super) fn add_index_blob(&self, index: &BlobIndex) -> Result<(), StoreError> {
        let Some(id) = index.index_blob() else { return Ok(()) };
        if self.blob(&id).is_some_and(|blob| blob.is_complete()) {
            return Ok(());
        }
        let mut file = self.dir().temporary_file()?;
        let bytes = index.encode();
        let index = index_of_index(&bytes)
            .map_err(|source| StoreError::NotABlob { path: file.path().into(), source })?;
        let written = file.write_all(&bytes);
        written.map_err(|error| self.dir().error_for("write", file.path(), error, bytes.len() as u64))?;
        let (file, aside) = file.into_parts();
        self.install_locked(&aside, &file, index).map(drop)
    }

    /// Moves the temporary file `aside` into place as the blob of `index`, or fills the store's existing blob from it.
    /// The caller holds the lock of `Store::change`.
    fn install_locked(&self, aside: &Path, file: &File, index: BlobIndex) -> Result<BlobRef, StoreError> {
        let dir = self.dir();
        match self.blob(&index.blob()) {
            // The blob's content is in a file outside of the store; the imported file replaces that one.
            Some(blob) if blob.is_lent() => self.make_room(&index)?,
            Some(blob) => {
                let file = File::open(aside).map_err(|error| dir.error("open", aside, error))?;
                fill(&blob, &file, aside)?;
                return Ok(blob.reference());
            }
            None => {
                self.check_count()?;
                self.make_room(&index)?;
            }
        }
        self.add_index_blob(&index)?;
        let path = dir.blob(&index.blob());
        dir.sync(file).map_err(|error| dir.error_for("flush", aside, error, index.size()))?;
        file.set_permissions(Permissions::from_mode(COMPLETE_MODE))
            .map_err(|error| dir.error("write-protect", aside, error))?;
        open::write_index(dir, &index)?;
        dir.rename(aside, &path)?;
        let blob = Blob::open_complete(dir, index)?;
        self.register(&blob);
        Ok(blob.reference())
    }

    /// Converts an error from indexing or copying the file `path`, for which the store had to write `needed` bytes.
    pub(super) fn import_error(&self, path: &Path, error: io::Error, needed: u64) -> StoreError {
        match error.downcast() {
            Ok(source) => StoreError::NotABlob { path: path.into(), source },
            Err(error) => self.dir().error_for("import", path, error, needed),
        }
    }
}

/// Writes the missing chunks of `blob` from `file`, which has the whole content. `source` names the file in errors.
/// Follows the blob's own index, which may cut the content differently from the index of the import.
pub(super) fn fill(blob: &Blob, file: &File, source: &Path) -> Result<(), StoreError> {
    let index = blob.index();
    let mut bytes = Vec::new();
    for first in (0..index.count()).step_by(FILL_CHUNKS as usize) {
        let count = FILL_CHUNKS.min(index.count() - first);
        let Some(range) = index.byte_range(Run { first, count }) else { break };
        if blob.holds(range.clone()) {
            continue;
        }
        bytes.resize(usize::try_from(range.end - range.start).unwrap_or(0), 0);
        file.read_exact_at(&mut bytes, range.start).map_err(|error| StoreError::Io {
            action: "read",
            path: source.into(),
            source: error,
        })?;
        match blob.write_run(first, &bytes) {
            Err(WriteError::Store(error)) => return Err(error),
            // The file has the right hash, so a mismatch means that the blob's index is wrong. The import does not fail.
            Err(WriteError::BadChunk { .. } | WriteError::Length { .. }) | Ok(_) => {}
        }
    }
    Ok(())
}
