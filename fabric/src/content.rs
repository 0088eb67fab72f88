//! Cuts blobs into chunks.
//!
//! Owns the cutting rule ([`cut()`]), the index of a blob ([`BlobIndex`]), the computation of indexes ([`index_bytes`],
//! [`index_reader`]) and the comparison of blobs ([`Difference`], [`shared_runs`]). Never stores anything and never
//! talks to a peer.
//!
//! A blob is named by the hash of all its bytes. With the trusted hash of its index, which a signed release contains
//! ([`BlobRef`]), a node can verify every chunk separately, in any order and from any peer.

mod common;
mod cut;
mod index;
mod indexer;

use serde::{Deserialize, Serialize};

pub use common::{Difference, MAX_SHARED_RUN, SharedRun, shared_runs};
pub use cut::{AVERAGE_CHUNK, CutRule, MAX_CHUNK, MIN_CHUNK, MIN_FRAME_CHUNK, cut};
use index::MAX_INDEX;
pub use index::{
    BlobIndex, Chunk, ChunkEntry, IndexError, IndexObject, MAX_BLOB, MAX_CHUNKS, MAX_INDEX_OBJECT,
};
pub use indexer::{index_bytes, index_reader};
pub(crate) use indexer::{index_copy, index_of_index};

use crate::id::{BlobId, ObjectId};

/// The hashes and the size that are needed to fetch and verify a blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BlobRef {
    /// The hash of all bytes.
    pub blob: BlobId,
    /// Length in bytes.
    pub size: u64,
    /// The object that contains the [`BlobIndex`], or the index of its index blob.
    pub index: ObjectId,
}

impl BlobRef {
    /// Decodes the object [`index`](Self::index) from untrusted bytes.
    ///
    /// # Errors
    /// [`IndexError::Other`] if `bytes` are another index, other [`IndexError`]s if they are not an index.
    pub fn index_from(&self, bytes: &[u8]) -> Result<IndexObject, IndexError> {
        let index = BlobIndex::decode(bytes)?;
        // If the expected object describes another blob, that blob is the index blob: it contains an index that is
        // too long for an object.
        let other = index.object_id() == self.index && index.blob() != self.blob;
        if other && index.size() <= MAX_INDEX {
            return Ok(IndexObject::IndexBlob(index));
        }
        self.check(index).map(IndexObject::Index)
    }

    /// Decodes the index from the content of its index blob, whose index is `index_blob`.
    ///
    /// # Errors
    /// As [`index_from`](Self::index_from).
    pub fn index_in(&self, index_blob: &BlobIndex, bytes: &[u8]) -> Result<BlobIndex, IndexError> {
        self.check(index_blob.decode_inner(bytes)?)
    }

    fn check(&self, index: BlobIndex) -> Result<BlobIndex, IndexError> {
        if index.reference() != *self {
            return Err(IndexError::Other { wanted: self.blob, found: index.blob() });
        }
        Ok(index)
    }
}
