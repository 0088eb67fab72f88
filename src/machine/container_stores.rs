//! The directories in memory in which container runtimes store their layers on an overlay root.
//!
//! Runtimes mount overlays themselves, whose writable layer cannot be on an overlay. So their directories are bound to
//! the filesystem that holds the root's own writable layer, and share its limit and its compression.
//!
//! Here a *store* is such a directory, not the node's store of blobs. The configuration writes a mount unit for each one.
//! The first stage then creates the source and the mount point: systemd would give them wrong SELinux labels, if the policy
//! let it create them at all.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};

use anyhow::Context;
use linux::root_dir::{RootDir, real_path};
use model::paths::{CONTAINERS, UPPER};

use crate::RUN_UNITS;

/// The directories with layers: of the drivers `overlay` and `vfs`, and of containerd.
const LAYERS: [&str; 4] = ["diff", "dir", "snapshots", "blobs"];

/// Returns the mount unit of a store. It does nothing unless [`prepare`] has made the store.
pub(crate) fn unit(directory: &str) -> String {
    let directory = directory.replace('%', "%%");
    // Another program, such as ZFS, may have mounted a disk for the runtime.
    let above = Path::new(&directory).ancestors().skip(1).filter(|above| above.parent().is_some());
    let on_root: String =
        above.map(|above| format!("ConditionPathIsMountPoint=!{}\n", above.display())).collect();
    format!(
        "[Unit]\n\
         Description=Containers in memory: {directory}\n\
         ConditionPathIsMountPoint={UPPER}\n\
         ConditionPathIsDirectory={CONTAINERS}{directory}\n\
         {on_root}\
         \n\
         [Mount]\n\
         What={CONTAINERS}{directory}\n\
         Where={directory}\n\
         Options=bind\n\
         Type=none\n"
    )
}

/// Whether a file, whose path is relative to a store, belongs to a container or its image.
pub(crate) fn is_in_layer(file: &Path) -> bool {
    file.iter().any(|name| LAYERS.iter().any(|layers| name == *layers))
}

/// Whether the directory `store` of `root` has layers. They are too large to copy into memory.
pub(crate) fn has_layers(root: &RootDir, store: &str) -> bool {
    let Ok(store) = root.foreign(store) else { return false };
    let mut open = vec![PathBuf::from(".")];
    while let Some(path) = open.pop() {
        match store.names(&path) {
            Ok(names) => open.extend(names.iter().map(|name| path.join(name))),
            // The path is not a directory.
            Err(_) if is_in_layer(&path) => return true,
            Err(_) => {}
        }
    }
    false
}

/// Makes the stores that have a unit, for the overlay at `root`. `top` is the directory that contains `run`.
/// Returns the errors of those that will not be mounted. Safe to repeat.
#[must_use]
pub fn prepare(root: &Path, top: &Path) -> Vec<anyhow::Error> {
    let below_top = |path: &str| top.join(path.trim_start_matches('/'));
    let mut errors = Vec::new();
    for entry in fs::read_dir(below_top(RUN_UNITS)).into_iter().flatten().flatten() {
        let text = fs::read_to_string(entry.path()).unwrap_or_default().replace("%%", "%");
        if let Some(directory) =
            text.lines().find_map(|line| line.strip_prefix("What=")?.strip_prefix(CONTAINERS))
        {
            let made = make(root, directory, &below_top(&format!("{CONTAINERS}{directory}")));
            errors.extend(made.with_context(|| format!("cannot copy {directory} for containers")).err());
        }
    }
    errors
}

/// Makes `store` as a copy of `directory` in `root`, so that its mount hides nothing. A failure leaves no store.
fn make(root: &Path, directory: &str, store: &Path) -> io::Result<()> {
    if store.exists() {
        return Ok(());
    }
    RootDir::open(root)?.create_dir_all(directory)?;
    let copied = copy(&real_path(root, directory)?, store);
    if copied.is_err() && store.exists() {
        fs::remove_dir_all(store)?;
    }
    copied
}

/// Copies a tree with its owners and modes. Runtimes make their devices and pipes again.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(from)?;
    if found.is_dir() {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy(&from.join(&name), &to.join(&name))?;
        }
    } else if found.is_file() {
        fs::copy(from, to)?;
    } else if found.is_symlink() {
        symlink(fs::read_link(from)?, to)?;
    } else {
        return Ok(());
    }
    lchown(to, Some(found.uid()), Some(found.gid()))?;
    if found.is_symlink() { Ok(()) } else { fs::set_permissions(to, found.permissions()) }
}
