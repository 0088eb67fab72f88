//! The size limit of a store.
//!
//! The file `limit` contains it in decimal; without the file there is none. A partial blob counts with its full size
//! from the start, so that no fetch stops halfway. An addition that would exceed the limit removes garbage first if
//! that helps.

use super::Store;
use super::dir::Dir;
use super::error::StoreError;
use super::item::Item;
use crate::content::BlobIndex;

/// Longest limit file (bytes): the digits of the largest number and a newline.
const MAX_LEN: u64 = 21;

impl Store {
    /// Returns the size limit in bytes: the smaller of those that [`Store::set_limit`] and
    /// [`StoreOptions::limit`](super::StoreOptions::limit) set.
    #[must_use]
    pub fn limit(&self) -> Option<u64> {
        let kept = *self.shared.limit.lock();
        [kept, self.shared.process_limit].into_iter().flatten().min()
    }

    /// Sets the size limit for this process and all later ones. Nothing is removed until something new needs space.
    ///
    /// # Errors
    /// [`StoreError::Full`], [`StoreError::Io`].
    pub fn set_limit(&self, limit: Option<u64>) -> Result<(), StoreError> {
        self.change(|| {
            let path = self.dir().limit();
            match limit {
                Some(bytes) => self.dir().write_whole(&path, format!("{bytes}\n").as_bytes())?,
                None => self.dir().remove(&path)?,
            }
            *self.shared.limit.lock() = limit;
            Ok(())
        })
    }

    /// Returns the size of all blobs and objects in bytes, with the full size of partial blobs.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn used(&self) -> Result<u64, StoreError> {
        Ok(self.inventory()?.reserved())
    }

    /// Makes room for the blob of `index` below the limit.
    /// Called during a [`change`](Store::change) that adds the blob.
    pub(super) fn make_room(&self, index: &BlobIndex) -> Result<(), StoreError> {
        if self.limit().is_none() {
            return Ok(());
        }
        let inventory = self.inventory()?;
        let here = inventory.blobs.get(&index.blob()).map_or(0, |held| held.reserved);
        let indexed = match index.index_blob() {
            Some(blob) => inventory.blobs.contains_key(&blob),
            None => inventory.objects.contains_key(&index.object_id()),
        };
        let index_bytes = if indexed { 0 } else { index.encoded_len() };
        self.make_room_for(index.size().saturating_sub(here).saturating_add(index_bytes))
    }

    /// Fails if a file of this size would exceed the limit, before it is copied.
    /// A blob of the same size in the store may be the same file, which then needs no space.
    pub(super) fn check_limit(&self, bytes: u64) -> Result<(), StoreError> {
        self.change(|| {
            let known = self.shared.blobs.lock().values().any(|blob| blob.index().size() == bytes);
            if known { Ok(()) } else { self.make_room_for(bytes) }
        })
    }

    fn make_room_for(&self, needed: u64) -> Result<(), StoreError> {
        let Some(limit) = self.limit().filter(|_| needed > 0) else { return Ok(()) };
        let used = self.used()?;
        if used.saturating_add(needed) <= limit {
            return Ok(());
        }
        let refuse =
            |used, blocked| Err(StoreError::Limit { dir: self.path().into(), limit, used, needed, blocked });
        match self.plan() {
            Err(error) => refuse(used, Some(error.into())),
            Ok(plan) if plan.kept_reserved().saturating_add(needed) > limit => {
                refuse(plan.kept_reserved(), None)
            }
            Ok(_) => {
                let swept = self.sweep()?;
                tracing::info!(bytes = swept.freed_bytes, "garbage was removed to stay below the size limit");
                Ok(())
            }
        }
    }

    /// Marks `item` as recently added, which protects it from garbage collection, and runs `add`.
    /// If `add` fails, the mark is undone.
    pub(super) fn adding<T>(
        &self,
        item: Item,
        add: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let new = self.shared.recent.lock().insert(item);
        add().inspect_err(|_| {
            if new {
                self.shared.recent.lock().remove(&item);
            }
        })
    }
}

/// Reads the limit of a store directory.
pub(super) fn read(dir: &Dir) -> Result<Option<u64>, StoreError> {
    dir.read_text(&dir.limit(), MAX_LEN, "set the limit again", |text| text.trim_end().parse().ok())
}
