//! Fetches byte ranges of blobs from a peer over the swarm, as described in [`bulk`](super::bulk).

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::timeout;

use super::bulk::{WINDOW, ask};
use super::handle::{StreamPurpose, SwarmHandle};
use super::objects::OPEN;
use crate::exchange::{ChunkSource, Route, SourceError};
use crate::id::{BlobId, NodeId};

/// Fetches from one peer over the swarm's connection with it.
#[derive(Debug, Clone)]
pub struct BulkSource {
    swarm: SwarmHandle,
    peer: NodeId,
    window: Duration,
}

impl BulkSource {
    /// Creates a source for `peer`, which works while it is connected.
    #[must_use]
    pub fn new(swarm: SwarmHandle, peer: NodeId) -> Self {
        Self { swarm, peer, window: WINDOW }
    }

    /// Sets how long the peer may send (nearly) nothing.
    #[must_use]
    pub fn with_window(self, window: Duration) -> Self {
        Self { window, ..self }
    }
}

#[async_trait]
impl ChunkSource for BulkSource {
    async fn fetch(&self, blob: &BlobId, bytes: Range<u64>, sink: &mut Vec<u8>) -> Result<(), SourceError> {
        let gone = || SourceError::Unreachable("it is no longer a peer".into());
        let opened = self.swarm.open(self.peer, StreamPurpose::Bulk).await.ok_or_else(gone)?;
        match timeout(OPEN, opened).await {
            Ok(Ok(Ok(stream))) => {
                // If this future is dropped, the sink is empty.
                let mut buffer = std::mem::take(sink);
                let result = ask(stream, blob, bytes, &mut buffer, self.window).await;
                *sink = buffer;
                result
            }
            Ok(Ok(Err(error))) => Err(SourceError::Unreachable(error.to_string())),
            Ok(Err(_)) => Err(gone()),
            Err(_) => Err(SourceError::Stalled { bytes: 0, window: OPEN }),
        }
    }

    fn route(&self) -> Route {
        Route::Swarm
    }
}
