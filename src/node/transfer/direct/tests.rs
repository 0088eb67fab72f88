//! Direct downloads from real HTTP services over loopback.

use std::fs::{File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};

use async_trait::async_trait;
use fabric::store::{Blob, Store, StoreOptions};
use pxe::files::{BootFiles, FileError, FileRequest, ServedFile};
use pxe::http::{HttpConfig, HttpServer, UploadLimit};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::transfer::blobs::blob_for_peer;

struct Files {
    store: Store,
    /// Whether the service ignores queries.
    ignores_queries: bool,
}

#[async_trait]
impl BootFiles for Files {
    async fn open(&self, request: &FileRequest) -> Result<ServedFile, FileError> {
        let query = if self.ignores_queries { "" } else { &request.query };
        blob_for_peer(&self.store, request.name.trim_start_matches("blob/"), query)
    }
}

struct Node {
    holder: Holder,
    blob: Arc<Blob>,
    _server: HttpServer,
    _directory: tempfile::TempDir,
}

fn content() -> Vec<u8> {
    let mut content = vec![0; 1 << 20];
    blake3::Hasher::new().finalize_xof().fill(&mut content);
    content
}

impl Node {
    fn start(bytes_per_second: Option<u64>, ignores_queries: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions { durable: false, ..StoreOptions::default() };
        let store = Store::open(directory.path(), options).unwrap();
        let blob = store.blob(&store.add_bytes(&content()).unwrap().blob).unwrap();
        let listener = pxe::bind::tcp("127.0.0.1:0".parse().unwrap()).unwrap();
        let upload_limit = bytes_per_second.map(|rate| Arc::new(UploadLimit::new(rate)));
        let config = HttpConfig { upload_limit, ..HttpConfig::default() };
        let files = Arc::new(Files { store, ignores_queries });
        let server = HttpServer::serve(listener, files, config, CancellationToken::new()).unwrap();
        let holder = Holder { address: server.local_addr(), private: None };
        Self { holder, blob, _server: server, _directory: directory }
    }

    fn damage(&self, chunk: u32) {
        std::fs::set_permissions(self.blob.path(), Permissions::from_mode(0o644)).unwrap();
        let file = File::options().write(true).open(self.blob.path()).unwrap();
        file.write_all_at(b"damage", self.blob.index().entry(chunk).unwrap().offset).unwrap();
    }

    async fn fetch(&self, direct: &mut DirectDownloader) -> Answer {
        let index = self.blob.index();
        direct.fetch(self.holder.clone(), index, 0..index.count()).await
    }
}

#[tokio::test]
async fn a_download_leaves_a_node_that_crawls() {
    // It needs 100 s for the blob, but is too fast to count as stalled.
    let slow = Node::start(Some(10_000), false);
    let lacking = Node::start(None, false);
    lacking.blob.withdraw(&[(0..1).into()]).unwrap();
    let fast = Node::start(None, false);
    let mut direct = DirectDownloader::default();
    direct.set(vec![slow.holder.clone(), lacking.holder.clone(), fast.holder.clone()]);
    let (chunks, outcome) = slow.fetch(&mut direct).await;
    assert_eq!(outcome, Outcome::Outrun);
    assert!(chunks.concat() == content());
    assert_eq!(direct.next(&mut HashSet::new()).unwrap().address, fast.holder.address);
}

#[tokio::test]
async fn the_sender_of_a_wrong_chunk_drops_it_or_counts_as_a_liar() {
    for (ignores_queries, expected) in [(false, Outcome::Damaged), (true, Outcome::WrongBytes)] {
        let node = Node::start(None, ignores_queries);
        node.damage(2);
        let (chunks, outcome) = node.fetch(&mut DirectDownloader::default()).await;
        assert_eq!((chunks.len(), outcome), (2, expected));
        assert_eq!(node.blob.is_complete(), ignores_queries);
        if !ignores_queries {
            assert_eq!(node.blob.damaged().unwrap().iter().collect::<Vec<_>>(), [2]);
        }
    }
}

#[tokio::test]
async fn a_false_complaint_changes_nothing_and_only_one_chunk_is_checked() {
    let node = Node::start(None, false);
    node.damage(2);
    let source = HttpSource::new(node.holder.address);
    let index = node.blob.index();
    assert!(!repeats_wrong_chunk(&source, &index.blob(), &index.entry(1).unwrap()).await);
    assert!(source.fetch_checked(&index.blob(), 0..index.size(), &mut Vec::new()).await.is_err());
    assert!(node.blob.is_complete());
}
