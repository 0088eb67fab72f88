//! Garbage collection by mark and sweep.
//!
//! The GC roots are the store's local heads, its pins (named requests to keep an item), recently added items that nothing
//! names yet, and blobs that are being fetched. Marks go from objects to the blobs and indexes that they name
//! ([`References`](super::References)), and from blobs to their index.
//! All else is garbage, including files that a crash left without an index. If a head or a pin names an object that
//! cannot be read, nothing is removed, because what that object names is unknown.
//!
//! No other change is made meanwhile. A crash in the middle only leaves some garbage.

mod inventory;
mod mark;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Store;
use super::blob::Blob;
use super::error::StoreError;
use super::heads::REMOVED;
use super::item::{Item, Root};
use super::objects;
use crate::content::{BlobIndex, BlobRef, IndexError};
use crate::id::{BlobId, ObjectId};
use inventory::{Inventory, index_items, is_being_fetched};
use mark::{Marks, Reach, Start};

/// An item that is kept, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptItem {
    /// The item.
    #[serde(flatten)]
    pub item: Item,
    /// The size of the item in the store, in bytes.
    pub bytes: u64,
    /// All roots that lead to the item.
    pub why: Vec<Root>,
}

/// An item that is garbage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreedItem {
    /// The item.
    #[serde(flatten)]
    pub item: Item,
    /// The size of the item in the store, in bytes.
    pub bytes: u64,
}

/// Result of [`Store::gc`] or [`Store::garbage`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcReport {
    /// The items that are kept.
    pub kept: Vec<KeptItem>,
    /// The garbage.
    pub freed: Vec<FreedItem>,
    /// Total size of the kept items in bytes.
    pub kept_bytes: u64,
    /// Total size of the garbage in bytes.
    pub freed_bytes: u64,
}

impl GcReport {
    /// Returns the blobs among the garbage.
    pub fn freed_blobs(&self) -> impl Iterator<Item = BlobId> + '_ {
        self.freed.iter().filter_map(|freed| match freed.item {
            Item::Blob(blob) => Some(blob),
            Item::Object(_) => None,
        })
    }
}

/// The store's contents, and which of them are marked; the others are garbage.
pub(super) struct Plan {
    inventory: Inventory,
    marks: Marks,
}

impl Store {
    /// Reports what [`Store::gc`] would remove.
    /// Works for a reader too, which does not know what the writer is adding or fetching.
    ///
    /// # Errors
    /// As [`Store::gc`].
    pub fn garbage(&self) -> Result<GcReport, StoreError> {
        self.change(|| Ok(self.plan()?.report()))
    }

    /// Removes everything that no head or pin leads to, except what this process is adding or fetching.
    /// Files that are open or mounted stay readable there. The caller should [stop
    /// serving](crate::exchange::ExchangeHandle::forget) removed blobs.
    ///
    /// # Errors
    /// [`StoreError::CannotCollect`] if a head or pin names what cannot be read, [`StoreError::Damaged`],
    /// [`StoreError::Io`].
    pub fn gc(&self) -> Result<GcReport, StoreError> {
        self.change(|| {
            self.dir().check_lock()?;
            self.sweep()
        })
    }

    /// Removes those of these objects that are garbage, and nothing else. None of them may be the index of a blob.
    ///
    /// # Errors
    /// As [`Store::gc`].
    pub fn gc_objects(&self, objects: &[ObjectId]) -> Result<(), StoreError> {
        self.change(|| {
            let dir = self.dir();
            dir.check_lock()?;
            let plan = self.plan()?;
            let mut garbage = plan.garbage_objects().filter(|object| objects.contains(object));
            garbage.try_for_each(|object| dir.remove(&dir.object(&object)))
        })
    }

    /// Removes garbage. Called during a [`change`](Store::change).
    pub(super) fn sweep(&self) -> Result<GcReport, StoreError> {
        loop {
            let plan = self.plan()?;
            // The plan is outdated if a fetch of one of its garbage blobs has begun meanwhile.
            if self.claim(&plan) {
                self.remove(&plan)?;
                return Ok(plan.report());
            }
        }
    }

    pub(super) fn plan(&self) -> Result<Plan, StoreError> {
        let inventory = self.inventory()?;
        let mut recent = self.shared.recent.lock().clone();
        // A lent blob is outside of the store, but its index blob is inside.
        let lent: Vec<_> = self.shared.blobs.lock().values().filter(|blob| blob.is_lent()).cloned().collect();
        recent.extend(lent.iter().filter_map(|blob| blob.index().index_blob()).map(Item::Blob));
        let mut starts: Vec<_> =
            recent.into_iter().map(|item| Start { item, root: Root::Recent, reach: Reach::Known }).collect();
        starts.extend(inventory.fetched().map(|blob| Start {
            item: Item::Blob(blob),
            root: Root::Fetched,
            reach: Reach::All,
        }));
        starts.extend(self.heads()?.into_iter().map(|(name, object)| {
            let reach = if name.starts_with(REMOVED) { Reach::Itself } else { Reach::All };
            Start { item: Item::Object(object), root: Root::Head(name), reach }
        }));
        starts.extend(self.pins()?.into_iter().map(|pin| Start {
            item: pin.item,
            root: Root::Pin(pin.name),
            reach: Reach::All,
        }));
        let marks = mark::mark(starts, self, &inventory)?;
        Ok(Plan { inventory, marks })
    }

    /// Retires the blobs that are garbage; false, without any change, if one of them is being fetched now.
    fn claim(&self, plan: &Plan) -> bool {
        let mut blobs = self.shared.blobs.lock();
        let garbage: Vec<BlobId> = plan.garbage_blobs().filter(|id| blobs.contains_key(id)).collect();
        if garbage.iter().any(|id| blobs.get(id).is_some_and(is_being_fetched)) {
            return false;
        }
        let claimed: Vec<Arc<Blob>> = garbage.iter().filter_map(|id| blobs.remove(id)).collect();
        drop(blobs);
        claimed.iter().for_each(|blob| blob.retire());
        true
    }

    fn remove(&self, plan: &Plan) -> Result<(), StoreError> {
        for blob in plan.garbage_blobs() {
            self.dir().remove_blob(&blob)?;
            self.shared.recent.lock().remove(&Item::Blob(blob));
        }
        for object in plan.garbage_objects() {
            self.dir().remove(&self.dir().object(&object))?;
        }
        Ok(())
    }

    /// Lists the blobs that an object names.
    pub(super) fn references(&self, object: &ObjectId) -> Result<Vec<BlobRef>, StoreError> {
        let bytes =
            objects::get(self.dir(), object).ok_or(StoreError::NotHere { item: Item::Object(*object) })?;
        let unreadable = |why| StoreError::Unreadable { object: *object, why };
        match BlobIndex::decode(&bytes) {
            Ok(index) => Ok(vec![index.reference()]),
            Err(IndexError::NotAnIndex) => (self.shared.references)(&bytes).map_err(unreadable),
            Err(error) => Err(unreadable(error.into())),
        }
    }

    /// Ends the protection of recently added items, because a head or a pin names them, or did until now.
    pub(super) fn clear_recent(&self, items: impl IntoIterator<Item = Item>) {
        for item in items {
            let mut named = vec![item];
            if let Item::Object(object) = item {
                let references = self.references(&object).unwrap_or_default();
                named.extend(
                    references.iter().flat_map(|one| [Item::Blob(one.blob), Item::Object(one.index)]),
                );
            }
            for item in named {
                let blob = if let Item::Blob(blob) = item { self.blob(&blob) } else { None };
                let index = blob.iter().flat_map(|blob| index_items(blob.index()));
                let mut recent = self.shared.recent.lock();
                for item in index.chain([item]) {
                    recent.remove(&item);
                }
            }
        }
    }
}

impl Plan {
    /// Returns the total size of what is kept, with the full size of partial blobs.
    pub(super) fn kept_reserved(&self) -> u64 {
        let kept = |item| self.marks.contains_key(&item);
        let blobs = self.inventory.blobs.iter().filter(|(id, _)| kept(Item::Blob(**id)));
        let objects = self.inventory.objects.iter().filter(|(id, _)| kept(Item::Object(**id)));
        blobs.map(|(_, held)| held.reserved).sum::<u64>() + objects.map(|(_, bytes)| bytes).sum::<u64>()
    }

    fn garbage_blobs(&self) -> impl Iterator<Item = BlobId> + '_ {
        self.inventory.blobs.keys().copied().filter(|id| !self.marks.contains_key(&Item::Blob(*id)))
    }

    fn garbage_objects(&self) -> impl Iterator<Item = ObjectId> + '_ {
        self.inventory.objects.keys().copied().filter(|id| !self.marks.contains_key(&Item::Object(*id)))
    }

    fn report(&self) -> GcReport {
        let mut report = GcReport::default();
        for (item, bytes) in self.inventory.items() {
            match self.marks.get(&item) {
                Some(why) => {
                    report.kept_bytes += bytes;
                    report.kept.push(KeptItem { item, bytes, why: why.iter().cloned().collect() });
                }
                None => {
                    report.freed_bytes += bytes;
                    report.freed.push(FreedItem { item, bytes });
                }
            }
        }
        report
    }
}
