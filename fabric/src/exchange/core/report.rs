//! The state of blobs and neighbours, for the status page, the metrics and the lab.

use std::collections::BTreeMap;

use super::Core;
use super::view::View;
use crate::id::{BlobId, NodeId};

/// The state of one blob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlobReport {
    /// The blob.
    pub blob: BlobId,
    /// Verified bytes held by this node.
    pub held: u64,
    /// Neighbours that hold a part of it.
    pub peers: usize,
    /// Bytes per second received, over all blobs.
    pub rate: Option<u64>,
}

/// How much of a blob a neighbour holds, by its own account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerHolding {
    /// The neighbour.
    pub peer: NodeId,
    /// The number of chunks that the neighbour holds.
    pub chunks: u32,
    /// Whether the neighbour fetches the other chunks.
    pub fetches: bool,
}

impl Core {
    /// Returns what the neighbours hold of a blob. They say that only while this node fetches or shares it.
    #[must_use]
    pub fn holdings(&self, id: &BlobId) -> Vec<PeerHolding> {
        let views = self.blobs.get(id).into_iter().flat_map(|blob| &blob.views);
        let holding = |(neighbour, view): (_, &View)| {
            Some(PeerHolding {
                peer: self.peers.get(neighbour)?.key,
                chunks: view.have.count(),
                fetches: view.fetching(),
            })
        };
        views.filter_map(holding).collect()
    }

    /// Returns the verified bytes fetched from each neighbour.
    #[must_use]
    pub fn fetched(&self) -> BTreeMap<NodeId, u64> {
        self.peers.values().map(|peer| (peer.key, peer.fetched)).collect()
    }

    /// Returns the state of each blob.
    #[must_use]
    pub fn blob_reports(&self) -> Vec<BlobReport> {
        self.blobs.keys().filter_map(|id| self.blob_report(id)).collect()
    }

    /// Returns the state of one blob.
    #[must_use]
    pub fn blob_report(&self, id: &BlobId) -> Option<BlobReport> {
        let blob = self.blobs.get(id)?;
        Some(BlobReport {
            blob: *id,
            held: blob.held,
            peers: blob.views.values().filter(|view| view.have.count() > 0).count(),
            rate: self.rate.per_second(),
        })
    }
}
