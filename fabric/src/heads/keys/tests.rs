use std::assert_matches;

use proptest::prelude::*;

use super::*;
use crate::heads::HeadError;
use crate::heads::tests::{head, operator};
use crate::id::{Hash, NodeId};
use crate::trust::SignedHead;

const NAMES: [&str; 5] = ["config", "image/a/x86_64", "member/n1", "rollout/all", "later/kind"];

fn root() -> RootKey {
    RootKey::from_bytes(&[1; 32])
}

fn id(operator: &Operator) -> OperatorId {
    operator.grant().operator()
}

fn hash(n: u8) -> Option<Hash> {
    Some(Hash::of(&[n]))
}

fn table(signed: &[Bytes]) -> Heads {
    Heads::of(root().public(), signed)
}

fn meaning(heads: &Heads) -> Vec<Head> {
    heads.below("").map(|known| known.head.clone()).filter(|head| !head.needs_root()).collect()
}

/// Merges what a pull from `from` brings.
fn pull(into: &mut Heads, from: &Heads) {
    for bytes in from.differing(&into.digests()) {
        assert!(!into.merge(bytes).is_err_and(|error| error.is_offence()));
    }
}

#[test]
fn what_a_key_signed_stays_at_every_moment_and_nothing_new_is_accepted() {
    let bob = operator(1, 3);
    let mut heads = table(&NAMES.map(|name| head(&bob, name, hash(1), 2)));
    heads.merge(&head(&bob, "member/withdrawn", None, 2)).unwrap();
    let before = meaning(&heads);
    for bytes in heads.revoke(&root(), id(&bob), Some(7)).unwrap() {
        heads.merge(&bytes).unwrap();
        assert_eq!(meaning(&heads), before);
        // Programs that know no revocations accept it too.
        SignedHead::decode(&bytes).unwrap().verify(&root().public()).unwrap();
    }
    assert!(heads.is_revoked(id(&bob)) && heads.admits(NodeId(Hash::of(&[1]))));
    for (name, generation) in NAMES.iter().chain(&["new"]).flat_map(|name| [(name, 3), (name, u64::MAX)]) {
        let error = heads.merge(&head(&bob, name, hash(2), generation)).unwrap_err();
        assert!(error.to_string().contains("is revoked") && !error.is_offence(), "{error}");
    }
    assert_eq!(meaning(&heads), before);
}

#[test]
fn one_pull_undoes_what_the_key_signed_in_a_partition_and_the_epoch_grows() {
    let ann = operator(1, 2);
    let bob = operator(1, 3);
    let mut near = table(&[head(&ann, "config", hash(1), 1), head(&bob, "image/a/x86_64", hash(1), 1)]);
    let mut far = near.clone();
    let before = meaning(&near);
    for name in NAMES {
        far.merge(&head(&bob, name, hash(9), u64::MAX)).unwrap();
    }
    for bytes in near.revoke(&root(), id(&bob), None).unwrap() {
        near.merge(&bytes).unwrap();
    }
    let epoch = far.epoch();
    pull(&mut near, &far);
    pull(&mut far, &near);
    assert_eq!((meaning(&near), meaning(&far)), (before.clone(), before));
    assert!(!far.admits(NodeId(Hash::of(&[9]))) && far.epoch() > epoch);
    // Programs that know no revocations add up all generations, and must reach this epoch.
    assert_eq!(far.epoch(), far.below("").map(|known| known.head.generation).sum::<u64>());
}

#[test]
fn a_name_with_the_last_generation_can_be_changed_after_the_revocation() {
    let ann = operator(1, 2);
    let mut heads = table(&[]);
    for thief in [operator(1, 3), operator(1, 4)] {
        let honest = heads.next_generation("config");
        heads.merge(&head(&thief, "config", hash(9), u64::MAX)).unwrap();
        for bytes in heads.revoke(&root(), id(&thief), None).unwrap() {
            heads.merge(&bytes).unwrap();
        }
        let next = heads.next_generation("config");
        assert!(honest < next && next < heads.highest_generation());
        heads.merge(&head(&ann, "config", hash(1), next)).unwrap();
    }
}

#[test]
fn a_revocation_from_an_old_table_does_not_undo_changes_of_other_operators() {
    let ann = operator(1, 2);
    let bob = operator(1, 3);
    let old = table(&[head(&bob, "config", hash(1), 1)]);
    let mut current = table(&[head(&ann, "config", hash(2), 2)]);
    for bytes in old.revoke(&root(), id(&bob), None).unwrap() {
        assert_matches!(current.merge(&bytes), Ok(Some(_)) | Err(HeadError::Superseded { .. }));
    }
    assert_eq!(current.get("config").unwrap().head.target, hash(2));
}

#[test]
fn only_the_root_key_lists_and_revokes_keys() {
    let ann = operator(1, 2);
    let bob = operator(1, 3);
    let mut heads = table(&[head(&ann, "config", hash(1), 1)]);
    for name in [format!("revoked/{}", id(&ann)), format!("key/{}/ann", id(&bob))] {
        let error = heads.merge(&head(&bob, &name, None, u64::MAX)).unwrap_err();
        assert!(error.to_string().contains("root key") && !error.is_offence(), "{error}");
    }
    let foreign = heads.revoke(&RootKey::from_bytes(&[8; 32]), id(&ann), None).unwrap();
    assert!(heads.merge(foreign.last().unwrap()).unwrap_err().is_offence());

    heads.merge(&Heads::list_key(&root(), id(&bob), "bob", None).unwrap()).unwrap();
    let mut keys: Vec<_> = heads.keys().into_iter().map(|key| (key.name, key.listed, key.revoked)).collect();
    keys.sort();
    assert_eq!(keys, [("ann".into(), false, false), ("bob".into(), true, false)]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Nodes get any of the heads in any order, then pull from each other.
    #[test]
    fn all_nodes_end_with_the_same_table_without_the_revoked_key(
        statements in prop::collection::vec((0..NAMES.len(), 0..3u8, prop_oneof![1..4u64, Just(u64::MAX)], any::<bool>()), 1..10),
        known_to_root in 0..10usize,
        orders in prop::collection::vec(prop::collection::vec(any::<prop::sample::Index>(), 0..20), 2),
    ) {
        let ann = operator(1, 2);
        let bob = operator(1, 3);
        let sign = |&(name, target, generation, by_bob): &(usize, u8, u64, bool)| {
            head(if by_bob { &bob } else { &ann }, NAMES[name], hash(target), generation)
        };
        let mut signed: Vec<Bytes> = statements.iter().map(sign).collect();
        let mut revoker = table(&signed[..known_to_root.min(signed.len())]);
        let approved = meaning(&revoker);
        for bytes in revoker.revoke(&root(), id(&bob), None).unwrap() {
            revoker.merge(&bytes).unwrap();
            signed.push(bytes);
        }
        let received = |order: &Vec<prop::sample::Index>| {
            table(&order.iter().map(|index| index.get(&signed).clone()).collect::<Vec<_>>())
        };
        let mut nodes: Vec<Heads> = orders.iter().map(received).chain([revoker]).collect();
        for (into, from) in [(0, 1), (1, 0), (1, 2), (0, 1), (1, 0), (2, 1)] {
            let from = nodes[from].clone();
            let epoch = nodes[into].epoch();
            pull(&mut nodes[into], &from);
            prop_assert!(nodes[into].epoch() >= epoch);
        }
        for node in &nodes {
            prop_assert!(node.signed().eq(nodes[0].signed()) && node.digests() == nodes[0].digests());
            prop_assert!(node.is_revoked(id(&bob)) && node.signed_by(id(&bob)).count() == 0);
            prop_assert!(approved.iter().all(|head| node.get(&head.name).is_some()));
        }
    }
}
