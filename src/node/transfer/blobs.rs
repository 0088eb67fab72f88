//! Serves blobs to peers over HTTP. Peers verify what they get, so a blob is sent straight from its file.
//!
//! A peer that gets a wrong chunk requests it again with the query [`CHECK`]. The node then verifies that chunk, and
//! drops it if it is damaged.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use fabric::exchange::http::CHECK;
use fabric::id::BlobId;
use fabric::store::{Blob, Store};
use pxe::files::{FileBody, FileError, ServedFile, Slice};
use pxe::http::RETRY_AFTER;

/// Opens the blob `id` of `store` for a peer's request with this `query`. Ranges that are not held are refused.
pub(crate) fn blob_for_peer(store: &Store, id: &str, query: &str) -> Result<ServedFile, FileError> {
    let id: BlobId = id.parse().map_err(|_| FileError::NotFound)?;
    let blob = store.blob(&id).ok_or(FileError::NotHeld)?;
    Ok(served(&blob, Arc::new(PeerBlob { blob: Arc::clone(&blob), is_doubted: query == CHECK })))
}

/// Reads and verifies the bytes `range` on the blocking pool; `None` if a chunk is missing or damaged.
pub(crate) async fn read_checked(blob: &Arc<Blob>, range: Range<u64>) -> Result<Option<Vec<u8>>, FileError> {
    let blob = Arc::clone(blob);
    match tokio::task::spawn_blocking(move || blob.read_checked(range)).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(error)) => Err(FileError::Io(error.to_string())),
        Err(error) => Err(FileError::Io(error.to_string())),
    }
}

/// Returns the file that has the content of `blob`.
pub(crate) fn served(blob: &Blob, body: Arc<dyn FileBody>) -> ServedFile {
    ServedFile { content_type: None, etag: Some(blob.index().blob().to_string()), body }
}

/// A blob for a peer, which verifies it.
struct PeerBlob {
    blob: Arc<Blob>,
    /// The peer says that it has got wrong bytes.
    is_doubted: bool,
}

#[async_trait]
impl FileBody for PeerBlob {
    fn len(&self) -> u64 {
        self.blob.index().size()
    }

    async fn slice(&self, range: Range<u64>) -> Result<Slice, FileError> {
        if self.is_doubted {
            return self.checked_chunk(range).await;
        }
        let file = self.blob.held_file(range.clone()).ok_or(FileError::NotHeld)?;
        Ok(Slice::File { file, range })
    }
}

impl PeerBlob {
    async fn checked_chunk(&self, range: Range<u64>) -> Result<Slice, FileError> {
        if self.blob.index().covering(range.clone()).count > 1 {
            return Err(FileError::Forbidden("only one chunk is checked at a time".into()));
        }
        if !self.blob.admits_check(Instant::now()) {
            return Err(FileError::Busy { retry_after: RETRY_AFTER });
        }
        let bytes = read_checked(&self.blob, range).await?.ok_or(FileError::NotHeld)?;
        Ok(Slice::Bytes(bytes.into()))
    }
}
