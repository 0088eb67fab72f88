//! `/run/netlab`: files that must survive a crash of the lab's process, but not a reboot.
//!
//! Contains manifests (`ID.json`), directories with short paths for sockets (`ID/`), and a lock for all labs of this
//! machine.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use crate::{Error, Result};

/// The directory of all labs of this machine.
pub(crate) const DIRECTORY: &str = "/run/netlab";

/// Takes the lock that all labs share, which is held until the file is closed. Its holders run short commands only.
pub(crate) fn lock() -> Result<File> {
    let path = directory()?.join("lock");
    let file = File::create(&path).map_err(Error::file("create", &path))?;
    file.lock().map_err(Error::file("lock", &path))?;
    Ok(file)
}

/// Returns the directory and makes it if needed.
pub(crate) fn directory() -> Result<&'static Path> {
    let path = Path::new(DIRECTORY);
    fs::create_dir_all(path).map_err(Error::file("create", path))?;
    Ok(path)
}

/// Replaces a file atomically.
pub(crate) fn write_whole(path: &Path, content: &[u8]) -> Result<()> {
    let mut new = PathBuf::from(path).into_os_string();
    new.push(".new");
    fs::write(&new, content).map_err(Error::file("write", &new))?;
    fs::rename(&new, path).map_err(Error::file("rename", path))
}
