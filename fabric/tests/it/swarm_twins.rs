//! Two running nodes with one key.

use std::net::SocketAddr;

use fabric::swarm::{NewRecord, NodeKey, SwarmEvent};
use futures::future::join;

use crate::swarm_support::{DEADLINE, Node, Spec, head};

/// Waits until a node reports this twin, and whether that one stays.
async fn until_twin(node: &Node, expected: Option<(SocketAddr, bool)>) {
    let mut twin = node.handle.watch_twin();
    let wait = twin.wait_for(|twin| twin.map(|twin| (twin.address, twin.stays)) == expected);
    assert!(tokio::time::timeout(DEADLINE, wait).await.is_ok(), "expected {expected:?}");
}

/// Waits until `bystander` has the record that `node` writes, and lists that node's address.
async fn until_member(bystander: &Node, node: &Node) {
    let port = node.address().port();
    let record = NewRecord { topic: 1, key: vec![], value: port.to_be_bytes().to_vec(), lifetime: None };
    node.handle.put_records(vec![record.clone()]).await.unwrap();
    let wait = async {
        loop {
            let event = bystander.next_event();
            let has_record = bystander.handle.records(1).await.iter().any(|it| it.value == record.value);
            if has_record && bystander.handle.members().iter().any(|member| member.swarm_port == port) {
                return;
            }
            event.await;
        }
    };
    assert!(tokio::time::timeout(DEADLINE, wait).await.is_ok(), "{:?}", bystander.handle.members());
}

async fn one_twin_stays_until_it_stops(private: bool) {
    let key = NodeKey::generate();
    let other = NodeKey::generate();
    let heads =
        vec![head("member/a", Some(key.node_id().0), 1), head("member/b", Some(other.node_id().0), 1)];
    let bystander = Node::start(Spec { key: other, private, heads: heads.clone(), ..Spec::default() }).await;
    let spec =
        || Spec { key: key.clone(), private, heads: heads.clone(), ..Spec::knowing([bystander.address()]) };
    let first = Node::start(spec()).await;
    until_member(&bystander, &first).await;
    let mut twins = [first, Node::start(spec()).await];
    twins.sort_by_key(Node::address);
    let [low, high] = twins;

    until_twin(&low, Some((high.address(), false))).await;
    until_twin(&high, Some((low.address(), true))).await;
    until_member(&bystander, &low).await;
    let losses =
        || bystander.events().iter().filter(|event| matches!(event, SwarmEvent::PeerDown(_))).count();
    let before = losses();
    high.handle.try_address(bystander.address()).await;
    assert_eq!(low.handle.confirm_record(1, vec![]).await, 1);
    assert_eq!((high.handle.peers().len(), losses()), (0, before));

    low.stop().await;
    until_twin(&high, None).await;
    until_member(&bystander, &high).await;
}

#[tokio::test]
async fn of_two_nodes_with_one_key_one_stays_and_the_other_returns_when_that_has_stopped() {
    join(one_twin_stays_until_it_stops(false), one_twin_stays_until_it_stops(true)).await;
}
