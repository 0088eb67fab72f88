//! A store for the blobs of one build, in a directory of the fabric's store.
//!
//! This lets a build run while a node has the fabric's store open, and its files can be moved there without copying.
//! The directory is removed at the end. If a build is killed, the next one removes it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use fabric::content::BlobRef;
use fabric::store::{Store, StoreError, StoreOptions};
use operator::publish::Fabric;

use crate::accounts::Accounts;
use crate::progress::Progress;
use crate::reuse::Versions;
use crate::stored::Stored;

/// Directory of the fabric's store with one directory for each build.
const BUILDS: &str = "builds";
/// The file that a store locks while it is open.
const LOCK: &str = "lock";

/// The store of a build.
#[derive(Debug)]
pub struct BuildStore {
    /// The new blobs.
    pub(crate) store: Store,
    /// The versions in the fabric's store, whose parts need not be compressed again.
    pub(crate) known: Versions,
    /// The fabric's store.
    pub(crate) target: PathBuf,
    /// Whether the fabric has Secure Boot.
    pub(crate) secure_boot: bool,
    /// The version whose users and groups a new root takes its ids from, and those accounts.
    pub ids_from: Option<(String, Accounts)>,
}

impl BuildStore {
    /// Creates an empty store for images of `fabric`.
    ///
    /// # Errors
    /// If the fabric's store cannot be read or written.
    pub fn create(fabric: &Fabric) -> anyhow::Result<Self> {
        let target = fabric.store.path().to_owned();
        let store = create(&target.join(BUILDS))?;
        Ok(Self {
            store,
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

    /// Returns its directory.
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
}

impl Drop for BuildStore {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(self.path()) {
            tracing::warn!(%error, path = %self.path().display(), "cannot remove the files of the build");
        }
    }
}

fn create(builds: &Path) -> Result<Store, StoreError> {
    let io = |action, source| StoreError::Io { action, path: builds.to_owned(), source };
    fs::create_dir_all(builds).map_err(|error| io("create", error))?;
    // Held until the new store is locked, so that no other build takes it for an abandoned one.
    let lock = File::open(builds).and_then(|directory| directory.lock().map(|()| directory));
    let _lock = lock.map_err(|error| io("lock", error))?;
    remove_abandoned(builds).map_err(|error| io("clean up", error))?;
    let directory = tempfile::tempdir_in(builds).map_err(|error| io("write to", error))?;
    // The fabric's store syncs the blobs when it imports them.
    let options = StoreOptions { durable: false, ..StoreOptions::default() };
    let store = Store::open(directory.path(), options)?;
    let _ = directory.keep();
    Ok(store)
}

/// Removes the stores that no process has open.
fn remove_abandoned(builds: &Path) -> io::Result<()> {
    for entry in fs::read_dir(builds)? {
        let path = entry?.path();
        if File::open(path.join(LOCK)).is_ok_and(|lock| lock.try_lock().is_err()) {
            continue;
        }
        fs::remove_dir_all(&path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_run_at_once_and_a_killed_one_is_cleaned_up() {
        let dir = tempfile::tempdir().unwrap();
        let names = || fs::read_dir(dir.path()).unwrap().count();
        let one = create(dir.path()).unwrap();
        let two = create(dir.path()).unwrap();
        assert_eq!(names(), 2);
        drop(one);
        fs::create_dir(dir.path().join("killed-before-it-had-a-lock")).unwrap();
        let _three = create(dir.path()).unwrap();
        assert_eq!(names(), 2);
        assert!(two.path().exists());
    }
}
