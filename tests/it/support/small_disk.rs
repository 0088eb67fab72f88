//! A small filesystem, for tests of a full disk.

use std::fs;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

/// A small filesystem. Its directory could not be removed while it is mounted.
pub(crate) struct SmallDisk(PathBuf);

impl Drop for SmallDisk {
    fn drop(&mut self) {
        umount2(&self.0, MntFlags::MNT_DETACH).unwrap();
    }
}

/// Mounts a tmpfs of `size` at `path`, visible to this thread and its children only.
pub(crate) fn small_disk(path: &Path, size: &str) -> SmallDisk {
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
    fs::create_dir(path).unwrap();
    let size = format!("size={size}");
    mount(Some("test"), path, Some("tmpfs"), MsFlags::empty(), Some(size.as_str())).unwrap();
    SmallDisk(path.to_owned())
}
