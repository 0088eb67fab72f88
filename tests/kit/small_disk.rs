//! Filesystems of a test's own: a small one for tests of a full disk, and an overlay as in a container.

use std::fs;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

/// A small filesystem. Its directory could not be removed while it is mounted.
pub struct SmallDisk(PathBuf);

impl Drop for SmallDisk {
    fn drop(&mut self) {
        umount2(&self.0, MntFlags::MNT_DETACH).unwrap();
    }
}

/// Mounts a tmpfs of `size` at `path`, visible to this thread and its children only.
pub fn small_disk(path: &Path, size: &str) -> SmallDisk {
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
    fs::create_dir(path).unwrap();
    let size = format!("size={size}");
    mount(Some("test"), path, Some("tmpfs"), MsFlags::empty(), Some(size.as_str())).unwrap();
    SmallDisk(path.to_owned())
}

/// Mounts an empty overlay of `size` at `path`, in the same way. Its layers lie on a tmpfs, which it covers.
pub fn small_overlay(path: &Path, size: &str) -> [SmallDisk; 2] {
    let disk = small_disk(path, size);
    for layer in ["lower", "upper", "work"] {
        fs::create_dir(path.join(layer)).unwrap();
    }
    let options = format!("lowerdir={0}/lower,upperdir={0}/upper,workdir={0}/work", path.display());
    mount(Some("test"), path, Some("overlay"), MsFlags::empty(), Some(options.as_str())).unwrap();
    [SmallDisk(path.to_owned()), disk]
}
