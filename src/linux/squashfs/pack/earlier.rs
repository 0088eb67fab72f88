//! Finds the compressed blocks of an earlier squashfs by their content.
//!
//! The index is made by decompressing all blocks, which takes a few thousandths of the time that compressing them took.
//! So nothing is kept beside the squashfs, and a block is only ever used for the content that it decompresses to.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::thread;

use parking_lot::Mutex;
use zstd::bulk::Decompressor;

use super::BLOCK;
use super::workers::thread_count;
use crate::squashfs::tree::Piece;
use crate::squashfs::{SquashfsError, Tree};

/// Returns the trailer of a squashfs: the zstd version and level, which determine the compressed bytes. Readers ignore it.
pub(super) fn label(level: i32) -> String {
    format!("bootfabric blocks: zstd {}, level {level}\n", zstd::zstd_safe::version_string())
}

/// A block in the file.
#[derive(Debug, Clone, Copy)]
struct BlockLocation {
    start: u64,
    length: u32,
    /// The checksum of the stored bytes, because a failing disk can return others when they are read again.
    checksum: [u8; 8],
}

/// The blocks of an earlier squashfs.
#[derive(Debug)]
pub struct Earlier {
    file: File,
    pub(super) level: i32,
    /// The blocks by the hashes of their content.
    blocks: HashMap<blake3::Hash, BlockLocation>,
}

impl Earlier {
    /// Whether the blocks of `file` are compressed exactly as a [`Packer`](super::Packer) with `level` does it.
    pub fn fits(file: &File, level: i32) -> bool {
        let label = label(level);
        let mut found = vec![0; label.len()];
        let size = file.metadata().map_or(0, |metadata| metadata.len());
        let read = file.read_exact_at(&mut found, size.saturating_sub(label.len() as u64));
        read.is_ok() && found == label.as_bytes()
    }

    /// Indexes the blocks of `file` on all processors.
    ///
    /// Verify the file first: damage can leave a block's content intact, and would then change the new squashfs.
    ///
    /// # Errors
    /// If it does not [fit](Self::fits) or cannot be read.
    pub fn index(file: File, level: i32) -> Result<Self, SquashfsError> {
        if !Self::fits(&file, level) {
            return Err(SquashfsError::Unsupported("compressed in another way"));
        }
        let pieces = Tree::of_file(&file)?.pieces;
        let blocks = Mutex::new(HashMap::with_capacity(pieces.len()));
        let waiting = Mutex::new(pieces.iter());
        let work = || -> io::Result<()> {
            let mut decompressor = Decompressor::new()?;
            loop {
                let Some(piece) = waiting.lock().next() else { return Ok(()) };
                let (hash, place) = examine(&file, piece, &mut decompressor)?;
                blocks.lock().insert(hash, place);
            }
        };
        thread::scope(|scope| -> io::Result<()> {
            let mut threads = Vec::new();
            for _ in 0..thread_count() {
                threads.push(thread::Builder::new().spawn_scoped(scope, work)?);
            }
            for thread in threads {
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            }
            Ok(())
        })?;
        Ok(Self { file, level, blocks: blocks.into_inner() })
    }

    /// Returns the stored bytes of the block whose content has `hash`, if there is one and it can still be read.
    pub(super) fn stored(&self, hash: &blake3::Hash) -> Option<Vec<u8>> {
        let place = self.blocks.get(hash)?;
        let mut stored = vec![0; place.length as usize];
        self.file.read_exact_at(&mut stored, place.start).ok()?;
        (checksum(&stored) == place.checksum).then_some(stored)
    }
}

/// Returns the hash of a piece's content, and its place.
fn examine(
    file: &File,
    piece: &Piece,
    decompressor: &mut Decompressor<'_>,
) -> io::Result<(blake3::Hash, BlockLocation)> {
    let mut stored = vec![0; piece.length as usize];
    file.read_exact_at(&mut stored, piece.start)?;
    let hash = if piece.packed {
        blake3::hash(&decompressor.decompress(&stored, BLOCK)?)
    } else {
        blake3::hash(&stored)
    };
    Ok((hash, BlockLocation { start: piece.start, length: piece.length, checksum: checksum(&stored) }))
}

fn checksum(bytes: &[u8]) -> [u8; 8] {
    let hash = blake3::hash(bytes);
    std::array::from_fn(|at| hash.as_bytes()[at])
}
