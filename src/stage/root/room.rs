//! Makes empty roots to unpack into, and reports how much memory they take.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use model::event::{Event, millis};
use model::kernel_cmdline::root::RootSize;

use super::empty::EmptyFilesystem;
use super::{tmpfs, zram};
use crate::boot::Boot;
use crate::disk;
use crate::mounted::{RootKind, SYSROOT};
use crate::phase::{Host, PhaseError};
use crate::progress::mebibytes;
use crate::zram_device::Zram;

/// A root on zram has at least `content / SPARE` bytes of free space by default.
const SPARE: u64 = 4;

/// Default size of a root on zram.
const ZRAM_SIZE: RootSize = RootSize::Percent(60);

/// Mounts an empty root with space for `content` bytes.
pub(super) fn make(boot: &mut Boot, kind: RootKind, available: u64, content: u64) -> Result<(), PhaseError> {
    if kind == RootKind::Disk {
        return disk::install::empty_root(boot, content);
    }
    let wanted = boot.line.root.size;
    if let Some(size) = wanted.map(|size| size.of(available)).filter(|size| *size < content) {
        let content_mib = content >> 20;
        let size_mib = size >> 20;
        return Err(PhaseError::message(format!(
            "the unpacked root needs {content_mib} MiB, and bootfabric.root-size allows {size_mib} MiB"
        )));
    }
    if kind == RootKind::Tmpfs {
        return Ok(tmpfs::mount(wanted, available, content)?);
    }
    let size = match wanted {
        Some(size) => size.of(available),
        None => ZRAM_SIZE.of(available).max(content + content / SPARE),
    };
    Ok(zram::mount(boot, EmptyFilesystem::ext4(linux::memory::page_size()), size, Path::new(SYSROOT))?)
}

/// Emits the sizes of an unpacked root as an event, and returns a summary for the console.
pub(super) fn report_unpacked(
    boot: &mut Boot,
    kind: RootKind,
    file_bytes: u64,
    bytes_with_inodes: u64,
    image_bytes: u64,
    began: Duration,
) -> Result<String, PhaseError> {
    let used = match &boot.zram {
        Some(zram) => {
            // Data in the page cache is not compressed yet.
            sync(Path::new(SYSROOT)).context("cannot prepare the writable layer of the root")?;
            zram.usage()?
        }
        None if kind == RootKind::Disk => 0,
        None => bytes_with_inodes,
    };
    let millis = millis(boot.now().saturating_sub(began));
    let compression = boot.zram.as_ref().map(Zram::compression);
    boot.emit(Event::RootUnpacked {
        mode: kind.to_string(),
        compression: compression.clone().unwrap_or_default(),
        original: file_bytes,
        used,
        blob: image_bytes,
        millis,
    });
    Ok(match compression {
        Some(name) => {
            format!("{:.1} MiB, {:.1} MiB in memory ({name})", mebibytes(file_bytes), mebibytes(used))
        }
        None if kind == RootKind::Disk => format!("{:.1} MiB on the disk", mebibytes(file_bytes)),
        None => format!("{:.1} MiB in plain memory", mebibytes(file_bytes)),
    })
}

/// Writes all data of the filesystem at `path` to its device.
fn sync(path: &Path) -> std::io::Result<()> {
    Ok(nix::unistd::syncfs(fs::File::open(path)?)?)
}
