//! Deduplicates a backup: decides which chunks of a blob it stores, and which occur earlier in the file.
//!
//! The writer and the reader derive that from the indexes alone, so the file needs no table for it.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use fabric::bitfield::Run;
use fabric::content::BlobIndex;
use fabric::id::{BlobId, ChunkId};

/// Chunks that are read or written at a time: about a mebibyte.
const CHUNKS: u32 = 32;

/// Consecutive chunks of a blob.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) run: Run,
    /// The byte range of the chunks in the blob.
    pub(super) range: Range<u64>,
    /// Where an earlier piece has the same bytes; `None` if the file stores them here.
    pub(super) earlier: Option<(BlobId, Range<u64>)>,
}

impl Piece {
    /// Returns the number of its bytes that the file stores.
    pub(super) fn stored(&self) -> u64 {
        if self.earlier.is_some() { 0 } else { self.range.end - self.range.start }
    }
}

/// The chunks of the blobs so far.
pub(super) struct Layout {
    /// The blobs that are stored whole.
    whole: HashSet<BlobId>,
    seen: HashMap<ChunkId, (BlobId, Range<u64>)>,
}

impl Layout {
    pub(super) fn new(whole: HashSet<BlobId>) -> Self {
        Self { whole, seen: HashMap::new() }
    }

    /// Divides the next blob of the file.
    pub(super) fn pieces(&mut self, index: &BlobIndex) -> Vec<Piece> {
        let is_whole = self.whole.contains(&index.blob());
        let mut pieces: Vec<Piece> = Vec::new();
        for (number, chunk) in (0..).zip(index.chunks()) {
            let mut earlier = None;
            if !is_whole {
                earlier = self.seen.get(&chunk.id).cloned();
                self.seen.entry(chunk.id).or_insert((index.blob(), chunk.range()));
            }
            match pieces.last_mut() {
                Some(last) if earlier.is_none() && last.earlier.is_none() && last.run.count < CHUNKS => {
                    last.run.count += 1;
                    last.range.end = chunk.range().end;
                }
                _ => {
                    pieces.push(Piece {
                        run: Run { first: number, count: 1 },
                        range: chunk.range(),
                        earlier,
                    });
                }
            }
        }
        pieces
    }
}
