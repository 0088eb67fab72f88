//! Opens a store for reading beside its writer, without a lock.
//!
//! Meanwhile the writer may complete a blob (which renames its file), remove it, or begin it again in a new file. So
//! the journal of a partial blob is valid only if, after it was read, the path still leads to the file that was opened
//! before. The same applies to the index, which the writer changes before the journal.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::blob::Blob;
use super::check;
use super::dir::Dir;
use super::error::StoreError;
use super::journal::Journal;
use super::{Store, StoreOptions, open};
use crate::bitfield::Bitfield;
use crate::content::BlobIndex;
use crate::id::BlobId;

/// Number of attempts to open a blob that the writer is changing. Each change takes only a few system calls.
const ATTEMPTS: usize = 16;

impl Store {
    /// Opens the store in the directory `path` for reading, even while a writer has it. Every change fails with
    /// [`StoreError::ReadOnly`].
    ///
    /// The list of blobs never changes: open the store again to see new ones. Chunks of partial blobs are not hashed,
    /// so they may be damaged after a power loss; [`Store::verify`] hashes them.
    ///
    /// # Errors
    /// [`StoreError::NoStore`], [`StoreError::Format`], [`StoreError::Damaged`], [`StoreError::Io`].
    pub fn open_reader(path: &Path, options: StoreOptions) -> Result<Self, StoreError> {
        let dir = Arc::new(Dir::open_reader(path)?);
        let mut blobs = BTreeMap::new();
        for id in open::names(&dir, &dir.indexes())? {
            if let Some(blob) = open_blob(&dir, &id)? {
                blobs.insert(id, blob);
            }
        }
        Self::from_parts(dir, blobs, options)
    }

    /// Whether there is a store, of any version, in the directory `path`; true also if access is denied.
    #[must_use]
    pub fn exists(path: &Path) -> bool {
        let format = fs::metadata(Dir::format_file(path));
        format.map_or_else(|error| error.kind() == io::ErrorKind::PermissionDenied, |format| format.is_file())
    }

    /// Returns where the store in the directory `path` keeps a blob: while it is fetched, and when it is complete.
    ///
    /// The first file has the full length, with holes. The writer renames it to the second.
    #[must_use]
    pub fn blob_files(path: &Path, blob: &BlobId) -> [PathBuf; 2] {
        Dir::blob_files(path, blob)
    }

    /// Whether the store was opened with [`Store::open_reader`].
    #[must_use]
    pub fn is_reader(&self) -> bool {
        self.dir().is_reader()
    }
}

/// Opens the blob `id` as it is now; `None` if it is being begun or removed.
fn open_blob(dir: &Arc<Dir>, id: &BlobId) -> Result<Option<Arc<Blob>>, StoreError> {
    for _ in 0..ATTEMPTS {
        let Some(index) = open::read_index(dir, id) else {
            let path = dir.index(id);
            if path.exists() {
                tracing::warn!(blob = %id, path = %path.display(), "the index of a blob is lost");
            }
            return Ok(None);
        };
        if let Some(file) = open_file(dir, &dir.blob(id))? {
            let have = complete_chunks(dir, &index, &file)?;
            let complete = have.is_full();
            return Ok(Some(Blob::open_reader(dir, index, file, have, complete)));
        }
        let Some(file) = open_file(dir, &dir.partial(id))? else { continue };
        let have = Journal::read(dir, &dir.journal(id), index.count())?;
        if !is_at(&file, &dir.partial(id)) || open::index_name(dir, id) != Some(index.object_id()) {
            continue;
        }
        return Ok(Some(Blob::open_reader(dir, index, file, have, false)));
    }
    Ok(None)
}

/// Returns the chunks in a file with a final name: all, unless its length is wrong.
fn complete_chunks(dir: &Dir, index: &BlobIndex, file: &File) -> Result<Bitfield, StoreError> {
    let path = dir.blob(&index.blob());
    let len = file.metadata().map_err(|error| dir.error("stat", &path, error))?.len();
    if len == index.size() {
        return Ok(Bitfield::full(index.count()));
    }
    tracing::warn!(path = %path.display(), "the file of a blob has the wrong length: only its undamaged chunks are used");
    Ok(check::good_chunks(file, index, &Bitfield::full(index.count())))
}

fn open_file(dir: &Dir, path: &Path) -> Result<Option<File>, StoreError> {
    dir.if_exists("open", path, File::open(path))
}

/// Whether `path` still leads to `file`.
fn is_at(file: &File, path: &Path) -> bool {
    match (file.metadata(), fs::metadata(path)) {
        (Ok(one), Ok(other)) => (one.dev(), one.ino()) == (other.dev(), other.ino()),
        _ => false,
    }
}
