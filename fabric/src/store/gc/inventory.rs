//! Lists the contents of a store directory with their sizes.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use crate::content::BlobIndex;
use crate::id::{BlobId, ObjectId};
use crate::store::Store;
use crate::store::blob::Blob;
use crate::store::dir::Dir;
use crate::store::error::StoreError;
use crate::store::item::Item;

/// Unit of `st_blocks` (bytes).
const BLOCK: u64 = 512;

/// All blobs and objects in the directory. Lent blobs, whose files are outside of the store, are not included.
pub(in crate::store) struct Inventory {
    pub(in crate::store) blobs: BTreeMap<BlobId, BlobUsage>,
    pub(in crate::store) objects: BTreeMap<ObjectId, u64>,
}

/// The disk usage of one blob.
#[derive(Default)]
pub(in crate::store) struct BlobUsage {
    /// Bytes held now.
    pub(in crate::store) bytes: u64,
    /// Bytes once it is complete.
    pub(in crate::store) reserved: u64,
    /// The items that make up its index; empty for files whose index is lost.
    pub(super) index: Vec<Item>,
    fetched: bool,
}

impl Inventory {
    /// Returns the total size, with the full size of partial blobs.
    pub(in crate::store) fn reserved(&self) -> u64 {
        self.blobs.values().map(|held| held.reserved).sum::<u64>() + self.objects.values().sum::<u64>()
    }

    /// Returns the partial blobs that are being fetched.
    pub(super) fn fetched(&self) -> impl Iterator<Item = BlobId> + '_ {
        self.blobs.iter().filter(|(_, held)| held.fetched).map(|(id, _)| *id)
    }

    /// Returns all items with their present size.
    pub(super) fn items(&self) -> impl Iterator<Item = (Item, u64)> + '_ {
        let blobs = self.blobs.iter().map(|(id, held)| (Item::Blob(*id), held.bytes));
        blobs.chain(self.objects.iter().map(|(id, bytes)| (Item::Object(*id), *bytes)))
    }
}

impl Store {
    /// Reads the directory.
    pub(in crate::store) fn inventory(&self) -> Result<Inventory, StoreError> {
        let dir = self.dir();
        let mut blobs: BTreeMap<BlobId, BlobUsage> = BTreeMap::new();
        for (id, blob) in self.shared.blobs.lock().iter().filter(|(_, blob)| !blob.is_lent()) {
            let held = BlobUsage {
                bytes: blob.held_bytes(),
                reserved: blob.index().size(),
                index: index_items(blob.index()),
                fetched: is_being_fetched(blob),
            };
            blobs.insert(*id, held);
        }
        let known: Vec<BlobId> = blobs.keys().copied().collect();
        for path in [dir.blobs(), dir.partials(), dir.indexes()] {
            each_file(dir, &path, |name, metadata| {
                let Some(id) = blob_of(name).filter(|id| known.binary_search(id).is_err()) else { return };
                let bytes = metadata.len().min(metadata.blocks().saturating_mul(BLOCK));
                let held = blobs.entry(id).or_default();
                held.bytes += bytes;
                held.reserved += bytes;
            })?;
        }
        let mut objects = BTreeMap::new();
        each_file(dir, &dir.objects(), |name, metadata| {
            objects.extend(name.parse().ok().map(|id: ObjectId| (id, metadata.len())));
        })?;
        Ok(Inventory { blobs, objects })
    }
}

/// Returns the items that make up an index: an object, and the index blob if there is one.
pub(super) fn index_items(index: &BlobIndex) -> Vec<Item> {
    let index_blob = index.index_blob().map(Item::Blob);
    [Item::Object(index.object_id())].into_iter().chain(index_blob).collect()
}

/// Whether a partial blob is being fetched: a fetch holds a reference to the [`Blob`] besides the store's own.
pub(super) fn is_being_fetched(blob: &Arc<Blob>) -> bool {
    !blob.is_complete() && Arc::strong_count(blob) > 1
}

/// Returns the blob that a file in `blobs`, `partial` or `indexes` belongs to.
fn blob_of(name: &str) -> Option<BlobId> {
    let id = name.strip_suffix(".data").or_else(|| name.strip_suffix(".have")).unwrap_or(name);
    id.parse().ok()
}

/// Calls `found` for each file in the directory `path`. Skips files that the writer removes meanwhile.
fn each_file(dir: &Dir, path: &Path, mut found: impl FnMut(&str, &fs::Metadata)) -> Result<(), StoreError> {
    let mut scan = || -> io::Result<()> {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            match (entry.file_name().to_str(), entry.metadata()) {
                (Some(name), Ok(metadata)) if metadata.is_file() => found(name, &metadata),
                (_, Err(error)) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    };
    scan().map_err(|error| dir.error("list", path, error))
}
