//! Hashes the chunks in a blob's file.

use std::fs::File;
use std::os::unix::fs::FileExt;

use crate::bitfield::Bitfield;
use crate::content::{BlobIndex, Chunk};
use crate::id::Hash;

/// Returns those chunks of `claimed` that are undamaged in `file`.
pub(super) fn good_chunks(file: &File, index: &BlobIndex, claimed: &Bitfield) -> Bitfield {
    let mut good = Bitfield::empty(index.count());
    let mut buffer = Vec::new();
    for chunk in claimed.iter() {
        let Some(entry) = index.entry(chunk) else { break };
        if read_chunk(file, &entry, &mut buffer) {
            good.insert(chunk);
        }
    }
    good
}

/// Reads one chunk into `buffer`; true if its hash is right.
pub(super) fn read_chunk(file: &File, chunk: &Chunk, buffer: &mut Vec<u8>) -> bool {
    buffer.resize(chunk.len as usize, 0);
    file.read_exact_at(buffer, chunk.offset).is_ok() && Hash::of(buffer) == chunk.id.0
}
