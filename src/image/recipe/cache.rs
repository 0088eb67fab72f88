//! Keeps the installed systems of recipes, so that the next build need not install the packages again.
//!
//! Each entry is a directory, named by its key, with two tars and a manifest with their hashes. It appears by one
//! rename. Nothing is synced, because every use checks the hashes. Changes happen under a lock on the cache's directory,
//! and a build that has opened an entry keeps its files, even if another command removes the entry.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Seek};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use model::units::human_bytes;
use serde::{Deserialize, Serialize};

/// The most bytes that the cache holds: two systems with GPU libraries, or about fifteen ordinary ones.
pub const MAX_BYTES: u64 = 16 << 30;

/// The free space to leave, as a multiple of the new entry's size. The build must still write the root as a tar and pack it.
const FREE_SIZES: u64 = 2;

const SYSTEM: &str = "system.tar";
const DOWNLOADS: &str = "downloads.tar";
const MANIFEST: &str = "manifest.json";
/// The directory of an entry until it is complete.
const INCOMPLETE: &str = "incomplete";

/// Makes backup programs skip the directory (<https://bford.info/cachedir/>).
const TAG_FILE: &str = "CACHEDIR.TAG";
const TAG: &str = "Signature: 8a477f597d28d172789f06886806bc55\n";

/// A directory with installed systems.
#[derive(Debug, Clone)]
pub struct Cache {
    path: PathBuf,
    max_bytes: u64,
}

/// An installed system in the cache. Field names are an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Entry {
    /// The hash of all that has decided its content.
    pub key: String,
    /// The recipe's suite; empty if the entry is damaged.
    pub suite: String,
    /// The architecture, as Debian names it; empty if the entry is damaged.
    pub arch: String,
    /// The size of its files.
    pub bytes: u64,
    /// When a build has last used it, in seconds since 1970.
    pub used: u64,
    #[serde(skip)]
    request: String,
    /// The time in `used`, exact enough to order entries.
    #[serde(skip)]
    touched: SystemTime,
}

/// Identifies an installed system.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Label {
    /// The hash of all that decides its content.
    pub(super) key: String,
    /// The hash of what the recipe asks for. A system replaces an earlier one of the same request.
    pub(super) request: String,
    pub(super) suite: String,
    pub(super) arch: String,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Manifest {
    label: Label,
    system: String,
    downloads: String,
}

/// The result of installing the packages.
#[derive(Debug)]
pub(super) struct Installed {
    /// The root, a tar.
    pub(super) system: File,
    /// The files of kernel, shim and GRUB: one tar after the other.
    pub(super) downloads: File,
}

impl Installed {
    pub(super) fn open(system: &Path, downloads: &Path) -> io::Result<Self> {
        Ok(Self { system: File::open(system)?, downloads: File::open(downloads)? })
    }

    fn manifest(&self, label: &Label) -> io::Result<Manifest> {
        Ok(Manifest { label: label.clone(), system: hash(&self.system)?, downloads: hash(&self.downloads)? })
    }
}

impl Cache {
    /// Returns the cache in the directory `path`, which the first entry creates.
    #[must_use]
    pub fn at(path: PathBuf) -> Self {
        Self { path, max_bytes: MAX_BYTES }
    }

    /// Lists the entries, the last used first.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn list(&self) -> anyhow::Result<Vec<Entry>> {
        let list = || match self.lock()? {
            Some(_lock) => self.entries(),
            None => Ok(Vec::new()),
        };
        list().with_context(|| self.cannot("read"))
    }

    /// Removes all entries, and returns them. Running builds continue.
    ///
    /// # Errors
    /// If an entry cannot be removed.
    pub fn clear(&self) -> anyhow::Result<Vec<Entry>> {
        let clear = || {
            let Some(_lock) = self.lock()? else { return Ok(Vec::new()) };
            let entries = self.entries()?;
            entries.iter().try_for_each(|entry| self.remove(&entry.key))?;
            io::Result::Ok(entries)
        };
        clear().with_context(|| self.cannot("empty"))
    }

    /// Returns the checked system with this `label`, if the cache has it. A damaged one is removed, and is an error.
    pub(super) fn get(&self, label: &Label) -> anyhow::Result<Option<Installed>> {
        let Some(_lock) = self.lock().with_context(|| self.cannot("read"))? else { return Ok(None) };
        self.check_owner().with_context(|| self.cannot("use"))?;
        let directory = self.path.join(&label.key);
        if !directory.exists() {
            return Ok(None);
        }
        match open_checked(&directory, label) {
            Ok(installed) => {
                // A cache that is read-only is still of use.
                let _ = touch(&directory);
                Ok(Some(installed))
            }
            Err(error) => {
                let _ = self.remove(&label.key);
                let path = directory.display();
                Err(error.context(format!(
                    "the cached system `{path}` is damaged, so the build installs it again"
                )))
            }
        }
    }

    /// Moves the files `system` and `downloads` into the cache, and removes other entries to make room.
    pub(super) fn put(&self, label: &Label, system: &Path, downloads: &Path) -> anyhow::Result<()> {
        let put = || {
            let bytes = fs::metadata(system)?.len() + fs::metadata(downloads)?.len();
            ensure!(bytes <= self.max_bytes, "it holds at most {}", human_bytes(self.max_bytes));
            let manifest = Installed::open(system, downloads)?.manifest(label)?;
            DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
            let _lock = self.lock()?;
            self.check_owner()?;
            fs::set_permissions(&self.path, Permissions::from_mode(0o700))?;
            self.make_room(label, bytes)?;
            let added = self.add(&manifest, system, downloads);
            if added.is_err() {
                let _ = self.remove(INCOMPLETE);
            }
            added
        };
        put().with_context(|| self.cannot("keep the installed system in"))
    }

    /// Removes what the new entry replaces and what is of no use, and then the least recently used entries.
    fn make_room(&self, label: &Label, bytes: u64) -> anyhow::Result<()> {
        let mut kept = Vec::new();
        for entry in self.entries()? {
            let is_useless = entry.request.is_empty() || entry.key == INCOMPLETE;
            if is_useless || entry.key == label.key || entry.request == label.request {
                self.remove(&entry.key)?;
            } else {
                kept.push(entry);
            }
        }
        let filesystem = nix::sys::statvfs::statvfs(&self.path)?;
        let free = filesystem.blocks_available().saturating_mul(filesystem.fragment_size());
        let mut held: u64 = kept.iter().map(|entry| entry.bytes).sum();
        let spare = free.saturating_add(held).checked_sub(FREE_SIZES * bytes);
        let allowed = spare.unwrap_or(0).min(self.max_bytes - bytes);
        while held > allowed
            && let Some(oldest) = kept.pop()
        {
            self.remove(&oldest.key)?;
            held -= oldest.bytes;
        }
        ensure!(spare.is_some(), "its filesystem has less than {} free", human_bytes(FREE_SIZES * bytes));
        Ok(())
    }

    fn add(&self, manifest: &Manifest, system: &Path, downloads: &Path) -> anyhow::Result<()> {
        fs::write(self.path.join(TAG_FILE), TAG)?;
        let directory = self.path.join(INCOMPLETE);
        DirBuilder::new().mode(0o700).create(&directory)?;
        move_file(system, &directory.join(SYSTEM))?;
        move_file(downloads, &directory.join(DOWNLOADS))?;
        fs::write(directory.join(MANIFEST), serde_json::to_vec(manifest)?)?;
        touch(&directory)?;
        Ok(fs::rename(directory, self.path.join(&manifest.label.key))?)
    }

    /// Locks the directory until the result is dropped. Returns `None` if there is no directory.
    fn lock(&self) -> io::Result<Option<File>> {
        match File::open(&self.path) {
            Ok(directory) => directory.lock().map(|()| Some(directory)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Refuses the cache of another user, because a build runs the programs of its entries.
    fn check_owner(&self) -> anyhow::Result<()> {
        let owner = fs::metadata(&self.path)?.uid();
        ensure!(
            owner == nix::unistd::geteuid().as_raw(),
            "it belongs to user {owner}: build as that user, or remove it"
        );
        Ok(())
    }

    /// Lists the entries, the last used first, with damaged and incomplete ones. The caller holds the lock.
    fn entries(&self) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for item in fs::read_dir(&self.path)? {
            let item = item?;
            let key = item.file_name().to_string_lossy().into_owned();
            // The directory may be a filesystem of its own, with `lost+found`.
            if key != INCOMPLETE && blake3::Hash::from_hex(&key).is_err() {
                continue;
            }
            let label = read_manifest(&item.path()).map_or_default(|manifest| manifest.label);
            let size = |name| fs::metadata(item.path().join(name)).map_or(0, |file| file.len());
            let touched = item.metadata()?.modified()?;
            entries.push(Entry {
                key,
                suite: label.suite,
                arch: label.arch,
                bytes: size(SYSTEM) + size(DOWNLOADS),
                used: touched.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
                request: label.request,
                touched,
            });
        }
        entries.sort_by_key(|entry| std::cmp::Reverse(entry.touched));
        Ok(entries)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.path.join(name);
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
    }

    fn cannot(&self, action: &str) -> String {
        format!("cannot {action} the cache `{}`", self.path.display())
    }
}

fn open_checked(directory: &Path, label: &Label) -> anyhow::Result<Installed> {
    let manifest = read_manifest(directory)?;
    let installed = Installed::open(&directory.join(SYSTEM), &directory.join(DOWNLOADS))?;
    ensure!(installed.manifest(label)? == manifest, "its files do not match their hashes");
    Ok(installed)
}

fn read_manifest(directory: &Path) -> anyhow::Result<Manifest> {
    let file = File::open(directory.join(MANIFEST))?;
    Ok(serde_json::from_reader(io::BufReader::new(file))?)
}

/// Hashes all of `file`, and rewinds it.
fn hash(mut file: &File) -> io::Result<String> {
    let hash = blake3::Hasher::new().update_reader(file)?.finalize();
    file.rewind()?;
    Ok(hash.to_string())
}

/// Marks an entry as used now.
fn touch(directory: &Path) -> io::Result<()> {
    File::open(directory)?.set_modified(SystemTime::now())
}

/// Moves a file, or copies it to another filesystem.
fn move_file(from: &Path, to: &Path) -> io::Result<()> {
    fs::set_permissions(from, Permissions::from_mode(0o600))?;
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => fs::copy(from, to).map(drop),
        moved => moved,
    }
}

#[cfg(test)]
#[path = "cache_tests.rs"]
mod tests;
