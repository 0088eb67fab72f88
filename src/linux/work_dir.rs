//! A directory for the files of one command. If the command is killed, the next one removes the directory.
//!
//! A command locks its directory, so an unlocked one is abandoned. Mount nothing in it, except in a private namespace.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The prefix of these directories among the temporary files.
const TEMPORARY: &str = "bootfabric-work-";
/// The file that marks a directory which must stay.
const KEEP: &str = "keep";

/// A locked directory. It is removed on drop, unless it is [kept](Self::keep).
#[derive(Debug)]
pub struct WorkDir {
    path: PathBuf,
    _lock: File,
}

impl WorkDir {
    /// Creates a directory among the temporary files.
    pub fn temporary() -> io::Result<Self> {
        Self::create(&std::env::temp_dir(), TEMPORARY)
    }

    /// Creates a directory in `parent`, and removes this user's abandoned ones with the same `prefix`.
    pub fn create(parent: &Path, prefix: &str) -> io::Result<Self> {
        // Called for its side effect: it removes the abandoned directories.
        drop(Self::kept(parent, prefix));
        loop {
            let path = tempfile::Builder::new().prefix(prefix).tempdir_in(parent)?.keep();
            match Self::open(&path) {
                // Another command found the new directory before it was locked, and treats it as abandoned. Try again.
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::WouldBlock) => {
                }
                opened => return opened,
            }
        }
    }

    /// Locks a directory of this user.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if another command uses it.
    pub fn open(path: &Path) -> io::Result<Self> {
        let found = fs::symlink_metadata(path)?;
        if !found.is_dir() || found.uid() != nix::unistd::geteuid().as_raw() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let lock = File::open(path)?;
        lock.try_lock()?;
        if lock.metadata()?.ino() != fs::symlink_metadata(path)?.ino() {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(Self { path: path.to_owned(), _lock: lock })
    }

    /// Returns the kept directories with `prefix` that no command uses. Removes the abandoned ones.
    pub fn kept(parent: &Path, prefix: &str) -> Vec<Self> {
        let mut kept = Vec::new();
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            if entry.file_name().as_encoded_bytes().starts_with(prefix.as_bytes()) {
                kept.extend(Self::open(&entry.path()).ok().filter(Self::is_kept));
            }
        }
        kept
    }

    /// Returns its path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Lets the directory stay, however this command ends.
    pub fn keep(&self) -> io::Result<()> {
        File::create(self.path.join(KEEP)).map(drop)
    }

    /// Undoes [`Self::keep`], so that the directory is removed when this command ends.
    pub fn discard(&self) -> io::Result<()> {
        if self.is_kept() { fs::remove_file(self.path.join(KEEP)) } else { Ok(()) }
    }

    /// Whether the directory stays after this command ends.
    pub fn is_kept(&self) -> bool {
        self.path.join(KEEP).exists()
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        if !self.is_kept() {
            // The next command tries again.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_abandoned_directory_is_removed() {
        let parent = tempfile::tempdir().unwrap();
        let create = || WorkDir::create(parent.path(), "work-").unwrap();
        let running = create();
        let kept = create();
        kept.keep().unwrap();
        let kept_path = kept.path().to_owned();
        drop(kept);
        for name in ["work-killed/inner", "other/inner"] {
            fs::create_dir_all(parent.path().join(name)).unwrap();
        }
        std::os::unix::fs::symlink("other", parent.path().join("work-link")).unwrap();

        drop(create());
        assert!(running.path().exists() && kept_path.exists());
        assert!(parent.path().join("work-link/inner").exists());
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 4);
    }
}
