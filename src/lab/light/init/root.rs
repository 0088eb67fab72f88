//! Mounts the root that a light machine has downloaded.
//!
//! Only the real root user may mount a squashfs. So the first machine that has downloaded an image's root unpacks it into
//! a shared directory, and each machine mounts its own overlay on that.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;

use anyhow::Context;
use linux::root_dir::RootDir;
use linux::squashfs::Tree;
use linux::squashfs::unpack::unpack;
use model::paths::{PROGRAM, STORE};
use nix::mount::{MntFlags, MsFlags, umount2};

use super::mounts::{ROOTS, SYSROOT, mount_new};

/// Mounts the root in the store's `blob` at [`SYSROOT`].
pub(super) fn mount(blob: &str) -> anyhow::Result<()> {
    let lower = unpacked(blob).context("cannot unpack the root")?;
    fs::create_dir("/upper")?;
    fs::create_dir("/work")?;
    let options = format!("lowerdir={},upperdir=/upper,workdir=/work,userxattr", lower.display());
    mount_new("overlay", Path::new(SYSROOT), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, &options)
        .context("light machines need Linux 5.11 or later, with overlayfs")?;
    umount2(ROOTS, MntFlags::MNT_DETACH)?;
    // This fails if the image already has a command of that name.
    let _ = RootDir::open(Path::new(SYSROOT))?.symlink(PROGRAM, "/usr/bin/bootfabric");
    Ok(())
}

/// Returns the directory with the files of `blob`.
fn unpacked(blob: &str) -> anyhow::Result<PathBuf> {
    let directory = Path::new(ROOTS).join(blob);
    let lock = File::create(directory.with_extension("lock"))?;
    lock.lock()?;
    if directory.exists() {
        return Ok(directory);
    }
    let new = directory.with_extension("new");
    if new.exists() {
        // The machine that was unpacking it has lost its power.
        fs::remove_dir_all(&new)?;
    }
    fs::create_dir(&new)?;
    let file = File::open(Path::new(STORE).join("blobs").join(blob))?;
    let mut tree = Tree::of_file(&file)?;
    tree.drop_privileges();
    unpack(&tree, &file, &new, &AtomicU64::new(0))?;
    fs::rename(&new, &directory)?;
    Ok(directory)
}
