//! Encodes and decodes GUID partition tables (UEFI specification 2.10, section 5.3).
//!
//! Does no I/O: [`super::finish`] writes the pieces, in an order that makes power cuts harmless. The existing GPT crates
//! are not used because they write to the disk themselves, in their own order.

use std::io;

use linux::little_endian::{u32_at, u64_at};
use uuid::Uuid;

/// Number of entries: the minimum of the specification.
const ENTRIES: usize = 128;
/// Size of an entry.
const ENTRY: usize = 128;
/// Size of the header, which its checksum covers.
const HEADER: usize = 92;
/// First bytes of a header.
const SIGNATURE: &[u8; 8] = b"EFI PART";
/// Size of the boot code in block 0, before the records of the MBR.
pub(super) const BOOT_CODE: usize = 440;
/// Longest name, in UTF-16 units.
const NAME: usize = 36;

/// Makes a random GUID (RFC 9562, section 5.4).
///
/// # Errors
/// If the system gives no random bytes.
pub(super) fn random_guid() -> io::Result<Uuid> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(uuid::Builder::from_random_bytes(bytes).into_uuid())
}

/// A partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Partition {
    /// The partition's type.
    pub(super) kind: Uuid,
    /// The partition's GUID.
    pub(super) id: Uuid,
    /// The partition's first byte on the disk.
    pub(super) start: u64,
    /// The partition's size in bytes.
    pub(super) length: u64,
    /// The partition's name, up to 36 characters.
    pub(super) name: String,
}

/// A partition table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Table {
    /// The disk's GUID.
    pub(super) id: Uuid,
    /// The partitions by number.
    pub(super) partitions: Vec<Partition>,
}

/// A part of an encoded table.
#[derive(Debug)]
pub(super) struct Piece {
    /// The piece's first byte on the disk.
    pub(super) at: u64,
    /// The piece's content.
    pub(super) bytes: Vec<u8>,
}

/// Returns the size of the table at the beginning of a disk: block 0, header, entries.
pub(super) fn head(block: u64) -> u64 {
    2 * block + entries_length(block)
}

/// Returns the size of the second copy at the end of a disk.
pub(super) fn tail(block: u64) -> u64 {
    block + entries_length(block)
}

fn entries_length(block: u64) -> u64 {
    ((ENTRIES * ENTRY) as u64).next_multiple_of(block)
}

impl Table {
    /// Encodes the table for a disk of `size` bytes in blocks of `block` bytes. The second copy comes first; block 0,
    /// without which nothing uses the table, comes last. `boot_code` is the code for a BIOS, up to 440 bytes.
    pub(super) fn pieces(&self, size: u64, block: u64, boot_code: &[u8]) -> Vec<Piece> {
        let last = size / block - 1;
        let length = entries_length(block);
        let entries = self.entries(block);
        let header = |own: u64, other: u64, table: u64| self.header(own, other, table, last, block, &entries);
        let first_table = 2;
        let second_table = last - length / block;
        let mut padded = entries.clone();
        padded.resize(usize::try_from(length).unwrap_or(entries.len()), 0);
        let piece = |at: u64, bytes: Vec<u8>| Piece { at: at * block, bytes };
        vec![
            piece(second_table, padded.clone()),
            piece(last, header(last, 1, second_table)),
            piece(first_table, padded),
            piece(1, header(1, last, first_table)),
            piece(0, protective(last, block, boot_code)),
        ]
    }

    fn entries(&self, block: u64) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(ENTRIES * ENTRY);
        for partition in self.partitions.iter().take(ENTRIES) {
            bytes.extend(partition.kind.to_bytes_le());
            bytes.extend(partition.id.to_bytes_le());
            bytes.extend((partition.start / block).to_le_bytes());
            bytes.extend(((partition.start + partition.length) / block - 1).to_le_bytes());
            bytes.extend(0_u64.to_le_bytes());
            let name = partition.name.encode_utf16().chain(std::iter::repeat(0)).take(NAME);
            bytes.extend(name.flat_map(u16::to_le_bytes));
        }
        bytes.resize(ENTRIES * ENTRY, 0);
        bytes
    }

    /// Encodes a header. `own`, `other`, `table`, `last`: the LBAs of this header, its copy, its entries and the last block.
    fn header(&self, own: u64, other: u64, table: u64, last: u64, block: u64, entries: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER);
        bytes.extend(SIGNATURE);
        bytes.extend(0x0001_0000_u32.to_le_bytes());
        bytes.extend((HEADER as u32).to_le_bytes());
        // The checksum, which is filled in below, and a reserved field.
        bytes.extend([0; 8]);
        for field in [own, other, head(block) / block, last - tail(block) / block] {
            bytes.extend(field.to_le_bytes());
        }
        bytes.extend(self.id.to_bytes_le());
        bytes.extend(table.to_le_bytes());
        bytes.extend((ENTRIES as u32).to_le_bytes());
        bytes.extend((ENTRY as u32).to_le_bytes());
        bytes.extend(crc32fast::hash(entries).to_le_bytes());
        let sum = crc32fast::hash(&bytes);
        put(&mut bytes, 16, &sum.to_le_bytes());
        bytes.resize(usize::try_from(block).unwrap_or(HEADER), 0);
        bytes
    }

    /// Decodes the first copy from the beginning of a disk, of which [`head`] bytes are needed.
    /// Returns `None` if the table is missing, damaged, or has entries of an unusual size.
    pub(super) fn read(disk: &[u8], block: u64) -> Option<Self> {
        let at = usize::try_from(block).ok()?;
        let header = disk.get(at..at + HEADER)?;
        if header.get(..8)? != SIGNATURE || u32_at(header, 12)? as usize != HEADER {
            return None;
        }
        let mut summed = header.to_vec();
        put(&mut summed, 16, &[0; 4]);
        if u32_at(header, 16)? != crc32fast::hash(&summed) {
            return None;
        }
        let usual = u32_at(header, 80)? as usize == ENTRIES && u32_at(header, 84)? as usize == ENTRY;
        let table = usize::try_from(u64_at(header, 72)?.checked_mul(block)?).ok()?;
        let entries = disk.get(table..table.checked_add(ENTRIES * ENTRY)?)?;
        if !usual || crc32fast::hash(entries) != u32_at(header, 88)? {
            return None;
        }
        let partitions = entries
            .as_chunks::<ENTRY>()
            .0
            .iter()
            .filter(|entry| entry.iter().take(16).any(|byte| *byte != 0));
        Some(Self {
            id: guid_at(header, 56)?,
            partitions: partitions.map(|entry| partition(entry, block)).collect::<Option<_>>()?,
        })
    }
}

/// Whether block 0 is a protective MBR. Without one, firmware and kernels ignore the table.
pub(super) fn has_protective_mbr(disk: &[u8]) -> bool {
    disk.get(450) == Some(&0xee) && disk.get(510..512) == Some(&[0x55, 0xaa])
}

/// Whether the ends of a disk hold nothing but zeros and blocks of our own table, so that they are safe to overwrite.
///
/// After a power cut while the table was written, any subset of its blocks may be on the disk, or none. Our partitions
/// have names that begin with `name_prefix`. `start` and `end` are the first and the last bytes of the disk. They may be
/// longer than the table, and must be zero beyond it.
pub(super) fn is_part_of_table(start: &[u8], end: &[u8], block: u64, name_prefix: &str) -> bool {
    let is_zero = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
    let is_header = |bytes: &[u8]| is_zero(bytes) || bytes.starts_with(SIGNATURE);
    let is_ours =
        |entry: &[u8]| partition(entry, block).is_some_and(|part| part.name.starts_with(name_prefix));
    let are_entries = |bytes: &[u8]| bytes.chunks(ENTRY).all(|entry| is_zero(entry) || is_ours(entry));

    let (mbr, after_mbr) = split_first(start, block);
    let (header, after_header) = split_first(after_mbr, block);
    let (entries, after_table) = split_first(after_header, entries_length(block));
    let (before_backup, backup) = split_last(end, tail(block));
    let (backup_entries, backup_header) = split_last(backup, block);
    (is_zero(mbr) || has_protective_mbr(mbr))
        && is_header(header)
        && are_entries(entries)
        && is_zero(after_table)
        && is_zero(before_backup)
        && are_entries(backup_entries)
        && is_header(backup_header)
}

/// Splits `bytes` after the first `length` of them, or at their end if there are fewer.
fn split_first(bytes: &[u8], length: u64) -> (&[u8], &[u8]) {
    bytes.split_at(bytes.len().min(length.try_into().unwrap_or(usize::MAX)))
}

/// Splits `bytes` before the last `length` of them, or at their start if there are fewer.
fn split_last(bytes: &[u8], length: u64) -> (&[u8], &[u8]) {
    bytes.split_at(bytes.len().saturating_sub(length.try_into().unwrap_or(usize::MAX)))
}

fn partition(entry: &[u8], block: u64) -> Option<Partition> {
    let first = u64_at(entry, 32)?;
    let last = u64_at(entry, 40)?;
    let name = String::from_utf16le_lossy(entry.get(56..)?);
    Some(Partition {
        kind: guid_at(entry, 0)?,
        id: guid_at(entry, 16)?,
        start: first.checked_mul(block)?,
        length: last.checked_sub(first)?.checked_add(1)?.checked_mul(block)?,
        name: name.split('\0').next()?.to_owned(),
    })
}

/// Encodes the protective MBR: old programs see one partition that covers the whole disk.
fn protective(last: u64, block: u64, boot_code: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(block).unwrap_or(512)];
    put(&mut bytes, 0, boot_code.get(..BOOT_CODE).unwrap_or(boot_code));
    let blocks = u32::try_from(last).unwrap_or(u32::MAX);
    // The record: not active, from cylinder 0, head 0, sector 2, type 0xee, to the largest address.
    put(&mut bytes, 446, &[0, 0, 2, 0, 0xee, 0xff, 0xff, 0xff, 1, 0, 0, 0]);
    put(&mut bytes, 458, &blocks.to_le_bytes());
    put(&mut bytes, 510, &[0x55, 0xaa]);
    bytes
}

fn put(bytes: &mut [u8], at: usize, content: &[u8]) {
    for (to, from) in bytes.iter_mut().skip(at).zip(content) {
        *to = *from;
    }
}

fn guid_at(bytes: &[u8], at: usize) -> Option<Uuid> {
    Some(Uuid::from_bytes_le(*bytes.get(at..)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn table() -> Table {
        let guid = |last: u8| Uuid::from_bytes([1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, last]);
        let partition = |number: u8, name: &str| Partition {
            kind: guid(number),
            id: guid(100 + number),
            start: u64::from(number) << 20,
            length: 1 << 20,
            name: name.into(),
        };
        Table {
            id: guid(0),
            partitions: vec![partition(1, "first"), partition(2, "bootfabric root 0123456789abcdef")],
        }
    }

    fn disk(table: &Table, size: u64, block: u64) -> Vec<u8> {
        let mut disk = vec![0; usize::try_from(size).unwrap()];
        for piece in table.pieces(size, block, &[0x90; 600]) {
            put(&mut disk, usize::try_from(piece.at).unwrap(), &piece.bytes);
        }
        disk
    }

    #[test]
    fn a_table_is_decoded_with_either_block_size() {
        for block in [512, 4096] {
            let disk = disk(&table(), 8 << 20, block);
            assert_eq!(Table::read(&disk, block), Some(table()));
            assert_eq!(Table::read(&disk, 512 + 4096 - block), None);
            assert_eq!((disk[439], disk[440], disk[450]), (0x90, 0, 0xee));
        }
    }

    /// `sfdisk --verify` reads and compares both copies.
    #[test]
    fn sfdisk_accepts_the_table() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), disk(&table(), 8 << 20, 512)).unwrap();
        let run = |argument: &str| {
            let output = std::process::Command::new("/usr/sbin/sfdisk")
                .arg(argument)
                .arg(file.path())
                .output()
                .unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap() + &String::from_utf8(output.stderr).unwrap()
        };
        assert!(run("--verify").contains("No errors detected"));
        let dump = run("--dump");
        assert!(dump.contains("label-id: 01020304-0506-0708-090A-0B0C0D0E0F00"), "{dump}");
        assert!(dump.contains("start=        4096, size=        2048"), "{dump}");
        assert!(dump.contains("name=\"bootfabric root 0123456789abcdef\""), "{dump}");
    }

    proptest! {
        #[test]
        fn a_damaged_table_is_refused(at in 512_usize..17 << 10, value in any::<u8>()) {
            let mut disk = disk(&table(), 1 << 20, 512);
            prop_assume!(disk[at] != value && !(512 + HEADER..1024).contains(&at));
            disk[at] = value;
            prop_assert_eq!(Table::read(&disk, 512), None);
        }
    }
}
