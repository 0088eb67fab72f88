//! Writes whole files so that a crash leaves the old file or the new one, never a part.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tempfile::{Builder, NamedTempFile};

/// Writes `bytes` to the file `path`, replacing any existing file; `mode` is subject to the umask.
///
/// # Errors
/// If the file cannot be written: then the old one is unchanged.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    write_beside(path, bytes, mode)?.persist(path)?;
    sync_parent(path)
}

/// As [`replace`], with the mode 0644 whatever the umask is.
///
/// # Errors
/// If the file cannot be written: then the old one is unchanged.
pub fn replace_readable(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = readable_beside(path, bytes)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    sync_parent(path)
}

/// As [`replace_readable`], for a file that need not outlast a power failure. It does not wait for the disk.
///
/// # Errors
/// If the file cannot be written: then the old one is unchanged.
pub fn replace_readable_unsynced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    readable_beside(path, bytes)?.persist(path)?;
    Ok(())
}

/// Writes `bytes` to the new file `path`; `mode` is subject to the umask.
///
/// # Errors
/// [`io::ErrorKind::AlreadyExists`] if there is such a file, or any other I/O error.
pub fn create(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    write_beside(path, bytes, mode)?.persist_noclobber(path)?;
    sync_parent(path)
}

fn write_beside(path: &Path, bytes: &[u8], mode: u32) -> io::Result<NamedTempFile> {
    let mut file = Builder::new().permissions(Permissions::from_mode(mode)).tempfile_in(parent(path))?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    Ok(file)
}

fn readable_beside(path: &Path, bytes: &[u8]) -> io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in(parent(path))?;
    file.write_all(bytes)?;
    file.as_file().set_permissions(Permissions::from_mode(0o644))?;
    Ok(file)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_is_replaced_or_created_and_nothing_is_left_beside_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        create(&path, b"one", 0o600).unwrap();
        assert_eq!(create(&path, b"two", 0o600).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"one");
        replace(&path, b"three", 0o600).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"three");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
