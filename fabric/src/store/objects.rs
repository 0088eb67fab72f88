//! Objects: small files that are named by their hash.

use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;

use super::blob::Blob;
use super::blocking::blocking;
use super::dir::Dir;
use super::error::StoreError;
use super::item::Item;
use super::{Store, open};
use crate::id::{Hash, ObjectId};

/// The largest object (bytes): several times the longest index of an index blob.
/// Earlier versions stored the whole index of a root filesystem as one object.
pub const MAX_OBJECT: usize = 8 << 20;

impl Store {
    /// Adds `bytes` as an object.
    ///
    /// # Errors
    /// [`StoreError::ObjectTooLarge`], [`StoreError::Full`], [`StoreError::Io`].
    pub fn put_object(&self, bytes: &[u8]) -> Result<ObjectId, StoreError> {
        let item = Item::Object(ObjectId(Hash::of(bytes)));
        self.change(|| self.adding(item, || put(self.dir(), bytes)))
    }

    /// Reads and verifies the object `id`.
    /// A damaged one counts as missing; the writer removes it, so that it is fetched again.
    #[must_use]
    pub fn object(&self, id: &ObjectId) -> Option<Bytes> {
        blocking(|| get(self.dir(), id)).or_else(|| self.lent_index(id))
    }

    /// Returns the index of a lent blob, whose file is outside of the store. Such an index is only in memory.
    fn lent_index(&self, id: &ObjectId) -> Option<Bytes> {
        let blobs = self.shared.blobs.lock();
        let is_wanted = |blob: &&Arc<Blob>| {
            blob.is_lent() && blob.index().object_id() == *id && blob.index().index_blob().is_none()
        };
        let blob = blobs.values().find(is_wanted)?.clone();
        drop(blobs);
        Some(blob.index().encode().into())
    }

    /// Lists the ids of all objects.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn objects(&self) -> Result<Vec<ObjectId>, StoreError> {
        open::names(self.dir(), &self.dir().objects())
    }
}

pub(super) fn put(dir: &Dir, bytes: &[u8]) -> Result<ObjectId, StoreError> {
    if bytes.len() > MAX_OBJECT {
        return Err(StoreError::ObjectTooLarge { len: bytes.len(), max: MAX_OBJECT });
    }
    let id = ObjectId(Hash::of(bytes));
    if get(dir, &id).is_none() {
        dir.write_whole(&dir.object(&id), bytes)?;
    }
    Ok(id)
}

pub(super) fn get(dir: &Dir, id: &ObjectId) -> Option<Bytes> {
    let path = dir.object(id);
    let mut bytes = Vec::new();
    let read = File::open(&path).and_then(|file| file.take(MAX_OBJECT as u64 + 1).read_to_end(&mut bytes));
    match read {
        Ok(_) if Hash::of(&bytes) == id.0 => Some(bytes.into()),
        Ok(_) if dir.is_reader() => {
            tracing::warn!(object = %id, path = %path.display(), "an object is damaged");
            None
        }
        Ok(_) => {
            tracing::warn!(object = %id, path = %path.display(), "a damaged object was removed; it will be fetched again");
            if let Err(error) = dir.remove(&path) {
                tracing::warn!(%error, "cannot remove the damaged object");
            }
            None
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(object = %id, path = %path.display(), %error, "cannot read an object");
            None
        }
    }
}
