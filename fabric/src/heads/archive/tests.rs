use proptest::prelude::*;

use super::*;
use crate::heads::merge_batch;
use crate::heads::tests::{head, operator};
use crate::id::NodeId;
use crate::trust::{ChangeId, RootKey, SignedHead};

const NAME: &str = "version/node/2/x86_64";

fn table() -> Heads {
    Heads::new(operator(1, 2).trust_root())
}

/// Signs and merges the next decision about `name`.
fn decide(table: &mut Heads, name: &str, target: Option<&str>) -> Bytes {
    let target = target.map(|text| Hash::of(text.as_bytes()));
    let head = Head { name: name.into(), generation: table.next_generation(name), target };
    let mut basis = table.get(name).map_or_default(|known| known.basis.clone());
    if table.is_archived(name) {
        basis.history = History::empty_since(head.generation);
    }
    basis.history.add(&head, ChangeId::default());
    let mut dated = DatedHead::new(head, None);
    dated.basis = Some(basis);
    let signed = Signed::sign(&operator(1, 2), &dated).unwrap().bytes().clone();
    table.merge(&signed).unwrap();
    signed
}

/// Archives all withdrawn names, and returns the archives.
fn archive(table: &mut Heads) -> Vec<Bytes> {
    let withdrawn = table.below("").filter(|known| known.head.target.is_none());
    let signed =
        Heads::archive(&operator(1, 2), withdrawn.map(|known| (known, vec![7; 200])).collect(), None)
            .unwrap();
    merge_batch(&signed, |bytes| table.merge(bytes).map(drop)).unwrap();
    signed
}

#[test]
fn what_was_withdrawn_stays_so_after_the_revocation_of_the_key_that_has_archived_it() {
    let bob = operator(1, 3);
    let mut table = table();
    let mut old_disk = Vec::new();
    for number in 0..200 {
        let name = format!("version/node/{number}/x86_64");
        old_disk.push(head(&bob, &name, Some(Hash::of(b"build")), 1));
        table.merge(&head(&bob, &name, None, 2)).unwrap();
    }
    let epoch = table.epoch();
    let archives = archive(&mut table);
    assert_eq!((archives.len(), table.signed().count(), table.archived_notes().count()), (2, 2, 200));
    assert!(table.epoch() > epoch);
    assert!(SignedHead::decode(&archives[0]).is_err());

    let revocation = table.revoke(&RootKey::from_bytes(&[1; 32]), operator(1, 2).grant().operator(), None);
    merge_batch(&revocation.unwrap(), |bytes| table.merge(bytes).map(drop)).unwrap();
    for signed in [[old_disk.clone(), table.to_store()], [table.to_store(), old_disk]] {
        let met = Heads::of(bob.trust_root(), &signed.concat());
        assert!(met.signed().eq(table.signed()) && met.is_withdrawn(NAME));
        assert_eq!(met.next_generation(NAME), 3);
    }
}

#[test]
fn an_unseen_build_gets_the_name_but_an_unseen_decision_does_not() {
    let mut here = table();
    let mut away = table();
    for name in [NAME, "member/n1", "image/node/x86_64"] {
        decide(&mut here, name, Some("seen"));
        decide(&mut here, name, None);
        decide(&mut away, name, Some("unseen"));
    }
    archive(&mut here);
    let met = Heads::of(operator(1, 2).trust_root(), &[away.to_store(), here.to_store()].concat());
    assert_eq!(met.object(NAME), away.object(NAME));
    assert!(!met.admits(NodeId(Hash::of(b"unseen"))));
    assert_eq!(met.object("image/node/x86_64"), None);

    let old_disk = away.to_store();
    decide(&mut away, NAME, None);
    let met = Heads::of(operator(1, 2).trust_root(), &[here.to_store(), away.to_store(), old_disk].concat());
    assert_eq!(met.object(NAME), None, "the colleague has removed it too");
}

#[test]
fn an_archive_goes_with_a_stolen_key_and_cannot_cover_what_only_the_root_key_signs() {
    let root = RootKey::from_bytes(&[1; 32]);
    let thief = operator(1, 9);
    let mut backup = table();
    let build = decide(&mut backup, NAME, Some("build"));
    backup.merge(&Heads::list_key(&root, thief.grant().operator(), "ci", None).unwrap()).unwrap();
    let all = backup.below("").map(|known| (key_of(&known.head.name), Entry::of(known, Vec::new())));
    let mut table = backup.clone();
    table.merge(&sign(&thief, all.collect(), None).unwrap()).unwrap();
    assert!(table.merge(&build).is_err() && table.below("key/").count() == 1);
    table.merge(&backup.revoke(&root, thief.grant().operator(), None).unwrap()[0]).unwrap();
    assert!(table.merge(&build).is_ok());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Two operators build, remove and archive one name without seeing each other.
    #[test]
    fn all_nodes_end_with_the_same_table(
        steps in prop::collection::vec((0..2usize, 0..3u8), 1..10),
        order in prop::collection::vec(any::<prop::sample::Index>(), 0..20),
    ) {
        let mut operators = [table(), table()];
        let mut signed = vec![decide(&mut operators[0], NAME, Some("first"))];
        let mut removed = Vec::new();
        for (number, (who, step)) in steps.into_iter().enumerate() {
            let own = &mut operators[who];
            if step == 0 {
                signed.extend(archive(own));
            } else if let Some(build) = own.object(NAME) {
                removed.push(build);
                signed.push(decide(own, NAME, None));
            } else {
                signed.push(decide(own, NAME, Some(&number.to_string())));
            }
        }
        let trust_root = operator(1, 2).trust_root();
        let shuffled: Vec<Bytes> = order.iter().map(|index| index.get(&signed)).chain(signed.iter().rev()).cloned().collect();
        let one = Heads::of(trust_root, &signed);
        let other = Heads::of(trust_root, &shuffled);
        let [one, other] = [[&one, &other], [&other, &one]]
            .map(|[own, peer]| Heads::of(trust_root, &[own.to_store(), peer.to_store()].concat()));
        prop_assert!(one.signed().eq(other.signed()));
        prop_assert!(one.object(NAME).is_none_or(|build| !removed.contains(&build)));
    }
}
