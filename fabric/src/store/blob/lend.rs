//! Complete blobs in files outside of the store's directory: lent files served in place, and files moved out.
//!
//! Only this process knows these blobs: the store directory has no record of them. The store reads such a file and
//! never writes, renames or removes it.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::{Blob, COMPLETE_MODE, PARTIAL_MODE, Phase};
use crate::bitfield::Bitfield;
use crate::content::{BlobRef, index_reader};
use crate::id::BlobId;
use crate::store::Store;
use crate::store::dir::Dir;
use crate::store::error::StoreError;
use crate::store::import;
use crate::store::item::Item;

/// Bytes copied at a time to another filesystem.
const COPY: usize = 1 << 20;

impl Store {
    /// Makes the file `path` a complete blob without copying it.
    /// The file is read once for its index and then served in place until this process ends; nothing may write to
    /// it meanwhile. Calls `progress` with the number of bytes read so far.
    ///
    /// A blob that is in the store already stays there; a partial one is completed from the file, because it may be
    /// being fetched.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::NotAFile`], [`StoreError::NotABlob`] for a file that is too large,
    /// [`StoreError::TooManyBlobs`].
    pub fn lend_file(&self, path: &Path, progress: &dyn Fn(u64)) -> Result<BlobRef, StoreError> {
        let dir = self.dir();
        let path = absolute(self.dir(), path)?;
        dir.check_lock()?;
        let file = File::open(&path).map_err(|error| dir.error("open", &path, error))?;
        let metadata = file.metadata().map_err(|error| dir.error("stat", &path, error))?;
        if !metadata.is_file() {
            return Err(StoreError::NotAFile { path });
        }
        let index = index_reader(&file, progress).map_err(|error| self.import_error(&path, error, 0))?;
        self.change(|| {
            if let Some(blob) = self.blob(&index.blob()) {
                import::fill(&blob, &file, &path)?;
                return Ok(blob.reference());
            }
            self.check_count()?;
            self.add_index_blob(&index)?;
            let have = Bitfield::full(index.count());
            let blob = Blob::new(dir, index, file, have, Phase::Lent(path));
            self.register(&blob);
            Ok(blob.reference())
        })
    }

    /// Stores the data of `blob` at the start of the block device `device`, which nothing else may use meanwhile.
    /// The device must be large enough. Chunks that it has already are kept.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn place_on_device(&self, blob: &BlobId, device: &Path) -> Result<(), StoreError> {
        let link = self.dir().partial(blob);
        std::os::unix::fs::symlink(device, &link).map_err(|error| self.dir().error("create", &link, error))
    }

    /// Moves the file of the complete blob `blob` out of the store to `to`, replacing any file there.
    /// The file is renamed, or copied if `to` is on another filesystem, and is on the device when this returns. It gets
    /// mode 0644, subject to the umask. This process can still read and serve the blob; the store keeps nothing of
    /// it on disk. A blob that was lent is copied.
    ///
    /// # Errors
    /// [`StoreError::Incomplete`] if chunks are missing, [`StoreError::Io`] if `to` cannot be written: then the blob
    /// stays in the store.
    pub fn move_out(&self, blob: &BlobId, to: &Path) -> Result<(), StoreError> {
        self.change(|| {
            let dir = self.dir();
            dir.check_lock()?;
            let incomplete = || StoreError::Incomplete { blob: *blob };
            let blob = self.blob(blob).ok_or_else(incomplete)?;
            blob.move_to(&absolute(dir, to)?)?;
            self.shared.recent.lock().remove(&Item::Blob(blob.id()));
            // An index blob stays, because peers fetch the index from it.
            let object = Some(dir.object(&blob.index().object_id()));
            let object = object.filter(|_| blob.index().index_blob().is_none());
            for path in [Some(dir.index(&blob.id())), object].into_iter().flatten() {
                if let Err(error) = dir.remove(&path) {
                    tracing::warn!(path = %path.display(), %error, "cannot remove the index of a blob that left the store");
                }
            }
            Ok(())
        })
    }
}

impl Blob {
    fn move_to(&self, to: &Path) -> Result<(), StoreError> {
        let _transition = self.transition.lock();
        if !self.is_complete() {
            return Err(StoreError::Incomplete { blob: self.id() });
        }
        // Created first, to learn the mode after the umask and to check that the directory is writable.
        let parent = to.parent().unwrap_or(to);
        let target = |error| self.dir.error_for("write", to, error, self.index.size());
        let mut copy = tempfile::Builder::new()
            .prefix(".bootfabric-")
            .permissions(Permissions::from_mode(PARTIAL_MODE))
            .tempfile_in(parent)
            .map_err(target)?;
        let lent = self.is_lent();
        if lent || !self.rename_to(to, copy.as_file()).map_err(target)? {
            self.copy_to(copy.as_file_mut()).map_err(target)?;
            copy.persist(to).map_err(|error| target(error.error))?;
        }
        File::open(parent).and_then(|parent| parent.sync_all()).map_err(target)?;
        if !lent {
            self.dir.remove(&self.dir.blob(&self.id()))?;
            self.state.lock().phase = Phase::Lent(to.into());
        }
        Ok(())
    }

    /// Gives the file the mode of `like` and renames it; false if `to` is on another filesystem.
    fn rename_to(&self, to: &Path, like: &File) -> io::Result<bool> {
        let file = self.file();
        let mode = like.metadata()?.permissions().mode();
        // The store may not have flushed the file, and nothing verifies the file after it has left the store.
        file.sync_all()?;
        file.set_permissions(Permissions::from_mode(mode & 0o777))?;
        let Err(error) = fs::rename(self.path(), to) else { return Ok(true) };
        file.set_permissions(Permissions::from_mode(COMPLETE_MODE))?;
        if error.kind() == io::ErrorKind::CrossesDevices { Ok(false) } else { Err(error) }
    }

    fn copy_to(&self, copy: &mut File) -> io::Result<()> {
        let mut at = 0;
        let mut buffer = vec![0; COPY];
        let file = self.file();
        while at < self.index.size() {
            let left = usize::try_from(self.index.size() - at).unwrap_or(COPY);
            buffer.truncate(left);
            file.read_exact_at(&mut buffer, at)?;
            copy.write_all(&buffer)?;
            at += buffer.len() as u64;
        }
        copy.sync_all()
    }
}

fn absolute(dir: &Dir, path: &Path) -> Result<PathBuf, StoreError> {
    std::path::absolute(path).map_err(|error| dir.error("find", path, error))
}
