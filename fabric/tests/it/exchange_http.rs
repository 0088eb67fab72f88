//! The HTTP source with servers that answer, refuse, lie, stall and stop.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use fabric::exchange::http::HttpTimeouts;
use fabric::exchange::{ChunkSource, HttpSource, SourceError};
use fabric::id::{BlobId, Hash};
use fabric::store::{Store, StoreOptions};
use tokio::io::AsyncReadExt;

use crate::exchange_support::conformance::{self, Transport};
use crate::exchange_support::server::{Behaviour, Server};
use crate::exchange_support::{TIMEOUT, deserted, noise};

struct Http;

#[async_trait]
impl Transport for Http {
    async fn peer(&self, store: Store, behaviour: Behaviour) -> (Arc<dyn ChunkSource>, Box<dyn Send>) {
        let server = Server::start(store, behaviour).await;
        (Arc::new(HttpSource::with_timeouts(server.address(), None, behaviour.timeouts())), Box::new(server))
    }

    async fn nobody(&self) -> Arc<dyn ChunkSource> {
        Arc::new(HttpSource::new(deserted().await))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_is_a_chunk_source() {
    conformance::check(&Http).await;
}

/// Returns an address that drops connection requests, like a packet filter: its queue is full.
fn unreachable_address() -> (std::net::SocketAddr, Vec<std::net::TcpStream>, tokio::net::TcpListener) {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(0).unwrap();
    let address = listener.local_addr().unwrap();
    let full = Duration::from_millis(100);
    let queued = std::iter::from_fn(|| std::net::TcpStream::connect_timeout(&address, full).ok()).collect();
    (address, queued, listener)
}

/// All waiting requests share one connection attempt.
/// One attempt per request would exceed the deadline of the test.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_requests_that_wait_for_a_connection_fail_together() {
    let (address, _queued, _listener) = unreachable_address();
    let timeouts = HttpTimeouts { connect: Duration::from_secs(1), ..HttpTimeouts::default() };
    let source = HttpSource::with_timeouts(address, None, timeouts);
    let blob = BlobId(Hash::of(b"any"));
    let requests = (0..2 * TIMEOUT.as_secs()).map(|at| {
        let source = &source;
        async move { source.fetch(&blob, at..at + 1, &mut Vec::new()).await }
    });
    let failed = tokio::time::timeout(TIMEOUT, futures::future::join_all(requests)).await.unwrap();
    assert!(failed.iter().all(|result| matches!(result, Err(SourceError::Unreachable(_)))), "{failed:?}");
}

/// A peer reads requests and never answers.
/// After they are cancelled, a new request gets a new connection at once, without waiting for the stall timeout.
#[tokio::test]
async fn cancelled_requests_do_not_block_the_connection() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), StoreOptions { durable: false, ..StoreOptions::default() }).unwrap();
    let blob = store.add_bytes(&noise(1, 500_000)).unwrap().blob;
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap();
    let timeouts = HttpTimeouts { stall: 10 * TIMEOUT, ..HttpTimeouts::default() };
    let source = HttpSource::with_timeouts(address, None, timeouts);
    let mut sinks = vec![Vec::new(); 8];
    let requests = sinks.iter_mut().map(|sink| source.fetch(&blob, 0..1000, sink));
    let mut cancelled = Box::pin(futures::future::join_all(requests));
    let asked = async {
        let (mut stream, _) = silent.accept().await.unwrap();
        stream.read_u8().await.unwrap();
        stream
    };
    let _stream = tokio::select! {
        stream = asked => stream,
        _ = &mut cancelled => unreachable!("the peer does not answer"),
    };
    drop(cancelled);
    let server = Server::on(silent, store, Behaviour::Honest);
    let mut sink = Vec::new();
    let answer = source.fetch(&blob, 0..1000, &mut sink);
    tokio::time::timeout(TIMEOUT, answer).await.expect("blocked by the stalled connection").unwrap();
    assert_eq!(server.connections.load(Ordering::Relaxed), 1, "the first connection was accepted before");
}

#[tokio::test]
async fn one_connection_serves_many_requests() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), StoreOptions { durable: false, ..StoreOptions::default() }).unwrap();
    let blob = store.add_bytes(&noise(1, 500_000)).unwrap().blob;
    let server = Server::start(store, Behaviour::Honest).await;
    let source = HttpSource::new(server.address());
    let mut sink = Vec::new();
    for start in 0..50 {
        sink.clear();
        source.fetch(&blob, start * 1000..(start + 1) * 1000, &mut sink).await.unwrap();
    }
    assert_eq!(server.connections.load(Ordering::Relaxed), 1);
}
