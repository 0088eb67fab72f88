//! The root mode `tmpfs`: unpacked into plain memory.

use std::path::Path;

use model::kernel_cmdline::root::RootSize;
use nix::mount::MsFlags;

use crate::mount_point::mount_on;
use crate::mounted::SYSROOT;
use crate::numa;

/// Default size, which is also the kernel's.
const SIZE: RootSize = RootSize::Percent(50);

/// Mounts an empty root of `size`, by default half of `memory` and at least `content` bytes.
pub(super) fn mount(size: Option<RootSize>, memory: u64, content: u64) -> anyhow::Result<()> {
    mount_at(SYSROOT, size.map_or(SIZE.of(memory).max(content), |size| size.of(memory)))
}

/// Mounts a tmpfs of `bytes` on `target`.
pub(super) fn mount_at(target: &str, bytes: u64) -> anyhow::Result<()> {
    // Inodes count as memory, so they need no limit of their own.
    let options = format!("mode=0755,size={}k,nr_inodes=0{}", bytes.div_ceil(1024), numa::tmpfs_option());
    mount_on("tmpfs", "bootfabric", Path::new(target), MsFlags::empty(), &options)
}
