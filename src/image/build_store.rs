//! A store for the blobs of one build, in a directory of the fabric's store.
//!
//! This lets a build run while a node has the fabric's store open, and its files can be moved there without copying.
//! The directory is removed at the end. If a build is killed, the next one removes it.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use fabric::content::BlobRef;
use fabric::store::{Store, StoreError, StoreOptions};
use linux::work_dir::WorkDir;
use operator::publish::Fabric;

use crate::accounts::Accounts;
use crate::progress::Progress;
use crate::reuse::Versions;
use crate::stored::Stored;

/// Directory of the fabric's store with one directory for each build.
const BUILDS: &str = "builds";

/// The store of a build.
#[derive(Debug)]
pub struct BuildStore {
    /// The new blobs.
    pub(crate) store: Store,
    /// The versions in the fabric's store, whose parts need not be compressed again.
    pub(crate) known: Versions,
    /// The fabric's store, and its directory.
    pub(crate) fabric_store: Store,
    pub(crate) target: PathBuf,
    /// Whether the fabric has Secure Boot.
    pub(crate) secure_boot: bool,
    /// The name and the accounts of the earlier version whose uids and gids a new root must reuse.
    pub ids_from: Option<(String, Accounts)>,
    /// The directory of `store`.
    _directory: WorkDir,
}

impl BuildStore {
    /// Creates an empty store for images of `fabric`.
    ///
    /// # Errors
    /// If the fabric's store cannot be read or written.
    pub fn create(fabric: &Fabric) -> anyhow::Result<Self> {
        let target = fabric.store.path().to_owned();
        let builds = target.join(BUILDS);
        let directory = fs::create_dir_all(&builds).and_then(|()| WorkDir::create(&builds, ""));
        let directory =
            directory.map_err(|source| StoreError::Io { action: "write to", path: builds, source })?;
        // The fabric's store syncs the blobs when it imports them.
        let options = StoreOptions { durable: false, ..StoreOptions::default() };
        Ok(Self {
            store: Store::open(directory.path(), options)?,
            _directory: directory,
            fabric_store: fabric.store.clone(),
            known: Versions::of(fabric)?,
            target,
            secure_boot: model::secure_boot::certificate(&fabric.heads).is_some(),
            ids_from: None,
        })
    }

    /// Makes builds compress everything, and take nothing from earlier versions.
    pub fn reuse_nothing(&mut self) {
        self.known = Versions::default();
    }

    /// Returns the file of a blob, if the fabric's store has all of it.
    pub(crate) fn existing(&self, blob: &BlobRef) -> Option<PathBuf> {
        let store = Store::open_reader(&self.target, StoreOptions::default()).ok()?;
        Stored::find(&store, *blob).map(|stored| stored.path)
    }

    /// Returns the file of a complete blob of this build or of the fabric.
    pub(crate) fn file(&self, blob: &BlobRef) -> Option<PathBuf> {
        self.store.blob(&blob.blob).map(|blob| blob.path()).or_else(|| self.existing(blob))
    }

    /// Moves a file into the store, and reports the bytes that it has hashed.
    pub(crate) fn adopt(&self, path: &Path, progress: &dyn Progress) -> Result<BlobRef, StoreError> {
        let before = std::cell::Cell::new(0);
        self.store.adopt_file(path, &|done| progress.advance(u64::saturating_sub(done, before.replace(done))))
    }

    /// Returns the directory of this build's store.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.store.path()
    }

    /// Creates an empty directory for temporary files.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn directory(&self) -> Result<PathBuf, StoreError> {
        self.store.scratch()
    }

    /// Creates a temporary directory with mode 0700. Use it for a root, which may contain passwords and setuid programs.
    ///
    /// # Errors
    /// If that fails.
    pub fn private_directory(&self) -> anyhow::Result<PathBuf> {
        let directory = self.directory()?;
        fs::set_permissions(&directory, PermissionsExt::from_mode(0o700))?;
        Ok(directory)
    }
}
