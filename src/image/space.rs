//! The temporary files of a build, and errors for full filesystems, which name the directory and the space needed.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::ensure;
use linux::work_dir::WorkDir;
use model::units::human_bytes;
use nix::sys::statvfs::{FsFlags, statvfs};

/// Puts all further temporary files of this process and its tools into one directory, which no killed build leaves behind.
///
/// # Errors
/// If the directory cannot be made.
pub fn gather_temporary_files() -> anyhow::Result<WorkDir> {
    let directory = WorkDir::temporary().map_err(TemporaryError::from)?;
    // apt runs as another user, and without root so does all of `mmdebstrap`.
    let mode = if nix::unistd::geteuid().is_root() { 0o755 } else { 0o1777 };
    std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(mode))
        .map_err(TemporaryError::from)?;
    // This call fails only for a process that has chosen a directory before.
    let _ = tempfile::env::override_temp_dir(directory.path());
    Ok(directory)
}

/// Refuses a temporary directory in which programs cannot run. Packages are installed there.
pub(crate) fn check_programs_run() -> anyhow::Result<()> {
    let directory = std::env::temp_dir();
    let is_noexec =
        statvfs(&directory).is_ok_and(|filesystem| filesystem.flags().contains(FsFlags::ST_NOEXEC));
    ensure!(
        !is_noexec,
        "cannot install packages in `{}`, which is mounted with `noexec`: set TMPDIR to a directory without that option, \
         as in `sudo TMPDIR=/var/tmp bootfabric …`",
        directory.display()
    );
    Ok(())
}

/// Returns the error of writing the file `path`, which needs `bytes`.
pub(crate) fn cannot_write(path: &Path, bytes: u64, source: io::Error) -> anyhow::Error {
    let context = format!("cannot write `{}`{}", path.display(), needed(&source, bytes));
    anyhow::Error::new(source).context(context)
}

/// Formats the space needed if `error` means that a filesystem is full.
fn needed(error: &io::Error, bytes: u64) -> String {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded if bytes > 0 => {
            format!(" ({} are needed there)", human_bytes(bytes))
        }
        _ => String::new(),
    }
}

/// The directory for temporary files cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot write to `{}`{} (set TMPDIR to use another directory)", std::env::temp_dir().display(), needed(source, *bytes))]
pub(crate) struct TemporaryError {
    source: io::Error,
    /// Bytes to be written there; 0 if unknown.
    bytes: u64,
}

impl TemporaryError {
    /// Returns the error for a failure to write `bytes` bytes in total.
    pub(crate) fn of(source: io::Error, bytes: u64) -> Self {
        Self { source, bytes }
    }
}

impl From<io::Error> for TemporaryError {
    fn from(source: io::Error) -> Self {
        Self { source, bytes: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_full_filesystems_name_directory_and_size() {
        let error = TemporaryError::of(io::ErrorKind::StorageFull.into(), 3 << 20).to_string();
        assert!(error.contains(std::env::temp_dir().to_str().unwrap()), "{error}");
        assert!(error.contains(&human_bytes(3 << 20)) && error.contains("TMPDIR"), "{error}");
        let other = TemporaryError::of(io::ErrorKind::PermissionDenied.into(), 3 << 20).to_string();
        assert!(!other.contains("needed"), "{other}");
    }
}
