//! `/run/netlab`: files that must survive a crash of the lab's process, but not a reboot.
//!
//! Contains manifests (`ID.json`), directories with short paths for sockets (`ID/`), and a lock for all labs of this
//! machine.

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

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
    let write = || {
        let mut file = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o644))
            .tempfile_in(path.parent().unwrap_or(Path::new(".")))?;
        file.write_all(content)?;
        file.persist(path)?;
        Ok(())
    };
    write().map_err(Error::file("write", path))
}
