//! The HTTP source over TLS, as in a private fabric, with the same servers.

use std::assert_matches;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use fabric::exchange::http::{HttpTimeouts, TlsAccess};
use fabric::exchange::{ChunkSource, HttpSource, SourceError};
use fabric::store::{Store, StoreOptions};
use fabric::swarm::{NodeKey, NodePublicKey};
use fabric::tls::{TlsClient, TlsServer};

use crate::exchange_support::conformance::{self, Transport};
use crate::exchange_support::server::{Behaviour, Server};
use crate::exchange_support::{TIMEOUT, noise};

const TOKEN: &str = "0123456789abcdef";

struct Https(NodeKey);

fn source(address: SocketAddr, key: NodePublicKey, token: &str) -> HttpSource {
    source_with_timeout(address, key, token, TIMEOUT)
}

fn source_with_timeout(address: SocketAddr, key: NodePublicKey, token: &str, stall: Duration) -> HttpSource {
    let private = TlsAccess { secure: Arc::new(TlsClient::new(key).unwrap()), token: token.into() };
    HttpSource::with_timeouts(address, Some(private), HttpTimeouts { stall, ..HttpTimeouts::default() })
}

#[async_trait]
impl Transport for Https {
    async fn peer(&self, store: Store, behaviour: Behaviour) -> (Arc<dyn ChunkSource>, Box<dyn Send>) {
        let server = Server::start_private(store, behaviour, TlsServer::new(&self.0).unwrap(), TOKEN).await;
        let stall = behaviour.client_timeout(Duration::from_millis(500));
        (Arc::new(source_with_timeout(server.address(), self.0.public(), TOKEN, stall)), Box::new(server))
    }

    async fn nobody(&self) -> Arc<dyn ChunkSource> {
        // A port that was free a moment ago.
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        Arc::new(source(listener.local_addr().unwrap(), self.0.public(), TOKEN))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn https_is_a_chunk_source() {
    conformance::check(&Https(NodeKey::generate())).await;
}

#[tokio::test]
async fn requests_fail_with_a_wrong_key_a_plain_server_or_a_wrong_token() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), StoreOptions { durable: false, ..StoreOptions::default() }).unwrap();
    let bytes = noise(1, 50_000);
    let blob = store.add_bytes(&bytes).unwrap().blob;
    let key = NodeKey::generate();
    let other = NodeKey::generate();
    let tls = TlsServer::new(&key).unwrap();
    let server = Server::start_private(store.clone(), Behaviour::Honest, tls, TOKEN).await;
    let plain = Server::start(store, Behaviour::Honest).await;
    let mut sink = Vec::new();
    let impostor = source(server.address(), other.public(), TOKEN);
    let error = impostor.fetch(&blob, 0..1000, &mut sink).await.unwrap_err();
    assert_matches!(&error, SourceError::Unreachable(why) if why.contains("expected key"));
    let error =
        source(plain.address(), key.public(), TOKEN).fetch(&blob, 0..1000, &mut sink).await.unwrap_err();
    assert_matches!(error, SourceError::Unreachable(_));
    let error =
        source(server.address(), key.public(), "made-up").fetch(&blob, 0..1000, &mut sink).await.unwrap_err();
    assert_matches!(error, SourceError::Refused { .. });
    assert!(sink.is_empty());
    source(server.address(), key.public(), TOKEN).fetch(&blob, 0..1000, &mut sink).await.unwrap();
    assert_eq!(sink, bytes[..1000]);
}
