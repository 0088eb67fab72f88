//! Finds the partitions in a GPT or MBR table, also in one that another program wrote.
//!
//! The kernel's list would not do: it depends on the kernel's options, and on when it last read the disk. Checksums are
//! ignored, because the partitions of a damaged table still hold data.

use std::fs::File;
use std::io;

use linux::little_endian::{u32_at, u64_at};

use super::layout::Extent;
use super::probe::read;

/// Most partitions that are followed in a chain of logical ones, which may be a loop. Linux has the same limit.
const MAX_LOGICAL: usize = 256;
/// Most bytes of GPT entries that are read: 8,192 entries of the usual size.
const MAX_ENTRIES: u64 = 1 << 20;
/// Types in an MBR: the protective partition of a GPT, and extended partitions.
const PROTECTIVE: u8 = 0xee;
const EXTENDED: [u8; 3] = [0x05, 0x0f, 0x85];

/// Returns the partitions of a disk of `size` bytes in blocks of `block` bytes, sorted, and cut to its size.
pub(super) fn extents(disk: &File, size: u64, block: u64) -> io::Result<Vec<Extent>> {
    let mut all = mbr(disk, size, block)?;
    // A table keeps the block size of the controller or enclosure that it was written through.
    for block in [512, 4096] {
        for header in [1, (size / block).saturating_sub(1)] {
            all.extend(gpt(disk, size, block, header)?);
        }
    }
    all.retain(|part| part.start < size && part.length > 0);
    all.iter_mut().for_each(|part| part.length = part.length.min(size - part.start));
    all.sort_by_key(|part| (part.start, part.length));
    all.dedup();
    Ok(all)
}

/// Reads the GPT whose header is in the block `header` (UEFI specification 2.10, section 5.3).
fn gpt(disk: &File, size: u64, block: u64, header: u64) -> io::Result<Vec<Extent>> {
    let header = read(disk, header * block, 92)?;
    let fields =
        || Some((u64_at(&header, 72)?.checked_mul(block)?, u32_at(&header, 80)?, u32_at(&header, 84)?));
    let Some((at, count, entry @ 128..)) =
        fields().filter(|fields| header.starts_with(b"EFI PART") && fields.0 < size)
    else {
        return Ok(Vec::new());
    };
    let entries = read(disk, at, (u64::from(count) * u64::from(entry)).min(MAX_ENTRIES) as usize)?;
    let extent = |entry: &[u8]| {
        let first = u64_at(entry, 32)?;
        let last = u64_at(entry, 40)?;
        let length = last.checked_sub(first)?.saturating_add(1).saturating_mul(block);
        (entry.get(..16)? != [0; 16]).then_some(Extent { start: first.checked_mul(block)?, length })
    };
    Ok(entries.chunks_exact(entry as usize).filter_map(extent).collect())
}

/// Reads the MBR, and the chain of tables in an extended partition.
fn mbr(disk: &File, size: u64, block: u64) -> io::Result<Vec<Extent>> {
    let mut all = Vec::new();
    let mut tables = vec![0];
    let mut extended = None;
    for _ in 0..=MAX_LOGICAL {
        let Some(at) = tables.pop() else { break };
        let sector = if at < size { read(disk, at, 512)? } else { Vec::new() };
        let Some(records) = sector.get(446..).and_then(|rest| rest.strip_suffix(b"\x55\xaa")) else {
            continue;
        };
        // The boot sector of a filesystem has code or text in this place.
        if records.as_chunks::<16>().0.iter().any(|record| !matches!(record.first(), Some(0 | 0x80))) {
            continue;
        }
        let outer = extended;
        for record in records.as_chunks::<16>().0 {
            let bytes = |at| u64::from(u32_at(record, at).unwrap_or(0)) * block;
            match record.get(4) {
                Some(&PROTECTIVE) => {}
                // A link to the next table is relative to the outermost extended partition; a partition, to its own table.
                Some(kind) if EXTENDED.contains(kind) => {
                    tables.push(outer.unwrap_or(0) + bytes(8));
                    extended.get_or_insert(bytes(8));
                }
                _ => all.push(Extent { start: at + bytes(8), length: bytes(12) }),
            }
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;
    use std::process::Command;

    use proptest::prelude::*;

    use super::*;

    const SIZE: u64 = 64 << 20;

    #[test]
    fn the_partitions_are_those_that_sfdisk_lists() {
        for script in [
            "label: gpt\n,4M\n,9M\n,",
            "label: gpt\ntable-length: 4\n,4M\n,",
            "label: dos\n,4M\n,,E\n,5M\n,6M\n,",
        ] {
            let disk = tempfile::NamedTempFile::new().unwrap();
            disk.as_file().set_len(SIZE).unwrap();
            let shell = r#"echo "$1" | /usr/sbin/sfdisk -q "$0" && /usr/sbin/sfdisk --json "$0""#;
            let output =
                Command::new("sh").args(["-c", shell]).arg(disk.path()).arg(script).output().unwrap();
            let listed: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
            let listed = listed["partitiontable"]["partitions"].as_array().unwrap().iter();
            let bytes = |sectors: &serde_json::Value| sectors.as_u64().unwrap() * 512;
            let listed: Vec<Extent> = listed
                .filter(|part| part["type"] != "5")
                .map(|part| Extent { start: bytes(&part["start"]), length: bytes(&part["size"]) })
                .collect();
            assert_eq!(extents(disk.as_file(), SIZE, 512).unwrap(), listed, "{script}");
            if script.contains("gpt") {
                disk.as_file().write_all_at(&[0; 1024], 0).unwrap();
                assert_eq!(extents(disk.as_file(), SIZE, 512).unwrap(), listed, "the second copy");
            }
        }
    }

    proptest! {
        #[test]
        fn any_table_gives_places_on_the_disk(
            bytes in prop::collection::vec(prop::sample::select(vec![0, 0, 0, 0, 0, 1, 5, 0x80, 0xff]), 2048),
        ) {
            let disk = tempfile::tempfile().unwrap();
            disk.set_len(SIZE).unwrap();
            disk.write_all_at(&bytes, 0).unwrap();
            disk.write_all_at(b"\x55\xaaEFI PART", 510).unwrap();
            prop_assert!(extents(&disk, SIZE, 512).unwrap().iter().all(|part| part.start + part.length <= SIZE));
        }
    }
}
