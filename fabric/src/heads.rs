//! The table of signed [heads](crate::trust::Head), which all nodes of a fabric have in common.
//!
//! A head points a name at a *target*, usually an object. A head without a target *withdraws* the name.
//!
//! Of several heads with one name the one with the highest generation wins. If two operators sign the same generation
//! at once, a withdrawal wins, else the higher hash. So all nodes end with the same table, whatever the order,
//! repetition or loss of messages, and a node never returns to an older generation. Only operators can add to it.
//! The one exception is the revocation of an operator key, which removes the heads of that key ([`Heads::revoke`]).
//! A head that loses although the winner's signer did not know it stays beside the table ([`Heads::lost`]).
//! Obsolete heads move from the table into [archives](Heads::archive).
//! The [vouchers](Heads::voucher_of) of members stay beside the table too.
//!
//! Owns no objects, sockets or files. The store keeps the table across restarts, and the swarm replicates it.

mod archive;
mod batch;
mod keys;
mod lost;
mod vouchers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::digests::Digests;
use crate::id::{Hash, NodeId, ObjectId};
use crate::trust::{
    AdmissionId, Basis, ChangeId, DatedHead, Grant, Head, History, OperatorId, Signed, Statement, TrustError,
    TrustRoot, Voucher,
};
pub use batch::{may_lose, merge_batch};
pub use keys::KnownKey;
use keys::{REVOCATION, REVOKED};

/// Returns the maximum number of names of one kind. Each takes 0.7 KiB, and only operators can fill the table.
fn max_names(kind: &str) -> usize {
    match kind {
        "config" => 1,
        "image" => 1024,
        "member" => MAX_MEMBERS,
        // Also a kind from a later version of the program.
        _ => 16_384,
    }
}

/// Maximum number of members that operators have admitted: enough for a large cluster plus withdrawn names.
pub const MAX_MEMBERS: usize = 16_384;

/// Why a head is not accepted.
#[derive(Debug, thiserror::Error)]
pub enum HeadError {
    /// The swarm belongs to no fabric, so nobody may sign.
    #[error("cannot accept a signed head: this node belongs to no fabric")]
    NoFabric,
    /// No operator of the fabric signed it, or it cannot be read.
    #[error(transparent)]
    Trust(#[from] TrustError),
    /// A newer head with this name is known.
    #[error(
        "generation {newest} of `{name}` already exists: another operator was quicker. Review that change and try again"
    )]
    Superseded {
        /// The name.
        name: String,
        /// The newest generation.
        newest: u64,
    },
    /// There are too many names.
    #[error("the limit of {max} names of the kind `{kind}` is reached: remove those that you no longer need")]
    Full {
        /// The first word of the name.
        kind: String,
        /// The bound.
        max: usize,
    },
    /// The swarm has shut down.
    #[error("the node has shut down")]
    Closed,
}

impl HeadError {
    /// Whether only a hostile peer would forward such a head. An unreadable head may just have a later format.
    #[must_use]
    pub fn is_offence(&self) -> bool {
        use TrustError::{BadGrant, BadSignature, OtherFabric};
        matches!(self, Self::Trust(OtherFabric { .. } | BadGrant { .. } | BadSignature { .. }))
    }
}

/// A verified head in the table.
#[derive(Debug, Clone)]
pub struct KnownHead {
    /// The statement.
    pub head: Head,
    /// The key that signed it.
    pub operator: OperatorId,
    /// Seconds since 1970 by the signer's clock; `None` if the signer did not say.
    pub signed_at: Option<u64>,
    /// The operator's name.
    pub operator_name: String,
    /// The signed statement.
    pub bytes: Bytes,
    /// A text for people, such as the reason of a mark.
    pub note: String,
    /// The earlier decisions about this name that the signer knew. If the signer did not say, the history has only this head.
    pub basis: Basis,
    id: ObjectId,
}

impl KnownHead {
    /// Reads a head, whose signature is not verified yet.
    fn claimed(signed: &Signed<DatedHead>) -> Result<Self, TrustError> {
        let DatedHead { head, signed_at, note, basis, .. } = signed.unverified()?;
        let operator = signed.grant().operator();
        let basis = basis.unwrap_or_else(|| Basis {
            change: ChangeId::of(&format!("{operator} {signed_at:?}")),
            history: History::unknown_before(&head),
            ..Basis::default()
        });
        Ok(Self {
            head,
            operator,
            signed_at,
            operator_name: signed.grant().name().to_owned(),
            bytes: signed.bytes().clone(),
            note,
            basis,
            id: signed.object_id(),
        })
    }

    /// Whether this head is an operator's decision about its name, and not a side effect of another one.
    #[must_use]
    pub fn is_decision(&self) -> bool {
        self.basis.history.is_decided_by(&self.head)
    }

    /// Reads the statement as `S`: a head with further fields.
    #[must_use]
    pub fn statement<S: Statement>(&self) -> Option<S> {
        Signed::<S>::decode(&self.bytes).ok()?.unverified().ok()
    }

    /// Returns what it adds to the [epoch](Heads::epoch).
    fn weight(&self) -> u128 {
        let head = &self.head;
        let counts = head.membership().is_none() && !head.name.starts_with(REVOKED) && !head.is_archive();
        if counts { head.generation.into() } else { 0 }
    }

    /// Whether it replaces `other`, which has the same name.
    fn replaces(&self, other: &Self) -> bool {
        let rank = |known: &Self| (known.head.generation, known.head.target.is_none(), known.id);
        rank(self) > rank(other)
    }
}

/// The table. The default one belongs to no fabric and stays empty.
#[derive(Debug, Clone, Default)]
pub struct Heads {
    trust_root: Option<TrustRoot>,
    /// Caches the last verified grant: the root key's signature over an operator key.
    grant: Option<Grant>,
    /// Shared, because commands copy the table for each of their steps.
    names: BTreeMap<String, Arc<KnownHead>>,
    /// The sum of [`KnownHead::weight`].
    weight: u128,
    /// The heads that lost against a head in `names` whose signer did not know them.
    lost: BTreeMap<String, Vec<KnownHead>>,
    /// Counts the additions to `lost`.
    losses: u64,
    /// The members by node, with their names.
    members: BTreeSet<(NodeId, String)>,
    /// The vouchers by node, each with the key that has signed it.
    vouchers: BTreeMap<NodeId, (Voucher, AdmissionId)>,
    revoked: BTreeSet<OperatorId>,
    /// The archives among `names`.
    archives: BTreeMap<String, Arc<archive::Index>>,
    ids: BTreeSet<ObjectId>,
    digests: Digests,
}

impl Heads {
    /// Returns an empty table for the fabric with this trust root.
    #[must_use]
    pub fn new(trust_root: TrustRoot) -> Self {
        Self { trust_root: Some(trust_root), ..Self::default() }
    }

    /// Returns a table with the valid heads among `signed`, for example those saved in a store.
    #[must_use]
    pub fn of(trust_root: TrustRoot, signed: &[Bytes]) -> Self {
        Self::default().read_again(trust_root, signed)
    }

    /// Does what [`Self::of`] does, without verifying the signatures that this table has verified.
    #[must_use]
    pub fn read_again(&self, trust_root: TrustRoot, signed: &[Bytes]) -> Self {
        // Most stores have only gained some heads, or none.
        if self.trust_root == Some(trust_root) && self.vouchers.is_empty() {
            let mut next = self.clone();
            for bytes in signed {
                // An invalid head stays out of `next`, so the comparison below fails and the table is built anew.
                let _ = next.merge(bytes);
            }
            if next.to_store() == signed && next.revoked == self.revoked {
                return next;
            }
        }
        Self::of_verified(trust_root, signed, &|id| {
            self.trust_root == Some(trust_root) && self.ids.contains(&id)
        })
    }

    /// Does what [`Self::of`] does, without verifying the signature of a head whose id `is_verified` for this trust root.
    #[must_use]
    pub fn of_verified(
        trust_root: TrustRoot,
        signed: &[Bytes],
        is_verified: &dyn Fn(ObjectId) -> bool,
    ) -> Self {
        let mut heads = Self::new(trust_root);
        for bytes in signed {
            match heads.merge_trusting(bytes, is_verified) {
                // A store also has the lost heads.
                Ok(_) | Err(HeadError::Superseded { .. }) => {}
                Err(error) => tracing::warn!(%error, "ignoring a stored head"),
            }
        }
        heads
    }

    /// Verifies and merges a signed head. Returns it if it is new; `None` if it is known already.
    ///
    /// # Errors
    /// [`HeadError`].
    pub fn merge(&mut self, bytes: &[u8]) -> Result<Option<&KnownHead>, HeadError> {
        self.merge_trusting(bytes, |_| false)
    }

    fn merge_trusting(
        &mut self,
        bytes: &[u8],
        is_verified: impl Fn(ObjectId) -> bool,
    ) -> Result<Option<&KnownHead>, HeadError> {
        let id = ObjectId(Hash::of(bytes));
        // Most heads are known already, and verifying signatures is expensive.
        if self.ids.contains(&id) {
            return Ok(None);
        }
        let trust_root = self.trust_root.ok_or(HeadError::NoFabric)?;
        let signed = Signed::<DatedHead>::decode(bytes)?;
        let new = KnownHead::claimed(&signed)?;
        self.check_key(new.operator, &new.operator_name)?;
        let name = new.head.name.clone();
        if self.is_covered(&new) {
            return Err(HeadError::Superseded { newest: self.archived_generation(&name), name });
        }
        let newest = self.get(&name).filter(|known| !new.replaces(known)).map(|known| known.head.generation);
        if let Some(newest) = newest.filter(|newest| *newest > new.head.generation && !self.is_new_loss(&new))
        {
            return Err(HeadError::Superseded { name, newest });
        }
        if !is_verified(id) {
            signed.verify_cached(&trust_root, &mut self.grant)?;
        }
        // This error is no offence: a program that does not know which names need the root key forwards such heads.
        if new.head.needs_root() && !self.is_root(new.operator) {
            let why = format!("only the root key may sign `{name}`");
            return Err(TrustError::Invalid { what: "head", why }.into());
        }
        if let Some(newest) = newest {
            self.note_loser(new);
            return Err(HeadError::Superseded { name, newest });
        }
        if !self.names.contains_key(&name) {
            self.check_room(new.head.kind())?;
        }
        let old = self.remove(&name);
        self.ids.insert(id);
        self.digests.flip(&name, id.0.first_bits());
        if let Some((member, Some(node))) = new.head.membership() {
            self.members.insert((node, member.to_owned()));
        }
        if let Some(key) = new.head.revocation() {
            self.apply_revocation(key);
        }
        self.weight += new.weight();
        self.names.insert(name.clone(), Arc::new(new));
        self.review_lost(&name);
        if let Some(old) = old {
            self.note_loser(old);
        }
        if name.starts_with(Head::ARCHIVE) {
            self.apply_archive(&name);
        }
        Ok(self.get(&name))
    }

    fn check_room(&self, kind: &str) -> Result<(), HeadError> {
        let max = max_names(kind);
        if self.names.len() < max || self.below(&format!("{kind}/")).count() < max {
            return Ok(());
        }
        Err(HeadError::Full { kind: kind.to_owned(), max })
    }

    fn remove(&mut self, name: &str) -> Option<KnownHead> {
        let old = Arc::unwrap_or_clone(self.names.remove(name)?);
        self.weight -= old.weight();
        self.archives.remove(name);
        self.ids.remove(&old.id);
        self.digests.flip(name, old.id.0.first_bits());
        if let Some((member, Some(node))) = old.head.membership() {
            self.members.remove(&(node, member.to_owned()));
        }
        Some(old)
    }

    /// Returns the head with this name, withdrawn or not.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&KnownHead> {
        self.names.get(name).map(Arc::as_ref)
    }

    /// Returns the object that the name currently points to.
    #[must_use]
    pub fn object(&self, name: &str) -> Option<ObjectId> {
        self.get(name)?.head.object()
    }

    /// Returns the generation for the next head with this name.
    #[must_use]
    pub fn next_generation(&self, name: &str) -> u64 {
        let known = self.get(name).map_or(0, |known| known.head.generation);
        known.max(self.archived_generation(name)).saturating_add(1)
    }

    /// Returns the table's *epoch*: the sum of the generations of its heads. Archived heads count; memberships do not.
    /// A table with a lower epoch lacks a head that a table with a higher epoch has.
    ///
    /// A revocation removes heads, but counts more than all heads of other kinds together. So the epoch never falls.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        let start = self.archived_weight().saturating_add(self.archives.len() as u64);
        let sum = start.saturating_add(self.weight.try_into().unwrap_or(u64::MAX));
        (self.revoked.len() as u64).saturating_mul(REVOCATION).saturating_add(sum.min(REVOCATION - 1))
    }

    /// Returns all heads whose names begin with `prefix`, sorted by name.
    pub fn below(&self, prefix: &str) -> impl Iterator<Item = &KnownHead> {
        self.names
            .range(prefix.to_owned()..)
            .take_while(move |(name, _)| name.starts_with(prefix))
            .map(|(_, known)| &**known)
    }

    /// Returns the ids of all heads.
    pub fn ids(&self) -> impl Iterator<Item = ObjectId> {
        self.ids.iter().copied()
    }

    /// Returns all signed heads, sorted by name.
    pub fn signed(&self) -> impl Iterator<Item = &Bytes> {
        self.names.values().map(|known| &known.bytes)
    }

    /// Whether the node is a member: an operator has admitted it, or a member has vouched for it.
    #[must_use]
    pub fn admits(&self, node: NodeId) -> bool {
        self.membership_of(node).is_some() || self.voucher_of(node).is_some()
    }

    /// Returns the name that an operator gave to a member.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> Option<&str> {
        let first = self.members.range((node, String::new())..).next();
        first.filter(|(member, _)| *member == node).map(|(_, name)| name.as_str())
    }

    /// Returns the signed membership of a node.
    #[must_use]
    pub fn membership_of(&self, node: NodeId) -> Option<&Bytes> {
        self.get(&Head::member(self.name_of(node)?)).map(|known| &known.bytes)
    }

    /// Returns the signed head that has withdrawn `membership`, if that is a valid membership of `node`.
    /// A head that gives the name to another node does not count: it is a membership, which a refused node must not get.
    pub(crate) fn withdrawal_of(&self, membership: &[u8], node: NodeId) -> Option<&Bytes> {
        let old = Signed::<DatedHead>::decode(membership).ok()?.verify(&self.trust_root?).ok()?.head;
        let (_, member) = old.membership()?;
        let newest = self.get(&old.name)?;
        (member == Some(node) && newest.head.target.is_none()).then_some(&newest.bytes)
    }

    pub(crate) fn digests(&self) -> Digests {
        self.digests
    }

    /// Returns the heads of all buckets whose digests differ from `theirs`.
    pub(crate) fn differing(&self, theirs: &Digests) -> impl Iterator<Item = &Bytes> {
        let differs = self.digests.differences(theirs);
        let heads = self.names.iter().map(|(name, known)| (Digests::bucket(name.as_bytes()), known));
        let mut heads: Vec<_> =
            heads.filter(|(bucket, _)| differs.get(*bucket).copied().unwrap_or(false)).collect();
        // Sorted by bucket: a large table is sent in parts, and each part must make some buckets equal.
        // Revocations go first, because a head of a revoked key would keep out the one that is to replace it.
        heads.sort_by_key(|(bucket, known)| (!known.head.name.starts_with(REVOKED), *bucket));
        heads.into_iter().map(|(_, known)| &known.bytes)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::trust::{Operator, OperatorKey, RootKey, SignedHead};

    /// Creates an operator of the fabric with the root key `root`; `key` tells operators of one fabric apart.
    pub(crate) fn operator(root: u8, key: u8) -> Operator {
        let root = RootKey::from_bytes(&[root; 32]);
        let key = OperatorKey::from_bytes(&[key; 32]);
        let grant = root.grant(key.public(), "ann").unwrap();
        Operator::new(key, grant).unwrap()
    }

    pub(crate) fn head(operator: &Operator, name: &str, target: Option<Hash>, generation: u64) -> Bytes {
        let head = Head { name: name.into(), generation, target };
        SignedHead::sign(operator, &head).unwrap().bytes().clone()
    }

    fn hash(n: u8) -> Hash {
        Hash::of(&[n])
    }

    #[test]
    fn the_newest_generation_of_a_name_wins() {
        let ann = operator(1, 2);
        let mut heads = Heads::new(ann.trust_root());
        let mut merge = |name: &str, target, generation| {
            heads.merge(&head(&ann, name, target, generation)).map(|new| new.map(|known| known.head.target))
        };
        assert_eq!(merge("config", Some(hash(1)), 1).unwrap(), Some(Some(hash(1))));
        assert_eq!(merge("config", Some(hash(1)), 1).unwrap(), None);
        assert_eq!(merge("config", Some(hash(2)), 2).unwrap(), Some(Some(hash(2))));
        let error = merge("config", Some(hash(1)), 1).unwrap_err();
        assert!(matches!(&error, HeadError::Superseded { newest: 2, .. }) && !error.is_offence(), "{error}");
        assert_eq!(
            merge("rollout/compute", Some(hash(3)), 7).unwrap(),
            Some(Some(hash(3))),
            "a name from a later version must be accepted"
        );
        assert_eq!((heads.object("config"), heads.next_generation("config")), (Some(ObjectId(hash(2))), 3));
        assert_eq!(heads.signed().count(), 2);
    }

    #[test]
    fn a_node_is_a_member_while_any_name_points_to_it() {
        let ann = operator(1, 2);
        let mut heads = Heads::new(ann.trust_root());
        let one = NodeId(hash(1));
        let two = NodeId(hash(2));
        let mut merge = |name: &str, node: Option<NodeId>, generation| {
            heads
                .merge(&head(&ann, name, node.map(|node| node.0), generation))
                .map(|new| new.is_some())
                .unwrap()
        };
        assert!(merge("member/a", Some(one), 1) && merge("member/a", Some(two), 2));
        assert!(merge("member/b", Some(two), 1) && merge("member/a", None, 3));
        assert!(!heads.admits(one) && heads.admits(two), "only node two still has a name");
        assert_eq!(heads.object("member/b"), None, "a member head does not name an object");
    }

    #[test]
    fn only_operators_of_the_fabric_add_heads_and_the_table_is_bounded() {
        let ann = operator(1, 2);
        let eve = operator(8, 9);
        let mut heads = Heads::new(ann.trust_root());
        let forged = heads.merge(&head(&eve, "config", Some(hash(1)), 9)).unwrap_err();
        assert!(forged.is_offence(), "{forged}");
        assert!(!heads.merge(b"BFSIGNED").unwrap_err().is_offence());
        for n in 0..max_names("image") {
            heads.merge(&head(&ann, &format!("image/{n}/x"), Some(hash(1)), 1)).unwrap();
        }
        let full = heads.merge(&head(&ann, "image/one-more/x", Some(hash(1)), 1));
        std::assert_matches!(full, Err(HeadError::Full { .. }));
        assert!(heads.merge(&head(&ann, "image/7/x", None, 2)).unwrap().is_some());
        assert!(heads.merge(&head(&ann, "config", Some(hash(1)), 1)).unwrap().is_some());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// A store may have gained heads, or lost some, as one that was restored.
        #[test]
        fn a_table_that_is_read_again_equals_a_new_one(
            statements in prop::collection::vec((0..4u8, prop::option::of(0..3u8), 1..4u64, any::<[bool; 2]>()), 1..12),
        ) {
            let ann = operator(1, 2);
            let [before, after] = [0, 1].map(|side| {
                let known = statements.iter().filter(|(.., sides)| sides[side]);
                let signed = known.map(|(name, target, generation, _)| head(&ann, &format!("mark/n{name}"), target.map(hash), *generation));
                Heads::of(ann.trust_root(), &signed.collect::<Vec<_>>())
            });
            let again = before.read_again(ann.trust_root(), &after.to_store());
            prop_assert_eq!(again.to_store(), after.to_store());
            prop_assert_eq!(again.digests(), after.digests());
            prop_assert_eq!(again.epoch(), after.below("").map(|known| known.head.generation).sum::<u64>());
        }

        /// The table matches the oracle, whatever the order of the heads and however often they repeat.
        #[test]
        fn all_nodes_end_with_the_same_table(
            statements in prop::collection::vec((0..3u8, prop::option::of(0..3u8), 1..4u64, any::<bool>()), 1..12),
            order in prop::collection::vec(any::<prop::sample::Index>(), 0..24),
        ) {
            let operators = [operator(1, 2), operator(1, 7)];
            let signed = statements.iter().map(|(name, target, generation, bob)| {
                head(&operators[usize::from(*bob)], &format!("member/n{name}"), target.map(hash), *generation)
            });
            let signed: Vec<Bytes> = signed.collect();
            let mut one = Heads::new(operators[0].trust_root());
            let mut other = one.clone();
            for bytes in &signed {
                let _ = one.merge(bytes);
            }
            for bytes in order.iter().map(|index| index.get(&signed)).chain(signed.iter().rev()) {
                let _ = other.merge(bytes);
            }
            prop_assert_eq!(one.digests(), other.digests());
            prop_assert!(one.signed().eq(other.signed()));
            for node in 0..3u8 {
                let named = (0..3u8).any(|name| {
                    let about = statements.iter().zip(&signed).filter(|((head_name, ..), _)| *head_name == name);
                    let newest = about.max_by_key(|((_, target, generation, _), bytes)| {
                        (*generation, target.is_none(), Hash::of(bytes))
                    });
                    newest.is_some_and(|((_, holder, ..), _)| *holder == Some(node))
                });
                prop_assert_eq!(one.admits(NodeId(hash(node))), named);
            }
        }
    }
}
