//! Filesystems on compressed memory.

use std::path::Path;

use anyhow::Context;
use nix::mount::MsFlags;

use super::empty::EmptyFilesystem;
use crate::boot::Boot;
use crate::mount_point::mount_on;
use crate::zram_device::Zram;

/// Mounts an empty filesystem of `size` bytes on `target`, and stores its device in `boot`.
pub(super) fn mount(boot: &mut Boot, kind: EmptyFilesystem, size: u64, target: &Path) -> anyhow::Result<()> {
    load_drivers(boot, kind)?;
    boot.zram = None;
    // A whole number of blocks.
    let size = size.max(kind.min_size()) / kind.block_size() * kind.block_size();
    let device = Zram::new(boot.line.root.compression, size)?;
    let node = boot.zram.insert(device).node();
    kind.write(&node).context("cannot write an empty filesystem")?;
    // `discard` frees the memory of deleted files.
    mount_on(kind.name(), &node.display().to_string(), target, MsFlags::MS_NOATIME, "discard")?;
    kind.grow(target, size).context("cannot grow the filesystem")
}

/// Loads the modules for the filesystem and for zram, unless they are loaded.
pub(super) fn load_drivers(boot: &mut Boot, kind: EmptyFilesystem) -> anyhow::Result<()> {
    let Some(modules) = &mut boot.modules else { return Ok(()) };
    modules.load(kind.name()).context("the kernel has no filesystem for compressed memory")?;
    modules.load("zram").context("no zram driver")
}
