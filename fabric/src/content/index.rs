//! The index of a blob: the hashes and lengths of its chunks, in their order.
//!
//! An index is named by the hash of its encoding, so each index has exactly one encoding. Little-endian:
//!
//! | bytes | |
//! |---|---|
//! | 8 | magic `BFINDEX1`: kind and version |
//! | 32 | [`BlobId`] |
//! | 8 | size of the blob |
//! | 4 | number of chunks |
//! | 36 each | [`ChunkId`] (32), length (4) |
//!
//! An index of up to [`MAX_INDEX_OBJECT`] bytes is one object. A longer one is a blob, the *index blob*, which nodes
//! fetch from each other like any blob; its own index is the object. [`BlobRef::index`] names the object in both cases,
//! so the operator's signature covers every byte of the index.

use std::fmt;
use std::ops::Range;

use super::indexer::index_of_index;
use super::{BlobRef, MAX_CHUNK};
use crate::bitfield::Run;
use crate::id::{BlobId, ChunkId, Hash, ObjectId};

const MAGIC: &[u8; 8] = b"BFINDEX1";
const MAGIC_KIND: &[u8; 7] = b"BFINDEX";
const HEADER: usize = 8 + 32 + 8 + 4;
const ENTRY: usize = 32 + 4;

/// The largest blob in bytes: far above any root filesystem, and far below any overflow.
pub const MAX_BLOB: u64 = 64 << 30;

/// Maximum number of chunks in a blob, which makes an index of 72 MiB. Enough for [`MAX_BLOB`] at the mean size of
/// FastCDC's chunks, or for a root filesystem of about 25 GiB.
pub const MAX_CHUNKS: u32 = 2 << 20;

/// Length of the longest encoded index in bytes.
pub(super) const MAX_INDEX: u64 = HEADER as u64 + MAX_CHUNKS as u64 * ENTRY as u64;

/// Length of the longest index that is an object, in bytes: enough for a file of 18 MB. When many machines start a
/// download at once, all get the object from the one node that has it, so a longer one would delay them all.
pub const MAX_INDEX_OBJECT: usize = 16 * 1024;

/// An entry of an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkEntry {
    /// The hash of the chunk's bytes.
    pub id: ChunkId,
    /// Length in bytes, `1..=MAX_CHUNK`.
    pub len: u32,
}

/// A chunk and its place in the blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chunk {
    /// The hash of the chunk's bytes.
    pub id: ChunkId,
    /// Offset in the blob in bytes.
    pub offset: u64,
    /// Length in bytes.
    pub len: u32,
}

impl Chunk {
    /// Returns the chunk's byte range in the blob.
    #[must_use]
    pub fn range(&self) -> Range<u64> {
        self.offset..self.offset + u64::from(self.len)
    }
}

/// Why bytes or entries are not a valid index.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IndexError {
    /// The bytes do not begin like an index.
    #[error("this is not the index of a blob")]
    NotAnIndex,
    /// The index has a version that this program does not support.
    #[error("the index has version `{}`, this program supports version `1`: use the same program version on all nodes", char::from(*version))]
    Version {
        /// The version, one ASCII character.
        version: u8,
    },
    /// The encoding is too short or too long.
    #[error("the index has {actual} bytes instead of the {expected} that its header declares")]
    Length {
        /// Length according to the header.
        expected: u64,
        /// Actual length.
        actual: usize,
    },
    /// The blob is too large.
    #[error("the blob has {size} bytes, at most {MAX_BLOB} are allowed: split it")]
    TooLarge {
        /// The size in bytes.
        size: u64,
    },
    /// The blob has too many chunks.
    #[error("the blob has {count} chunks, at most {MAX_CHUNKS} are allowed: split it")]
    TooManyChunks {
        /// The number of chunks.
        count: u64,
    },
    /// A chunk has an invalid length.
    #[error("chunk {chunk} has {len} bytes, 1 to {MAX_CHUNK} are allowed")]
    ChunkLength {
        /// The number of the chunk.
        chunk: u32,
        /// The length of the chunk in bytes.
        len: u32,
    },
    /// The index is valid, but describes another blob.
    #[error(
        "expected the index of blob {wanted}, got that of {found}: ask another peer, or sign the release again"
    )]
    Other {
        /// The blob whose index was expected.
        wanted: BlobId,
        /// The blob that the index describes.
        found: BlobId,
    },
    /// The chunks do not add up to the size.
    #[error("the chunks add up to {sum} bytes, the blob has {size}")]
    Sum {
        /// The sum of the lengths.
        sum: u64,
        /// The size that the index declares.
        size: u64,
    },
}

/// The chunks of a blob. Valid and immutable: lengths are in bounds and add up to the size.
///
/// Trust in an index comes from its [`object_id`](Self::object_id). Whether the chunks together have the hash
/// [`BlobId`] is checked by the store's `verify`.
#[derive(Clone, PartialEq, Eq)]
pub struct BlobIndex {
    blob: BlobId,
    ids: Vec<ChunkId>,
    /// The end of each chunk; the last is the size.
    ends: Vec<u64>,
    object: ObjectId,
    index_blob: Option<BlobId>,
}

/// The content of the object [`BlobRef::index`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IndexObject {
    /// The index.
    Index(BlobIndex),
    /// The index of the index blob: fetch that blob, then [decode](BlobRef::index_in) the index in it.
    IndexBlob(BlobIndex),
}

impl BlobIndex {
    /// Creates the index of the blob `blob` with the chunks `entries`.
    ///
    /// # Errors
    /// [`IndexError`] if a length or the number of entries is out of bounds.
    pub fn new(blob: BlobId, entries: &[ChunkEntry]) -> Result<Self, IndexError> {
        let index = Self::one_object(blob, entries)?;
        if index.encoded_len() <= MAX_INDEX_OBJECT as u64 {
            return Ok(index);
        }
        let index_blob = index_of_index(&index.encode())?;
        Ok(Self { object: index_blob.object, index_blob: Some(index_blob.blob), ..index })
    }

    /// Like [`new`](Self::new), but the index is an object, however long it is.
    pub(super) fn one_object(blob: BlobId, entries: &[ChunkEntry]) -> Result<Self, IndexError> {
        let mut index = Self::collect(blob, entries.len(), entries.iter().copied())?;
        index.object = ObjectId(Hash::of(&index.encode()));
        Ok(index)
    }

    fn collect(
        blob: BlobId,
        count: usize,
        entries: impl Iterator<Item = ChunkEntry>,
    ) -> Result<Self, IndexError> {
        if count > MAX_CHUNKS as usize {
            return Err(IndexError::TooManyChunks { count: count as u64 });
        }
        let mut ids = Vec::with_capacity(count);
        let mut ends = Vec::with_capacity(count);
        let mut end = 0;
        for (chunk, entry) in (0..).zip(entries) {
            if entry.len == 0 || entry.len as usize > MAX_CHUNK {
                return Err(IndexError::ChunkLength { chunk, len: entry.len });
            }
            end += u64::from(entry.len);
            ids.push(entry.id);
            ends.push(end);
        }
        if end > MAX_BLOB {
            return Err(IndexError::TooLarge { size: end });
        }
        Ok(Self { blob, ids, ends, object: ObjectId(Hash::from_bytes([0; 32])), index_blob: None })
    }

    /// Decodes an index that is an object; allocates no more than a small multiple of `bytes`.
    ///
    /// # Errors
    /// [`IndexError`] if `bytes` are not the encoding of a valid index.
    pub fn decode(bytes: &[u8]) -> Result<Self, IndexError> {
        let (magic, rest) = bytes.split_first_chunk::<8>().ok_or(IndexError::NotAnIndex)?;
        if magic != MAGIC {
            let version = magic.strip_prefix(MAGIC_KIND).and_then(<[u8]>::first);
            return Err(version.map_or(IndexError::NotAnIndex, |&version| IndexError::Version { version }));
        }
        let (blob, rest) = rest.split_first_chunk::<32>().ok_or(IndexError::NotAnIndex)?;
        let (size, rest) = rest.split_first_chunk::<8>().ok_or(IndexError::NotAnIndex)?;
        let (count, entries) = rest.split_first_chunk::<4>().ok_or(IndexError::NotAnIndex)?;
        let size = u64::from_le_bytes(*size);
        let count = u32::from_le_bytes(*count) as usize;
        if entries.len() != count * ENTRY {
            let expected = HEADER as u64 + count as u64 * ENTRY as u64;
            return Err(IndexError::Length { expected, actual: bytes.len() });
        }
        let entries = entries.as_chunks::<ENTRY>().0.iter().filter_map(|entry| {
            let (id, rest) = entry.split_first_chunk::<32>()?;
            let len = u32::from_le_bytes(*rest.first_chunk()?);
            Some(ChunkEntry { id: ChunkId(Hash::from_bytes(*id)), len })
        });
        let mut index = Self::collect(BlobId(Hash::from_bytes(*blob)), count, entries)?;
        if index.size() != size {
            return Err(IndexError::Sum { sum: index.size(), size });
        }
        index.object = ObjectId(Hash::of(bytes));
        Ok(index)
    }

    /// Decodes the index in `bytes`, the content of the index blob that `self` describes.
    ///
    /// # Errors
    /// [`IndexError`] if `bytes` are not the content of that blob, or not a valid index.
    pub(crate) fn decode_inner(&self, bytes: &[u8]) -> Result<Self, IndexError> {
        let inner = Self::decode(bytes)?;
        if inner.object.0 != self.blob.0 {
            return Err(IndexError::NotAnIndex);
        }
        Ok(Self { object: self.object, index_blob: Some(self.blob), ..inner })
    }

    /// Encodes the index.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(usize::try_from(self.encoded_len()).unwrap_or(0));
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(self.blob.0.as_bytes());
        bytes.extend_from_slice(&self.size().to_le_bytes());
        bytes.extend_from_slice(&self.count().to_le_bytes());
        for chunk in self.chunks() {
            bytes.extend_from_slice(chunk.id.0.as_bytes());
            bytes.extend_from_slice(&chunk.len.to_le_bytes());
        }
        bytes
    }

    /// Returns the length of the encoding in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> u64 {
        (HEADER + self.ids.len() * ENTRY) as u64
    }

    /// Returns the blob's id.
    #[must_use]
    pub fn blob(&self) -> BlobId {
        self.blob
    }

    /// Returns the size of the blob in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.ends.last().copied().unwrap_or(0)
    }

    /// Returns the number of chunks.
    #[must_use]
    pub fn count(&self) -> u32 {
        u32::try_from(self.ids.len()).unwrap_or(u32::MAX)
    }

    /// Returns the object by which the index is trusted and fetched: the index itself, or that of the
    /// [index blob](Self::index_blob).
    #[must_use]
    pub fn object_id(&self) -> ObjectId {
        self.object
    }

    /// Returns the blob that contains the encoding, if that is too long for an object.
    #[must_use]
    pub fn index_blob(&self) -> Option<BlobId> {
        self.index_blob
    }

    /// Returns the reference to the blob, as releases contain it.
    #[must_use]
    pub fn reference(&self) -> BlobRef {
        BlobRef { blob: self.blob, size: self.size(), index: self.object }
    }

    /// Returns chunk number `chunk`; `None` beyond the end.
    #[must_use]
    pub fn entry(&self, chunk: u32) -> Option<Chunk> {
        let at = chunk as usize;
        let id = *self.ids.get(at)?;
        let end = *self.ends.get(at)?;
        let offset = self.offset(chunk);
        Some(Chunk { id, offset, len: u32::try_from(end - offset).unwrap_or(u32::MAX) })
    }

    /// Returns the offset of chunk number `chunk`, or the size of the blob if there is no such chunk.
    pub(crate) fn offset(&self, chunk: u32) -> u64 {
        match chunk.checked_sub(1) {
            Some(before) => self.ends.get(before as usize).copied().unwrap_or(self.size()),
            None => 0,
        }
    }

    /// Returns all chunks in order.
    pub fn chunks(&self) -> impl Iterator<Item = Chunk> + '_ {
        (0..self.count()).filter_map(|chunk| self.entry(chunk))
    }

    /// Returns the byte range of the chunks of `run`; `None` if the run is empty or not within the blob.
    #[must_use]
    pub fn byte_range(&self, run: Run) -> Option<Range<u64>> {
        let last = run.first.checked_add(run.count.checked_sub(1)?)?;
        Some(self.entry(run.first)?.offset..*self.ends.get(last as usize)?)
    }

    /// Returns the shortest run of chunks that contains the bytes `range`, clipped to the blob; an empty run for an
    /// empty range.
    #[must_use]
    pub fn covering(&self, range: Range<u64>) -> Run {
        let end = range.end.min(self.size());
        if range.start >= end {
            return Run { first: 0, count: 0 };
        }
        let first = self.ends.partition_point(|&chunk_end| chunk_end <= range.start);
        let last = self.ends.partition_point(|&chunk_end| chunk_end < end);
        let number = |at: usize| u32::try_from(at).unwrap_or(u32::MAX);
        Run { first: number(first), count: number(last - first + 1) }
    }
}

impl fmt::Debug for BlobIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BlobIndex({:?}, {} bytes, {} chunks)", self.blob.0, self.size(), self.count())
    }
}

#[cfg(test)]
#[path = "index_tests.rs"]
mod tests;
