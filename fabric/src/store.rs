//! Keeps verified blobs on disk or in RAM.
//!
//! A blob is one plain file: it can be mounted in place, and serving it copies nothing. This module owns the directory,
//! verifies chunks and survives crashes. It never talks to a peer and never decides what to fetch or to drop.
//!
//! An *index blob* contains the index of a large blob. A *lent* blob is served in place from a file outside of the store.
//!
//! | path | content |
//! |---|---|
//! | `lock` | locked with flock(2) by the writer; contains its process id |
//! | `format` | the version of this layout |
//! | `blobs/BLOB` | a complete blob, read-only |
//! | `partial/BLOB.data` | an incomplete blob: a sparse file of the full length |
//! | `partial/BLOB.have` | journal of the chunks in it, appended after they were written |
//! | `indexes/BLOB` | the id of the object with the blob's index, or with the index of its index blob |
//! | `objects/OBJECT` | small files named by their hash: indexes, signed releases and settings |
//! | `heads/NAME` | the id of the object that has this name |
//! | `signed-heads` | the signed heads of the fabric ([`crate::heads`]) |
//! | `pins/NAME` | a blob or an object to keep although no head names it, and why |
//! | `limit` | the size limit in bytes; unlimited without this file |
//! | `peers.json` | where an operator's node has seen other nodes; this module does not use it |
//! | `tmp/` | unfinished imports; emptied when the store is opened |
//! | `builds/` | stores of images that are being built, each with its own lock |
//!
//! **Crashes.** A chunk is verified before it is written, and recorded in the journal after. If the program is killed,
//! no chunk is lost once `write_run` has returned: the kernel still writes the page cache. After a power loss, chunks
//! in the journal may be missing, so every chunk in the journal of a partial blob is hashed again when the store is
//! opened. A blob gets its final name when all its bytes are on the device ([`StoreOptions::durable`]). Complete blobs
//! are not hashed at every start; [`Store::verify`] does that, and makes a damaged blob a partial one that keeps its
//! good chunks. Small files are written under another name, flushed and renamed.
//!
//! **One writer, many readers.** [`Store::open`] takes the lock. [`Store::open_reader`] takes none, changes nothing,
//! and works beside the writer. It sees the blobs that were there when it was opened, and the current heads, pins and
//! objects. Complete blobs never change, so a reader may trust them as the writer does. Of a partial blob it sees the
//! chunks that the journal lists: they were verified before they were written, but only the writer checks whether they
//! survived a power loss. A reader's open files stay readable when the writer renames or removes them.
//!
//! **Garbage.** [`Store::gc`] keeps heads, pins, everything they name, and what this process is adding or fetching, and
//! removes the rest. [`References`] knows which blobs an object names. The files of a blob are removed in the order
//! data, journal, index name, index: after a crash in between, the next start removes what is left.
//!
//! **Access.** Only the owner of the directory can read it (mode 0700): images contain password hashes and keys.
//!
//! **Threads.** Every method may be called from several threads at once; hashing and writing happen outside of the
//! locks that readers take. Methods that touch files block. In a multi-thread tokio runtime they first hand the other
//! tasks of their worker to another thread (see `blocking`), so asynchronous code may call them; long work such as
//! [`Store::verify`] still belongs on the blocking pool.

mod blob;
mod blocking;
mod check;
mod dir;
mod error;
mod gc;
mod heads;
mod import;
mod item;
mod journal;
mod limit;
mod lock;
mod named;
mod objects;
mod open;
mod pins;
mod reader;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

pub use blob::Blob;
pub use dir::Space;
pub use error::{StoreError, WriteError};
pub use gc::{FreedItem, GcReport, KeptItem};
pub use heads::REMOVED;
pub use item::{Item, Root};
pub use objects::MAX_OBJECT;
pub use pins::Pin;
pub use verify::{BlobDamage, VerifyReport};

use crate::content::{BlobIndex, BlobRef, IndexObject};
use crate::id::BlobId;
use blocking::blocking;
use dir::Dir;
use parking_lot::Mutex;

/// Maximum number of blobs in a store: enough for a hundred images, and below the usual limit of 1024 open files.
pub const MAX_BLOBS: usize = 512;

/// What to do when another process has the store open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockMode {
    /// Fail at once with an error that names the process.
    Fail,
    /// Wait this long for the lock, then fail. For an agent that takes over from another.
    Wait(Duration),
}

/// Lists the blobs that an object names; objects that are indexes are never passed.
/// If it fails, no garbage is removed.
pub type References = fn(&[u8]) -> Result<Vec<BlobRef>, Box<dyn std::error::Error + Send + Sync>>;

/// How to open a store.
#[derive(Debug, Clone, Copy)]
pub struct StoreOptions {
    /// Flush files to the device before they get their final name.
    /// Without this a power loss can damage a complete blob, which only [`Store::verify`] finds.
    ///
    /// If this is false and the process waits for the [lock](Self::lock), it continues the work of another process in the
    /// same boot. It then does not hash the chunks of partial blobs again.
    pub durable: bool,
    /// What to do when another process has the store open.
    pub lock: LockMode,
    /// A size limit in bytes for this process, in addition to the store's own limit.
    pub limit: Option<u64>,
    /// Refuse a blob that does not fit on the filesystem, before any of it is written.
    /// Otherwise a blob may be larger than the free space, for a machine that needs only a part of it.
    pub whole: bool,
    /// Lists what an object names. By default it understands signed statements.
    pub references: References,
}

impl Default for StoreOptions {
    fn default() -> Self {
        let references: References = |object| crate::trust::references(object).map_err(Into::into);
        Self { durable: true, lock: LockMode::Fail, limit: None, whole: true, references }
    }
}

/// An open store directory.
/// Clones share it; a writer keeps its lock until the last clone and the last [`Blob`] are dropped.
#[derive(Clone)]
pub struct Store {
    shared: Arc<StoreState>,
}

struct StoreState {
    dir: Arc<Dir>,
    blobs: Mutex<BTreeMap<BlobId, Arc<Blob>>>,
    /// Allows one change at a time, so that `blobs` is never locked during I/O.
    changes: Mutex<()>,
    scratch: AtomicU64,
    references: References,
    /// Items that this process added and no head or pin has named yet. They are not garbage: an image's blobs are added
    /// before its release is signed.
    recent: Mutex<BTreeSet<Item>>,
    /// The limit in the file `limit`.
    limit: Mutex<Option<u64>>,
    /// The limit of this process.
    process_limit: Option<u64>,
}

/// Describes one blob in a listing.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct BlobInfo {
    /// The reference by which releases name it.
    pub reference: BlobRef,
    /// Number of chunks.
    pub chunks: u32,
    /// Number of bytes held.
    pub held_bytes: u64,
    /// Whether all chunks are held and the file has its final name.
    pub complete: bool,
    /// Whether the file is outside of the store, so that only this process has the blob.
    pub lent: bool,
    /// The file.
    pub path: PathBuf,
}

impl Store {
    /// Opens the store in the directory `path` for writing, and creates it if needed. Verifies all partial blobs.
    ///
    /// # Errors
    /// [`StoreError::Locked`] if another process writes to it, [`StoreError::Format`] if another version of the program
    /// created it, [`StoreError::Io`], [`StoreError::Full`].
    pub fn open(path: &Path, options: StoreOptions) -> Result<Self, StoreError> {
        blocking(|| {
            let dir = Arc::new(Dir::open(path, options)?);
            let blobs = open::load_blobs(&dir)?;
            Self::from_parts(dir, blobs, options)
        })
    }

    fn from_parts(
        dir: Arc<Dir>,
        blobs: BTreeMap<BlobId, Arc<Blob>>,
        options: StoreOptions,
    ) -> Result<Self, StoreError> {
        let limit = Mutex::new(limit::read(&dir)?);
        let shared = StoreState {
            dir,
            blobs: Mutex::new(blobs),
            changes: Mutex::new(()),
            scratch: AtomicU64::new(0),
            references: options.references,
            recent: Mutex::default(),
            limit,
            process_limit: options.limit,
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Returns the store's directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.dir().root()
    }

    /// Releases the lock, so that another process can take the store over while this one finishes its transfers. Every
    /// later change through this store fails with [`StoreError::HandedOver`].
    pub fn unlock(&self) {
        self.change(|| {
            let blobs: Vec<_> = self.shared.blobs.lock().values().cloned().collect();
            for blob in blobs {
                blob.hand_over();
            }
            self.dir().unlock();
        });
    }

    /// Returns the index of the blob `reference`, if the store has it.
    #[must_use]
    pub fn index(&self, reference: &BlobRef) -> Option<Arc<BlobIndex>> {
        if let Some(blob) = self.blob(&reference.blob).filter(|blob| blob.reference() == *reference) {
            return Some(blob.index().clone());
        }
        let index = match reference.index_from(&self.object(&reference.index)?).ok()? {
            IndexObject::Index(index) => index,
            IndexObject::IndexBlob(index) => self.blob(&index.blob())?.index_in(reference).ok()?,
        };
        Some(Arc::new(index))
    }

    /// Returns the size of the store's filesystem and its free space.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn space(&self) -> Result<Space, StoreError> {
        self.dir().space()
    }

    /// Returns the blob `id`, complete or partial.
    /// A partial blob counts as being fetched, and is not garbage, for as long as the caller keeps it.
    #[must_use]
    pub fn blob(&self, id: &BlobId) -> Option<Arc<Blob>> {
        self.shared.blobs.lock().get(id).cloned()
    }

    /// Whether the directory has any file of the blob `id`, even if the blob is partial or too damaged to open.
    #[must_use]
    pub fn has_files_of(&self, id: &BlobId) -> bool {
        let dir = self.dir();
        [dir.index(id), dir.blob(id), dir.partial(id)].iter().any(|path| path.exists())
    }

    /// Lists all blobs, sorted by id.
    #[must_use]
    pub fn blobs(&self) -> Vec<BlobInfo> {
        let blobs: Vec<_> = self.shared.blobs.lock().values().cloned().collect();
        blobs.iter().map(|blob| blob.info()).collect()
    }

    /// Starts or resumes the blob that `index` describes.
    /// `index` must come from a trusted source: chunks are verified against it. If the store has the blob under another
    /// index, its file is verified against the new one, which replaces the old.
    ///
    /// # Errors
    /// [`StoreError::Full`] if the missing chunks do not fit on the filesystem, [`StoreError::Limit`] if they exceed
    /// the size limit even without garbage, [`StoreError::IndexConflict`] if a complete blob does not match `index`,
    /// [`StoreError::TooManyBlobs`], [`StoreError::Io`].
    pub fn begin(&self, index: BlobIndex) -> Result<Arc<Blob>, StoreError> {
        self.change(|| {
            self.dir().check_lock()?;
            self.adding(Item::Blob(index.blob()), || self.begin_recent(index))
        })
    }

    fn begin_recent(&self, index: BlobIndex) -> Result<Arc<Blob>, StoreError> {
        match self.blob(&index.blob()) {
            Some(blob) if blob.index().object_id() == index.object_id() => {
                self.dir().check_room(blob.missing_bytes())?;
                Ok(blob)
            }
            Some(blob) if !blob.is_lent() => {
                self.add_index_blob(&index)?;
                let blob = open::replace_index(self.dir(), &blob, index)?;
                self.register(&blob);
                Ok(blob)
            }
            _ => {
                self.check_count()?;
                self.make_room(&index)?;
                self.add_index_blob(&index)?;
                let blob = open::begin(self.dir(), index)?;
                self.register(&blob);
                Ok(blob)
            }
        }
    }

    /// Removes the blob `id` and its index; false if the store does not have it.
    /// A file that is open or mounted somewhere stays readable there; a lent file is not touched.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::HandedOver`], [`StoreError::ReadOnly`].
    pub fn forget(&self, id: &BlobId) -> Result<bool, StoreError> {
        self.change(|| {
            let dir = self.dir();
            dir.check_lock()?;
            let Some(blob) = self.blob(id) else { return Ok(false) };
            let index_blob = blob.index().index_blob().and_then(|id| self.blob(&id));
            for blob in [Some(&blob), index_blob.as_ref()].into_iter().flatten() {
                self.shared.blobs.lock().remove(&blob.id());
                blob.retire();
                dir.remove_blob(&blob.id())?;
                self.shared.recent.lock().remove(&Item::Blob(blob.id()));
            }
            dir.remove(&dir.object(&blob.index().object_id()))?;
            Ok(true)
        })
    }

    fn dir(&self) -> &Arc<Dir> {
        &self.shared.dir
    }

    /// Runs `work` while no other change is made. Every method that changes the store goes through here.
    fn change<T>(&self, work: impl FnOnce() -> T) -> T {
        blocking(|| {
            let _changes = self.shared.changes.lock();
            work()
        })
    }

    fn check_count(&self) -> Result<(), StoreError> {
        if self.shared.blobs.lock().len() < MAX_BLOBS {
            return Ok(());
        }
        Err(StoreError::TooManyBlobs { dir: self.path().into() })
    }

    fn register(&self, blob: &Arc<Blob>) {
        self.shared.blobs.lock().insert(blob.id(), blob.clone());
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Store({})", self.path().display())
    }
}
