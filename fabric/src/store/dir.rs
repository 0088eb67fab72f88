//! The store directory: its lock, its paths, and how files in it are written.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;
use parking_lot::Mutex;
use tempfile::NamedTempFile;
use tokio::sync::watch;

use super::LockMode;
use super::StoreOptions;
use super::error::StoreError;
use super::lock::DirLock;
use crate::id::{BlobId, ObjectId};

const FORMAT: &str = "bootfabric store 1";

/// Longest format file that is shown in an error (bytes).
const MAX_FORMAT: u64 = 80;

/// Mode of the store directory: images contain password hashes and keys, so only the store's owner may read it.
const MODE: u32 = 0o700;

/// The size and the free space of a filesystem (bytes).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Total size.
    pub total: u64,
    /// Free for this process.
    pub available: u64,
}

/// An open store directory, locked unless it is only read.
pub(super) struct Dir {
    root: PathBuf,
    durable: bool,
    /// Whether a blob that does not fit as a whole is refused before any of it is written.
    whole: bool,
    reader: bool,
    /// Whether the chunks that a partial blob's journal lists need no new hashing: see [`StoreOptions::durable`].
    pub(super) trusts_journals: bool,
    /// The user and the group of the directory, if root writes to the store of another user.
    other_owner: Option<(u32, u32)>,
    /// `None` for a reader, and after the store was handed over to another process.
    lock: Mutex<Option<DirLock>>,
    /// Notifies when a blob has dropped damaged chunks.
    pub(super) damage: watch::Sender<()>,
}

impl Dir {
    /// Opens the directory for writing: creates what is missing, locks it, checks the format and empties `tmp`.
    pub(super) fn open(root: &Path, options: StoreOptions) -> Result<Self, StoreError> {
        let create = DirBuilder::new().recursive(true).mode(MODE).create(root);
        create.map_err(|source| StoreError::Io { action: "create", path: root.into(), source })?;
        if let Err(error) = make_private(root) {
            // A filesystem without modes, or the store of another user.
            tracing::warn!(path = %root.display(), %error, "other users may read this store: `chmod 700` it");
        }
        let lock = DirLock::take(root, options.lock)?;
        let dir = Self {
            root: root.to_path_buf(),
            durable: options.durable,
            whole: options.whole,
            reader: false,
            trusts_journals: !options.durable && matches!(options.lock, LockMode::Wait(_)),
            other_owner: other_owner(root),
            lock: Mutex::new(Some(lock)),
            damage: watch::Sender::new(()),
        };
        let is_new = !dir.check_format()?;
        // An empty `tmp` stays, because on a full disk it could not be created again.
        if !is_empty_directory(&dir.tmp()) {
            dir.if_exists("empty", &dir.tmp(), fs::remove_dir_all(dir.tmp()))?;
        }
        for name in ["blobs", "partial", "indexes", "objects", "heads", "pins", "tmp"] {
            let path = dir.root.join(name);
            fs::create_dir_all(&path).map_err(|error| dir.error("create", &path, error))?;
            dir.give_to_owner(&path);
        }
        dir.give_to_owner(&root.join("lock"));
        if is_new {
            dir.write_whole(&Self::format_file(root), format!("{FORMAT}\n").as_bytes())?;
        }
        Ok(dir)
    }

    /// Opens the directory for reading: takes no lock and changes nothing.
    pub(super) fn open_reader(root: &Path) -> Result<Self, StoreError> {
        let dir = Self {
            root: root.to_path_buf(),
            durable: false,
            whole: true,
            reader: true,
            trusts_journals: false,
            other_owner: None,
            lock: Mutex::new(None),
            damage: watch::Sender::new(()),
        };
        if dir.check_format()? { Ok(dir) } else { Err(StoreError::NoStore { dir: root.to_path_buf() }) }
    }

    pub(super) fn is_reader(&self) -> bool {
        self.reader
    }

    /// Releases the lock; every later change fails.
    pub(super) fn unlock(&self) {
        *self.lock.lock() = None;
    }

    /// Fails unless this process may change the directory.
    pub(super) fn check_lock(&self) -> Result<(), StoreError> {
        if self.reader {
            return Err(StoreError::ReadOnly { dir: self.root.clone() });
        }
        if self.lock.lock().is_some() {
            Ok(())
        } else {
            Err(StoreError::HandedOver { dir: self.root.clone() })
        }
    }

    pub(super) fn format_file(root: &Path) -> PathBuf {
        root.join("format")
    }

    /// Checks the format; false if there is none yet, as in an empty directory.
    fn check_format(&self) -> Result<bool, StoreError> {
        let path = Self::format_file(&self.root);
        let read = File::open(&path).and_then(|file| io::read_to_string(file.take(MAX_FORMAT)));
        match read {
            Ok(found) if found.trim_end() == FORMAT => Ok(true),
            Ok(found) => Err(StoreError::Format {
                dir: self.root.clone(),
                found: found.trim_end().escape_default().to_string(),
                known: FORMAT,
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(self.error("read", &path, error)),
        }
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    pub(super) fn blobs(&self) -> PathBuf {
        self.root.join("blobs")
    }

    pub(super) fn blob(&self, id: &BlobId) -> PathBuf {
        self.blobs().join(id.to_string())
    }

    /// Returns [`Self::partial`] and [`Self::blob`] of the store in `root`.
    pub(super) fn blob_files(root: &Path, id: &BlobId) -> [PathBuf; 2] {
        [root.join(format!("partial/{id}.data")), root.join(format!("blobs/{id}"))]
    }

    pub(super) fn partials(&self) -> PathBuf {
        self.root.join("partial")
    }

    pub(super) fn partial(&self, id: &BlobId) -> PathBuf {
        self.partials().join(format!("{id}.data"))
    }

    pub(super) fn journal(&self, id: &BlobId) -> PathBuf {
        self.partials().join(format!("{id}.have"))
    }

    pub(super) fn indexes(&self) -> PathBuf {
        self.root.join("indexes")
    }

    pub(super) fn index(&self, id: &BlobId) -> PathBuf {
        self.indexes().join(id.to_string())
    }

    pub(super) fn objects(&self) -> PathBuf {
        self.root.join("objects")
    }

    pub(super) fn object(&self, id: &ObjectId) -> PathBuf {
        self.objects().join(id.to_string())
    }

    pub(super) fn heads(&self) -> PathBuf {
        self.root.join("heads")
    }

    pub(super) fn signed_heads(&self) -> PathBuf {
        self.root.join("signed-heads")
    }

    pub(super) fn pins(&self) -> PathBuf {
        self.root.join("pins")
    }

    pub(super) fn limit(&self) -> PathBuf {
        self.root.join("limit")
    }

    pub(super) fn tmp(&self) -> PathBuf {
        self.root.join("tmp")
    }

    /// Reads and parses a small text file; `None` if it does not exist.
    pub(super) fn read_text<T>(
        &self,
        path: &Path,
        max_len: u64,
        remedy: &'static str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, StoreError> {
        match File::open(path).and_then(|file| io::read_to_string(file.take(max_len))) {
            Ok(text) => parse(&text).map(Some).ok_or(StoreError::Damaged { path: path.into(), remedy }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Err(StoreError::Damaged { path: path.into(), remedy })
            }
            Err(error) => Err(self.error("read", path, error)),
        }
    }

    /// Creates a file in `tmp`, which is removed unless it is renamed.
    pub(super) fn temporary_file(&self) -> Result<NamedTempFile, StoreError> {
        self.check_lock()?;
        NamedTempFile::new_in(self.tmp()).map_err(|error| self.error("create a file in", &self.tmp(), error))
    }

    /// Replaces a file; readers and crashes see the old file or the new one.
    ///
    /// A file that has this content already stays. So a node that repeats its writes at its start needs no free space.
    pub(super) fn write_whole(&self, path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
        self.check_lock()?;
        if let Some(file) = with_content(path, bytes) {
            // The process that wrote it may have ended before it flushed.
            let flushed = self.sync(&file).and_then(|()| self.sync_parent(path));
            return flushed.map_err(|error| self.error("flush", path, error));
        }
        let mut file = self.temporary_file()?;
        let written = file.write_all(bytes).and_then(|()| self.sync(file.as_file()));
        written.map_err(|error| self.error_for("write", path, error, bytes.len() as u64))?;
        self.rename(file.path(), path)
    }

    /// Replaces the file by a copy if it has other hard links: another store may use it, too, because a copy of a fabric
    /// links to the same blobs. Returns whether it was replaced.
    pub(super) fn separate(&self, path: &Path) -> Result<bool, StoreError> {
        if !fs::metadata(path).is_ok_and(|metadata| metadata.is_file() && metadata.nlink() > 1) {
            return Ok(false);
        }
        let mut file = self.temporary_file()?;
        let copied = File::open(path).and_then(|mut shared| io::copy(&mut shared, file.as_file_mut()));
        let copied = copied.and_then(|_| self.sync(file.as_file()));
        copied.map_err(|error| self.error("copy", path, error))?;
        self.rename(file.path(), path)?;
        Ok(true)
    }

    /// Renames, and flushes the directories if the store is durable.
    pub(super) fn rename(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        self.check_lock()?;
        self.give_to_owner(from);
        let rename = || {
            fs::rename(from, to)?;
            self.sync_parent(to)
        };
        rename().map_err(|error| self.error("rename", from, error))
    }

    /// Gives what root has created to the store's owner, who could not use the store otherwise.
    pub(super) fn give_to_owner(&self, path: &Path) {
        let Some((user, group)) = self.other_owner else { return };
        // A file with another hard link may be outside of the store too.
        if fs::symlink_metadata(path).is_ok_and(|found| found.is_dir() || found.nlink() == 1)
            && let Err(error) = lchown(path, Some(user), Some(group))
        {
            // Some filesystems have no owners. Elsewhere the owner's next command names the remedy.
            tracing::debug!(path = %path.display(), %error, "cannot give a file to the store's owner");
        }
    }

    /// Removes a file if it exists.
    pub(super) fn remove(&self, path: &Path) -> Result<(), StoreError> {
        self.check_lock()?;
        self.if_exists("remove", path, fs::remove_file(path)).map(drop)
    }

    /// Removes a blob's files, the data first: after a crash in between, the next start removes what is left.
    pub(super) fn remove_blob(&self, id: &BlobId) -> Result<(), StoreError> {
        let files = [self.blob(id), self.partial(id), self.journal(id), self.index(id)];
        files.iter().try_for_each(|path| self.remove(path))
    }

    /// Flushes a file to the device if the store is durable.
    pub(super) fn sync(&self, file: &File) -> io::Result<()> {
        if self.durable { file.sync_all() } else { Ok(()) }
    }

    /// Flushes the entries of a directory to the device if the store is durable.
    pub(super) fn sync_directory(&self, path: &Path) -> io::Result<()> {
        if self.durable { File::open(path)?.sync_all() } else { Ok(()) }
    }

    fn sync_parent(&self, path: &Path) -> io::Result<()> {
        path.parent().map_or(Ok(()), |parent| self.sync_directory(parent))
    }

    pub(super) fn space(&self) -> Result<Space, StoreError> {
        let stat = nix::sys::statvfs::statvfs(&self.root)
            .map_err(|errno| self.error("stat", &self.root, errno.into()))?;
        let unit = stat.fragment_size();
        Ok(Space {
            total: stat.blocks().saturating_mul(unit),
            available: stat.blocks_available().saturating_mul(unit),
        })
    }

    /// Fails if `needed` bytes do not fit, unless [`StoreOptions::whole`] is off.
    pub(super) fn check_room(&self, needed: u64) -> Result<(), StoreError> {
        let available = self.space()?.available;
        if needed <= available || !self.whole {
            return Ok(());
        }
        Err(StoreError::Full { dir: self.root.clone(), needed, available })
    }

    /// Converts the result of an operation on `path`; `None` if there is no such file.
    pub(super) fn if_exists<T>(
        &self,
        action: &'static str,
        path: &Path,
        result: io::Result<T>,
    ) -> Result<Option<T>, StoreError> {
        match result {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            result => result.map(Some).map_err(|error| self.error(action, path, error)),
        }
    }

    /// Converts an I/O error at `path`.
    pub(super) fn error(&self, action: &'static str, path: &Path, source: io::Error) -> StoreError {
        self.error_for(action, path, source, 0)
    }

    /// Converts an I/O error at `path`, where `needed` bytes had to be written.
    pub(super) fn error_for(
        &self,
        action: &'static str,
        path: &Path,
        source: io::Error,
        needed: u64,
    ) -> StoreError {
        if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            let available = self.space().map_or(0, |space| space.available);
            return StoreError::Full { dir: self.root.clone(), needed, available };
        }
        StoreError::Io { action, path: path.into(), source: with_remedy(&self.root, source) }
    }
}

/// Opens `path` if it is a regular file that contains exactly `bytes`.
fn with_content(path: &Path, bytes: &[u8]) -> Option<File> {
    let length = bytes.len() as u64;
    fs::symlink_metadata(path).ok().filter(|found| found.is_file() && found.len() == length)?;
    let file = File::open(path).ok()?;
    let mut content = Vec::with_capacity(bytes.len());
    (&file).take(length + 1).read_to_end(&mut content).ok()?;
    (content == bytes).then_some(file)
}

/// Whether `path` is a directory without entries, and not a symbolic link to one.
fn is_empty_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| found.is_dir())
        && fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}

/// Returns the user and the group of `root`, if this process is root and the directory is another user's.
fn other_owner(root: &Path) -> Option<(u32, u32)> {
    let found = fs::metadata(root).ok()?;
    (geteuid().is_root() && found.uid() != 0).then(|| (found.uid(), found.gid()))
}

/// Adds the remedy to an `error` that refuses users access to their own store in `root`.
fn with_remedy(root: &Path, error: io::Error) -> io::Error {
    let user = geteuid();
    let is_own = || !user.is_root() && fs::metadata(root).is_ok_and(|found| found.uid() == user.as_raw());
    if error.kind() != io::ErrorKind::PermissionDenied || !is_own() {
        return error;
    }
    let remedy = format!("sudo chown -R {user} {}", root.display());
    io::Error::new(
        error.kind(),
        format!("{error}. If a command with sudo has left files of root there, run `{remedy}`"),
    )
}

/// Removes access for everybody but the owner; earlier versions left stores readable.
fn make_private(root: &Path) -> io::Result<()> {
    let mode = fs::metadata(root)?.permissions().mode() & 0o777;
    if mode & !MODE == 0 { Ok(()) } else { fs::set_permissions(root, Permissions::from_mode(mode & MODE)) }
}
