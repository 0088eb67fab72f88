//! Heads: names for objects. Garbage collection keeps the object of each head, and everything that this object refers to.
//!
//! Adding an item marks it as *recent*, even if the store has it already. The mark protects the item until a head does, so
//! setting a head clears the marks of its object and of that object's references. The object may be added and marked again
//! later. So when it loses its head, the marks are cleared once more, and the next collection can free it.
//!
//! These names are local to the store. The [signed heads](crate::heads) are different: all nodes of a fabric share
//! them, and the store only saves them across restarts, in one file.

use std::fs;

use bytes::Bytes;

use super::Store;
use super::error::StoreError;
use super::item::Item;
use super::named::Names;
use crate::id::ObjectId;

/// Prefix of heads that keep only their object, not what it refers to.
///
/// Release 0.1.0 wrote such a head to record that an image was removed. Today only tests write one, to imitate its stores.
pub const REMOVED: &str = "removed.";

/// Maximum number of heads in a store: one for each image and a few for the fabric.
const MAX_HEADS: usize = 1024;

/// A hash in hexadecimal and its newline (bytes).
const LINE: u64 = 65;

impl Store {
    /// Sets the head `name` to `object`.
    /// The object may be added later, but until then [garbage collection](Store::gc) fails.
    ///
    /// # Errors
    /// [`StoreError::Name`], [`StoreError::TooManyNames`], [`StoreError::Full`], [`StoreError::Io`].
    pub fn set_head(&self, name: &str, object: &ObjectId) -> Result<(), StoreError> {
        self.change(|| {
            let before = self.head(name).ok().flatten();
            self.heads_dir().write(name, &format!("{object}\n"))?;
            // A `REMOVED` head keeps no blobs, neither the old object's nor the new one's. So it leaves all marks alone.
            if !name.starts_with(REMOVED) {
                self.clear_recent(before.iter().chain([object]).map(|&object| Item::Object(object)));
            }
            Ok(())
        })
    }

    /// Returns the object that the head `name` names.
    ///
    /// # Errors
    /// [`StoreError::Name`], [`StoreError::Damaged`], [`StoreError::Io`].
    pub fn head(&self, name: &str) -> Result<Option<ObjectId>, StoreError> {
        self.heads_dir().read(name, |text| text.trim_end().parse().ok())
    }

    /// Lists all heads, sorted by name.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`].
    pub fn heads(&self) -> Result<Vec<(String, ObjectId)>, StoreError> {
        let names = self.heads_dir().list()?;
        let heads = names.into_iter().map(|name| Ok(self.head(&name)?.map(|object| (name, object))));
        heads.filter_map(Result::transpose).collect()
    }

    /// Removes a head; false if there is none. Its object stays until the next [garbage collection](Store::gc).
    ///
    /// # Errors
    /// [`StoreError::Name`], [`StoreError::Io`].
    pub fn remove_head(&self, name: &str) -> Result<bool, StoreError> {
        self.change(|| {
            let before = self.head(name).ok().flatten();
            let existed = self.heads_dir().remove(name)?;
            self.clear_recent(before.map(Item::Object));
            Ok(existed)
        })
    }

    /// Returns the signed heads that were saved last, without verifying them.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`].
    pub fn signed_heads(&self) -> Result<Vec<Bytes>, StoreError> {
        let path = self.dir().signed_heads();
        let damaged =
            || StoreError::Damaged { path: path.clone(), remedy: "try again: other nodes have a copy" };
        let Some(bytes) = self.dir().if_exists("read", &path, fs::read(&path))? else {
            return Ok(Vec::new());
        };
        // The heads are slices of this buffer, not copies: the file can have a megabyte, and commands read it often.
        let bytes = Bytes::from(bytes);
        match postcard::take_from_bytes::<Vec<&[u8]>>(&bytes) {
            Ok((heads, [])) => Ok(heads.into_iter().map(|head| bytes.slice_ref(head)).collect()),
            _ => Err(damaged()),
        }
    }

    /// Saves these signed heads, replacing the previous ones.
    ///
    /// # Errors
    /// [`StoreError::Full`], [`StoreError::Io`].
    pub fn keep_signed_heads(&self, heads: &[Bytes]) -> Result<(), StoreError> {
        /// The most bytes that the encoding of a length takes.
        const LENGTH: usize = 10;
        let room = LENGTH + heads.iter().map(|head| LENGTH + head.len()).sum::<usize>();
        let heads: Vec<&[u8]> = heads.iter().map(AsRef::as_ref).collect();
        let mut bytes = Vec::with_capacity(room);
        postcard::to_extend(&heads, &mut bytes).map_err(|error| {
            self.dir().error("write", &self.dir().signed_heads(), std::io::Error::other(error))
        })?;
        self.change(|| self.dir().write_whole(&self.dir().signed_heads(), &bytes))
    }

    fn heads_dir(&self) -> Names<'_> {
        Names {
            dir: self.dir(),
            path: self.dir().heads(),
            what: "head",
            max: MAX_HEADS,
            max_len: LINE,
            remedy: "set the head again",
        }
    }
}
