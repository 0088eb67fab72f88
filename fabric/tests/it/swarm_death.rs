//! Peers that die without a goodbye are noticed.

use std::net::{Ipv4Addr, SocketAddr};

use fabric::swarm::NewRecord;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use crate::swarm_support::{Node, Spec, nodes_around_one};

/// Forwards one connection until `freeze`, then neither reads, writes nor closes it, like a machine that has lost
/// power.
async fn freezing_proxy(to: SocketAddr, freeze: CancellationToken) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut near, _) = listener.accept().await.unwrap();
        let mut far = TcpStream::connect(to).await.unwrap();
        tokio::select! {
            _ = copy_bidirectional(&mut near, &mut far) => {}
            () = freeze.cancelled() => std::future::pending().await,
        }
    });
    address
}

#[tokio::test]
async fn a_peer_that_falls_silent_is_noticed() {
    // Neither publishes an address, so that this is their only connection.
    let unknown = Ipv4Addr::UNSPECIFIED;
    let a = Node::start(Spec { address: unknown, ..Spec::default() }).await;
    let freeze = CancellationToken::new();
    let proxy = freezing_proxy(a.address(), freeze.clone()).await;
    let b = Node::start(Spec { address: unknown, ..Spec::knowing([proxy]) }).await;
    a.until_peer(b.id()).await;
    b.until_peer(a.id()).await;
    freeze.cancel();
    a.until_gone(b.id()).await;
    b.until_gone(a.id()).await;
    a.until_members(&[a.id()]).await;
}

#[tokio::test]
async fn only_a_peer_that_has_received_a_record_confirms_it() {
    let unknown = Ipv4Addr::UNSPECIFIED;
    let a = Node::start(Spec { address: unknown, ..Spec::default() }).await;
    let record = NewRecord { topic: 2, key: vec![7], value: vec![1], lifetime: None };
    a.handle.put_records(vec![record]).await.unwrap();
    assert_eq!(a.handle.confirm_record(2, vec![7]).await, 0, "it has no peer");
    let freeze = CancellationToken::new();
    let proxy = freezing_proxy(a.address(), freeze.clone()).await;
    let b = Node::start(Spec { address: unknown, ..Spec::knowing([proxy]) }).await;
    a.until_peer(b.id()).await;
    assert_eq!(a.handle.confirm_record(2, vec![7]).await, 1);
    assert_eq!(a.handle.confirm_record(2, vec![8]).await, 0, "there is no such record");
    freeze.cancel();
    tokio::task::yield_now().await;
    assert_eq!(a.handle.confirm_record(2, vec![7]).await, 0, "the connection only seems to work");
}

#[tokio::test]
async fn a_node_is_in_contact_if_a_new_connection_works_while_the_old_one_is_silent() {
    let unknown = Ipv4Addr::UNSPECIFIED;
    let a = Node::start(Spec { address: unknown, ..Spec::default() }).await;
    assert!(!a.handle.is_in_contact().await, "it has no peer");
    let freeze = CancellationToken::new();
    let proxy = freezing_proxy(a.address(), freeze.clone()).await;
    let b = Node::start(Spec { address: unknown, ..Spec::knowing([proxy]) }).await;
    let c = Node::start(Spec { address: unknown, ..Spec::default() }).await;
    a.until_peer(b.id()).await;
    assert!(a.handle.is_in_contact().await);
    freeze.cancel();
    tokio::task::yield_now().await;
    let (is_in_contact, ()) = tokio::join!(a.handle.is_in_contact(), a.handle.dial(c.address()));
    assert!(is_in_contact);
}

#[test]
fn a_peer_whose_process_ends_is_noticed_by_all() {
    let doomed = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let rest = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let nodes = rest.block_on(nodes_around_one(3));
    let victim = doomed.block_on(Node::start(Spec::knowing([nodes[0].address()])));
    for node in &nodes {
        rest.block_on(node.until_peer(victim.id()));
    }
    doomed.shutdown_background();
    let ids: Vec<_> = nodes.iter().map(Node::id).collect();
    for node in &nodes {
        rest.block_on(node.until_gone(victim.id()));
        rest.block_on(node.until_members(&ids));
    }
}
