//! Tracks conflicts between heads. A head is *lost* if another one won whose signer did not know it.
//!
//! The winner is in force, on nodes of all releases. The table keeps the loser beside it until an operator signs a head
//! that replaces both. Each head has a *history*, which lists the earlier decisions about its name that its signer knew.
//! So whether a head is lost depends only on the two heads, and all tables come to the same result.

use bytes::Bytes;

use super::{Heads, KnownHead};
use crate::trust::Head;

/// Most lost heads. One command can sign a head for each machine of a large cluster.
const MAX_LOST: usize = 4096;

impl KnownHead {
    /// Whether this head, if it wins, undoes a decision of `other` that its signer did not know.
    #[must_use]
    pub fn overlooks(&self, other: &Self) -> bool {
        let is_log = self.head.name.starts_with(Head::LOG);
        let is_same = self.head.target == other.head.target && self.note == other.note;
        !is_log && !is_same && self.basis.history.lacks(&other.basis.history)
    }
}

impl Heads {
    /// Returns all lost heads, sorted by name.
    pub fn lost(&self) -> impl Iterator<Item = &KnownHead> {
        self.lost.values().flatten()
    }

    /// Returns the lost heads with this name.
    #[must_use]
    pub fn lost_of(&self, name: &str) -> &[KnownHead] {
        self.lost.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns what a store must keep of the table: the heads in force, then the lost ones.
    #[must_use]
    pub fn to_store(&self) -> Vec<Bytes> {
        self.signed().chain(self.lost().map(|lost| &lost.bytes)).cloned().collect()
    }

    /// Returns a number that changes whenever a head is added to the lost ones.
    pub(crate) fn losses(&self) -> u64 {
        self.losses
    }

    /// Whether `loser` would be a new lost head.
    pub(super) fn is_new_loss(&self, loser: &KnownHead) -> bool {
        let name = &loser.head.name;
        let stands_for_it = |known: &KnownHead| {
            known.id == loser.id
                || known.replaces(loser) && known.basis.history.includes(&loser.basis.history)
        };
        self.get(name).is_some_and(|winner| winner.overlooks(loser))
            && !self.lost_of(name).iter().any(stands_for_it)
    }

    /// Keeps `loser` if it is a new lost head. Drops the lost heads that it has replaced.
    pub(super) fn note_loser(&mut self, loser: KnownHead) {
        if !self.is_new_loss(&loser) || self.lost().count() >= MAX_LOST {
            return;
        }
        let all = self.lost.entry(loser.head.name.clone()).or_default();
        all.retain(|known| !(loser.replaces(known) && loser.basis.history.includes(&known.basis.history)));
        all.push(loser);
        all.sort_by_key(|known| known.id);
        self.losses += 1;
    }

    /// Drops the lost heads of `name` that do not conflict with the winner, and those of revoked keys.
    pub(super) fn review_lost(&mut self, name: &str) {
        let Some(mut all) = self.lost.remove(name) else { return };
        let Some(winner) = self.get(name) else { return };
        all.retain(|lost| winner.overlooks(lost) && !self.is_revoked(lost.operator));
        if !all.is_empty() {
            self.lost.insert(name.to_owned(), all);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::heads::tests::{head, operator};
    use crate::id::Hash;
    use crate::trust::{Basis, ChangeId, DatedHead, Operator, RootKey, Signed};

    const NAME: &str = "config";

    fn target(text: &str) -> Option<Hash> {
        Some(Hash::of(text.as_bytes()))
    }

    /// Signs and merges the next head, which replaces all that `table` knows. Without `decides` it is a side effect.
    fn sign(table: &mut Heads, operator: &Operator, text: &str, decides: bool) -> Bytes {
        let head = Head { name: NAME.into(), generation: table.next_generation(NAME), target: target(text) };
        let mut basis = Basis::default();
        for known in table.get(NAME).into_iter().chain(table.lost_of(NAME)) {
            basis.history.join(&known.basis.history);
        }
        if decides {
            basis.history.add(&head, ChangeId::of(&operator.grant().operator().to_string()));
        }
        let mut dated = DatedHead::new(head, None);
        dated.basis = Some(basis);
        let signed = Signed::sign(operator, &dated).unwrap().bytes().clone();
        table.merge(&signed).unwrap();
        signed
    }

    /// Returns two tables with the same first decision.
    fn two_tables(operator: &Operator) -> (Heads, Heads) {
        let mut table = Heads::new(operator.trust_root());
        sign(&mut table, operator, "first", true);
        (table.clone(), table)
    }

    fn exchange(one: &mut Heads, other: &mut Heads) {
        for signed in [one.to_store(), other.to_store()].concat() {
            let _ = one.merge(&signed);
            let _ = other.merge(&signed);
        }
    }

    fn lost(table: &Heads) -> Vec<Option<Hash>> {
        table.lost().map(|lost| lost.head.target).collect()
    }

    #[test]
    fn a_lost_head_stays_in_the_store_until_a_head_replaces_both() {
        let ann = operator(1, 2);
        let (mut here, mut away) = two_tables(&ann);
        let overlooked = sign(&mut away, &ann, "away", true);
        for number in 0..30 {
            sign(&mut here, &ann, &number.to_string(), true);
        }
        exchange(&mut here, &mut away);
        assert_eq!([lost(&here), lost(&away)], [[target("away")]; 2]);
        assert_eq!(lost(&Heads::of(ann.trust_root(), &here.to_store())), [target("away")]);

        sign(&mut here, &ann, "settled", true);
        exchange(&mut here, &mut away);
        assert!(here.merge(&overlooked).is_err());
        assert_eq!([lost(&here), lost(&away)], [[]; 2]);
    }

    #[test]
    fn a_choice_is_lost_although_somebody_else_has_made_and_undone_it() {
        let ann = operator(1, 2);
        let (mut here, mut away) = two_tables(&ann);
        sign(&mut here, &ann, "repair", true);
        sign(&mut here, &ann, "clear", true);
        sign(&mut away, &operator(1, 3), "repair", true);
        exchange(&mut here, &mut away);
        assert_eq!([lost(&here), lost(&away)], [[target("repair")]; 2]);
    }

    #[test]
    fn the_same_choice_with_another_note_is_lost() {
        let ann = operator(1, 2);
        let signed = ["the fan", "the disk"].map(|note| {
            let mut dated =
                DatedHead::new(Head { name: NAME.into(), generation: 1, target: target("repair") }, None);
            dated.note = note.into();
            let mut basis = Basis::default();
            basis.history.add(&dated.head, ChangeId::of(note));
            dated.basis = Some(basis);
            Signed::sign(&ann, &dated).unwrap().bytes().clone()
        });
        assert_eq!(Heads::of(ann.trust_root(), &signed).lost().count(), 1);
    }

    #[test]
    fn a_side_effect_is_lost_only_with_a_decision_before_it() {
        let ann = operator(1, 2);
        for decides in [false, true] {
            let (mut here, mut away) = two_tables(&ann);
            sign(&mut away, &ann, "away", decides);
            sign(&mut away, &ann, "side effect", false);
            for text in ["a", "b", "c"] {
                sign(&mut here, &ann, text, true);
            }
            exchange(&mut here, &mut away);
            assert_eq!(here.lost().count(), usize::from(decides));
        }
    }

    #[test]
    fn an_old_head_is_not_taken_for_a_lost_one() {
        let ann = operator(1, 2);
        let mut table = Heads::new(ann.trust_root());
        let mut all: Vec<Bytes> =
            (0..100).map(|number| sign(&mut table, &ann, &number.to_string(), true)).collect();
        all.push(head(&ann, NAME, target("by an earlier release"), 101));
        table.merge(&all[100]).unwrap();
        for _ in 0..2 {
            for signed in &all {
                let _ = table.merge(signed);
            }
            assert_eq!(lost(&table), []);
            sign(&mut table, &ann, "next", true);
        }
    }

    #[test]
    fn heads_without_a_history_conflict_within_one_generation() {
        let ann = operator(1, 2);
        let signed = ["a", "b"].map(|text| head(&ann, NAME, target(text), 7));
        assert_eq!(Heads::of(ann.trust_root(), &signed).lost().count(), 1);
    }

    #[test]
    fn a_revocation_keeps_the_history_and_drops_the_lost_heads_of_its_key() {
        let ann = operator(1, 2);
        let bob = operator(1, 3);
        for (revoked, left) in [(&ann, 1), (&bob, 0)] {
            let (mut here, mut away) = two_tables(&ann);
            sign(&mut away, &bob, "away", true);
            sign(&mut here, &ann, "a", true);
            sign(&mut here, &ann, "b", true);
            exchange(&mut here, &mut away);
            for signed in
                here.revoke(&RootKey::from_bytes(&[1; 32]), revoked.grant().operator(), None).unwrap()
            {
                here.merge(&signed).unwrap();
            }
            assert_eq!(here.lost().count(), left);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Three operators decide, and sometimes two of them meet. The oracle remembers all that each signer knew.
        #[test]
        fn each_decision_is_known_to_the_winner_or_to_a_lost_head(
            steps in prop::collection::vec((0..3usize, prop::option::of(1..3usize)), 1..24),
        ) {
            let ann = operator(1, 2);
            let mut tables = vec![Heads::new(ann.trust_root()); 3];
            let mut knew = std::collections::BTreeMap::<Bytes, Vec<Bytes>>::new();
            for (number, (who, meets)) in steps.into_iter().enumerate() {
                if let Some(distance) = meets {
                    let [one, other] = tables.get_disjoint_mut([who, (who + distance) % 3]).unwrap();
                    exchange(one, other);
                    continue;
                }
                let mut known: Vec<Bytes> = tables[who].to_store().iter().flat_map(|head| knew[head].clone()).collect();
                let signed = sign(&mut tables[who], &ann, &number.to_string(), true);
                known.push(signed.clone());
                known.sort();
                known.dedup();
                knew.insert(signed, known);
            }
            for pair in [[0, 1], [1, 2], [0, 1]] {
                let [one, other] = tables.get_disjoint_mut(pair).unwrap();
                exchange(one, other);
            }
            let is_replaced = |signed: &Bytes| knew.iter().any(|(by, known)| by != signed && known.contains(signed));
            let expected: Vec<Bytes> = knew.keys().filter(|signed| !is_replaced(signed)).cloned().collect();
            for table in &tables {
                let mut kept = table.to_store();
                kept.sort();
                prop_assert_eq!(&kept, &expected);
            }
        }
    }
}
