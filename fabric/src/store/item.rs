//! The items of a store, and the roots of garbage collection that keep them from being removed.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::id::{BlobId, ObjectId};

/// A blob or an object in a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "kind", content = "id", rename_all = "lowercase")]
pub enum Item {
    /// A blob.
    Blob(BlobId),
    /// An object.
    Object(ObjectId),
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blob(blob) => write!(f, "blob {blob}"),
            Self::Object(object) => write!(f, "object {object}"),
        }
    }
}

/// A reason to keep an item.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Root {
    /// The head with this name.
    Head(String),
    /// The pin with this name.
    Pin(String),
    /// This process added the item, and no head or pin has named it since.
    Recent,
    /// This process is fetching the item.
    Fetched,
}

impl fmt::Display for Root {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Head(name) => write!(f, "head `{name}`"),
            Self::Pin(name) => write!(f, "pin `{name}`"),
            Self::Recent => f.write_str("just added"),
            Self::Fetched => f.write_str("being fetched"),
        }
    }
}
