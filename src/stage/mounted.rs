//! The mounted root, and where it is.

use std::fmt;

use fabric::trust::RootMode;
use machine::loop_device::LoopDevice;
pub(crate) use model::paths::{LOWER, UPPER};

use crate::agent_view::Blob;
use crate::init::Init;

/// Where the root is mounted until the hand-over.
pub(crate) const SYSROOT: &str = "/sysroot";

/// The files that were written to an overlay, in [`UPPER`].
pub(crate) const WRITTEN: &str = "/run/bootfabric/upper/data";

/// Where the files of the root are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RootKind {
    /// In the mounted blob, with a writable layer in memory over it.
    Overlay,
    /// Unpacked into compressed memory.
    Zram,
    /// Unpacked into plain memory.
    Tmpfs,
    /// Unpacked onto the disk that is being installed.
    Disk,
}

impl RootKind {
    /// Returns the mode of a root in memory; `None` for a disk.
    pub(crate) fn in_memory(self) -> Option<RootMode> {
        match self {
            Self::Overlay => Some(RootMode::Overlay),
            Self::Zram => Some(RootMode::Zram),
            Self::Tmpfs => Some(RootMode::Tmpfs),
            Self::Disk => None,
        }
    }
}

impl From<RootMode> for RootKind {
    fn from(mode: RootMode) -> Self {
        match mode {
            RootMode::Overlay => Self::Overlay,
            RootMode::Zram => Self::Zram,
            RootMode::Tmpfs => Self::Tmpfs,
        }
    }
}

impl fmt::Display for RootKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Overlay => "overlay",
            Self::Zram => "zram",
            Self::Tmpfs => "tmpfs",
            Self::Disk => "disk",
        })
    }
}

/// A mounted root.
#[derive(Debug)]
pub(crate) struct MountedRoot {
    /// The root's blob.
    pub(crate) blob: Blob,
    /// The root's init.
    pub(crate) init: Init,
}

/// A root that is mounted before it is complete. A separate process, the reader, fetches missing chunks on demand.
#[derive(Debug)]
pub(crate) struct LazyRoot {
    /// The root's blob.
    pub(crate) blob: Blob,
    /// The device to mount.
    pub(crate) device: LoopDevice,
    /// The bytes of memory that the missing chunks, or their cache, will still take.
    pub(crate) coming: u64,
}
