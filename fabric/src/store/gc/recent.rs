//! Recently added items, which are kept until a head or a pin names them: an image's blobs are added before its release
//! is signed.

use std::collections::BTreeSet;

use parking_lot::MutexGuard;

use crate::store::Store;
use crate::store::item::Item;

/// Items that no head and no pin has named since this process added them. At most those in the store.
#[derive(Debug, Default)]
pub(in crate::store) struct Recent(BTreeSet<Item>);

impl Recent {
    /// Adds an item; true if it is new.
    pub(in crate::store) fn add(&mut self, item: Item) -> bool {
        self.0.insert(item)
    }

    pub(in crate::store) fn remove(&mut self, item: &Item) {
        self.0.remove(item);
    }

    pub(super) fn items(&self) -> Vec<Item> {
        self.0.iter().copied().collect()
    }
}

impl Store {
    pub(in crate::store) fn recent(&self) -> MutexGuard<'_, Recent> {
        self.shared.recent.lock()
    }
}
