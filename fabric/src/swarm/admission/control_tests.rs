use std::assert_matches;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::heads::Heads;
use crate::heads::tests::{head, operator as operator_of};
use crate::swarm::admission::handshake::{self, HandshakeError};
use crate::swarm::key::NodeKey;
use crate::trust::Operator;

fn operator(fabric: u8) -> Operator {
    operator_of(fabric, 200)
}

fn membership(operator: &Operator, name: &str, node: Option<NodeId>, generation: u64) -> Bytes {
    head(operator, &format!("member/{name}"), node.map(|node| node.0), generation)
}

struct Node {
    key: NodeKey,
    heads: SharedHeads,
    control: Arc<AdmissionControl>,
}

impl Node {
    /// A node that knows these memberships.
    fn new(ann: &Operator, key: &NodeKey, memberships: &[Bytes]) -> Self {
        let applicant = Applicant { name: "applicant".into(), mac: Some([2; 6]), swarm_port: 7744 };
        let heads = SharedHeads::new(Heads::of(ann.trust_root(), memberships));
        let control = AdmissionControl::new(key.node_id(), applicant, heads.clone(), 7745);
        Self { key: key.clone(), heads, control }
    }

    fn id(&self) -> NodeId {
        self.key.node_id()
    }

    /// Merges a membership, as the driver does.
    fn merge(&self, membership: &[u8]) {
        self.heads.merge(membership).unwrap();
        self.control.learn(&self.heads.take_new_heads().heads);
    }

    fn memberships(&self) -> Vec<Bytes> {
        self.heads.read(|heads| heads.signed().cloned().collect())
    }

    fn as_remote(&self) -> Remote {
        Remote { node: self.id(), key: self.key.public(), at: Some(([10, 0, 0, 9], 40_000).into()) }
    }
}

/// Runs the handshake over a pipe; `one` dials `two`.
async fn connect(
    one: &Node,
    two: &Node,
) -> (Result<ConnectionGuard, HandshakeError>, Result<ConnectionGuard, HandshakeError>) {
    use tokio_util::compat::TokioAsyncReadCompatExt;
    let (dialler, listener) = tokio::io::duplex(100);
    let dial = async {
        let mut io = dialler.compat();
        handshake::dial(&one.control, two.as_remote(), &mut io).await
    };
    let listen = async {
        let mut io = listener.compat();
        handshake::listen(&two.control, one.as_remote(), &mut io).await
    };
    tokio::join!(dial, listen)
}

fn keys(count: usize) -> Vec<NodeKey> {
    (0..count).map(|_| NodeKey::generate()).collect()
}

/// An operator, two keys, and the memberships of both.
fn two_members() -> (Operator, Vec<NodeKey>, Vec<Bytes>) {
    let ann = operator(1);
    let keys = keys(2);
    let named = keys.iter().zip(["a", "b"]);
    let memberships = named.map(|(key, name)| membership(&ann, name, Some(key.node_id()), 1)).collect();
    (ann, keys, memberships)
}

#[tokio::test]
async fn tokens_between_members_end_with_the_last_connection() {
    let (ann, keys, memberships) = two_members();
    // Neither knows the other's membership before.
    let one = Node::new(&ann, &keys[0], &[memberships[0].clone()]);
    let two = Node::new(&ann, &keys[1], &[memberships[1].clone()]);
    let (first, second) = connect(&one, &two).await;
    let first = first.unwrap();
    let second = second.unwrap();
    let access = one.control.access(two.id()).unwrap();
    assert_eq!((access.port, access.key), (7745, two.key.public()));
    assert_eq!(two.control.holder(&access.token), Some(one.id()));
    assert_eq!(one.control.holder(&access.token), None, "each direction has its own token");
    assert_eq!(one.memberships(), two.memberships());
    assert_eq!(one.heads.take_new_heads().unsent, [memberships[1].to_vec()]);

    // A second connection beside the first has the same token, and the token outlives the first.
    let (third, fourth) = connect(&two, &one).await;
    drop((first, second));
    assert_eq!(one.control.access(two.id()).unwrap(), access);
    assert_eq!(two.control.holder(&access.token), Some(one.id()));
    drop((third, fourth));
    assert_eq!((two.control.holder(&access.token), one.control.access(two.id())), (None, None));

    let (again, and_again) = connect(&one, &two).await;
    assert_ne!(one.control.access(two.id()).unwrap().token, access.token, "the token must be a new one");
    drop((again, and_again));
}

#[tokio::test]
async fn a_stranger_is_refused_and_listed() {
    let ann = operator(1);
    let keys = keys(2);
    let member = Node::new(&ann, &keys[0], &[membership(&ann, "a", Some(keys[0].node_id()), 1)]);
    let outsider = Node::new(&ann, &keys[1], &[]);
    for (dialled, listened) in [connect(&outsider, &member).await, connect(&member, &outsider).await] {
        assert!(dialled.is_err() && listened.is_err());
    }
    assert_eq!(
        member.control.waiting(Instant::now()),
        [Waiting {
            node: outsider.id(),
            name: "applicant".into(),
            mac: Some([2; 6]),
            address: ([10, 0, 0, 9], 7744).into(),
        }]
    );
    assert!(outsider.control.waiting(Instant::now()).is_empty(), "a node that is not a member lists nobody");
    let turned_away = outsider.control.take_reports();
    assert_matches!(
        turned_away.as_slice(),
        [Report::Refused { why: Refusal::NotAdmitted, member: true, .. }, ..]
    );
    assert_eq!((member.control.access(outsider.id()), outsider.control.access(member.id())), (None, None));

    // Once the outsider is admitted, a member dials it and sends it its membership.
    member.merge(&membership(&ann, "b", Some(outsider.id()), 1));
    let reports = member.control.take_reports();
    assert_matches!(reports.last(), Some(Report::Admitted(waiting)) if waiting.node == outsider.id());
    let (dialled, listened) = connect(&member, &outsider).await;
    assert!(dialled.is_ok() && listened.is_ok() && outsider.control.admits(outsider.id()));
}

#[tokio::test]
async fn a_member_that_missed_its_withdrawal_gets_the_signed_head_and_then_asks_for_admission() {
    let (ann, keys, memberships) = two_members();
    let member = Node::new(&ann, &keys[0], &memberships);
    let revoked = Node::new(&ann, &keys[1], &memberships);
    member.merge(&membership(&ann, "b", None, 2));
    assert!(connect(&revoked, &member).await.0.is_err());
    assert!(!revoked.control.admits(revoked.id()));
    assert!(connect(&revoked, &member).await.0.is_err());
    assert_eq!(member.control.waiting(Instant::now()).len(), 1);
    let outsider = NodeKey::generate().node_id();
    assert_eq!(member.control.withdrawal_of(&memberships[1], outsider), None, "it is not for other nodes");
}

#[tokio::test]
async fn a_withdrawn_member_is_refused_and_its_token_is_revoked_at_once() {
    let (ann, keys, memberships) = two_members();
    let one = Node::new(&ann, &keys[0], &memberships);
    let two = Node::new(&ann, &keys[1], &memberships);
    let (_first, _second) = connect(&one, &two).await;
    let token = two.control.access(one.id()).unwrap().token;
    assert_eq!(one.control.holder(&token), Some(two.id()));
    one.merge(&membership(&ann, "b", None, 2));
    assert_eq!(one.control.holder(&token), None);
    // It still sends its old membership.
    let (dialled, listened) = connect(&two, &one).await;
    assert_matches!(dialled, Err(HandshakeError::Refused(Refusal::Withdrawn)));
    assert_matches!(listened, Err(HandshakeError::NotMember(Refusal::Withdrawn)));
    assert!(!two.control.admits(two.id()), "the signed withdrawal follows the refusal");

    let three = Node::new(&ann, &keys[1], &memberships);
    one.merge(&membership(&ann, "b", Some(NodeKey::generate().node_id()), 3));
    let (dialled, _) = connect(&three, &one).await;
    assert_matches!(dialled, Err(HandshakeError::Refused(Refusal::Withdrawn)));
    assert!(three.control.admits(three.id()), "a refusal carries no memberships");
}

#[tokio::test]
async fn strangers_and_members_of_another_fabric_do_not_connect() {
    let ann = operator(1);
    let eve = operator(9);
    let keys = keys(2);
    let own = |operator: &Operator, key: &NodeKey| vec![membership(operator, "a", Some(key.node_id()), 1)];
    let one = Node::new(&ann, &keys[0], &own(&ann, &keys[0]));
    let other = Node::new(&eve, &keys[1], &own(&eve, &keys[1]));
    let empty = Node::new(&ann, &keys[0], &[]);
    let also_empty = Node::new(&ann, &keys[1], &[]);
    let forged = Node::new(&ann, &keys[0], &own(&eve, &keys[0]));
    for (dialler, listener) in [(&one, &other), (&other, &one), (&empty, &also_empty), (&forged, &also_empty)]
    {
        let (dialled, listened) = connect(dialler, listener).await;
        assert!(dialled.is_err() && listened.is_err());
        assert!(listener.control.access(dialler.id()).is_none());
    }
    assert!(forged.memberships().is_empty());
}

#[tokio::test]
async fn hostile_messages_end_the_handshake() {
    use tokio::io::AsyncWriteExt;
    use tokio_util::compat::TokioAsyncReadCompatExt;
    let ann = operator(1);
    let keys = keys(1);
    let member = Node::new(&ann, &keys[0], &[membership(&ann, "a", Some(keys[0].node_id()), 1)]);
    for bytes in [&[0xff, 0xff, 1, 2][..], &[0, 3, 1, 1, 1], &[0, 0], &[0, 9, 0], &[]] {
        let (mut attacker, victim) = tokio::io::duplex(100);
        attacker.write_all(bytes).await.unwrap();
        attacker.shutdown().await.unwrap();
        let mut io = victim.compat();
        let ended = handshake::listen(&member.control, member.as_remote(), &mut io).await;
        assert_matches!(
            ended,
            Err(HandshakeError::Io(_) | HandshakeError::Malformed(_) | HandshakeError::TooLong { .. })
        );
    }
}

#[derive(Debug, Clone, Copy)]
enum Act {
    Connect(usize, usize),
    Disconnect(usize),
    Admit(usize),
    Withdraw(usize),
}

fn act() -> impl Strategy<Value = Act> {
    prop_oneof![
        (0..4usize, 0..4usize).prop_map(|(one, two)| Act::Connect(one, two)),
        (0..8usize).prop_map(Act::Disconnect),
        (0..4usize).prop_map(Act::Admit),
        (0..4usize).prop_map(Act::Withdraw),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// After any sequence of events a token is valid exactly if its holder is admitted and connected.
    #[test]
    fn a_token_is_valid_only_for_a_connected_member(acts in prop::collection::vec(act(), 1..24)) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let ann = operator(1);
        let nodes: Vec<Node> = keys(4).iter().map(|key| Node::new(&ann, key, &[])).collect();
        // The first node learns every change from the operator, the others learn them in handshakes.
        let mut generations = [0u64; 4];
        let mut connections: Vec<(usize, usize, ConnectionGuard, ConnectionGuard)> = Vec::new();
        let admit = |who: usize, node: Option<NodeId>, generations: &mut [u64; 4]| {
            generations[who] += 1;
            nodes[0].merge(&membership(&ann, &format!("n{who}"), node, generations[who]));
        };
        admit(0, Some(nodes[0].id()), &mut generations);
        for act in acts {
            match act {
                Act::Connect(one, two) if one != two => {
                    if let (Ok(first), Ok(second)) = runtime.block_on(connect(&nodes[one], &nodes[two])) {
                        prop_assert!(nodes[two].control.admits(nodes[one].id()) && nodes[one].control.admits(nodes[two].id()));
                        connections.push((one, two, first, second));
                    }
                }
                Act::Connect(..) => {}
                Act::Disconnect(at) if at < connections.len() => drop(connections.swap_remove(at)),
                Act::Disconnect(_) => {}
                Act::Admit(who) => admit(who, Some(nodes[who].id()), &mut generations),
                Act::Withdraw(who) => admit(who, None, &mut generations),
            }
            for (one, giver) in nodes.iter().enumerate() {
                for (two, taker) in nodes.iter().enumerate().filter(|(two, _)| *two != one) {
                    let connected = connections.iter().any(|(a, b, ..)| (*a, *b) == (one, two) || (*b, *a) == (one, two));
                    let access = taker.control.access(giver.id());
                    prop_assert_eq!(access.is_some(), connected);
                    if let Some(access) = access {
                        let holder = giver.control.admits(taker.id()).then(|| taker.id());
                        prop_assert_eq!(giver.control.holder(&access.token), holder);
                    }
                }
                let made_up = hex::encode([u8::try_from(one).unwrap(); 32]).parse::<BulkToken>().unwrap();
                prop_assert_eq!(giver.control.holder(&made_up), None);
            }
        }
    }

    #[test]
    fn no_message_panics(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let ann = operator(1);
        let key = NodeKey::from_bytes(&[5; 32]).unwrap();
        let node = Node::new(&ann, &key, &[]);
        let _ = node.heads.merge(&bytes);
        if let Ok(reply) = crate::codec::decode::<Reply>("reply", &bytes) {
            let _ = node.control.close(node.as_remote(), reply, Instant::now());
        }
        if let Ok(credentials) = crate::codec::decode::<Credentials>("credentials", &bytes) {
            let _ = node.control.answer(node.as_remote(), credentials, Instant::now());
        }
    }
}

#[tokio::test]
async fn a_revocation_reaches_a_member_that_the_revoked_key_has_turned_against_the_others() {
    for near_dials in [true, false] {
        let (thief, keys, memberships) = two_members();
        let near = Node::new(&thief, &keys[0], &memberships);
        let far = Node::new(&thief, &keys[1], &memberships);
        for name in ["a", "b"] {
            far.merge(&membership(&thief, name, None, u64::MAX));
        }
        let root = crate::trust::RootKey::from_bytes(&[1; 32]);
        let key = thief.grant().operator();
        for signed in near.heads.read(|heads| heads.revoke(&root, key, None)).unwrap() {
            near.merge(&signed);
        }
        let (dialler, listener) = if near_dials { (&near, &far) } else { (&far, &near) };
        if near_dials {
            assert!(connect(dialler, listener).await.0.is_err());
        }
        let (one, other) = connect(dialler, listener).await;
        assert!(one.is_ok() && other.is_ok(), "{one:?} {other:?}");
        assert!(far.heads.read(|heads| heads.is_revoked(key)) && far.control.admits(near.id()));
    }
}
