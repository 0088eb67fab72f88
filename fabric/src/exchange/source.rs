//! The trait through which bytes of a blob are fetched from a peer.
//!
//! It is implemented by two transports (HTTP range requests, a libp2p stream) and by [`fallback`](super::fallback),
//! which chooses between them; one suite tests all three. A transport verifies no content: the store hashes the bytes.
//! [`repeats_wrong_chunk`] tells a damaged peer from a liar.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::content::Chunk;
use crate::id::{BlobId, Hash};

/// The transport over which a peer sends bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Route {
    /// Range requests to its HTTP service.
    Http,
    /// Streams over the swarm's connection, which take several times the CPU time.
    Swarm,
}

impl std::fmt::Display for Route {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Http => "http",
            Self::Swarm => "swarm",
        })
    }
}

/// Fetches ranges of blobs from one peer.
#[async_trait]
pub trait ChunkSource: Send + Sync + 'static {
    /// Appends exactly the bytes `bytes` of `blob` to `sink`, which the caller has cleared.
    ///
    /// Several calls may run at once; a source may answer them one after the other on one connection, in the order of
    /// the calls. Dropping the future cancels the request; `sink` is then empty.
    ///
    /// # Errors
    /// [`SourceError`]. `sink` then holds the bytes received before the failure, so that complete chunks can still be
    /// kept.
    async fn fetch(&self, blob: &BlobId, bytes: Range<u64>, sink: &mut Vec<u8>) -> Result<(), SourceError>;

    /// Fetches one chunk like [`Self::fetch`], and asks the peer to verify it first.
    ///
    /// This tells a peer that it has sent a wrong chunk. If its copy is damaged, it answers [`SourceError::NotHeld`].
    /// The default suits a transport whose server verifies all that it sends.
    ///
    /// # Errors
    /// As [`Self::fetch`].
    async fn fetch_checked(
        &self,
        blob: &BlobId,
        bytes: Range<u64>,
        sink: &mut Vec<u8>,
    ) -> Result<(), SourceError> {
        self.fetch(blob, bytes, sink).await
    }

    /// Returns the current route to the peer, for events and status.
    fn route(&self) -> Route {
        Route::Http
    }
}

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    /// The peer does not hold all of the bytes; our view of it is outdated.
    #[error("the peer does not hold these bytes")]
    NotHeld,
    /// The peer has reached one of its limits.
    #[error("the peer is busy, retry in {} ms", retry_after.as_millis())]
    Refused {
        /// When to ask it again.
        retry_after: Duration,
    },
    /// There is no connection, or it broke. Contains the cause.
    #[error("cannot reach the peer: {0}")]
    Unreachable(String),
    /// The peer is connected but sends too slowly.
    #[error("the peer stalled: {bytes} bytes in {} ms", window.as_millis())]
    Stalled {
        /// Bytes received in the window.
        bytes: u64,
        /// The window in which more were expected.
        window: Duration,
    },
    /// The peer broke the transport's protocol. Contains the reason.
    #[error("the peer broke the protocol: {0}")]
    Protocol(String),
}

/// Requests `chunk` again from a peer that sent it wrong, and asks the peer to verify it first.
/// Returns true if the bytes are wrong again: the peer then counts as a liar.
///
/// A node that does not verify the chunk counts as a liar if its copy is damaged.
pub async fn repeats_wrong_chunk(source: &dyn ChunkSource, blob: &BlobId, chunk: &Chunk) -> bool {
    let mut bytes = Vec::new();
    let answer = source.fetch_checked(blob, chunk.range(), &mut bytes).await;
    answer.is_ok() && Hash::of(&bytes) != chunk.id.0
}
