//! Reads files with a limit on their size.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Reads the first `limit` bytes of the file `path`, or all of a shorter one.
pub fn read(path: impl AsRef<Path>, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Whether a file that begins with `head` is compressed with zstd. `pzstd` begins with a skippable frame (RFC 8878).
pub fn is_zstd(head: &[u8]) -> bool {
    matches!(head, [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..])
}
