//! Finds the chunks that a blob has in common with others.
//!
//! One search answers two questions: which chunks to copy instead of fetching them ([`shared_runs`]), and how large the
//! download of a blob is if others are in the store ([`Difference`]). It sorts the numbers of the wanted chunks by hash
//! and looks up the chunks of the others. That takes 16 bytes for each wanted chunk, however large the store is. Equal
//! chunks are found together, so an index that repeats one chunk a million times costs no more than any other.

use serde::Serialize;

use super::index::{BlobIndex, Chunk};
use crate::bitfield::Bitfield;
use crate::bitfield::Run;
use crate::id::ChunkId;

/// The longest run of chunks copied at a time, in bytes.
/// As long as the longest request to a peer, so that a copy can be cancelled quickly and needs little memory.
pub const MAX_SHARED_RUN: u64 = 1 << 20;

/// Consecutive chunks of a blob that are also consecutive in another blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SharedRun {
    /// The position of the other blob in the list given to [`shared_runs`].
    pub source: usize,
    /// Number of the first chunk in the other blob.
    pub first: u32,
    /// The chunks in this blob; together at most [`MAX_SHARED_RUN`] bytes.
    pub run: Run,
}

/// Returns the chunks of `wanted`, in its order, that are not in `have` but in one of `others`.
///
/// Each of `others` comes with the set of chunks that the store holds of it.
#[must_use]
pub fn shared_runs<'a>(
    wanted: &BlobIndex,
    have: &Bitfield,
    others: impl IntoIterator<Item = (&'a BlobIndex, &'a Bitfield)>,
) -> Vec<SharedRun> {
    let missing = |at: &u32| !have.has(*at);
    let held = (0..).zip(others).flat_map(|(source, (index, held))| {
        numbered(index)
            .filter(|(at, _)| held.has(*at))
            .map(move |(at, chunk)| (ChunkLocation { source, at }, chunk))
    });
    let mut runs: Vec<SharedRun> = Vec::new();
    let mut bytes = 0;
    for (at, location) in (0..).zip(search(wanted, missing, held)) {
        let (Some(location), Some(chunk)) = (location, wanted.entry(at)) else { continue };
        bytes += u64::from(chunk.len);
        match runs.last_mut() {
            Some(last)
                if last.source == location.source as usize
                    && last.run.first + last.run.count == at
                    && last.first + last.run.count == location.at
                    && bytes <= MAX_SHARED_RUN =>
            {
                last.run.count += 1;
            }
            _ => {
                bytes = chunk.len.into();
                runs.push(SharedRun {
                    source: location.source as usize,
                    first: location.at,
                    run: Run { first: at, count: 1 },
                });
            }
        }
    }
    runs
}

/// The size of a download if other blobs are in the store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Difference {
    /// Size of the blob in bytes.
    pub bytes: u64,
    /// Number of its chunks.
    pub chunks: u64,
    /// Bytes of the missing chunks. A chunk that occurs twice in the blob is fetched twice.
    pub fetched_bytes: u64,
    /// Number of missing chunks.
    pub fetched_chunks: u64,
    /// Bytes of the index, which is fetched too; 0 if the blob itself is in the store.
    pub index_bytes: u64,
}

impl Difference {
    /// Compares `wanted` with the complete blobs `held`.
    #[must_use]
    pub fn of<'a>(wanted: &BlobIndex, held: impl IntoIterator<Item = &'a BlobIndex>) -> Self {
        let mut known = false;
        let chunks = (0..).zip(held).flat_map(|(source, index)| {
            known |= index.object_id() == wanted.object_id();
            numbered(index).map(move |(at, chunk)| (ChunkLocation { source, at }, chunk))
        });
        let locations = search(wanted, |_| true, chunks);
        let mut difference = Self {
            bytes: wanted.size(),
            chunks: wanted.count().into(),
            index_bytes: if known { 0 } else { wanted.encoded_len() },
            ..Self::default()
        };
        for (chunk, _) in wanted.chunks().zip(locations).filter(|(_, location)| location.is_none()) {
            difference.fetched_bytes += u64::from(chunk.len);
            difference.fetched_chunks += 1;
        }
        difference
    }

    /// Returns the bytes that are copied from other blobs.
    #[must_use]
    pub fn shared_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.fetched_bytes)
    }

    /// Returns the bytes that are fetched: chunks and index.
    #[must_use]
    pub fn moved_bytes(&self) -> u64 {
        self.fetched_bytes.saturating_add(self.index_bytes)
    }
}

impl std::ops::AddAssign for Difference {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.chunks += other.chunks;
        self.fetched_bytes += other.fetched_bytes;
        self.fetched_chunks += other.fetched_chunks;
        self.index_bytes += other.index_bytes;
    }
}

/// The location of a chunk: its number in one of the other blobs.
#[derive(Debug, Clone, Copy)]
struct ChunkLocation {
    source: u32,
    at: u32,
}

/// Returns for each chunk of `wanted` its first location in `held`; `None` for those that are not `missing`.
fn search(
    wanted: &BlobIndex,
    missing: impl Fn(&u32) -> bool,
    held: impl Iterator<Item = (ChunkLocation, Chunk)>,
) -> Vec<Option<ChunkLocation>> {
    let key = |at: u32| wanted.entry(at).as_ref().map(key);
    let mut sorted: Vec<u32> = (0..wanted.count()).filter(missing).collect();
    sorted.sort_unstable_by_key(|&at| key(at));
    let mut locations = vec![None; wanted.count() as usize];
    for (location, chunk) in held {
        let searched = Some(self::key(&chunk));
        let start = sorted.partition_point(|&at| key(at) < searched);
        for &at in sorted.iter().skip(start).take_while(|&&at| key(at) == searched) {
            match locations.get_mut(at as usize) {
                Some(unfound @ None) => *unfound = Some(location),
                // Equal chunks are found together: if the first has a location, so do the rest.
                Some(Some(_)) | None => break,
            }
        }
    }
    locations
}

/// Returns the key by which chunks are compared.
fn key(chunk: &Chunk) -> (ChunkId, u32) {
    (chunk.id, chunk.len)
}

fn numbered(index: &BlobIndex) -> impl Iterator<Item = (u32, Chunk)> + '_ {
    (0..).zip(index.chunks())
}

#[cfg(test)]
#[path = "common_tests.rs"]
mod tests;
