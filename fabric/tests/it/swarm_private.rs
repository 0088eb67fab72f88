//! A private fabric: members connect, unknown hosts wait, withdrawn members stay out.

use std::net::SocketAddr;

use bytes::Bytes;
use fabric::id::{NodeId, ObjectId};
use fabric::swarm::{AdmissionEvent, NodeKey, Refusal, SwarmEvent};

use crate::swarm_support::{Node, Spec, head};

fn membership(name: &str, node: Option<NodeId>, generation: u64) -> Bytes {
    head(&format!("member/{name}"), node.map(|node| node.0), generation)
}

/// Starts a node of the private fabric with these memberships and first peers.
async fn node(key: &NodeKey, heads: Vec<Bytes>, peers: &[SocketAddr]) -> Node {
    Node::start(Spec { key: key.clone(), heads, private: true, ..Spec::knowing(peers.to_vec()) }).await
}

/// Starts a member that knows no other membership.
async fn member(name: &str, peers: &[SocketAddr]) -> Node {
    let key = NodeKey::generate();
    node(&key, vec![membership(name, Some(key.node_id()), 1)], peers).await
}

fn requested(event: &SwarmEvent, node: NodeId) -> bool {
    matches!(event, SwarmEvent::Admission(AdmissionEvent::Requested(waiting)) if waiting.node == node)
}

fn refused(event: &SwarmEvent, reason: Refusal) -> bool {
    matches!(event, SwarmEvent::Admission(AdmissionEvent::Refused { why, .. }) if *why == reason)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_connect_and_exchange_memberships_and_tokens() {
    let one = member("one", &[]).await;
    let two = member("two", &[one.address()]).await;
    let three = member("three", &[two.address()]).await;
    let all = [one.id(), two.id(), three.id()];
    for node in [&one, &two, &three] {
        node.until_members(&all).await;
        for other in all.into_iter().filter(|other| *other != node.id()) {
            node.until_peer(other).await;
        }
        for name in ["member/one", "member/two", "member/three"] {
            assert!(node.handle.heads(|heads| heads.get(name).is_some()), "{name}");
        }
    }
    let access = two.handle.bulk_access(one.id()).unwrap();
    assert_eq!((access.port, access.key.node_id()), (7745, Some(one.id())));
    assert_eq!(one.handle.holder_of(&access.token), Some(two.id()));
    assert_eq!(three.handle.holder_of(&access.token), None);
    let object = one.objects.put(b"a signed release");
    assert_eq!(three.handle.object(object, None).await.unwrap(), "a signed release");
    for node in [one, two, three] {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_gets_nothing_until_it_is_admitted() {
    let one = member("one", &[]).await;
    let two = member("two", &[one.address()]).await;
    one.until_peer(two.id()).await;
    let object = one.objects.put(b"a signed release");
    let outsider = node(&NodeKey::generate(), vec![], &[one.address(), two.address()]).await;
    let id = outsider.id();
    one.until_event("the request", |event| requested(event, id)).await;
    two.until_event("the request", |event| requested(event, id)).await;
    outsider.until_event("the answer", |event| refused(event, Refusal::NotAdmitted)).await;
    assert_eq!(one.handle.waiting().iter().map(|waiting| waiting.node).collect::<Vec<_>>(), [id]);
    assert!(!outsider.handle.is_admitted() && outsider.handle.peers().is_empty());
    assert!(outsider.handle.object(object, None).await.is_err());
    assert_eq!(
        (outsider.handle.members().len(), outsider.handle.heads(|heads| heads.signed().count())),
        (1, 0)
    );
    assert_eq!(one.handle.members().len(), 2);

    two.handle.put_heads(&[membership("three", Some(id), 1)]).await.unwrap();
    outsider.until_peer(one.id()).await;
    outsider.until_peer(two.id()).await;
    assert_eq!(outsider.handle.object(object, None).await.unwrap(), "a signed release");
    one.until_members(&[one.id(), two.id(), id]).await;
    assert!(outsider.handle.is_admitted() && one.handle.waiting().is_empty());
    for node in [one, two, outsider] {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_withdrawn_member_is_dropped_by_all_and_stays_out() {
    let one = member("one", &[]).await;
    let two = member("two", &[one.address()]).await;
    let key = NodeKey::generate();
    let own = vec![membership("three", Some(key.node_id()), 1)];
    let three = node(&key, own.clone(), &[one.address(), two.address()]).await;
    for node in [&one, &two] {
        node.until_peer(three.id()).await;
    }
    let token = three.handle.bulk_access(one.id()).unwrap().token;
    assert_eq!(one.handle.holder_of(&token), Some(three.id()));
    one.handle.put_heads(&[membership("three", None, 2)]).await.unwrap();
    assert_eq!(one.handle.holder_of(&token), None);
    for node in [&one, &two] {
        node.until_gone(three.id()).await;
        node.until_members(&[one.id(), two.id()]).await;
    }
    three.until_event("the answer", |event| refused(event, Refusal::Withdrawn)).await;
    three.until_gone(two.id()).await;
    three.stop().await;
    // Restarted with its old membership, it is refused. A node that does not know of the withdrawal learns it from the
    // first member that it connects to.
    let again = node(&key, own, &[one.address(), two.address()]).await;
    again.until_event("the answer", |event| refused(event, Refusal::Withdrawn)).await;
    let four = member("four", &[again.address(), one.address()]).await;
    four.until_peer(one.id()).await;
    four.until_gone(again.id()).await;
    four.until_members(&[one.id(), two.id(), four.id()]).await;
    assert!(again.handle.object(ObjectId(fabric::id::Hash::of(b"x")), None).await.is_err());
    for node in [one, two, again, four] {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_admission_finds_no_peers() {
    let one = member("one", &[]).await;
    let open = Node::start(Spec::knowing([one.address()])).await;
    let object = one.objects.put(b"a signed release");
    assert!(open.handle.object(object, None).await.is_err());
    // Another member can connect meanwhile.
    let two = member("two", &[one.address()]).await;
    two.until_peer(one.id()).await;
    assert!(open.handle.peers().is_empty() && open.handle.members().len() == 1);
    for node in [one, open, two] {
        node.stop().await;
    }
}
