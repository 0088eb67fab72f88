//! Swarm and exchange of real nodes, connected: blobs arrive, and banned peers are disconnected.

use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::exchange_support::server::Behaviour;
use crate::exchange_support::stream::Reader;
use crate::exchange_support::{TIMEOUT, arrives, noise};
use fabric::content::{BlobIndex, BlobRef, ChunkEntry, IndexObject};
use fabric::exchange::{ExchangeEvent, ExchangeHandle, Priority};
use fabric::heads::Heads;
use fabric::id::{BlobId, ChunkId, Hash};
use fabric::peering::{Peering, PeeringEvent};
use fabric::store::{MAX_OBJECT, Store, StoreOptions};
use fabric::swarm::{FabricTag, MemberInfo, NodeKey, Swarm, SwarmConfig, SwarmEvent, SwarmHandle};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

struct Node {
    swarm: SwarmHandle,
    exchange: ExchangeHandle,
    store: Store,
    events: mpsc::UnboundedReceiver<PeeringEvent>,
    shutdown: CancellationToken,
    _dir: TempDir,
}

impl Node {
    /// Starts a node without an HTTP service, which knows `first`.
    async fn start(first: Option<&Self>, behaviour: Behaviour) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store =
            Store::open(dir.path(), StoreOptions { durable: false, ..StoreOptions::default() }).unwrap();
        let shutdown = CancellationToken::new();
        let config = SwarmConfig {
            key: NodeKey::generate(),
            fabric: FabricTag::of(b"test"),
            heads: Heads::default(),
            listen: vec![(Ipv4Addr::LOCALHOST, 0).into()],
            first_peers: first.iter().map(|node| node.swarm.listening()[0]).collect(),
            mdns: false,
            me: MemberInfo::new("node", Ipv4Addr::LOCALHOST),
            objects: Arc::new(store.clone()),
            shutdown: shutdown.clone(),
        };
        let (swarm, swarm_events) = Swarm::start(config).await.unwrap();
        swarm.serve_bulk(Arc::new(Reader(store.clone(), behaviour)));
        let (exchange, mut peering) =
            Peering::start(store.clone(), swarm.clone(), swarm_events, String::new());
        let (sender, events) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(event) = peering.next().await {
                let _ = sender.send(event);
            }
        });
        Self { swarm, exchange, store, events, shutdown, _dir: dir }
    }

    /// Fetches the index of a blob, then the blob.
    async fn fetch(&self, reference: BlobRef, expected: &[u8]) {
        let object = self.swarm.object(reference.index, None).await.unwrap();
        let IndexObject::IndexBlob(index) = reference.index_from(&object).unwrap() else {
            panic!("the index is in the object");
        };
        let index_blob = self.exchange.fetch(index, Priority::Root).await.unwrap().wait().await.unwrap();
        let index = index_blob.index_in(&reference).unwrap();
        arrives(&self.exchange.fetch(index, Priority::Root).await.unwrap(), expected).await;
    }

    async fn stop(self) {
        self.shutdown.cancel();
        self.swarm.stopped().await;
        self.exchange.shutdown().await;
    }

    async fn until(&mut self, mut wanted: impl FnMut(&PeeringEvent) -> bool) {
        let search = async { while !wanted(&self.events.recv().await.expect("a running node")) {} };
        tokio::time::timeout(TIMEOUT, search).await.expect("the event did not come");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_sends_bad_chunks_is_disconnected_and_others_are_not() {
    let bytes = noise(1, 3_000_000);
    let mut liar = Node::start(None, Behaviour::Damaged).await;
    let blob = liar.store.add_bytes(&bytes).unwrap().blob;
    assert!(liar.exchange.seed(&blob).await.unwrap());
    let mut node = Node::start(Some(&liar), Behaviour::Honest).await;
    let index = liar.store.blob(&blob).unwrap().index().as_ref().clone();
    let fetch = node.exchange.fetch(index, Priority::Root).await.unwrap();
    let liars = liar.swarm.node();
    // The two events come from different tasks, in either order.
    let mut banned = false;
    let mut down = false;
    node.until(|event| {
        match event {
            PeeringEvent::Exchange(ExchangeEvent::PeerBanned { peer, .. }) => banned |= *peer == liars,
            PeeringEvent::Swarm(SwarmEvent::PeerDown(peer)) => down |= *peer == liars,
            _ => {}
        }
        banned && down
    })
    .await;
    let me = node.swarm.node();
    liar.until(|event| matches!(event, PeeringEvent::Swarm(SwarmEvent::PeerDown(peer)) if *peer == me)).await;
    let report = node.exchange.report().await.unwrap();
    assert!(report.bans[&liars].proof.is_some() && report.peers.is_empty(), "{report:?}");

    // The liar dials again and is refused; an honest node can connect.
    liar.swarm.dial(node.swarm.listening()[0]).await;
    let honest = Node::start(Some(&node), Behaviour::Honest).await;
    honest.store.add_bytes(&bytes).unwrap();
    assert!(honest.exchange.seed(&blob).await.unwrap());
    arrives(&fetch, &bytes).await;
    // The store keeps the liar's good chunks.
    let sources = fetch.progress().borrow().sources.clone();
    assert_eq!(sources.values().sum::<u64>(), 3_000_000);
    assert!(sources[&honest.swarm.node()] > 2_700_000, "{sources:?}");
    assert!(node.swarm.peers().iter().all(|peer| peer.member.node != liars));
}

/// Returns a blob of one-byte chunks and its index, which is longer than any object.
fn many_chunks() -> (Vec<u8>, BlobIndex) {
    let bytes = noise(2, MAX_OBJECT / 36 + 1);
    let ids: Vec<ChunkId> = (0..=u8::MAX).map(|byte| ChunkId(Hash::of(&[byte]))).collect();
    let entries: Vec<_> =
        bytes.iter().map(|&byte| ChunkEntry { id: ids[usize::from(byte)], len: 1 }).collect();
    let index = BlobIndex::new(BlobId(Hash::of(&bytes)), &entries).unwrap();
    assert!(index.encoded_len() > MAX_OBJECT as u64);
    (bytes, index)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_longer_than_any_object_comes_from_every_peer_that_has_it() {
    let (bytes, index) = many_chunks();
    let reference = index.reference();
    let first = Node::start(None, Behaviour::Honest).await;
    first.store.begin(index).unwrap().write_run(0, &bytes).unwrap();
    assert!(first.exchange.seed(&reference.blob).await.unwrap());
    let mut second = Node::start(Some(&first), Behaviour::Honest).await;
    let mut third = Node::start(Some(&second), Behaviour::Honest).await;
    let sources = [first.swarm.node(), second.swarm.node()];
    for (node, source) in [&mut second, &mut third].into_iter().zip(sources) {
        let is_up = |event: &PeeringEvent| matches!(event, PeeringEvent::Swarm(SwarmEvent::PeerUp(peer, ..)) if *peer == source);
        node.until(is_up).await;
    }
    second.fetch(reference, &bytes).await;
    // The third node can get everything from the second one.
    first.stop().await;
    third.fetch(reference, &bytes).await;
}
