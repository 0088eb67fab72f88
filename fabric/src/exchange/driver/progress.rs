//! The progress of a fetch, and why it may end without the blob.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::id::NodeId;
use crate::store::{Blob, StoreError};

/// The progress of a fetch.
#[derive(Debug, Clone)]
pub struct Progress {
    /// Verified bytes held.
    pub bytes: u64,
    /// Of these, the bytes that this fetch copied from other blobs of the store.
    pub reused: u64,
    /// Size of the blob in bytes.
    pub total: u64,
    /// Neighbours that hold a part of it.
    pub peers: usize,
    /// Bytes per second that arrive, over all blobs, once measured.
    pub rate: Option<u64>,
    /// Bytes that each peer supplied, without duplicates; empty until the blob is complete.
    pub sources: BTreeMap<NodeId, u64>,
    pub(super) end: Option<Result<(), FetchError>>,
}

impl Progress {
    pub(super) fn new(blob: &Blob) -> Self {
        Self {
            bytes: blob.held_bytes(),
            reused: 0,
            total: blob.index().size(),
            peers: 0,
            rate: None,
            sources: BTreeMap::new(),
            end: blob.is_complete().then_some(Ok(())),
        }
    }
}

/// Why a fetch ended without the blob. The store keeps what was verified; another fetch resumes.
#[derive(Debug, Clone, thiserror::Error)]
pub enum FetchError {
    /// The store failed.
    #[error("cannot store the fetched data")]
    Store(#[source] Arc<StoreError>),
    /// The exchange or this fetch was stopped.
    #[error("the fetch was stopped; start it again to resume")]
    Stopped,
}

impl From<StoreError> for FetchError {
    fn from(error: StoreError) -> Self {
        Self::Store(Arc::new(error))
    }
}
