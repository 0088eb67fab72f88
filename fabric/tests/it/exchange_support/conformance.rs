//! The test suite for all implementations of [`ChunkSource`]: implement [`Transport`] and call [`check`].

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use fabric::exchange::{ChunkSource, SourceError};
use fabric::id::{BlobId, Hash};
use fabric::store::{Store, StoreOptions};

use super::server::Behaviour;
use super::{TIMEOUT, noise};

/// A transport under test.
#[async_trait]
pub trait Transport: Sync {
    /// Returns a source whose peer serves `store` with this behaviour until the returned guard is dropped.
    /// Stalls must be detected within a second or two.
    async fn peer(&self, store: Store, behaviour: Behaviour) -> (Arc<dyn ChunkSource>, Box<dyn Send>);

    /// Returns a source whose peer does not exist.
    async fn nobody(&self) -> Arc<dyn ChunkSource>;

    /// Whether the transport supports this behaviour: a stream has no HTTP status.
    fn knows(&self, _behaviour: Behaviour) -> bool {
        true
    }
}

/// Runs the suite.
pub async fn check(transport: &impl Transport) {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), StoreOptions { durable: false, ..StoreOptions::default() }).unwrap();
    let bytes = noise(42, 1_000_000);
    let blob = store.add_bytes(&bytes).unwrap().blob;
    let suite = async {
        fetches_ranges(transport, &store, blob, &bytes).await;
        answers_several_at_once(transport, &store, blob, &bytes).await;
        continues_after_a_cancelled_request(transport, &store, blob, &bytes).await;
        reports_the_right_error(transport, &store, blob, &bytes).await;
    };
    tokio::time::timeout(TIMEOUT, suite).await.expect("the suite hangs");
}

async fn fetches_ranges(transport: &impl Transport, store: &Store, blob: BlobId, bytes: &[u8]) {
    let (source, _peer) = transport.peer(store.clone(), Behaviour::Honest).await;
    let mut sink = Vec::new();
    for range in [0..1, 999_999..1_000_000, 0..1_000_000, 65_535..65_537, 7..7] {
        sink.clear();
        source.fetch(&blob, range.start..range.end, &mut sink).await.unwrap();
        assert!(sink == bytes[range.start as usize..range.end as usize], "{range:?}");
    }
    sink.clear();
    let unknown = BlobId(Hash::of(b"no such blob"));
    assert_eq!(source.fetch(&unknown, 0..10, &mut sink).await, Err(SourceError::NotHeld));
    // The connection still works after a refusal.
    source.fetch(&blob, 10..20, &mut sink).await.unwrap();
    assert_eq!(sink, &bytes[10..20]);
}

async fn answers_several_at_once(transport: &impl Transport, store: &Store, blob: BlobId, bytes: &[u8]) {
    for behaviour in [Behaviour::Honest, Behaviour::OneShot] {
        if !transport.knows(behaviour) {
            continue;
        }
        let (source, _peer) = transport.peer(store.clone(), behaviour).await;
        let requests = (0..20_u64).map(|index| {
            let source = Arc::clone(&source);
            async move {
                let mut sink = Vec::new();
                let range = index * 50_000..(index + 1) * 50_000;
                // A peer that closes the connection after each answer needs several attempts.
                while source.fetch(&blob, range.clone(), &mut sink).await.is_err() {
                    assert_eq!(behaviour, Behaviour::OneShot);
                    sink.clear();
                }
                assert!(sink == bytes[range.start as usize..range.end as usize], "{range:?}");
            }
        });
        futures::future::join_all(requests).await;
    }
}

async fn continues_after_a_cancelled_request(
    transport: &impl Transport,
    store: &Store,
    blob: BlobId,
    bytes: &[u8],
) {
    let (source, _peer) = transport.peer(store.clone(), Behaviour::Honest).await;
    for round in 0..20 {
        let mut cancelled = Vec::new();
        // Cancelled at a different point each time: unsent, unanswered, half read.
        let request = source.fetch(&blob, 0..1_000_000, &mut cancelled);
        if tokio::time::timeout(Duration::from_micros(100 * round), request).await.is_err() {
            assert!(cancelled.is_empty(), "a cancelled request filled the sink");
        }
        let mut sink = Vec::new();
        source.fetch(&blob, 500..600, &mut sink).await.unwrap();
        assert_eq!(sink, &bytes[500..600], "round {round}");
    }
}

async fn reports_the_right_error(transport: &impl Transport, store: &Store, blob: BlobId, bytes: &[u8]) {
    let nobody = transport.nobody().await;
    let error = nobody.fetch(&blob, 0..10, &mut Vec::new()).await.unwrap_err();
    assert_matches!(error, SourceError::Unreachable(_));
    for behaviour in Behaviour::ALL.into_iter().filter(|&behaviour| transport.knows(behaviour)) {
        let (source, _peer) = transport.peer(store.clone(), behaviour).await;
        let mut sink = Vec::new();
        let result = source.fetch(&blob, 1000..301_000, &mut sink).await;
        let expected = match behaviour {
            // The store verifies the content.
            Behaviour::Honest
            | Behaviour::Paced
            | Behaviour::Dies
            | Behaviour::Damaged
            | Behaviour::OneShot => result.is_ok() && sink.len() == 300_000,
            // Additional bytes may be noticed at once or only in the next answer.
            Behaviour::TooMany => match &result {
                Ok(()) => sink == bytes[1000..301_000],
                Err(error) => matches!(error, SourceError::Protocol(_)),
            },
            Behaviour::TooFew => {
                matches!(result, Err(SourceError::Unreachable(_) | SourceError::Protocol(_)))
                    && sink == bytes[1000..1000 + sink.len()]
            }
            Behaviour::Silent | Behaviour::Stuck | Behaviour::Trickle => {
                matches!(result, Err(SourceError::Stalled { .. }))
            }
            Behaviour::Whole | Behaviour::Garbage => matches!(result, Err(SourceError::Protocol(_))),
            Behaviour::Busy => result == Err(SourceError::Refused { retry_after: Duration::from_secs(1) }),
            Behaviour::NotHeld => result == Err(SourceError::NotHeld),
        };
        assert!(expected, "{behaviour:?}: {result:?} after {} bytes", sink.len());
        assert!(sink.len() <= 300_000, "{behaviour:?} filled the sink beyond the range");
    }
}
