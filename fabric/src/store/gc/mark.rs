//! The mark phase of garbage collection: finds all blobs and objects that are reachable from the GC roots.

use std::collections::{BTreeMap, BTreeSet};

use super::inventory::Inventory;
use crate::store::Store;
use crate::store::error::StoreError;
use crate::store::item::{Item, Root};

/// A root and the item that it names.
pub(super) struct Start {
    pub(super) item: Item,
    pub(super) root: Root,
    pub(super) reach: Reach,
}

/// Which items a root keeps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// The item and everything that it names; an error if the item cannot be read.
    All,
    /// The item and, if it can be read, everything that it names.
    Known,
    /// Only the item.
    Itself,
}

/// The marked items, each with the roots that lead to it.
pub(super) type Marks = BTreeMap<Item, BTreeSet<Root>>;

/// Marks what `starts` lead to.
///
/// # Errors
/// [`StoreError::CannotCollect`] if the object of a root cannot be read.
pub(super) fn mark(starts: Vec<Start>, store: &Store, inventory: &Inventory) -> Result<Marks, StoreError> {
    let mut marks = Marks::new();
    for Start { item, root, reach } in starts {
        let mut reached = vec![item];
        if let (Item::Object(object), Reach::All | Reach::Known) = (item, reach) {
            match store.references(&object) {
                Ok(blobs) => {
                    reached
                        .extend(blobs.iter().flat_map(|one| [Item::Blob(one.blob), Item::Object(one.index)]));
                }
                Err(_) if reach == Reach::Known => {}
                Err(source) => return Err(StoreError::CannotCollect { root, source: source.into() }),
            }
        }
        let blobs = reached.iter().filter_map(|item| match item {
            Item::Blob(blob) => inventory.blobs.get(blob),
            Item::Object(_) => None,
        });
        let indexes: Vec<Item> = blobs.flat_map(|held| &held.index).copied().collect();
        for item in reached.into_iter().chain(indexes) {
            marks.entry(item).or_default().insert(root.clone());
        }
    }
    Ok(marks)
}
