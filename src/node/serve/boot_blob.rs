//! Serves boot files from the store to firmware, which can neither verify them nor request a part again.
//!
//! Each piece is read and verified just before it is sent, so a machine never boots a kernel that a disk has damaged.
//! The node [repairs](crate::content::repair) the blob while the client waits. The client also waits for chunks that have not
//! arrived yet. It waits for the store's signal, but not longer than [`STALL`].

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use fabric::store::Blob;
use pxe::files::{FileBody, FileError, Slice};
use tokio::io::AsyncWriteExt;

use crate::transfer::blobs::read_checked;

/// Timeout for the next piece; firmware gives up after about as long.
const STALL: Duration = Duration::from_secs(20);
/// Bytes read and verified at a time.
const PIECE: u64 = 256 * 1024;
/// Reads of one piece. A store that damages it again after each repair cannot serve it.
const ATTEMPTS: usize = 3;

/// A blob that firmware boots, complete or still arriving.
#[derive(Clone)]
pub(crate) struct BootBlob {
    pub(crate) blob: Arc<Blob>,
}

#[async_trait]
impl FileBody for BootBlob {
    fn len(&self) -> u64 {
        self.blob.index().size()
    }

    async fn slice(&self, range: Range<u64>) -> Result<Slice, FileError> {
        if range.end - range.start <= PIECE {
            return Ok(Slice::Bytes(self.piece(range).await?.into()));
        }
        let (mut writer, reader) = tokio::io::duplex(PIECE as usize);
        let source = self.clone();
        let mut at = range.start;
        // Ends when the client disconnects, which closes the pipe, or on a stall, which truncates the response.
        tokio::spawn(async move {
            while at < range.end {
                let piece = at..range.end.min(at + PIECE);
                at = piece.end;
                let Ok(bytes) = source.piece(piece).await else { return };
                if writer.write_all(&bytes).await.is_err() {
                    return;
                }
            }
        });
        Ok(Slice::Stream(Box::new(reader)))
    }
}

impl BootBlob {
    /// Returns the verified bytes `range`, as soon as they are here.
    async fn piece(&self, range: Range<u64>) -> Result<Vec<u8>, FileError> {
        for _ in 0..ATTEMPTS {
            if !self.held(&range).await {
                tracing::warn!(blob = %self.blob.id(), offset = range.start, "timed out waiting for chunks of a boot file");
                return Err(FileError::NotHeld);
            }
            if let Some(bytes) = read_checked(&self.blob, range.clone()).await? {
                return Ok(bytes);
            }
        }
        Err(FileError::NotHeld)
    }

    /// Waits until `range` is held; false if nothing arrives for [`STALL`].
    async fn held(&self, range: &Range<u64>) -> bool {
        let mut changes = self.blob.subscribe();
        loop {
            changes.mark_unchanged();
            if self.blob.holds(range.clone()) {
                return true;
            }
            match tokio::time::timeout(STALL, changes.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) | Err(_) => return false,
            }
        }
    }
}
