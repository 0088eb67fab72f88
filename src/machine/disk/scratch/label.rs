//! Marks a disk as scratch. [`super::content`] recognises it.
//!
//! | offset | content |
//! |---|---|
//! | 0, and the end | a GPT with one partition, so that other programs see that the disk is used |
//! | 512 KiB | the [`Label`]: one sector, which a disk writes completely or not at all |
//! | 1 MiB | the partition: the filesystem, or [`GUARD`] zeros and a part of the stripe; then [`END_GUARD`] zeros |

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use config::configuration::layer::scratch::Kind;
use serde::{Deserialize, Serialize};
use uuid::{Uuid, uuid};

use super::code::digest;
use crate::disk::gpt::{Partition, Table};
use crate::disk::layout::Extent;
use crate::disk::probe::{ENDS, MARK_AT};
use crate::disk::signature;

/// The first bytes of a label. JSON follows, and zeros fill the sector.
const MAGIC: &[u8] = b"bootfabric scratch 1\n";
pub(super) const SECTOR: usize = 512;
/// Prefix of the partition's name.
pub(super) const NAME: &str = "scratch ";
/// The partition's type. No other program knows it, so none mounts the partition or swaps to it.
const PARTITION_KIND: Uuid = uuid!("b0f7c5a1-5c2a-4d6e-9b1f-3e8d47a6c290");
/// The code for a BIOS that tries to boot from the disk: `int 18h`, which makes it try the next device (BIOS Boot
/// Specification 1.01, appendix D), and a jump to itself. A BIOS runs block 0 of each disk that has a partition table.
const NEXT_DEVICE: &[u8] = &[0xcd, 0x18, 0xeb, 0xfe];
/// The zeros that begin each partition of a stripe. They hide the filesystem from udev, and reveal a later `mkfs`.
pub(super) const GUARD: u64 = 1 << 20;
/// The zeros that end each partition, so that no file looks like the metadata of a RAID. Nothing may rely on them:
/// the filesystems of release 0.1.4 fill their partitions.
const END_GUARD: u64 = signature::TAIL;
/// Bytes that go to one disk of a stripe before the next. Kept stripes depend on it.
pub(super) const CHUNK: u64 = 512 << 10;

/// What a scratch disk says about itself. Later versions read this.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Label {
    /// A digest of the fabric's trust root.
    pub(super) fabric: String,
    /// The name of the entry.
    pub(super) entry: String,
    /// The UUID of the filesystem. All disks of a stripe have the same.
    pub(super) set: String,
    /// The disk's place in the stripe, and the number of disks.
    pub(super) index: usize,
    pub(super) count: usize,
    /// Size of the partition in bytes.
    pub(super) length: u64,
    pub(super) kind: Kind,
    pub(super) keep: bool,
    /// The id of the boot in which the filesystem was made.
    pub(super) boot: String,
    /// Whether the filesystem is complete. It is not mounted until all its disks say so.
    pub(super) is_ready: bool,
    /// The UUID of swap space. The `mkswap` of BusyBox cannot be given one. Release 0.1.4 does not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) swap: Option<String>,
}

impl Label {
    /// Returns the code that allows erasing the filesystem, on all its disks.
    pub(super) fn code(&self) -> String {
        digest(&[self.set.as_bytes()])
    }

    /// Returns the size of the device with the filesystem: the partition, or the stripe.
    pub(super) fn volume_size(&self) -> u64 {
        if self.count > 1 { (self.length - GUARD).saturating_mul(self.count as u64) } else { self.length }
    }

    /// Returns the size of a new filesystem.
    pub(super) fn filesystem_size(&self) -> u64 {
        self.volume_size() - END_GUARD * self.count as u64
    }

    /// Returns the place of the partition.
    pub(super) fn extent(&self) -> Extent {
        Extent { start: ENDS, length: self.length }
    }

    pub(super) fn table(&self) -> Table {
        let guid = |purpose: &str| {
            let hash = blake3::hash(format!("{} {} {purpose}", self.set, self.index).as_bytes());
            uuid::Builder::from_random_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default())
                .into_uuid()
        };
        let partition = Partition {
            kind: PARTITION_KIND,
            id: guid("partition"),
            start: ENDS,
            length: self.length,
            name: format!("{NAME}{}", self.entry),
        };
        Table { id: guid("disk"), partitions: vec![partition] }
    }

    /// Writes the label alone, and waits until the disk has it.
    pub(super) fn write(&self, disk: &File) -> io::Result<()> {
        let mut sector = [MAGIC, &serde_json::to_vec(self)?].concat();
        if sector.len() > SECTOR {
            return Err(io::Error::other("the label is too long"));
        }
        sector.resize(SECTOR, 0);
        disk.write_all_at(&sector, MARK_AT)?;
        disk.sync_all()
    }

    /// Erases a disk of `size` bytes, and gives it the label and the partition table.
    ///
    /// The label comes first: after a power failure the disk is either what it was, or recognised as unfinished.
    pub(super) fn take(&self, disk: &File, size: u64, block: u64) -> io::Result<()> {
        self.write(disk)?;
        let after = MARK_AT + SECTOR as u64;
        // No signature of the earlier content may stay: it would count as a change.
        let tails = [ENDS + self.length, size].map(|end| (end - signature::TAIL, end));
        for (start, end) in [(0, MARK_AT), (after, ENDS + signature::HEAD)].into_iter().chain(tails) {
            disk.write_all_at(&vec![0; (end - start) as usize], start)?;
        }
        disk.sync_all()?;
        for piece in self.table().pieces(size, block, NEXT_DEVICE) {
            disk.write_all_at(&piece.bytes, piece.at)?;
        }
        disk.sync_all()
    }

    pub(super) fn parse(head: &[u8]) -> Option<Self> {
        let sector = head.get(MARK_AT as usize..)?.get(..SECTOR)?.strip_prefix(MAGIC)?;
        let label: Self = serde_json::from_slice(sector.split(|byte| *byte == 0).next()?).ok()?;
        let is_sane = label.index < label.count
            && label.count <= u8::MAX.into()
            && label.length > GUARD
            && !label.entry.contains(char::is_control);
        is_sane.then_some(label)
    }
}
