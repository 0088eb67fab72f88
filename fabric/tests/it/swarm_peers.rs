//! Nodes find each other from one address, exchange messages in order, and know the live members.

use std::assert_matches;
use std::net::Ipv4Addr;
use std::time::Duration;

use fabric::bitfield::{Bitfield, Run};
use fabric::exchange::Message;
use fabric::heads::HeadError;
use fabric::id::{BlobId, Hash};
use fabric::swarm::{FabricTag, Incompatibility, MemberInfo, NodeKey, SendError, SwarmEvent};

use crate::swarm_support::{Node, Spec, head, nodes_around_one};

fn blob(n: u32) -> BlobId {
    BlobId(Hash::of(&n.to_be_bytes()))
}

/// Signs a generation of the settings.
fn config(generation: u64) -> [bytes::Bytes; 1] {
    [head("config", Some(Hash::of(&generation.to_be_bytes())), generation)]
}

#[tokio::test]
async fn two_nodes_connect_exchange_messages_in_order_and_disconnect() {
    let a = Node::start(Spec::default()).await;
    let b = Node::start(Spec::knowing([a.address()])).await;
    a.until_peer(b.id()).await;
    b.until_peer(a.id()).await;
    assert_eq!(a.handle.peers()[0].member.swarm_port, b.address().port());

    let sent: Vec<Message> = (0..2000).map(|n| Message::Interested { blob: blob(n) }).collect();
    for message in &sent {
        a.handle.send(b.id(), message.clone()).unwrap();
    }
    assert_eq!(b.messages(sent.len()).await, sent);

    let large = Message::Bitfield { blob: blob(1), have: Bitfield::full(4_000_000) };
    b.handle.send(a.id(), large.clone()).unwrap();
    let next = Message::Have { blob: blob(1), runs: vec![Run { first: 1, count: 2 }] };
    b.handle.send(a.id(), next.clone()).unwrap();
    assert_eq!(a.messages(2).await, [large.clone(), next]);

    let id = b.id();
    b.stop().await;
    a.until_gone(id).await;
    assert_eq!(a.handle.send(id, large), Err(SendError::NotConnected));
    a.until_members(&[a.id()]).await;
    a.stop().await;
}

#[tokio::test]
async fn twenty_nodes_that_know_one_become_a_full_mesh() {
    let nodes = nodes_around_one(20).await;
    let ids: Vec<_> = nodes.iter().map(Node::id).collect();
    for node in &nodes {
        for id in ids.iter().filter(|id| **id != node.id()) {
            node.until_peer(*id).await;
        }
        node.until_members(&ids).await;
    }
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn the_fabric_survives_the_loss_of_the_common_first_peer() {
    let mut nodes = nodes_around_one(4).await;
    let ids: Vec<_> = nodes.iter().map(Node::id).collect();
    for node in &nodes {
        node.until_members(&ids).await;
    }
    let first = nodes.remove(0);
    first.stop().await;
    for node in &nodes {
        node.until_members(&ids[1..]).await;
    }
    let newcomer = Node::start(Spec::knowing([nodes[2].address()])).await;
    for node in &nodes {
        node.until_peer(newcomer.id()).await;
    }
}

/// Chance decides which of the two connections closes, and which messages are lost with it.
#[tokio::test]
async fn heads_survive_the_choice_between_two_connections() {
    let pair = async || {
        let (a, b) = tokio::join!(Node::start(Spec::default()), Node::start(Spec::default()));
        tokio::join!(a.handle.dial(b.address()), b.handle.dial(a.address()));
        let ids = [a.id(), b.id()];
        tokio::join!(a.until_members(&ids), b.until_members(&ids));
        for (generation, from, to) in [(1, &a, &b), (2, &b, &a)] {
            from.handle.put_heads(&config(generation)).await.unwrap();
            to.until_head("config", generation).await;
        }
        tokio::join!(a.stop(), b.stop());
    };
    for _ in 0..4 {
        futures::future::join_all((0..20).map(|_| pair())).await;
    }
}

#[tokio::test]
async fn nodes_that_dial_each_other_keep_one_connection() {
    let a = Node::start(Spec::default()).await;
    let b = Node::start(Spec::default()).await;
    tokio::join!(a.handle.dial(b.address()), b.handle.dial(a.address()));
    a.until_peer(b.id()).await;
    b.until_peer(a.id()).await;
    // The remaining connection carries messages in both directions; those sent over the other one may be lost.
    for (from, to) in [(&a, &b), (&b, &a)] {
        let received = to.messages(1);
        tokio::pin!(received);
        for n in 0.. {
            let _ = from.handle.send(to.id(), Message::Interested { blob: blob(n) });
            if tokio::time::timeout(Duration::from_millis(50), &mut received).await.is_ok() {
                break;
            }
        }
    }
    assert_eq!((a.handle.peers().len(), b.handle.peers().len()), (1, 1));
}

#[tokio::test]
async fn a_changed_description_reaches_all_nodes() {
    let nodes = nodes_around_one(3).await;
    let ids: Vec<_> = nodes.iter().map(Node::id).collect();
    for node in &nodes {
        node.until_members(&ids).await;
    }
    let me = MemberInfo { http_port: 8080, ..MemberInfo::new("renamed", Ipv4Addr::LOCALHOST) };
    nodes[1].handle.update_me(me).await.unwrap();
    for node in &nodes {
        let mut members = node.handle.watch_members();
        let renamed = members.wait_for(|live| {
            live.iter().any(|m| m.node == ids[1] && m.name == "renamed" && m.http_port == 8080)
        });
        tokio::time::timeout(crate::swarm_support::DEADLINE, renamed).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn heads_reach_existing_and_new_nodes_and_older_generations_are_refused() {
    let nodes = nodes_around_one(5).await;
    let ids: Vec<_> = nodes.iter().map(Node::id).collect();
    for node in &nodes {
        node.until_members(&ids).await;
    }
    nodes[4].handle.put_heads(&config(1)).await.unwrap();
    for node in &nodes[..4] {
        node.until_head("config", 1).await;
        node.handle.put_heads(&config(1)).await.unwrap();
    }
    nodes[0].handle.put_heads(&config(2)).await.unwrap();
    let newcomer = Node::start(Spec::knowing([nodes[0].address()])).await;
    newcomer.until_head("config", 2).await;
    let older = nodes[0].handle.put_heads(&config(1)).await;
    assert_matches!(older, Err(HeadError::Superseded { newest: 2, .. }));
}

#[tokio::test]
async fn nodes_of_another_fabric_are_reported_once_and_never_peers() {
    let a = Node::start(Spec::default()).await;
    let fabric = FabricTag::of(b"other");
    let b = Node::start(Spec { fabric, ..Spec::knowing([a.address()]) }).await;
    for (node, other, why) in [
        (&a, &b, Incompatibility::OtherFabric(fabric)),
        (&b, &a, Incompatibility::OtherFabric(FabricTag::of(b"test"))),
    ] {
        let reported = node
            .until_event("the other fabric", |event| matches!(event, SwarmEvent::Incompatible { .. }))
            .await;
        assert_matches!(reported, SwarmEvent::Incompatible { peer, why: reported, .. } if peer == other.id() && reported == why);
    }
    b.handle.dial(a.address()).await;
    let c = Node::start(Spec::knowing([a.address()])).await;
    c.until_peer(a.id()).await;
    a.until_peer(c.id()).await;
    for node in [&a, &b] {
        let met =
            node.events().iter().filter(|event| matches!(event, SwarmEvent::Incompatible { .. })).count();
        assert_eq!(met, 1);
    }
    assert!(b.handle.peers().is_empty());
    assert_eq!(a.handle.peers().len(), 1);
}

#[tokio::test]
async fn a_node_that_restarts_with_its_key_is_a_peer_again() {
    let a = Node::start(Spec::default()).await;
    let key = NodeKey::generate();
    for _ in 0..3 {
        let b = Node::start(Spec { key: key.clone(), ..Spec::knowing([a.address()]) }).await;
        a.until_peer(b.id()).await;
        a.until_members(&[a.id(), b.id()]).await;
        b.stop().await;
        a.until_gone(key.node_id()).await;
    }
}
