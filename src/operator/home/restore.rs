//! Restores a fabric's directory completely or not at all.
//!
//! Keys and store are put together in the subdirectory `.bootfabric-restoring`, and moved into place at the end.
//! Existing keys and a store with any content are never replaced.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use fabric::store::{Store, StoreOptions};
use fabric::trust::{KeyDir, TrustRoot};
use fabric::whole_file;

use super::Home;
use super::copies::KnownCopy;
use super::peers::KnownPeers;
use crate::publish::Fabric;

/// The subdirectory for unfinished work.
const STAGING: &str = ".bootfabric-restoring";
/// Longest file among the keys (bytes). Keys have a few hundred; operators may keep notes beside them.
const MAX_KEY_FILE: u64 = 1 << 20;

/// The names of the two private keys.
pub(super) const OPERATOR_KEY: &str = "operator.key";
pub(super) const ROOT_KEY: &str = "root.key";

/// The files of a directory of keys, by name.
pub(crate) type KeyFiles = BTreeMap<String, Vec<u8>>;

/// Reads the files in the directory of keys `path`, through symbolic links.
pub fn read_key_files(path: &Path) -> anyhow::Result<KeyFiles> {
    let mut files = KeyFiles::new();
    for entry in fs::read_dir(path).with_context(|| format!("cannot read {}", path.display()))? {
        let entry = entry?;
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        if fs::metadata(&path).is_ok_and(|file| file.is_file() && file.len() <= MAX_KEY_FILE) {
            files.insert(name, fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?);
        } else {
            tracing::warn!("leaving out {}: it is not a key file", path.display());
        }
    }
    Ok(files)
}

/// A restore in progress. Dropping it removes what it has written.
pub struct Restore {
    home: Home,
    staged: Home,
    store: Store,
    /// The fabric's directory, if the restore created it.
    created: Option<PathBuf>,
    pub(super) copies: Vec<KnownCopy>,
}

impl Restore {
    /// Begins to restore `home`.
    ///
    /// # Errors
    /// If it holds a fabric, or another restore is running there.
    pub fn begin(home: &Home) -> anyhow::Result<Self> {
        refuse_fabric(home)?;
        let created = (!home.path().exists()).then(|| home.path().to_owned());
        let staged = Home(home.path().join(STAGING));
        let open = || Store::open(&staged.store_path(), StoreOptions::default());
        if staged.path().exists() {
            // An interrupted restore left it. A running one holds the lock.
            let _lock = open()?;
            fs::remove_dir_all(staged.path())?;
        }
        fs::create_dir_all(home.path()).with_context(|| format!("cannot make {}", home.path().display()))?;
        private_directory(staged.path())?;
        let store = open()?;
        Ok(Self { home: home.clone(), staged, store, created, copies: Vec::new() })
    }

    /// Returns the new store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the keys that the directory will have.
    pub fn keys(&self) -> KeyDir {
        if self.home.has_keys() { self.home.keys() } else { self.staged.keys() }
    }

    /// Adds the keys of the fabric `trust_root`, unless the directory has keys of that fabric already.
    ///
    /// # Errors
    /// If it has other keys.
    pub fn add_keys(&self, trust_root: TrustRoot, files: &KeyFiles) -> anyhow::Result<()> {
        let own = self.home.keys();
        if self.home.has_keys() {
            let path = own.path().display();
            let ours =
                own.trust_root().with_context(|| format!("{path} has keys, which stay as they are"))?;
            ensure!(
                ours == trust_root,
                "{path} has the keys of another fabric ({}, not {}): name a new directory with --fabric",
                ours.fingerprint(),
                trust_root.fingerprint()
            );
            if files.contains_key(OPERATOR_KEY) {
                let remedy = || {
                    format!(
                        "{path} has no key that can sign, and stays as it is: name a new directory with --fabric"
                    )
                };
                own.operator().with_context(remedy)?;
            }
            return Ok(());
        }
        let keys = self.staged.keys();
        private_directory(keys.path())?;
        for (name, content) in files {
            ensure!(
                Path::new(name).file_name() == Some(name.as_ref()),
                "{name:?} is not the name of a key file"
            );
            whole_file::create(&keys.path().join(name), content, 0o600)?;
        }
        Ok(())
    }

    /// Moves keys and store into place, and returns the fabric.
    ///
    /// # Errors
    /// If the new store has no valid settings, or the directory has got a fabric meanwhile.
    pub fn finish(self, trust_root: TrustRoot) -> anyhow::Result<Fabric> {
        Fabric::of(self.store.clone(), trust_root)?.settings()?;
        let home = &self.home;
        let store = self.home.store_path();
        refuse_fabric(home)?;
        let rename = |from: &Path, to: &Path| {
            fs::rename(from, to)
                .with_context(|| format!("cannot move {} to {}", from.display(), to.display()))
        };
        // `up` leaves an empty store when it finds no peer.
        if Store::exists(&store) {
            let _lock = Store::open(&store, StoreOptions::default()).context("stop the node first")?;
            rename(&store, &self.staged.path().join("empty"))?;
        }
        if !KnownPeers::exist_in(self.store.path()) {
            KnownPeers::default().write(self.store.path())?;
        }
        // With the keys first, a restore that is interrupted here can be repeated.
        if self.staged.has_keys() {
            rename(self.staged.keys().path(), home.keys().path())?;
        }
        if !self.copies.is_empty() {
            home.write_copies(&self.copies)?;
        }
        rename(&self.staged.store_path(), &store)?;
        File::open(home.path())?.sync_all()?;
        Fabric::of(Store::open_reader(&store, StoreOptions::default())?, trust_root)
    }
}

impl Drop for Restore {
    fn drop(&mut self) {
        // The next restore removes what is left.
        let _ = fs::remove_dir_all(self.staged.path());
        // Removing the directory fails unless it is empty.
        if let Some(directory) = &self.created {
            let _ = fs::remove_dir(directory);
        }
    }
}

fn refuse_fabric(home: &Home) -> anyhow::Result<()> {
    ensure!(
        !home.has_content()?,
        "{} already holds a fabric, and nothing was changed: name a new directory with --fabric",
        home.path().display()
    );
    Ok(())
}

fn private_directory(path: &Path) -> anyhow::Result<()> {
    DirBuilder::new().mode(0o700).create(path).with_context(|| format!("cannot make {}", path.display()))
}
