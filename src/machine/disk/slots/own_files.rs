//! Finds the files that people have left in the root that an upgrade is about to overwrite.

use std::fs;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};

use super::Unfit;
use super::root::in_own_namespace;

/// The directories for the data of users and services.
const DIRECTORIES: [&str; 2] = ["home", "srv"];

/// The root that stays.
pub(super) enum RetainedRoot<'a> {
    /// The one that this machine runs from.
    Running,
    /// The one on this partition, which is not mounted.
    On(&'a Path),
}

/// Refuses to overwrite the root on the `partition` if it has a file that the `staying` one lacks.
///
/// Files from the image or the configuration are in both roots. `directory` is an empty directory for mount points.
pub(super) fn refuse_loss(
    partition: &Path,
    staying: &RetainedRoot<'_>,
    directory: &Path,
) -> anyhow::Result<()> {
    let lost = in_own_namespace(|| {
        let none = None::<&str>;
        let old = directory.join("old");
        let new = directory.join("new");
        mount(Some("tmpfs"), directory, Some("tmpfs"), MsFlags::empty(), none)?;
        fs::create_dir(&old)?;
        fs::create_dir(&new)?;
        // An old root that cannot be mounted counts as damaged, and may be overwritten.
        if mount(Some(partition), &old, Some("ext4"), MsFlags::MS_RDONLY, none).is_err() {
            return Ok(None);
        }
        match staying {
            // A bind mount that is not recursive leaves out the filesystems that are mounted below `/`.
            RetainedRoot::Running => mount(Some("/"), &new, none, MsFlags::MS_BIND, none)?,
            RetainedRoot::On(other) => {
                mount(Some(*other), &new, Some("ext4"), MsFlags::MS_RDONLY, Some("noload"))?;
            }
        }
        let lost = DIRECTORIES.iter().find_map(|top| first_missing(&old, &new, Path::new(top)));
        nix::mount::umount(&old)?;
        nix::mount::umount(&new)?;
        Ok(lost)
    })?;
    match lost {
        Some(path) => Err(Unfit(format!(
            "only the old root on {} has /{}: mount it, and move or delete such files",
            partition.display(),
            path.display()
        ))
        .into()),
        None => Ok(()),
    }
}

/// Returns a file below `top` that the root `old` has, and `new` lacks. Hidden files are those of programs, and do not count.
fn first_missing(old: &Path, new: &Path, top: &Path) -> Option<PathBuf> {
    let mut left = vec![top.to_owned()];
    while let Some(path) = left.pop() {
        let Ok(metadata) = fs::symlink_metadata(old.join(&path)) else { continue };
        if metadata.is_file() && fs::symlink_metadata(new.join(&path)).is_err() {
            return Some(path);
        }
        if metadata.is_dir() {
            let names =
                fs::read_dir(old.join(&path)).into_iter().flatten().flatten().map(|entry| entry.file_name());
            left.extend(
                names.filter(|name| !name.as_encoded_bytes().starts_with(b".")).map(|name| path.join(name)),
            );
        }
    }
    None
}
