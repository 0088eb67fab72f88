//! Recognises what a disk holds: nothing, scratch, or other data.
//!
//! A scratch disk has a [`Label`], one sector before its partition. The label alone proves little, because other programs
//! do not erase it. It counts only with its own partition table. The filesystem's superblock proves little too: md, DRBD and
//! ZFS do not erase that. So a disk is unchanged only if its unused places are zero, and it has no second signature.
//!
//! A *code* is the erase code with which an operator allows erasing a disk. The *guard* is the run of zeros at the start of
//! each partition of a striped filesystem.

use std::fs::File;
use std::io;

use config::configuration::layer::scratch::Kind;
use uuid::Uuid;

use super::code::{self, Code, Shape, digest};
use super::label::{CHUNK, GUARD, Label, NAME, SECTOR};
use crate::disk::gpt::{self, Table};
use crate::disk::layout::Extent;
use crate::disk::probe::{self, ENDS, MARK_AT, is_zero, read};
use crate::disk::signature::{self, BLOCK, Confidence, Ends, Signature};

/// Offset in ext4 and XFS before which no file has data: superblock, group descriptors, roots of trees.
const FILES: u64 = 20 << 10;
/// Offsets in the header of swap space (`union swap_header` in linux/swap.h).
const SWAP_VERSION: usize = 1024;
const SWAP_UUID: usize = 1036;
const SWAP_NAME: usize = 1052;
/// What is in a place that scratch leaves zero.
const UNKNOWN: &str = "data of an unknown kind";

/// What a disk holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Content {
    /// Zeros in all places that `image install` checks.
    Empty,
    /// Scratch of some fabric, or what has become of it.
    Scratch { label: Label, change: Option<LayoutChange>, code: Code },
    /// Anything else.
    Foreign { what: &'static str, code: Code },
}

/// How a scratch disk differs from what its label says. Only its code erases such a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LayoutChange {
    /// The filesystem is gone.
    Reformatted,
    /// Another program has written data beside the filesystem's superblock. The text describes that data.
    Added(&'static str),
    /// The disk has a signature of the described format, but it may be part of a file, or older than the filesystem.
    Possible(&'static str),
}

impl LayoutChange {
    /// Whether the disk is certainly no longer scratch. Mounting such a disk could destroy data.
    pub(super) fn is_certain(self) -> bool {
        !matches!(self, Self::Possible(_))
    }
}

impl Content {
    /// Returns the code that allows erasing it.
    pub(super) fn code(&self) -> Option<&Code> {
        match self {
            Self::Empty => None,
            Self::Scratch { code, .. } | Self::Foreign { code, .. } => Some(code),
        }
    }

    /// Finds out what a disk holds.
    pub(super) fn read(disk: &File, shape: Shape<'_>) -> io::Result<Self> {
        let Shape { size, block, .. } = shape;
        let whole = probe::ends(disk, Extent { start: 0, length: size })?;
        let before = whole.head.get(..MARK_AT as usize).unwrap_or_default();
        let is_ours = |label: &Label| {
            label.length <= size.saturating_sub(2 * ENDS)
                && gpt::is_part_of_table(before, last(&whole.tail, ENDS / 2), block, NAME)
        };
        if let Some(label) = Label::parse(&whole.head).filter(is_ours) {
            let table = Table::read(before, block);
            if table == Some(label.table()) {
                return Self::of_scratch(disk, shape, label, &whole);
            }
            if !label.is_ready {
                // An attempt has ended before it wrote its table. The partition of an earlier one can still be used.
                let earlier = table.iter().flat_map(|table| &table.partitions).find(|part| part.start < size);
                let place = earlier
                    .map(|part| Extent { start: part.start, length: part.length.min(size - part.start) });
                return Ok(match place.map(|place| probe::container(disk, place)).transpose()?.flatten() {
                    Some(what) => Self::Foreign { what, code: code::of_data(disk, shape)? },
                    None => Self::Scratch { code: label.code().into(), label, change: None },
                });
            }
        }
        let what = match probe::content(disk, size, block)? {
            probe::Content::Nothing => return Ok(Self::Empty),
            probe::Content::Foreign(what) => what,
            probe::Content::Installed(_) | probe::Content::Unfinished(_) => "an installed image",
        };
        Ok(Self::Foreign { what, code: code::of_data(disk, shape)? })
    }

    /// Examines a disk that has the table of its `label`.
    fn of_scratch(disk: &File, shape: Shape<'_>, label: Label, whole: &Ends) -> io::Result<Self> {
        let partition = probe::ends(disk, label.extent())?;
        let (change, evidence) = compare(&label, whole, &partition, shape.block);
        let mut code = match change {
            // The code of a filesystem stays the same while it is used.
            None => label.code().into(),
            Some(LayoutChange::Possible(_)) => digest(&[label.set.as_bytes(), &evidence]).into(),
            Some(_) => code::of_data(disk, shape)?,
        };
        code.partial.extend(change.map(|_| label.code()));
        Ok(Self::Scratch { label, change, code })
    }
}

/// Returns the last `length` bytes.
fn last(bytes: &[u8], length: u64) -> &[u8] {
    bytes.split_at(bytes.len().saturating_sub(length as usize)).1
}

/// Compares a disk with its label. Also returns the blocks with the signatures of a [`LayoutChange::Possible`].
fn compare(label: &Label, whole: &Ends, partition: &Ends, block: u64) -> (Option<LayoutChange>, Vec<u8>) {
    let stripe = (label.count > 1).then(|| share_of_stripe(label, partition));
    let volume = stripe.as_ref().unwrap_or(partition);
    let (own, files) = match label.kind {
        Kind::Ext4 => (signature::EXT, FILES),
        Kind::Xfs => (signature::XFS, FILES),
        Kind::Swap => (signature::SWAP, BLOCK),
    };
    let found = volume.signatures();
    let unused = (label.index == 0).then(|| unused_in_superblock(label, &volume.head)).flatten();
    let is_guard_used =
        stripe.is_some() && !is_zero(partition.head.get(..GUARD as usize).unwrap_or_default());
    if is_guard_used || label.index == 0 && unused.is_none() && (label.is_ready || !found.is_empty()) {
        return (Some(LayoutChange::Reformatted), Vec::new());
    }
    let others = || found.iter().filter(|signature| signature.what != own);
    let after_label = whole.head.get(MARK_AT as usize + SECTOR..ENDS as usize);
    let before_table = last(&whole.tail, ENDS).get(..(ENDS - gpt::tail(block)) as usize);
    let mut unused = unused.into_iter().flatten().chain(after_label).chain(before_table);
    let added = others().find(|signature| signature.is_certain(files)).map(|signature| signature.what);
    if let Some(what) = added.or_else(|| (!unused.all(is_zero)).then_some(UNKNOWN)) {
        return (Some(LayoutChange::Added(what)), Vec::new());
    }
    // `mkfs` does not see the ends of the whole disk or of a stripe's partition, so signatures there can predate the filesystem.
    let around = [whole].into_iter().chain(stripe.as_ref().map(|_| partition));
    let around =
        around.flat_map(|ends| ends.signatures().into_iter().map(move |signature| (ends, signature)));
    // The table is in the first MiB of the disk, and the guard in that of the partition.
    let around = around.filter(|(_, signature)| signature.at >= ENDS);
    let possible: Vec<(&Ends, Signature)> = others()
        .map(|signature| (volume, *signature))
        .chain(around)
        .filter(|(_, signature)| signature.confidence != Confidence::Hint)
        .collect();
    let evidence = possible.iter().flat_map(|(ends, signature)| ends.block(signature.at)).copied().collect();
    (possible.first().map(|(_, signature)| LayoutChange::Possible(signature.what)), evidence)
}

/// Returns the ends of a stripe as far as they are in this `partition`: the first chunk, the last one, or none.
fn share_of_stripe(label: &Label, partition: &Ends) -> Ends {
    let first = partition.head.get(GUARD as usize..(GUARD + CHUNK) as usize).filter(|_| label.index == 0);
    let last = (label.index + 1 == label.count).then(|| last(&partition.tail, CHUNK));
    Ends {
        head: first.unwrap_or_default().to_vec(),
        tail: last.unwrap_or_default().to_vec(),
        size: label.volume_size(),
    }
}

/// Returns the parts of the first block that `mkfs` leaves zero, if `volume` begins with the filesystem of `label`.
fn unused_in_superblock<'a>(label: &Label, volume: &'a [u8]) -> Option<Vec<&'a [u8]>> {
    match label.kind {
        Kind::Ext4 => (probe::parse_ext(volume)?.uuid == label.set).then_some(vec![volume.get(..1024)?]),
        Kind::Xfs => {
            let id = Uuid::from_bytes(*volume.strip_prefix(b"XFSB")?.get(28..)?.first_chunk()?);
            // An MBR would be here.
            (id.to_string() == label.set).then_some(vec![volume.get(gpt::BOOT_CODE..SECTOR)?])
        }
        Kind::Swap => {
            // The signature ends the first page.
            let is_signature =
                |at: &usize| volume.get(*at..).is_some_and(|rest| rest.starts_with(b"SWAPSPACE2"));
            let end = [4, 16, 64].into_iter().map(|kib| (kib << 10) - 10).find(is_signature)?;
            (label.swap.is_none() || label.swap == parse_swap_uuid(volume))
                .then_some(vec![volume.get(..SWAP_VERSION)?, volume.get(SWAP_NAME..end)?])
        }
    }
}

fn parse_swap_uuid(volume: &[u8]) -> Option<String> {
    Some(Uuid::from_bytes(*volume.get(SWAP_UUID..)?.first_chunk()?).to_string())
}

/// Reads the UUID of the swap space on `device`.
pub(super) fn swap_uuid(device: &File) -> io::Result<Option<String>> {
    Ok(parse_swap_uuid(&read(device, 0, SWAP_NAME)?))
}
