//! Serves chunks over the swarm to peers that cannot reach the node's HTTP service.
//!
//! Owns no task. Runs are read piece by piece on the blocking pool; how many at once is bounded by the swarm.
//! Each piece is verified, because a peer on this route cannot ask for a check.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use fabric::id::BlobId;
use fabric::store::Store;
use fabric::swarm::{BulkReader, NotHeld};
use pxe::http::UploadLimit;

use super::blobs::read_checked;

/// All peers that fetch over the swarm count as one client of the upload limit: a read does not identify its peer.
const SWARM: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// Reads stored chunks for peers that request them over the swarm.
pub(crate) struct StoredRuns {
    store: Store,
    limit: Option<Arc<UploadLimit>>,
}

impl StoredRuns {
    /// Creates a reader of `store` whose bytes count against `limit`.
    pub(crate) fn new(store: Store, limit: Option<Arc<UploadLimit>>) -> Self {
        Self { store, limit }
    }
}

#[async_trait]
impl BulkReader for StoredRuns {
    async fn read(&self, blob: &BlobId, bytes: Range<u64>) -> Result<Bytes, NotHeld> {
        let blob = self.store.blob(blob).ok_or(NotHeld)?;
        if !blob.holds(bytes.clone()) {
            return Err(NotHeld);
        }
        let mut piece = bytes;
        if let Some(limit) = &self.limit {
            let left = usize::try_from(piece.end - piece.start).unwrap_or(usize::MAX);
            piece.end = piece.start + limit.turn(SWARM, left).await as u64;
        }
        let at = piece.start;
        match read_checked(&blob, piece).await {
            Ok(bytes) => bytes.map(Bytes::from).ok_or(NotHeld),
            Err(error) => {
                tracing::warn!(%error, blob = %blob.id(), offset = at, "cannot read chunks from the store");
                Err(NotHeld)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use fabric::store::StoreOptions;
    use pxe::bind::tcp;
    use pxe::files::{BootFiles, FileError, FileRequest, ServedFile};
    use pxe::http::{HttpConfig, HttpServer};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::transfer::blobs::blob_for_peer;

    fn store(directory: &tempfile::TempDir, content: &[u8]) -> (Store, BlobId) {
        let options = StoreOptions { durable: false, ..StoreOptions::default() };
        let store = Store::open(directory.path(), options).unwrap();
        let blob = store.add_bytes(content).unwrap().blob;
        (store, blob)
    }

    #[tokio::test]
    async fn only_pieces_of_stored_blobs_are_served() {
        let directory = tempfile::tempdir().unwrap();
        let content: Vec<u8> = (0..300_000_u32).map(|n| (n / 3) as u8).collect();
        let (store, blob) = store(&directory, &content);
        for limit in [None, Some(Arc::new(UploadLimit::new(50_000_000)))] {
            let runs = StoredRuns::new(store.clone(), limit.clone());
            let mut at = 1000;
            let mut got = Vec::new();
            while at < 201_000 {
                let piece = runs.read(&blob, at..201_000).await.unwrap();
                assert!(!piece.is_empty() && (limit.is_none() || piece.len() <= 64 * 1024));
                at += piece.len() as u64;
                got.extend(piece);
            }
            assert!(got == content[1000..201_000]);
            assert_eq!(runs.read(&blob, 299_999..300_001).await, Err(NotHeld));
            assert_eq!(runs.read(&BlobId(fabric::id::Hash::of(b"other")), 0..1).await, Err(NotHeld));
        }
    }

    struct Blobs(Store);

    #[async_trait]
    impl BootFiles for Blobs {
        async fn open(&self, request: &FileRequest) -> Result<ServedFile, FileError> {
            blob_for_peer(&self.0, &request.name, &request.query)
        }
    }

    /// One client reads over HTTP, another over the swarm. When one has its part, the other has about as much.
    #[tokio::test]
    async fn both_planes_share_one_limit() {
        const PART: usize = 4_000_000;
        let directory = tempfile::tempdir().unwrap();
        let (store, blob) = store(&directory, &vec![7; 2 * PART]);
        // Slow enough that a busy computer reads a piece within the other client's turn.
        let limit = Arc::new(UploadLimit::new(3_000_000));
        let listener = tcp("127.0.0.1:0".parse().unwrap()).unwrap();
        let config = HttpConfig { upload_limit: Some(Arc::clone(&limit)), ..HttpConfig::default() };
        let files = Arc::new(Blobs(store.clone()));
        let server = HttpServer::serve(listener, files, config, CancellationToken::new()).unwrap();
        let mut http = tokio::net::TcpStream::connect(server.local_addr()).await.unwrap();
        http.write_all(format!("GET /{blob} HTTP/1.1\r\nHost: node\r\n\r\n").as_bytes()).await.unwrap();
        let runs = StoredRuns::new(store, Some(limit));
        let mut of_http = 0;
        let mut of_swarm = 0;
        let mut buffer = vec![0; 64 * 1024];
        let mut read = Box::pin(runs.read(&blob, 0..256 * 1024));
        while of_http.max(of_swarm) < PART {
            tokio::select! {
                bytes = http.read(&mut buffer) => of_http += bytes.unwrap(),
                piece = &mut read => {
                    of_swarm += piece.unwrap().len();
                    read = Box::pin(runs.read(&blob, of_swarm as u64..of_swarm as u64 + 256 * 1024));
                }
            }
        }
        assert!(of_http.min(of_swarm) * 2 > of_http.max(of_swarm), "{of_http} and {of_swarm} bytes");
    }
}
