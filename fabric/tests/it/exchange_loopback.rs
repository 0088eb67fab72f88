//! Nodes over the loopback interface: several peers at once, failures, damage, resumption, priorities.

use std::assert_matches;
use std::ops::Range;
use std::sync::Arc;

use fabric::exchange::{ChunkSource, ExchangeEvent, HttpSource, PeerHint, Priority, SourceError};
use fabric::id::{BlobId, Hash};

use crate::exchange_support::server::Behaviour;
use crate::exchange_support::{Switch, arrives, connect, noise};

const MIB: usize = 1024 * 1024;

/// The links are equal. On a bare loopback interface, the seeder that gets more processor time is the faster one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_equal_seeders_each_send_a_fair_part() {
    let switch = Switch::default();
    let b = switch.node_that("b", Behaviour::Paced).await;
    let c = switch.node_that("c", Behaviour::Paced).await;
    let d = switch.node("d").await;
    let bytes = noise(1, 24 * MIB);
    let blob = b.seed(&bytes).await;
    c.seed(&bytes).await;
    connect(&[&b, &c, &d]).await;
    let fetch = d.fetch(&b, &blob, Priority::Root).await;
    arrives(&fetch, &bytes).await;
    for seeder in [&b, &c] {
        let share = d.bytes_from(seeder).await as f64 / bytes.len() as f64;
        assert!(share >= 0.3, "one of two equal seeders sent {share:.2}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seeder_fails_during_a_fetch() {
    let switch = Switch::default();
    let b = switch.node_that("b", Behaviour::Dies).await;
    let c = switch.node("c").await;
    let mut d = switch.node("d").await;
    let bytes = noise(2, 24 * MIB);
    let blob = b.seed(&bytes).await;
    c.seed(&bytes).await;
    connect(&[&b, &c, &d]).await;
    let fetch = d.fetch(&c, &blob, Priority::Root).await;
    let dead = b.key;
    // Requests fail before the swarm notices that the node is gone.
    d.event(|event| matches!(event, ExchangeEvent::RequestFailed { peer, .. } if *peer == dead)).await;
    switch.unplug(&b, &[&c, &d]).await;
    arrives(&fetch, &bytes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_serves_chunks_while_it_fetches() {
    let switch = Switch::default();
    let origin = switch.node("origin").await;
    let a = switch.node("a").await;
    let b = switch.node("b").await;
    let bytes = noise(3, 16 * MIB);
    let blob = origin.seed(&bytes).await;
    // B is connected only to A, which has nothing yet: all chunks for B pass through A.
    connect(&[&origin, &a]).await;
    connect(&[&a, &b]).await;
    let waiting = b.fetch(&origin, &blob, Priority::Root).await;
    let relaying = a.fetch(&origin, &blob, Priority::Root).await;
    arrives(&waiting, &bytes).await;
    arrives(&relaying, &bytes).await;
    assert_eq!(b.bytes_from(&a).await, bytes.len() as u64);
}

/// On links without a limit the seeder sends one to two copies. The benchmark has the figure for shaped links.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_nodes_get_the_blob_with_fewer_than_three_copies_from_the_seeder() {
    let switch = Switch::default();
    let bytes = noise(4, 16 * MIB);
    let mut nodes = Vec::new();
    for name in ["origin", "a", "b", "c", "d", "e"] {
        nodes.push(switch.node(name).await);
    }
    let blob = nodes[0].seed(&bytes).await;
    connect(&nodes.iter().collect::<Vec<_>>()).await;
    let mut fetches = Vec::new();
    for node in &nodes[1..] {
        fetches.push(node.fetch(&nodes[0], &blob, Priority::Root).await);
    }
    nodes[0].event(|event| matches!(event, ExchangeEvent::FirstCopyOut { .. })).await;
    for fetch in &fetches {
        arrives(fetch, &bytes).await;
    }
    let mut sent = 0;
    for node in &nodes[1..] {
        sent += node.bytes_from(&nodes[0]).await;
    }
    let copies = sent as f64 / bytes.len() as f64;
    assert!((1.0..3.0).contains(&copies), "the seeder sent {copies:.2} copies to five nodes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_sends_damaged_chunks_is_banned_with_proof() {
    let switch = Switch::default();
    let liar = switch.node_that("liar", Behaviour::Damaged).await;
    let honest = switch.node("honest").await;
    let mut node = switch.node("node").await;
    let bytes = noise(5, 8 * MIB);
    let blob = honest.seed(&bytes).await;
    liar.seed(&bytes).await;
    connect(&[&liar, &node]).await;
    let fetch = node.fetch(&honest, &blob, Priority::Root).await;
    let banned = node.event(|event| matches!(event, ExchangeEvent::PeerBanned { .. })).await;
    assert_matches!(banned, ExchangeEvent::PeerBanned { peer, .. } if peer == liar.key);
    connect(&[&honest, &node]).await;
    arrives(&fetch, &bytes).await;
    assert_eq!(node.bytes_from(&liar).await, 0);
    let report = node.handle.report().await.unwrap();
    let ban = report.bans.get(&liar.key).expect("a ban");
    let proof = ban.proof.expect("a proof");
    let chunk = honest.store.blob(&blob).unwrap().index().entry(proof.chunk).unwrap();
    let at = usize::try_from(chunk.offset).unwrap();
    let true_bytes = &bytes[at..at + chunk.len as usize];
    assert_eq!((proof.blob, proof.expected), (blob, Hash::of(true_bytes)));
    assert_ne!(proof.got, proof.expected);
}

/// All peers get requests for the same few chunks at once, into buffers that are used again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_several_liars_and_an_honest_peer_only_the_liars_are_banned() {
    for seed in 0..6 {
        let switch = Switch::default();
        let mut liars = Vec::new();
        for number in 0..3 {
            liars.push(switch.node_that(&format!("liar {seed} {number}"), Behaviour::Damaged).await);
        }
        let honest = switch.node(&format!("honest {seed}")).await;
        let node = switch.node(&format!("node {seed}")).await;
        // Few chunks: each peer gets requests for all of them.
        let bytes = noise(50 + seed, 300_000);
        let blob = honest.seed(&bytes).await;
        for liar in &liars {
            liar.seed(&bytes).await;
            connect(&[liar, &node]).await;
        }
        connect(&[&honest, &node]).await;
        let fetch = node.fetch(&honest, &blob, Priority::Root).await;
        arrives(&fetch, &bytes).await;
        let bans = node.handle.report().await.unwrap().bans;
        assert!(!bans.contains_key(&honest.key), "seed {seed}: {bans:?}");
        assert!(bans.values().all(|ban| ban.proof.is_some()), "seed {seed}: {bans:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_honest_peer_completes_the_fetch_whatever_the_other_does() {
    let cases = Behaviour::ALL.map(|behaviour| async move {
        let switch = Switch::default();
        let odd = switch.node_that("odd", behaviour).await;
        let honest = switch.node("honest").await;
        let node = switch.node("node").await;
        let bytes = noise(6, 3 * MIB);
        let blob = honest.seed(&bytes).await;
        odd.seed(&bytes).await;
        connect(&[&odd, &honest, &node]).await;
        let fetch = node.fetch(&honest, &blob, Priority::Root).await;
        arrives(&fetch, &bytes).await;
    });
    futures::future::join_all(cases).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_resumes_with_the_chunks_in_the_store() {
    let switch = Switch::default();
    let origin = switch.node("origin").await;
    let node = switch.node("node").await;
    let bytes = noise(7, 4 * MIB);
    let blob = origin.seed(&bytes).await;
    let index = origin.store.blob(&blob).unwrap().index().as_ref().clone();
    let half = index.count() / 2;
    let end = usize::try_from(index.entry(half).unwrap().offset).unwrap();
    node.store.begin(index).unwrap().write_run(0, &bytes[..end]).unwrap();
    connect(&[&origin, &node]).await;
    let fetch = node.fetch(&origin, &blob, Priority::Root).await;
    arrives(&fetch, &bytes).await;
    assert_eq!(node.bytes_from(&origin).await, (bytes.len() - end) as u64);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn boot_blobs_come_before_the_root() {
    let switch = Switch::default();
    let origin = switch.node("origin").await;
    let mut node = switch.node("node").await;
    let root = noise(8, 16 * MIB);
    let kernel = noise(9, 2 * MIB);
    let root_blob = origin.seed(&root).await;
    let kernel_blob = origin.seed(&kernel).await;
    let root_fetch = node.fetch(&origin, &root_blob, Priority::Root).await;
    let kernel_fetch = node.fetch(&origin, &kernel_blob, Priority::Boot).await;
    connect(&[&origin, &node]).await;
    let first = node.event(|event| matches!(event, ExchangeEvent::BlobComplete { .. })).await;
    assert_eq!(first, ExchangeEvent::BlobComplete { blob: kernel_blob });
    arrives(&kernel_fetch, &kernel).await;
    arrives(&root_fetch, &root).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_fetch_joins_the_running_one() {
    let switch = Switch::default();
    let origin = switch.node("origin").await;
    let node = switch.node("node").await;
    let bytes = noise(10, 8 * MIB);
    let blob = origin.seed(&bytes).await;
    let first = node.fetch(&origin, &blob, Priority::Prefetch).await;
    let second = node.fetch(&origin, &blob, Priority::Boot).await;
    connect(&[&origin, &node]).await;
    let third = node.fetch(&origin, &blob, Priority::Root).await;
    for fetch in [first, second, third] {
        arrives(&fetch, &bytes).await;
    }
    assert_eq!(node.bytes_from(&origin).await, bytes.len() as u64);
}

/// A peer whose connection breaks after the last byte of each answer.
struct Breaks(HttpSource);

#[async_trait::async_trait]
impl ChunkSource for Breaks {
    async fn fetch(&self, blob: &BlobId, range: Range<u64>, sink: &mut Vec<u8>) -> Result<(), SourceError> {
        self.0.fetch(blob, range, sink).await?;
        Err(SourceError::Unreachable("connection reset".into()))
    }
}

#[tokio::test]
async fn chunks_of_a_failed_request_count_for_their_source() {
    let switch = Switch::default();
    let seeder = switch.node("seeder").await;
    let node = switch.node("node").await;
    let bytes = noise(20, 74_213);
    let blob = seeder.seed(&bytes).await;
    for (one, other) in [(&seeder, &node), (&node, &seeder)] {
        let source = Arc::new(Breaks(HttpSource::new(other.server.address())));
        one.handle.peer_up(other.key, source, PeerHint::default()).await;
    }
    let fetch = node.fetch(&seeder, &blob, Priority::Root).await;
    arrives(&fetch, &bytes).await;
    assert_eq!(fetch.progress().borrow().sources, [(seeder.key, 74_213)].into());
}
