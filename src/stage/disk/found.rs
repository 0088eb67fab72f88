//! State that the disk phases pass to later phases.

use std::path::PathBuf;
use std::time::Duration;

use crate::disk::{Image, Prepared};
use crate::stage::init::Init;

/// The store and the root on disks, and the disk that is being installed.
#[derive(Debug, Default)]
pub(in crate::stage) struct Disks {
    /// Whether the store is on a disk.
    pub(in crate::stage) store: bool,
    /// The device with the root, if the root is on a disk.
    pub(in crate::stage) root: Option<PathBuf>,
    /// The init of that root, once it is mounted.
    pub(in crate::stage) init: Option<Init>,
    /// Whether the image is installed already.
    pub(super) installed: bool,
    /// The disk that is being installed, from the phase `partition` on.
    pub(in crate::stage) target: Option<Target>,
}

/// A disk that is being installed.
#[derive(Debug)]
pub(in crate::stage) struct Target {
    pub(super) prepared: Prepared,
    pub(super) image: Image,
    /// The device with its root, unless the root stays in memory.
    pub(super) root: Option<PathBuf>,
    /// How long the installation took, without filling the disk.
    pub(super) took: Duration,
    /// Whether the disk is bootable.
    pub(super) done: bool,
    /// Why the installation has failed permanently: the kernel reports a failed write only once, so another attempt
    /// could not trust the disk.
    pub(super) failed: Option<String>,
}

impl Target {
    /// UUID of the root's filesystem; `None` if the root stays in memory.
    pub(in crate::stage) fn root_uuid(&self) -> Option<&str> {
        self.prepared.root()
    }

    /// Whether the root will be on the disk.
    pub(in crate::stage) fn has_root(&self) -> bool {
        self.prepared.root().is_some()
    }
}
