//! Why a peer is banned, and the proof.

use serde::{Deserialize, Serialize};

use crate::id::{BlobId, Hash};

/// A chunk that a peer sent and whose hash is wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BadChunk {
    /// The blob.
    pub blob: BlobId,
    /// The chunk's number.
    pub chunk: u32,
    /// The hash in the blob's index.
    pub expected: Hash,
    /// The hash of the bytes received.
    pub got: Hash,
}

/// The reason for a ban.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ban {
    /// A human-readable reason.
    pub why: String,
    /// The proof, if the peer sent a bad chunk.
    pub proof: Option<BadChunk>,
}
