//! Errors of the store.

use std::io;
use std::path::PathBuf;

use super::item::{Item, Root};
use crate::content::IndexError;
use crate::id::{BlobId, ObjectId};

/// An error of the store. None of them loses verified chunks.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process has the store open.
    #[error(
        "the store {} is in use by {}: stop it first, or use another directory", dir.display(),
        holder.map_or("another process".into(), |pid| format!("process {pid}"))
    )]
    Locked {
        /// The store.
        dir: PathBuf,
        /// The id of that process, if known.
        holder: Option<u32>,
    },
    /// Another version of the program created the store.
    #[error(
        "the store {} has format `{found}`, this program uses `{known}`: use that version of the program, or an empty directory",
        dir.display()
    )]
    Format {
        /// The store.
        dir: PathBuf,
        /// The content of its format file.
        found: String,
        /// The format that this program writes.
        known: &'static str,
    },
    /// The filesystem has too little free space.
    #[error(
        "not enough space in {}: {needed} bytes are needed, {available} are free. Free some space, remove unused images, or put \
         the store on a larger filesystem; verified chunks are kept",
        dir.display()
    )]
    Full {
        /// The store.
        dir: PathBuf,
        /// How many more bytes are needed.
        needed: u64,
        /// How many bytes are free.
        available: u64,
    },
    /// A system call failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// What failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// A small file of the store is damaged.
    #[error("{} is damaged: remove it, then {remedy}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// How to restore its content.
        remedy: &'static str,
    },
    /// An object is too large.
    #[error("the object has {len} bytes, at most {max} are allowed: add it as a blob")]
    ObjectTooLarge {
        /// The length of the object in bytes.
        len: usize,
        /// The bound in bytes.
        max: usize,
    },
    /// The name of a head or a pin is not valid.
    #[error("invalid {what} name `{}`: use 1 to {max} of a-z 0-9 . _ - and begin with a letter or digit", name.escape_default())]
    Name {
        /// `head` or `pin`.
        what: &'static str,
        /// The name, shortened.
        name: String,
        /// The longest name in bytes.
        max: usize,
    },
    /// Too many heads or pins.
    #[error("the store {} has {max} {what}s and cannot have more: remove some", dir.display())]
    TooManyNames {
        /// The store.
        dir: PathBuf,
        /// `head` or `pin`.
        what: &'static str,
        /// The bound.
        max: usize,
    },
    /// The reason of a pin is too long or has several lines.
    #[error("the reason of a pin must be one line of at most {max} bytes")]
    Reason {
        /// The bound in bytes.
        max: usize,
    },
    /// A pin with that name keeps another item.
    #[error("the pin `{name}` exists and keeps the {item}: remove it first, or use another name")]
    PinExists {
        /// The name of the pin.
        name: String,
        /// The item that the existing pin keeps.
        item: Item,
    },
    /// A blob or an object is not in the store.
    #[error("the {item} is not in the store: fetch or build it first")]
    NotHere {
        /// The item.
        item: Item,
    },
    /// This version of the program does not understand an object.
    #[error(
        "cannot read which blobs the object {object} names: use the version of the program that made it, or a newer one"
    )]
    Unreadable {
        /// The object.
        object: ObjectId,
        /// The cause.
        #[source]
        why: Box<dyn std::error::Error + Send + Sync>,
    },
    /// Garbage collection is impossible, because a kept object cannot be read.
    #[error(
        "no garbage was removed: the {root} names an object that cannot be read, so the blobs it needs are unknown. Fetch or build \
         that object again, or remove the {root}"
    )]
    CannotCollect {
        /// The head or pin that names the object.
        root: Root,
        /// Why the object cannot be read.
        source: Box<StoreError>,
    },
    /// The store's size limit is too low.
    #[error(
        "the size limit of the store {} is {limit} bytes: {used} are in use, {needed} more are needed. Remove unused images and \
         pins, or raise the limit (`bootfabric store limit`)",
        dir.display()
    )]
    Limit {
        /// The store.
        dir: PathBuf,
        /// The limit in bytes.
        limit: u64,
        /// Bytes in use apart from garbage, with the full size of partial blobs.
        used: u64,
        /// Bytes to be added.
        needed: u64,
        /// The error that prevented garbage collection, if any.
        #[source]
        blocked: Option<Box<StoreError>>,
    },
    /// The directory contains no store.
    #[error("there is no store in {}: name another directory. `bootfabric init` creates a fabric, `bootfabric restore` recovers one", dir.display())]
    NoStore {
        /// The directory.
        dir: PathBuf,
    },
    /// The store was opened for reading.
    #[error("the store {} was opened for reading and cannot be changed", dir.display())]
    ReadOnly {
        /// The store.
        dir: PathBuf,
    },
    /// Too many blobs.
    #[error("the store {} has {} blobs and cannot have more: remove unused images, for example with `bootfabric image keep 10`", dir.display(), super::MAX_BLOBS)]
    TooManyBlobs {
        /// The store.
        dir: PathBuf,
    },
    /// The given index contradicts the one that a complete blob matches.
    #[error(
        "the index {given:?} does not match the blob {blob}, whose index is {held:?}: build and sign the release again"
    )]
    IndexConflict {
        /// The blob.
        blob: BlobId,
        /// The index in the store.
        held: ObjectId,
        /// The index that was given.
        given: ObjectId,
    },
    /// The blob was removed from the store.
    #[error("the blob {blob} was removed from the store: fetch it again")]
    Forgotten {
        /// The blob.
        blob: BlobId,
    },
    /// This process handed the store over to another one.
    #[error("the store {} was taken over by another process: this one can no longer change it", dir.display())]
    HandedOver {
        /// The store.
        dir: PathBuf,
    },
    /// Chunks of the blob are missing.
    #[error("the blob {blob} is not complete in the store: fetch it first")]
    Incomplete {
        /// The blob.
        blob: BlobId,
    },
    /// The path is not a regular file.
    #[error("{} is not a regular file and cannot be served in place: copy its content to a file first", path.display())]
    NotAFile {
        /// The path.
        path: PathBuf,
    },
    /// The file cannot be a blob.
    #[error("{} cannot be a blob", path.display())]
    NotABlob {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: IndexError,
    },
}

impl StoreError {
    /// Whether the cause is too little space, on the filesystem or below the size limit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Full { .. } | Self::Limit { .. })
    }
}

/// Why a run was not written completely. All good chunks in it are still kept.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// A chunk does not have the hash in the index: its sender is at fault.
    #[error("chunk {chunk} of blob {blob} is damaged or forged: drop the peer that sent it")]
    BadChunk {
        /// The blob.
        blob: BlobId,
        /// The first bad chunk.
        chunk: u32,
        /// Number of bad chunks in the run.
        bad: u32,
    },
    /// The bytes do not end at the end of a chunk: their sender is at fault.
    #[error(
        "{len} bytes from chunk {first} of blob {blob} are not a run of whole chunks: drop the peer that sent them"
    )]
    Length {
        /// The blob.
        blob: BlobId,
        /// The first chunk of the run.
        first: u32,
        /// Number of bytes given.
        len: usize,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}
