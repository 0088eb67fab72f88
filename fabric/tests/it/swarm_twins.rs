//! Two running nodes with one key.

use std::net::SocketAddr;

use fabric::swarm::{NewRecord, NodeKey};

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
            let has_record = bystander.handle.records(1).await.iter().any(|held| held.value == record.value);
            if has_record && bystander.handle.members().iter().any(|member| member.swarm_port == port) {
                return;
            }
            event.await;
        }
    };
    assert!(tokio::time::timeout(DEADLINE, wait).await.is_ok(), "{:?}", bystander.handle.members());
}

/// Starts `count` other nodes, and then two with one key. Returns the others, and the twins by address.
async fn start(private: bool, count: usize) -> (Vec<Node>, [Node; 2]) {
    let keys: Vec<_> = (0..=count).map(|_| NodeKey::generate()).collect();
    let admit =
        |(number, key): (usize, &NodeKey)| head(&format!("member/m{number}"), Some(key.node_id().0), 1);
    let heads: Vec<_> = keys.iter().enumerate().map(admit).collect();
    let mut nodes: Vec<Node> = Vec::new();
    for key in keys.iter().chain(keys.last()) {
        let spec = Spec::knowing(nodes.iter().take(count).map(Node::address));
        nodes.push(Node::start(Spec { key: key.clone(), private, heads: heads.clone(), ..spec }).await);
        if nodes.len() == count + 1 {
            until_member(&nodes[0], &nodes[count]).await;
        }
    }
    let mut twins = [nodes.remove(count), nodes.remove(count)];
    twins.sort_by_key(Node::address);
    (nodes, twins)
}

#[tokio::test]
async fn twins_find_each_other_through_a_single_node() {
    let (others, [low, high]) = start(false, 1).await;
    until_twin(&high, Some((low.address(), true))).await;
    until_member(&others[0], &low).await;
}

#[tokio::test]
#[ignore = "soak: waits 20 s until a twin is forgotten"]
async fn one_twin_stays_a_member_and_the_other_returns_when_that_has_stopped() {
    let (others, [low, high]) = start(true, 2).await;
    let bystander = &others[0];
    until_twin(&low, Some((high.address(), false))).await;
    until_twin(&high, Some((low.address(), true))).await;
    until_member(bystander, &low).await;
    assert_eq!(high.handle.peers(), []);

    low.stop().await;
    until_twin(&high, None).await;
    until_member(bystander, &high).await;
}
