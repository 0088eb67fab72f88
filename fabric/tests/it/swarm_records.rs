//! Replicated records reach every node, also one that joins later.

use fabric::id::NodeId;
use fabric::swarm::{NewRecord, Record, Succession};

use crate::swarm_support::{DEADLINE, Node, Spec, head, nodes_around_one, two_peers};

type Value = (NodeId, Vec<u8>, Vec<u8>);

fn values(records: &[Record]) -> Vec<Value> {
    let mut values: Vec<_> = records.iter().map(|r| (r.author, r.key.clone(), r.value.clone())).collect();
    values.sort_unstable();
    values
}

async fn put(node: &Node, topic: u8, key: Vec<u8>, value: Vec<u8>) {
    node.handle.put_records(vec![NewRecord { topic, key, value, lifetime: None }]).await.unwrap();
}

async fn until_records(node: &Node, topic: u8, expected: &[Value]) {
    let wait = async {
        loop {
            let event = node.next_event();
            if values(&node.handle.records(topic).await) == expected {
                return;
            }
            event.await;
        }
    };
    if tokio::time::timeout(DEADLINE, wait).await.is_err() {
        panic!("{:?} has {:?}", node.id(), values(&node.handle.records(topic).await));
    }
}

#[tokio::test]
async fn what_a_node_writes_just_before_it_stops_reaches_its_peer() {
    for _ in 0..10 {
        let (a, b) = two_peers().await;
        let expected = [(a.id(), vec![1], vec![2])];
        a.handle.put_heads(&[head("config", None, 1)]).await.unwrap();
        put(&a, 1, vec![1], vec![2]).await;
        a.stop().await;
        until_records(&b, 1, &expected).await;
        b.until_head("config", 1).await;
    }
}

#[tokio::test]
async fn records_reach_all_nodes_and_new_ones() {
    let nodes = nodes_around_one(5).await;
    let ids: Vec<_> = nodes.iter().map(Node::id).collect();
    for node in &nodes {
        node.until_members(&ids).await;
    }
    let mut expected = Vec::new();
    for node in &nodes {
        for key in 0..50 {
            put(node, 1, vec![key], vec![key]).await;
            expected.push((node.id(), vec![key], vec![key]));
        }
    }
    expected.sort_unstable();
    for node in &nodes {
        until_records(node, 1, &expected).await;
    }
    put(&nodes[3], 1, vec![0], b"newer".to_vec()).await;
    let changed = expected.iter_mut().find(|record| (record.0, record.1[0]) == (nodes[3].id(), 0)).unwrap();
    changed.2 = b"newer".to_vec();
    for node in &nodes {
        until_records(node, 1, &expected).await;
    }
    let newcomer = Node::start(Spec::knowing([nodes[4].address()])).await;
    until_records(&newcomer, 1, &expected).await;
}

#[tokio::test]
async fn two_halves_of_a_split_fabric_merge_their_records() {
    let left = nodes_around_one(3).await;
    let right = nodes_around_one(3).await;
    let mut expected = Vec::new();
    for (n, node) in (0u8..).zip(left.iter().chain(&right)) {
        put(node, 2, vec![99], vec![n]).await;
        expected.push((node.id(), vec![99], vec![n]));
    }
    expected.sort_unstable();
    left[2].handle.dial(right[2].address()).await;
    for node in left.iter().chain(&right) {
        until_records(node, 2, &expected).await;
    }
}

#[tokio::test]
async fn a_new_key_replaces_the_record_of_a_dead_one() {
    let write = async |node: &Node, counter: u8| {
        let record = NewRecord { topic: 1, key: vec![7], value: vec![counter], lifetime: None };
        node.handle.put_replaceable(vec![(record, Succession::Counter(counter.into()))]).await.unwrap();
        (node.id(), vec![7], vec![counter])
    };
    let mut nodes = nodes_around_one(4).await;
    let ids: Vec<_> = nodes.iter().map(Node::id).collect();
    for node in &nodes {
        node.until_members(&ids).await;
    }
    let old = nodes.pop().unwrap();
    let latest = write(&nodes[1], 2).await;
    let mut both = [write(&old, 1).await, latest.clone()];
    both.sort_unstable();
    for node in &nodes {
        until_records(node, 1, &both).await;
    }
    old.stop().await;
    nodes.push(Node::start(Spec::knowing([nodes[0].address()])).await);
    for node in &nodes {
        until_records(node, 1, std::slice::from_ref(&latest)).await;
    }
}
