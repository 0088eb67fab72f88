//! Reads and changes the kernel's list of partitions.

use std::ffi::{c_int, c_longlong};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use anyhow::Context;
use nix::errno::Errno;

use super::device::{CLASS, attribute};
use super::layout::Extent;

nix::ioctl_none!(
    /// `BLKRRPART` (linux/fs.h).
    blkrrpart,
    0x12,
    95
);
nix::ioctl_write_ptr_bad!(
    /// `BLKPG` (linux/blkpg.h).
    blkpg,
    nix::request_code_none!(0x12, 105),
    Request
);

/// `struct blkpg_ioctl_arg` (linux/blkpg.h).
#[repr(C)]
struct Request {
    operation: c_int,
    flags: c_int,
    length: c_int,
    partition: *const Partition,
}

/// `struct blkpg_partition` (linux/blkpg.h), in bytes.
#[repr(C)]
struct Partition {
    start: c_longlong,
    length: c_longlong,
    number: c_int,
    names: [u8; 128],
}

/// `BLKPG_ADD_PARTITION` and `BLKPG_DEL_PARTITION`.
const ADD: c_int = 1;
const DELETE: c_int = 2;

/// A partition that the kernel knows.
#[derive(Debug)]
pub(super) struct KernelPartition {
    pub(super) number: c_int,
    /// The partition's device file.
    pub(super) path: PathBuf,
    pub(super) place: Extent,
}

/// Returns the partitions that the kernel knows on the disk with this device file, by number.
pub(super) fn known(disk: &Path) -> Vec<KernelPartition> {
    let describe = |entry: fs::DirEntry| {
        let sys = entry.path();
        // The kernel counts sectors of 512 bytes, whatever the block size is.
        let bytes = |name| attribute(&sys, name)?.parse::<u64>().ok()?.checked_mul(512);
        Some(KernelPartition {
            number: attribute(&sys, "partition")?.parse().ok()?,
            path: Path::new("/dev").join(entry.file_name()),
            place: Extent { start: bytes("start")?, length: bytes("size")? },
        })
    };
    let entries = fs::read_dir(Path::new(CLASS).join(disk.file_name().unwrap_or_default()));
    let mut all: Vec<KernelPartition> =
        entries.into_iter().flatten().flatten().filter_map(describe).collect();
    all.sort_by_key(|part| part.number);
    all
}

/// Makes the kernel read the partition table of `disk` again. The device files exist when this returns.
#[expect(unsafe_code, reason = "an ioctl of block devices")]
pub(super) fn reread(disk: &File) -> io::Result<()> {
    // SAFETY: the request takes no argument, and `disk` is open while it is borrowed.
    match unsafe { blkrrpart(disk.as_raw_fd()) } {
        // Loop devices have no partitions unless they are set up for them.
        Ok(_) | Err(Errno::EINVAL) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Adds the partition `number` at `place` to the kernel's list, whatever the partition table says.
/// The device file exists when this returns.
pub(super) fn add(disk: &File, number: c_int, place: Extent) -> io::Result<()> {
    change(disk, ADD, number, place)
}

/// Removes all partitions of `disks` (device path, open device) from the kernel's list. Restores them if one removal fails.
///
/// Fails if any program has a partition open, even without `O_EXCL`, as a virtual machine does.
pub(super) fn remove_all<'a>(disks: impl IntoIterator<Item = (&'a Path, &'a File)>) -> anyhow::Result<()> {
    let mut removed: Vec<(&File, KernelPartition)> = Vec::new();
    for (path, file) in disks {
        for part in known(path) {
            if let Err(error) = change(file, DELETE, part.number, Extent { start: 0, length: 0 }) {
                for (file, part) in &removed {
                    let _ = add(file, part.number, part.place);
                }
                return Err(error).with_context(|| format!("{} is in use", part.path.display()));
            }
            removed.push((file, part));
        }
    }
    Ok(())
}

#[expect(unsafe_code, reason = "an ioctl of block devices")]
fn change(disk: &File, operation: c_int, number: c_int, place: Extent) -> io::Result<()> {
    let bytes = |bytes: u64| c_longlong::try_from(bytes).map_err(|_| io::ErrorKind::InvalidInput);
    let partition =
        Partition { start: bytes(place.start)?, length: bytes(place.length)?, number, names: [0; 128] };
    let length = c_int::try_from(size_of::<Partition>()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let request = Request { operation, flags: 0, length, partition: &raw const partition };
    // SAFETY: both structures have the kernel's layout, live through the call and are only read.
    unsafe { blkpg(disk.as_raw_fd(), &raw const request) }?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structures_have_the_kernel_s_layout() {
        assert_eq!((size_of::<Request>(), align_of::<Request>()), (24, 8));
        // Two fields of 8 bytes, one of 4, two names of 64, and padding.
        assert_eq!((size_of::<Partition>(), align_of::<Partition>()), (152, 8));
    }
}
