//! Estimates the memory that a machine needs to boot a release (one build of an image).

use fabric::trust::{Release, RootMode};

use crate::kernel_cmdline::root::RootSize;
use crate::kernel_cmdline::{Parsed, words};

/// Bytes of kernel memory for each file, directory or link in RAM, besides its content.
pub const PER_INODE: u64 = 1024;

/// Memory that a machine needs besides the blobs, in MiB: for the node, the system's own programs, and the files that
/// they write. A small Debian with systemd uses 40 MiB at its login prompt, and the node up to as much.
pub const BESIDE_BLOBS_MIB: u64 = 128;

/// Kernel argument of a release with the size of its unpacked root, in MiB.
const UNPACKED: &str = "bootfabric.unpacked=";

/// Size of an unpacked squashfs on zram, in eighths of the squashfs: zram compresses single pages, a squashfs 128 KiB
/// at a time.
const ZRAM_EIGHTHS: u64 = 14;

/// Returns the kernel argument with the memory that an unpacked root takes: `bytes` of files, in whole pages, and
/// `inodes`.
pub fn unpacked_arg(bytes: u64, inodes: u64) -> String {
    format!("{UNPACKED}{}", (bytes + inodes * PER_INODE).div_ceil(1 << 20))
}

/// Returns a release's `bootfabric.unpacked` argument, if it has one.
pub fn unpacked_arg_of(release: &Release) -> Option<&str> {
    words(&release.cmdline).filter(|word| word.starts_with(UNPACKED)).last()
}

/// Returns the size of the unpacked root in MiB.
/// If the release lacks the argument, it is estimated: a squashfs is usually a third of its content.
pub fn unpacked_mib(release: &Release) -> u64 {
    let declared = unpacked_arg_of(release).and_then(|word| word.strip_prefix(UNPACKED)?.parse().ok());
    declared.unwrap_or(release.root.size.saturating_mul(3).div_ceil(1 << 20))
}

/// MiB of memory that a machine needs to boot `release` in the root mode `mode`.
/// During unpacking it holds both blob and root.
pub fn needed_mib(release: &Release, mode: RootMode) -> u64 {
    let blobs: u64 = release.blobs().map(|blob| blob.size).sum();
    let held = blobs.div_ceil(1 << 20).saturating_add(BESIDE_BLOBS_MIB);
    let unpacked = match mode {
        RootMode::Overlay => 0,
        RootMode::Tmpfs => unpacked_mib(release),
        RootMode::Zram => {
            (release.root.size.saturating_mul(ZRAM_EIGHTHS) / 8).div_ceil(1 << 20).min(unpacked_mib(release))
        }
    };
    // The builder's value is the minimum.
    let declared = if mode == release.root_mode { u64::from(release.memory_needed_mib) } else { 0 };
    held.saturating_add(unpacked).max(declared)
}

/// MiB of memory that a machine needs to boot `release` if it keeps at most `cache` bytes of the root.
pub fn cached_mib(release: &Release, cache: u64) -> u64 {
    let blobs = release.boot_blobs().map(|blob| blob.size).sum::<u64>() + cache.min(release.root.size);
    blobs.div_ceil(1 << 20).saturating_add(BESIDE_BLOBS_MIB)
}

/// Returns the MiB of memory needed to boot `release` with the release's own kernel arguments.
/// A root cache lowers the result only if its size is given in bytes, not as a percentage.
pub fn declared_mib(release: &Release) -> u64 {
    let line = Parsed::read(&release.cmdline).line;
    match line.root_cache {
        Some(RootSize::Bytes(cache))
            if release.root_mode == RootMode::Overlay && line.needs_whole_root().is_none() =>
        {
            cached_mib(release, cache)
        }
        _ => release.memory_needed_mib.into(),
    }
}

#[cfg(test)]
mod tests {
    use fabric::content::index_bytes;
    use fabric::trust::{Arch, RootFormat};

    use super::*;

    /// Returns a release whose root has `mib` MiB, and nothing else of any size.
    fn release(mib: u64, cmdline: &str) -> Release {
        let mut blob = index_bytes(b"a").unwrap().reference();
        blob.size = 1;
        let root = fabric::content::BlobRef { size: mib << 20, ..blob };
        Release {
            name: "debian".into(),
            version: "1".into(),
            generation: 1,
            arch: Arch::X86_64,
            kernel: blob,
            kernel_version: "6.1".into(),
            first_stage: blob,
            root,
            root_format: RootFormat::Squashfs,
            loaders: vec![],
            cmdline: cmdline.into(),
            root_mode: RootMode::Overlay,
            memory_needed_mib: 0,
        }
    }

    #[test]
    fn a_cache_takes_the_place_of_the_root() {
        let declared = |line| declared_mib(&Release { memory_needed_mib: 9000, ..release(8000, line) });
        assert_eq!(["", "bootfabric.root-cache=64M"].map(declared), [9000, 64 + 1 + BESIDE_BLOBS_MIB]);
    }

    #[test]
    fn each_mode_needs_the_blobs_and_its_unpacked_root() {
        let word = unpacked_arg(200 << 20, 10 << 10);
        assert_eq!(word, "bootfabric.unpacked=210");
        let declared = release(50, &format!("quiet {word}"));
        let held = 50 + 1 + BESIDE_BLOBS_MIB;
        let needed =
            [RootMode::Overlay, RootMode::Tmpfs, RootMode::Zram].map(|mode| needed_mib(&declared, mode));
        assert_eq!(needed, [held, held + 210, held + 88]);
        // Without the argument it is estimated, and never below the builder's minimum for its own mode.
        assert_eq!(needed_mib(&release(50, "quiet"), RootMode::Tmpfs), held + 150);
        let more = Release { memory_needed_mib: 4096, ..declared };
        assert_eq!(needed_mib(&more, RootMode::Overlay), 4096);
        assert_eq!(needed_mib(&more, RootMode::Tmpfs), held + 210);
    }
}
