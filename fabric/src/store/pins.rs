//! A pin protects a blob, or an object and everything that it names, from garbage collection, even if no head names it.
//!
//! A pin's file has two lines: `blob HASH` or `object HASH`, and the reason.

use serde::{Deserialize, Serialize};

use super::Store;
use super::error::StoreError;
use super::item::Item;
use super::named::Names;

/// Maximum number of pins in a store: as many as heads, and each is set by hand.
const MAX_PINS: usize = 1024;

/// Longest reason (bytes): one or two lines of a listing.
const MAX_REASON: usize = 200;

/// Longest file of a pin (bytes): a kind, a hash, a reason, two newlines.
const MAX_LEN: u64 = 80 + MAX_REASON as u64;

/// Keeps something in the store until the pin is removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    /// The name of the pin.
    pub name: String,
    /// The item that the pin keeps, together with everything that the item names.
    pub item: Item,
    /// A human-readable reason of one line; may be empty.
    pub reason: String,
}

impl Store {
    /// Adds a pin. If it exists and keeps the same item, only the reason changes.
    ///
    /// # Errors
    /// [`StoreError::Name`], [`StoreError::Reason`], [`StoreError::PinExists`] if the pin keeps something else,
    /// [`StoreError::NotHere`] if the item is not in the store, [`StoreError::Unreadable`] for an object that this
    /// program does not understand, [`StoreError::TooManyNames`], [`StoreError::Full`], [`StoreError::Io`].
    pub fn pin(&self, pin: &Pin) -> Result<(), StoreError> {
        if pin.reason.len() > MAX_REASON || pin.reason.chars().any(char::is_control) {
            return Err(StoreError::Reason { max: MAX_REASON });
        }
        self.change(|| {
            if let Some(other) = self.read_pin(&pin.name)?.filter(|other| other.item != pin.item) {
                return Err(StoreError::PinExists { name: other.name, item: other.item });
            }
            self.check_pinnable(pin)?;
            // An item is displayed as `blob HASH` or `object HASH`.
            self.pins_dir().write(&pin.name, &format!("{}\n{}\n", pin.item, pin.reason))?;
            self.clear_recent([pin.item]);
            Ok(())
        })
    }

    /// Removes a pin; false if there is none. What it kept stays until the next [garbage collection](Store::gc).
    ///
    /// # Errors
    /// [`StoreError::Name`], [`StoreError::Io`].
    pub fn unpin(&self, name: &str) -> Result<bool, StoreError> {
        self.change(|| {
            let before = self.read_pin(name).ok().flatten();
            let existed = self.pins_dir().remove(name)?;
            self.clear_recent(before.map(|pin| pin.item));
            Ok(existed)
        })
    }

    /// Lists all pins, sorted by name.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`].
    pub fn pins(&self) -> Result<Vec<Pin>, StoreError> {
        let names = self.pins_dir().list()?;
        names.iter().filter_map(|name| self.read_pin(name).transpose()).collect()
    }

    fn check_pinnable(&self, pin: &Pin) -> Result<(), StoreError> {
        match pin.item {
            Item::Blob(blob) if self.blob(&blob).is_none_or(|blob| blob.is_lent()) => {
                Err(StoreError::NotHere { item: pin.item })
            }
            Item::Blob(_) => Ok(()),
            Item::Object(object) => self.references(&object).map(drop),
        }
    }

    fn read_pin(&self, name: &str) -> Result<Option<Pin>, StoreError> {
        let parse = |text: &str| {
            let (item, reason) = text.split_once('\n').unwrap_or((text, ""));
            let item = match item.split_once(' ')? {
                ("blob", hash) => Item::Blob(hash.parse().ok()?),
                ("object", hash) => Item::Object(hash.parse().ok()?),
                _ => return None,
            };
            Some(Pin { name: name.to_owned(), item, reason: reason.trim_end().to_owned() })
        };
        self.pins_dir().read(name, parse)
    }

    fn pins_dir(&self) -> Names<'_> {
        Names {
            dir: self.dir(),
            path: self.dir().pins(),
            what: "pin",
            max: MAX_PINS,
            max_len: MAX_LEN,
            remedy: "pin it again",
        }
    }
}
