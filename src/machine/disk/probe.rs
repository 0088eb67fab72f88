//! Recognises what a disk or partition holds, without mounting it.
//!
//! Defines what "empty" means: everything that is not zero counts as data. The *mark* is a fixed text that an installation
//! writes first and erases last, so that an interrupted one can be recognised.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;

use linux::little_endian::u32_at;
use uuid::Uuid;

use super::gpt::{self, Table};
use super::layout::{Extent, NAME};
use super::signature::{self, Confidence, Ends};

/// Bytes at either end of a disk that are outside of its partitions. They hold the partition table and the mark.
pub(super) const ENDS: u64 = 1 << 20;
/// Bytes at the end of a disk that must be zero for it to be empty. At the start, [`signature::HEAD`] must be.
const EMPTY_TAIL: u64 = 4 << 20;
/// The largest unit (folio) of the kernel's page cache. The kernel drops only whole folios.
const FOLIO: u64 = 2 << 20;
/// Number of samples between the ends, evenly spaced.
const SAMPLES: u64 = 64;
/// Size of a sample.
const SAMPLE: usize = 64 << 10;
/// Offset of the superblock of ext2 to ext4 (kernel documentation, filesystems/ext4, "The Super Block").
const EXT: usize = 1024;
/// Offset of the mark of an installation in progress: behind the partition table, before the first partition.
pub(super) const MARK_AT: u64 = 512 << 10;
/// The mark of an installation in progress.
pub(super) const MARK: &[u8] = b"bootfabric installs here, undone\n";

/// The content of a disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Content {
    /// Zeros only.
    Nothing,
    /// An interrupted installation of this program, with the partition table of an earlier one if it is intact.
    Unfinished(Option<Table>),
    /// An installation of this program.
    Installed(Table),
    /// Something else, with a description.
    Foreign(&'static str),
}

/// Finds out what a disk of `size` bytes in blocks of `block` bytes holds.
pub(super) fn content(disk: &File, size: u64, block: u64) -> io::Result<Content> {
    let ends = ends(disk, Extent { start: 0, length: size })?;
    let is_ours = |table: &Table| table.partitions.iter().any(|part| part.name.starts_with(NAME));
    let table = Table::read(&ends.head, block).filter(is_ours);
    if gpt::has_protective_mbr(&ends.head)
        && let Some(table) = table
    {
        return Ok(Content::Installed(table));
    }
    let found = ends.signatures();
    // On a marked disk the partition table is ours. An installation writes no other signature, so any other one is foreign.
    let beyond_table = found.iter().find(|signature| signature.at >= ENDS / 2);
    if is_marked(disk, size, block)? {
        return Ok(
            beyond_table.map_or(Content::Unfinished(table), |signature| Content::Foreign(signature.what))
        );
    }
    if let Some(found) = found.first() {
        return Ok(Content::Foreign(found.what));
    }
    Ok(if is_empty(disk, size)? { Content::Nothing } else { Content::Foreign("data of an unknown kind") })
}

/// Whether an installation has begun on the disk and nobody has used the disk since.
/// The mark alone proves little: partitioning tools leave it where it is.
pub(super) fn is_marked(disk: &File, size: u64, block: u64) -> io::Result<bool> {
    if read(disk, MARK_AT, MARK.len())? != MARK {
        return Ok(false);
    }
    let end = size / block * block;
    let length = usize::try_from(ENDS / 2).unwrap_or(SAMPLE);
    let head = read(disk, 0, length)?;
    let tail = read(disk, end.saturating_sub(ENDS / 2), length)?;
    Ok(gpt::is_part_of_table(&head, &tail, block, NAME))
}

fn is_empty(disk: &File, size: u64) -> io::Result<bool> {
    let ends = [(0, signature::HEAD as usize), (size.saturating_sub(EMPTY_TAIL), EMPTY_TAIL as usize)];
    let samples = (1..SAMPLES).map(|number| (size / SAMPLES * number, SAMPLE));
    for (at, length) in ends.into_iter().chain(samples) {
        if !is_zero(&read(disk, at, length)?) {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Reads the parts of `place` that can hold a signature.
pub(super) fn ends(disk: &File, Extent { start, length }: Extent) -> io::Result<Ends> {
    let head = signature::HEAD.min(length);
    let tail = signature::TAIL.min(length);
    Ok(Ends {
        head: read(disk, start, head as usize)?,
        tail: read(disk, start + length - tail, tail as usize)?,
        size: length,
    })
}

/// Describes the RAID that `place` is a member of. A filesystem that is visible there belongs to the array, or is a
/// remnant: mounting it would damage the array.
pub(super) fn container(disk: &File, place: Extent) -> io::Result<Option<&'static str>> {
    Ok(ends(disk, place)?
        .signatures()
        .iter()
        .find(|signature| signature.confidence == Confidence::Proof)
        .map(|signature| signature.what))
}

/// Describes the RAID that a disk or partition is a member of, if any. Its filesystem must not be mounted then.
///
/// # Errors
/// If it cannot be read.
pub fn member_of(mut device: &File) -> io::Result<Option<&'static str>> {
    let length = device.seek(SeekFrom::End(0))?;
    container(device, Extent { start: 0, length })
}

/// Lets the next reads of a `place` come from the disk. The cache of the whole disk does not see writes to a partition.
pub(super) fn drop_cache(disk: &File, place: Extent) {
    let first = place.start / FOLIO * FOLIO;
    let cached = NonZeroU64::new((place.start - first + place.length + 1).next_multiple_of(FOLIO));
    let _ = rustix::fs::fadvise(disk, first, cached, rustix::fs::Advice::DontNeed);
}

/// Reads `length` bytes at `at` from the disk itself, or fewer at its end.
pub(super) fn read(disk: &File, at: u64, length: usize) -> io::Result<Vec<u8>> {
    drop_cache(disk, Extent { start: at, length: length as u64 });
    let mut bytes = vec![0; length];
    let mut done = 0;
    while let Some(rest) = bytes.get_mut(done..).filter(|rest| !rest.is_empty()) {
        match disk.read_at(rest, at + done as u64) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    bytes.truncate(done);
    Ok(bytes)
}

/// An ext filesystem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ext {
    /// The filesystem's UUID.
    pub uuid: String,
    /// The filesystem's label, or an empty text.
    pub label: String,
}

/// Reads UUID and label of the ext filesystem on a partition, if there is one.
///
/// # Errors
/// If the partition cannot be read.
pub fn ext(partition: &File) -> io::Result<Option<Ext>> {
    Ok(parse_ext(&read(partition, 0, EXT + 1024)?))
}

pub(super) fn parse_ext(head: &[u8]) -> Option<Ext> {
    let block = head.get(EXT..EXT + 1024)?;
    if block.get(56..58)? != b"\x53\xef" {
        return None;
    }
    let label = block.get(120..136)?.split(|byte| *byte == 0).next()?;
    let uuid = Uuid::from_bytes(*block.get(104..)?.first_chunk()?);
    // Revision 0 has neither UUID nor label.
    (u32_at(block, 76)? > 0)
        .then(|| Ext { uuid: uuid.to_string(), label: String::from_utf8_lossy(label).into_owned() })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::Write;
    use std::os::fd::AsRawFd;
    use std::process::{Command, Stdio};

    use super::*;
    use crate::disk::layout::Layout;
    use crate::disk::signature::AT_START;

    const SIZE: u64 = 64 << 20;

    fn disk(content: &[(u64, &[u8])]) -> File {
        let file = tempfile::tempfile().unwrap();
        file.set_len(SIZE).unwrap();
        for (at, bytes) in content {
            file.write_all_at(bytes, *at).unwrap();
        }
        file
    }

    #[test]
    fn everything_but_zeros_counts_as_data() {
        assert_eq!(content(&disk(&[]), SIZE, 512).unwrap(), Content::Nothing);
        for (at, bytes, what) in AT_START {
            assert_eq!(content(&disk(&[(at, bytes)]), SIZE, 512).unwrap(), Content::Foreign(what));
        }
        for at in [0, 1000, 3500 << 10, (4 << 20) + 1, SIZE - (3500 << 10), SIZE - 1, SIZE / SAMPLES * 7] {
            let found = content(&disk(&[(at, b"x")]), SIZE, 512).unwrap();
            assert_matches!(found, Content::Foreign(what) if what.starts_with("data"), "{at}");
        }
        assert_eq!(content(&tempfile::tempfile().unwrap(), 0, 512).unwrap(), Content::Nothing);
    }

    /// An installation was interrupted, and then somebody else used the disk: no tool clears the mark.
    #[test]
    fn a_mark_does_not_permit_to_erase_later_data() {
        let found =
            |more: &[(u64, &[u8])]| content(&disk(&[&[(MARK_AT, MARK)], more].concat()), SIZE, 512).unwrap();
        // Between its ends the disk has what the interrupted installation wrote.
        assert_eq!(found(&[(1 << 22, b"x")]), Content::Unfinished(None));
        // The header of an empty partition table can be our own.
        for (at, bytes, what) in AT_START.into_iter().skip(1) {
            assert_eq!(found(&[(at, bytes)]), Content::Foreign(what));
        }
        for at in [0, 1000, 300 << 10, SIZE - 1, SIZE - (300 << 10)] {
            assert_matches!(found(&[(at, b"x")]), Content::Foreign(_), "{at}");
        }
        let marked = disk(&[(MARK_AT, MARK)]);
        let path = format!("/proc/{}/fd/{}", std::process::id(), marked.as_raw_fd());
        let mut sfdisk =
            Command::new("/usr/sbin/sfdisk").arg("--quiet").arg(&path).stdin(Stdio::piped()).spawn().unwrap();
        sfdisk.stdin.take().unwrap().write_all(b"label: gpt\nsize=4M\n").unwrap();
        assert!(sfdisk.wait().unwrap().success());
        assert_eq!(content(&marked, SIZE, 512).unwrap(), Content::Foreign("a GPT partition table"));
    }

    /// Power fails while the installer writes the table: any subset of its blocks may be on the disk.
    #[test]
    fn any_part_of_our_own_table_is_an_interrupted_installation() {
        let layout = Layout {
            pair: None,
            bios: Extent { start: 1 << 20, length: 1 << 20 },
            efi: Extent { start: 2 << 20, length: 1 << 20 },
            store: Extent { start: 3 << 20, length: 1 << 20 },
            root: None,
        };
        let table = layout.table("").unwrap();
        let pieces = table.pieces(SIZE, 512, &[0x90; 440]);
        for missing in 0..1 << pieces.len() {
            let there = pieces.iter().enumerate().filter(|(number, _)| missing & 1 << number == 0);
            let there: Vec<_> =
                there.map(|(_, piece)| (piece.at, piece.bytes.as_slice())).chain([(MARK_AT, MARK)]).collect();
            let found = content(&disk(&there), SIZE, 512).unwrap();
            let whole = missing & 0b1_1100 == 0;
            assert!(
                if whole {
                    found == Content::Installed(table.clone())
                } else {
                    matches!(found, Content::Unfinished(_))
                },
                "{missing:b}: {found:?}"
            );
        }
    }
}
