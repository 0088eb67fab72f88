//! Files stored without their holes: the four formats of GNU tar (GNU tar manual, appendix "Storing Sparse Files").
//!
//! The reader fills the holes with zeros, because the code that packs the root finds them again by itself.

use std::io::Read;

use tar::{GnuExtSparseHeader, GnuHeader};

use super::BLOCK;
use super::pax::Extended;

/// Maximum size of a sparse file, in bytes. Filling its holes takes time.
const MAX_SIZE: u64 = 64 << 30;

/// Maximum number of pieces in a file.
const MAX_PIECES: u64 = 1 << 20;

/// Where the stored bytes of a file belong.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Map {
    /// Offset and length of each piece, in order, without overlap.
    pub(super) pieces: Vec<(u64, u64)>,
    /// Length of the file.
    pub(super) size: u64,
}

impl Map {
    /// Reads the map in an old GNU header and in the blocks that continue it.
    pub(super) fn from_header(header: &GnuHeader, rest: &[GnuExtSparseHeader]) -> Option<Self> {
        let fields = header.sparse.iter().chain(rest.iter().flat_map(GnuExtSparseHeader::sparse));
        let used = fields.take_while(|field| !field.is_empty());
        let pieces = used.map(|field| Some((field.offset().ok()?, field.length().ok()?)));
        Some(Self { pieces: pieces.collect::<Option<_>>()?, size: header.real_size().ok()? })
    }

    /// Reads the map in pax headers or, for version 1.0, at the beginning of `data`.
    /// Also returns how many bytes of `data` it read.
    pub(super) fn from_extended(extended: &Extended, data: &mut impl Read) -> Option<(Self, u64)> {
        let size = extended.sparse_size?;
        let (numbers, taken) = if extended.sparse_map_in_data {
            read_numbers(data)?
        } else {
            (extended.sparse_numbers.clone(), 0)
        };
        let (pairs, rest) = numbers.as_chunks();
        let pieces = pairs.iter().map(|&[offset, length]| (offset, length)).collect();
        rest.is_empty().then_some((Self { pieces, size }, taken))
    }

    /// Whether the pieces are in order, within the file, and `stored` bytes together.
    pub(super) fn is_valid(&self, stored: u64) -> bool {
        let mut end = 0u64;
        let mut sum = 0u64;
        let in_order = self.pieces.iter().all(|&(offset, length)| {
            let starts = offset >= end;
            end = offset.saturating_add(length);
            sum = sum.saturating_add(length);
            starts && end <= self.size
        });
        in_order && sum == stored && self.size <= MAX_SIZE
    }
}

/// Reads the number of pieces and then two numbers for each, one a line, in whole blocks.
/// Returns them with the bytes read.
fn read_numbers(data: &mut impl Read) -> Option<(Vec<u64>, u64)> {
    let mut numbers = Vec::new();
    let mut wanted = None;
    let mut taken = 0;
    let mut digits: Option<u64> = None;
    loop {
        let mut block = [0; BLOCK];
        data.read_exact(&mut block).ok()?;
        taken += BLOCK as u64;
        for byte in block {
            match (byte, wanted) {
                (b'0'..=b'9', _) => {
                    let value = digits.unwrap_or(0).checked_mul(10)?;
                    digits = Some(value.checked_add(u64::from(byte - b'0'))?);
                }
                (b'\n', None) => wanted = Some(digits.take().filter(|pieces| *pieces <= MAX_PIECES)? * 2),
                (b'\n', Some(_)) => numbers.push(digits.take()?),
                _ => return None,
            }
            if wanted == Some(numbers.len() as u64) {
                return Some((numbers, taken));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_map_is_read_in_one_pass() {
        const PIECES: u64 = 300_000;
        let mut text = format!("{PIECES}\n");
        text.extend((0..PIECES).map(|piece| format!("{}\n1\n", piece * 4096)));
        text.push_str(&"\0".repeat(text.len().next_multiple_of(BLOCK) - text.len()));
        // Parsing all of it again for each block would take minutes.
        let (numbers, taken) = read_numbers(&mut text.as_bytes()).unwrap();
        assert_eq!((numbers.len() as u64, taken), (2 * PIECES, text.len() as u64));
        assert!(read_numbers(&mut [b'9'; 2 * BLOCK].as_slice()).is_none());
        assert!(read_numbers(&mut [b'\n'; BLOCK].as_slice()).is_none());
    }
}
