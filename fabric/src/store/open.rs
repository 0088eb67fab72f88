//! Loads the blobs that earlier processes left, and begins new ones.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use super::blob::{Blob, PARTIAL_MODE, set_mode};
use super::check;
use super::dir::Dir;
use super::error::StoreError;
use super::journal::Journal;
use super::objects;
use crate::bitfield::Bitfield;
use crate::content::BlobIndex;
use crate::id::{BlobId, ObjectId};

/// A hash in hexadecimal and its newline (bytes).
const LINE: u64 = 65;

/// Loads every blob that has an index.
pub(super) fn load_blobs(dir: &Arc<Dir>) -> Result<BTreeMap<BlobId, Arc<Blob>>, StoreError> {
    let mut blobs = BTreeMap::new();
    for id in names(dir, &dir.indexes())? {
        let Some(index) = read_index(dir, &id) else {
            let path = dir.index(&id);
            tracing::warn!(blob = %id, path = %path.display(), "the index of a blob is lost: the blob can be used again once its index is fetched");
            continue;
        };
        if let Some(blob) = load_blob(dir, index)? {
            blobs.insert(id, blob);
        }
    }
    Ok(blobs)
}

/// Loads the blob of `index` if it has a file.
fn load_blob(dir: &Arc<Dir>, index: BlobIndex) -> Result<Option<Arc<Blob>>, StoreError> {
    let id = index.blob();
    match (length(dir, &dir.blob(&id))?, length(dir, &dir.partial(&id))?) {
        (Some(len), _) if len == index.size() => {
            // Left by a crash just before the blob became complete.
            dir.remove(&dir.partial(&id))?;
            dir.remove(&dir.journal(&id))?;
            Blob::open_complete(dir, index).map(Some)
        }
        (Some(_), _) => adopt(dir, index).map(Some),
        (None, Some(_)) => {
            let claimed = Journal::read(dir, &dir.journal(&id), index.count())?;
            if dir.trusts_journals && length(dir, &dir.partial(&index.blob()))? == Some(index.size()) {
                return Blob::open_holding(dir, index, |_, _| claimed).map(Some);
            }
            Blob::open_partial(dir, index, &claimed).map(Some)
        }
        (None, None) => {
            // Left by a crash just before the blob began.
            dir.remove(&dir.index(&id))?;
            Ok(None)
        }
    }
}

/// Begins a blob that the store does not know. Its file may still exist, if the index was lost.
pub(super) fn begin(dir: &Arc<Dir>, index: BlobIndex) -> Result<Arc<Blob>, StoreError> {
    let id = index.blob();
    let here = length(dir, &dir.blob(&id))?.or(length(dir, &dir.partial(&id))?);
    if here.is_none() {
        dir.check_room(index.size())?;
    }
    write_index(dir, &index)?;
    let none = Bitfield::empty(index.count());
    if here.is_some() { adopt(dir, index) } else { Blob::open_partial(dir, index, &none) }
}

/// Takes over a file that may contain any of the blob's chunks, by hashing all of it.
fn adopt(dir: &Arc<Dir>, index: BlobIndex) -> Result<Arc<Blob>, StoreError> {
    let id = index.blob();
    if length(dir, &dir.blob(&id))?.is_some() {
        tracing::warn!(blob = %id, "verifying the file of a blob again");
        dir.remove(&dir.journal(&id))?;
        dir.separate(&dir.blob(&id))?;
        dir.rename(&dir.blob(&id), &dir.partial(&id))?;
    }
    make_writable(dir, &dir.partial(&id))?;
    let all = Bitfield::full(index.count());
    Blob::open_partial(dir, index, &all)
}

/// Replaces the index of the blob `old`.
pub(super) fn replace_index(dir: &Arc<Dir>, old: &Blob, index: BlobIndex) -> Result<Arc<Blob>, StoreError> {
    let all = Bitfield::full(index.count());
    if old.is_complete() {
        if index.size() != old.index().size() || !check::good_chunks(&old.file(), &index, &all).is_full() {
            let held = old.index().object_id();
            let given = index.object_id();
            return Err(StoreError::IndexConflict { blob: index.blob(), held, given });
        }
        write_index(dir, &index)?;
        old.retire();
        return Blob::open_complete(dir, index);
    }
    write_index(dir, &index)?;
    old.retire();
    Blob::open_partial(dir, index, &all)
}

/// Writes the index as an object, unless the store has it as an index blob. Then records the id of the index object.
pub(super) fn write_index(dir: &Dir, index: &BlobIndex) -> Result<(), StoreError> {
    if index.index_blob().is_none() {
        objects::put(dir, &index.encode())?;
    }
    dir.write_whole(&dir.index(&index.blob()), format!("{}\n", index.object_id()).as_bytes())
}

pub(super) fn read_index(dir: &Dir, id: &BlobId) -> Option<BlobIndex> {
    let mut index = BlobIndex::decode(&objects::get(dir, &index_name(dir, id)?)?).ok()?;
    // A long index is stored as a blob, the index blob. The object then describes that blob, which contains the real index.
    if index.blob() != *id {
        index = index.decode_inner(&fs::read(dir.blob(&index.blob())).ok()?).ok()?;
    }
    (index.blob() == *id).then_some(index)
}

/// Returns the id of the blob's index.
pub(super) fn index_name(dir: &Dir, id: &BlobId) -> Option<ObjectId> {
    let text = io::read_to_string(File::open(dir.index(id)).ok()?.take(LINE)).ok()?;
    text.trim_end().parse().ok()
}

fn make_writable(dir: &Dir, path: &Path) -> Result<(), StoreError> {
    File::open(path)
        .and_then(|file| set_mode(&file, PARTIAL_MODE))
        .map_err(|error| dir.error("open", path, error))
}

/// Returns the length of a file in bytes; `None` if it does not exist.
fn length(dir: &Dir, path: &Path) -> Result<Option<u64>, StoreError> {
    Ok(dir.if_exists("stat", path, fs::metadata(path))?.map(|metadata| metadata.len()))
}

/// Lists the files in `path` that are named by an id.
pub(super) fn names<T: FromStr>(dir: &Dir, path: &Path) -> Result<Vec<T>, StoreError> {
    let list = || -> io::Result<Vec<T>> {
        let names = fs::read_dir(path)?.map(|entry| entry.map(|entry| entry.file_name()));
        names.filter_map(|name| name.map(|name| name.to_str()?.parse().ok()).transpose()).collect()
    };
    list().map_err(|error| dir.error("list", path, error))
}
