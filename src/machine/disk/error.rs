//! Errors of an installation.

use std::path::{Path, PathBuf};

/// The states of a disk that callers handle. They find them with [`anyhow::Error::downcast_ref`].
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// No disk has this name.
    #[error("there is no disk {name}; this machine has {present}")]
    Absent {
        /// The name that was looked for.
        name: String,
        /// The disks that the machine has.
        present: String,
    },
    /// The disk holds data that is not ours.
    #[error("{} holds {what}; nothing was written", path.display())]
    NotEmpty {
        /// The disk's device file.
        path: PathBuf,
        /// What is on the disk.
        what: String,
    },
    /// The disk at this path changed since it was checked.
    #[error("another program has changed {} during the installation, which stops here", .0.display())]
    Changed(PathBuf),
}

/// Returns the context of an error in reading `path`.
pub(super) fn cannot_read(path: &Path) -> impl Fn() -> String + Copy {
    move || format!("cannot read {}", path.display())
}

/// Returns the context of an error in writing to `path`.
pub(super) fn cannot_write(path: &Path) -> impl Fn() -> String + Copy {
    move || format!("cannot write to {}", path.display())
}
