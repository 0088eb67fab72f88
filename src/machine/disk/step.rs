//! The two steps of an installation by the first stage, between which the agent fills the disk.
//!
//! Each step runs in a process of its own (`bootfabric disk-install FILE`), so that PID 1 can continue its duties.
//! Request and result are JSON files.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use fabric::trust::Release;
use model::disk_name::DiskName;
use serde::{Deserialize, Serialize};

use super::error::cannot_write;
use super::finish::Finish;
use super::image::Image;
use super::layout::Needs;
use super::loader::Loader;
use super::prepare::{Ids, Preparation, Prepared};

/// A step with its parameters.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Step {
    /// Makes the filesystems, which can be mounted afterwards.
    Prepare {
        /// The disk, as [`DiskName`] reads it.
        disk: String,
        /// Whether the disk may be erased.
        wipe: bool,
        /// The sizes of what will be installed.
        sizes: Sizes,
        /// The directory with the boot loader.
        loader: PathBuf,
        /// The file that [`Prepared`] is written to.
        answer: PathBuf,
    },
    /// Makes the filled disk bootable.
    Finish {
        /// The disk.
        prepared: Box<Prepared>,
        /// The installed image.
        image: Image,
        /// The kernel command line; the UUIDs of root and store are added.
        line: String,
        /// The directory with the boot loader.
        loader: PathBuf,
        /// The directory of the store, which holds kernel and first stage.
        store: PathBuf,
        /// The directory where the root is mounted, if there is one.
        root: Option<PathBuf>,
    },
}

/// The sizes of what will be installed, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sizes {
    /// Kernel and first stage.
    pub boot: u64,
    /// All blobs.
    pub blobs: u64,
    /// The root's files in whole blocks; `None` if the root stays in memory.
    pub root: Option<u64>,
}

impl Sizes {
    /// Returns the sizes of `release`, whose root has `root` bytes of files.
    #[must_use]
    pub fn of(release: &Release, root: Option<u64>) -> Self {
        Self {
            boot: release.kernel.size + release.first_stage.size,
            blobs: release.blobs().map(|blob| blob.size).sum(),
            root,
        }
    }

    fn needs(self, loader: &Loader) -> Needs {
        // An index has 32 bytes for each chunk of 64 KiB; signed objects and the key are small.
        let store = self.blobs + self.blobs / 1024 + (1 << 20);
        Needs {
            boot: self.boot + loader.bytes(),
            store,
            root: self.root,
            has_slots: loader.select().is_some(),
        }
    }
}

impl Step {
    /// Runs the step. Calls `report` with the name of each action.
    ///
    /// # Errors
    /// If the disk cannot be used or written to.
    pub fn run(&self, report: &dyn Fn(&str)) -> anyhow::Result<()> {
        match self {
            Self::Prepare { disk, wipe, sizes, loader, answer } => {
                let name: DiskName = disk.parse()?;
                let needs = sizes.needs(&Loader::read(loader)?);
                let ids = Ids::new(sizes.root.is_some())?;
                let wanted = Preparation { disk: &name, wipe: *wipe, needs, ids, store: None, root: None };
                let prepared = wanted.prepare(report)?;
                prepared.add_partitions()?;
                fs::write(answer, serde_json::to_vec(&prepared)?).with_context(cannot_write(answer))
            }
            Self::Finish { prepared, image, line, loader, store, root } => {
                let loader = Loader::read(loader)?;
                if let Some(root) = root {
                    sync(root)?;
                }
                sync(store)?;
                Finish { prepared, image, line, is_typed: false, loader: &loader, store }.run(report)?;
                Ok(())
            }
        }
    }
}

/// Writes all data of the filesystem at `path` to its disk, and fails if any earlier write has failed.
///
/// The kernel reports a failed write of data only once (syncfs(2)), so a second call would not notice it. For errors of
/// the filesystem itself it keeps a persistent count (linux/Documentation/ABI/testing/sysfs-fs-ext4).
pub(super) fn sync(path: &Path) -> anyhow::Result<()> {
    let directory = fs::File::open(path).with_context(cannot_write(path))?;
    nix::unistd::syncfs(&directory).map_err(io::Error::from).with_context(cannot_write(path))?;
    let device = directory.metadata().with_context(cannot_write(path))?.dev();
    let major = nix::sys::stat::major(device);
    let minor = nix::sys::stat::minor(device);
    // Only ext4 counts errors.
    let Ok(node) = fs::read_link(format!("/sys/dev/block/{major}:{minor}")) else { return Ok(()) };
    let count = node.file_name().map(|name| Path::new("/sys/fs/ext4").join(name).join("errors_count"));
    match count.and_then(|count| fs::read_to_string(count).ok()).as_deref().map(str::trim) {
        None | Some("0") => Ok(()),
        Some(_) => {
            bail!("the filesystem on {} was damaged while it was filled: the disk is failing", path.display())
        }
    }
}
