//! Installs an image that is complete in a store: `bootfabric image install`.
//!
//! In this order: check, plan, mark the disk, fill it, write loader and partition table.

use std::fs;
use std::mem::DropGuard;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use model::disk_name::DiskName;

use super::check::Installed;
use super::error::{cannot_read, cannot_write};
use super::finish::Finish;
use super::image::Image;
use super::layout::Needs;
use super::loader::Loader;
use super::new_root;
use super::partitions::reread;
use super::prepare::{Ids, Preparation};
use super::snapshot::snapshot;

/// Block size of the root's filesystem.
const BLOCK: u64 = 4096;
/// Size of an inode.
const INODE: u64 = 256;

/// What to install.
#[derive(Debug, Clone)]
pub struct Request {
    /// The disk, as [`DiskName`] reads it.
    pub disk: String,
    /// Whether the disk may be erased.
    pub wipe: bool,
    /// The image.
    pub image: Image,
    /// The kernel command line; the UUIDs of root and store are added.
    pub line: String,
    /// The directory of the store with the image.
    pub store: PathBuf,
    /// The directory with the boot loader.
    pub loader: PathBuf,
    /// The files of the root, whose `/etc/fstab` is adapted. `None` for a machine that runs from memory.
    pub root: Option<PathBuf>,
    /// A temporary directory, which is removed. On the store's filesystem it costs no copy of the blobs.
    pub scratch: PathBuf,
}

/// Installs the image. Calls `step` with the name of each step.
///
/// # Errors
/// If the disk cannot be used or written to; if nothing was written, the message states that.
pub fn install(request: &Request, step: &dyn Fn(&str)) -> anyhow::Result<Installed> {
    let name: DiskName = request.disk.parse()?;
    let loader = Loader::read(&request.loader)?;
    let scratch = make_scratch(&request.scratch)?;
    let store = scratch.join("store");
    snapshot(&request.store, &store, &request.image.release, &request.image.blobs)?;
    let blob = |id: &str| store.join("blobs").join(id);
    let kernel = blob(&request.image.kernel);
    let first_stage = blob(&request.image.first_stage);
    let root = request.root.as_deref();
    let needs = Needs {
        boot: size(&kernel)? + size(&first_stage)? + loader.bytes(),
        store: tree_size(&store)?,
        root: root.map(tree_size).transpose()?,
        has_slots: loader.select().is_some(),
    };
    let ids = Ids::new(root.is_some())?;
    if let (Some(tree), Some(uuid)) = (root, &ids.root) {
        new_root::adapt(tree, Some(uuid))?;
    }
    let wanted = Preparation { disk: &name, wipe: request.wipe, needs, ids, store: Some(&store), root };
    let prepared = wanted.prepare(step)?;
    let finish = Finish {
        prepared: &prepared,
        image: &request.image,
        line: &request.line,
        loader: &loader,
        is_typed: true,
        store: &store,
    };
    let installed = finish.run(step)?;
    let disk = fs::File::open(&prepared.disk);
    disk.and_then(|disk| reread(&disk)).with_context(cannot_write(&prepared.disk))?;
    Ok(installed)
}

fn size(path: &Path) -> anyhow::Result<u64> {
    Ok(fs::metadata(path).with_context(cannot_read(path))?.len())
}

/// Returns the space that the files below `directory` need on a disk.
/// Counts a hard link as a file: the result is never too small.
fn tree_size(directory: &Path) -> anyhow::Result<u64> {
    let mut total = 0;
    let mut left = vec![directory.to_owned()];
    while let Some(directory) = left.pop() {
        let context = cannot_read(&directory);
        for entry in fs::read_dir(&directory).with_context(context)? {
            let entry = entry.with_context(context)?;
            let metadata = entry.metadata().with_context(context)?;
            total += metadata.size().next_multiple_of(BLOCK) + INODE;
            if metadata.is_dir() {
                left.push(entry.path());
            }
        }
    }
    Ok(total)
}

/// Makes an empty directory, and removes it when the result is dropped.
fn make_scratch(path: &Path) -> anyhow::Result<DropGuard<PathBuf, impl FnOnce(PathBuf)>> {
    if path.exists() {
        // An earlier attempt was killed.
        fs::remove_dir_all(path).with_context(cannot_write(path))?;
    }
    fs::create_dir_all(path).with_context(cannot_write(path))?;
    Ok(DropGuard::new(path.to_owned(), |path| drop(fs::remove_dir_all(path))))
}

#[cfg(test)]
#[path = "install_tests.rs"]
mod tests;
