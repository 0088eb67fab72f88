//! The archive of processor microcode with which a first stage may begin.
//!
//! Linux on x86 loads microcode before it can unpack anything, so it looks only at an uncompressed archive at the start
//! of the initramfs (Documentation/arch/x86/microcode.rst). The compressed rest of the first stage follows it.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;

use cpio::{NewcBuilder, NewcReader};

/// The directory of Intel's and AMD's microcode files in the archive.
pub const DIRECTORY: &str = "kernel/x86/microcode";
/// The archive's directories. The last is padding: it puts Intel's file at a multiple of 16 bytes, as the processor requires.
const DIRECTORIES: [&str; 4] = ["kernel", "kernel/x86", DIRECTORY, "kernel/x86/microcode/.for-alignment"];
/// How a cpio archive begins.
const MAGIC: &[u8] = b"070701";

/// Makes the archive from the concatenated microcode files of each vendor. Returns no bytes if both inputs are empty.
///
/// # Errors
/// If one of them has 4 GiB.
pub fn archive(intel: &[u8], amd: &[u8]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if intel.is_empty() && amd.is_empty() {
        return Ok(bytes);
    }
    for name in DIRECTORIES {
        NewcBuilder::new(name).mode(0o040_755).write(&mut bytes, 0).finish()?;
    }
    for (maker, content) in [("GenuineIntel", intel), ("AuthenticAMD", amd)] {
        if content.is_empty() {
            continue;
        }
        let size = u32::try_from(content.len()).map_err(io::Error::other)?;
        let entry = NewcBuilder::new(&format!("{DIRECTORY}/{maker}.bin")).mode(0o100_644);
        let mut entry = entry.write(&mut bytes, size);
        entry.write_all(content)?;
        entry.finish()?;
    }
    cpio::newc::trailer(&mut bytes)?;
    Ok(bytes)
}

/// Moves from the start of a `first_stage` to its compressed part. Returns the length of the archive before that.
///
/// # Errors
/// If the archive is malformed.
pub fn skip(first_stage: &mut (impl Read + Seek)) -> io::Result<u64> {
    let mut head = Vec::new();
    first_stage.by_ref().take(MAGIC.len() as u64).read_to_end(&mut head)?;
    first_stage.rewind()?;
    if head != MAGIC {
        return Ok(0);
    }
    loop {
        let entry = NewcReader::new(&mut *first_stage)?;
        let is_last = entry.entry().is_trailer();
        let size = entry.entry().file_size();
        first_stage.seek(SeekFrom::Current(i64::from(size) + i64::from(size.wrapping_neg() % 4)))?;
        if is_last {
            return first_stage.stream_position();
        }
    }
}

/// Reads the archive of the first stage at `path`; empty if it has none.
///
/// # Errors
/// If the file cannot be read, or the archive is malformed.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = skip(&mut file)?;
    file.rewind()?;
    let mut bytes = Vec::new();
    file.take(length).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    #[test]
    fn the_compressed_part_is_found_behind_microcode_of_any_length() {
        for length in 0..9 {
            let archive = archive(&vec![1; length], &vec![2; length / 2]).unwrap();
            let mut first_stage = Cursor::new([archive.as_slice(), b"\x28\xb5rest"].concat());
            assert_eq!(skip(&mut first_stage).unwrap(), archive.len() as u64);
            assert_eq!(first_stage.position(), archive.len() as u64);
            assert_eq!(archive.is_empty(), length == 0);
        }
    }

    #[test]
    fn intels_file_begins_at_a_multiple_of_sixteen_bytes() {
        let archive = archive(b"first", b"second").unwrap();
        assert_eq!(archive.windows(5).position(|window| window == b"first").unwrap() % 16, 0);
    }
}
