//! Events of the exchange. The lab, the status page and tests read these, never log text.

use super::source::Route;
use crate::id::{BlobId, Hash, NodeId};

/// An event of the exchange.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExchangeEvent {
    /// Chunks were verified and copied from other blobs of the store instead of being fetched.
    Reused {
        /// The blob.
        blob: BlobId,
        /// Bytes copied.
        bytes: u64,
    },
    /// A request failed or timed out; another peer will be asked.
    RequestFailed {
        /// The blob.
        blob: BlobId,
        /// The peer that failed.
        peer: NodeId,
        /// A human-readable reason.
        why: String,
    },
    /// A peer sent a chunk whose hash is wrong.
    BadChunk {
        /// The blob.
        blob: BlobId,
        /// The sender.
        peer: NodeId,
        /// The chunk's number.
        chunk: u32,
        /// The hash in the blob's index.
        expected: Hash,
        /// The hash of the bytes received.
        got: Hash,
    },
    /// A peer was banned: its connection is closed, and new ones are refused for a while.
    PeerBanned {
        /// The peer.
        peer: NodeId,
        /// A human-readable reason.
        why: String,
    },
    /// The route to a peer has changed, and the peer answers on the new route.
    RouteChanged {
        /// The peer.
        peer: NodeId,
        /// The new route.
        route: Route,
        /// A human-readable reason.
        why: String,
    },
    /// A fetch has stalled because no neighbour holds some missing chunks: more peers are needed. Repeated every 2 s.
    Unheld {
        /// The blob.
        blob: BlobId,
        /// Missing chunks that no neighbour holds.
        chunks: u32,
    },
    /// Every chunk is held and verified.
    BlobComplete {
        /// The blob.
        blob: BlobId,
    },
    /// The neighbours of this seeder hold every chunk of the blob: it may leave now.
    FirstCopyOut {
        /// The blob.
        blob: BlobId,
    },
}
