//! The nodes for which members have [vouched](Voucher), and the heads that make vouchers valid.
//!
//! | head | target |
//! |---|---|
//! | `admission/key` | the public half of the admission key; withdrawn while members may not vouch |
//! | `admission/secret/PUBLIC` | its secret half. Only members get heads, and no handshake carries this one |
//! | `admission/revoked/MAC` | any, while vouchers for this machine do not count |
//! | `revoked-node/ID` | the node, while its key is revoked |
//!
//! Vouchers are not heads: a machine gets a new one at each boot, and none is stored. A node learns them from
//! handshakes, and from the descriptions of members. A *credential* is what a node presents in a handshake: the signed head
//! that admits it (its *membership*), or its voucher.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{HeadError, Heads, MAX_MEMBERS};
use crate::codec;
use crate::id::{Hash, NodeId};
use crate::trust::{AdmissionId, AdmissionKey, Head, TrustError, Voucher};

/// Name of a voucher in errors.
const VOUCHER: &str = "voucher";
/// The first bytes of a [`PresentedVoucher`]. A signed head has other ones.
const MAGIC: &[u8] = b"BFVOUCH1";
/// Most vouchers in the table: those of all members, and of their previous boots.
const MAX_VOUCHERS: usize = 4 * MAX_MEMBERS;

/// A voucher as a node shows it to one that may have no heads yet.
#[derive(Serialize, Deserialize)]
struct PresentedVoucher {
    node: NodeId,
    voucher: Voucher,
    /// The signed head with the public half of the key.
    head: Vec<u8>,
}

impl PresentedVoucher {
    fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode_prefix(VOUCHER, bytes.strip_prefix(MAGIC)?).ok()
    }
}

impl Head {
    /// The name of the public half of the admission key.
    pub const ADMISSION_KEY: &'static str = "admission/key";
    /// The prefix of the secret halves.
    pub const ADMISSION_SECRET: &'static str = "admission/secret/";
    /// The prefix of the revoked node keys.
    pub const REVOKED_NODE: &'static str = "revoked-node/";

    /// Returns the name of the head that revokes the vouchers of the machine `mac`.
    #[must_use]
    pub fn revoked_machine(mac: [u8; 6]) -> String {
        format!("admission/revoked/{}", hex::encode(mac))
    }
}

impl AdmissionKey {
    /// Returns the names and targets of the heads that publish this key, in the order in which to sign them.
    #[must_use]
    pub fn heads(&self) -> [(String, Hash); 2] {
        let public = self.public();
        [
            (format!("{}{public}", Head::ADMISSION_SECRET), self.as_target()),
            (Head::ADMISSION_KEY.to_owned(), Hash::from_bytes(*public.as_bytes())),
        ]
    }
}

impl Heads {
    /// Returns the public half of the admission key; `None` while members may not vouch.
    #[must_use]
    pub fn admission_id(&self) -> Option<AdmissionId> {
        let target = self.get(Head::ADMISSION_KEY)?.head.target?;
        Some(AdmissionId::from_bytes(*target.as_bytes()))
    }

    /// Returns the admission key; `None` while members may not vouch, or if its secret half has not arrived.
    #[must_use]
    pub fn admission_key(&self) -> Option<AdmissionKey> {
        let name = format!("{}{}", Head::ADMISSION_SECRET, self.admission_id()?);
        Some(AdmissionKey::from_bytes(self.get(&name)?.head.target?.as_bytes()))
    }

    /// Whether an operator has revoked the key of `node`, and not admitted it again.
    #[must_use]
    pub fn is_node_revoked(&self, node: NodeId) -> bool {
        let name = format!("{}{node}", Head::REVOKED_NODE);
        self.object(&name).is_some() || self.is_archived(&name)
    }

    /// Whether an operator has revoked the machine `mac`, and not admitted it again.
    #[must_use]
    pub fn is_machine_revoked(&self, mac: [u8; 6]) -> bool {
        self.object(&Head::revoked_machine(mac)).is_some()
    }

    /// Returns the voucher of `node` if it counts.
    /// It counts if the current admission key signed it, and neither the node nor its machine is revoked.
    #[must_use]
    pub fn voucher_of(&self, node: NodeId) -> Option<Voucher> {
        let (voucher, key) = self.vouchers.get(&node)?;
        let is_revoked = self.is_machine_revoked(voucher.mac) || self.is_node_revoked(node);
        (Some(*key) == self.admission_id() && !is_revoked).then_some(*voucher)
    }

    /// Remembers a `voucher` of `node`, if the present admission key has signed it.
    pub(crate) fn add_voucher(&mut self, node: NodeId, voucher: Voucher) {
        let Some(key) = self.admission_id() else { return };
        let is_new = self.vouchers.get(&node).is_none_or(|(known, _)| *known != voucher);
        if is_new && self.vouchers.len() < MAX_VOUCHERS && voucher.is_valid(node, key) {
            self.vouchers.insert(node, (voucher, key));
        }
    }

    /// Forgets the vouchers of the nodes that are not `in_use`, once the table has more than `room`.
    pub(crate) fn forget_vouchers(&mut self, room: usize, in_use: impl Fn(NodeId) -> bool) {
        if self.vouchers.len() > room {
            self.vouchers.retain(|node, _| in_use(*node));
        }
    }

    /// Encodes a `voucher` of `node` with all that its reader needs to verify it.
    #[must_use]
    pub fn present(&self, node: NodeId, voucher: Voucher) -> Vec<u8> {
        let head = self.get(Head::ADMISSION_KEY).map_or_default(|known| known.bytes.to_vec());
        let body = codec::encode(VOUCHER, &PresentedVoucher { node, voucher, head });
        [MAGIC, &body.unwrap_or_default()].concat()
    }

    /// Returns what `node` shows in a handshake: its signed membership, else its voucher.
    ///
    /// The voucher is returned even if this table rejects it. A peer may know better, as after the revocation of an operator key.
    pub(crate) fn credential_of(&self, node: NodeId) -> Option<Vec<u8>> {
        if let Some(membership) = self.membership_of(node) {
            return Some(membership.to_vec());
        }
        let (voucher, _) = self.vouchers.get(&node)?;
        Some(self.present(node, *voucher))
    }

    /// Returns the signed head in a `credential`: all of a membership, or that of the admission key in a voucher.
    pub(crate) fn head_in(credential: &[u8]) -> Vec<u8> {
        PresentedVoucher::decode(credential).map_or_else(|| credential.to_vec(), |presented| presented.head)
    }

    /// Takes the voucher out of a `credential`, whose [head](Self::head_in) has been merged. `None` if it has no voucher.
    pub(crate) fn merge_voucher(&mut self, credential: &[u8]) -> Option<Result<(), HeadError>> {
        let PresentedVoucher { node, voucher, .. } = PresentedVoucher::decode(credential)?;
        self.add_voucher(node, voucher);
        if self.voucher_of(node).is_some() {
            return Some(Ok(()));
        }
        Some(Err(match self.end_of_voucher(credential, node) {
            Some(head) => HeadError::Superseded { name: head.name.clone(), newest: head.generation },
            None => TrustError::Malformed { what: VOUCHER }.into(),
        }))
    }

    /// Merges a [presented](Self::present) voucher, with the head in it.
    ///
    /// # Errors
    /// If the voucher does not count.
    pub fn merge_presented(&mut self, presented: &[u8]) -> Result<(), HeadError> {
        // The table may have a newer head, which then decides.
        let _ = self.merge(&Self::head_in(presented));
        self.merge_voucher(presented).unwrap_or(Err(TrustError::Malformed { what: VOUCHER }.into()))
    }

    /// Returns the signed head that has ended the voucher in `credential`, if that was a valid one of `node`.
    pub(crate) fn withdrawal_of_voucher(&self, credential: &[u8], node: NodeId) -> Option<&Bytes> {
        let name = &self.end_of_voucher(credential, node)?.name;
        self.get(name).map(|known| &known.bytes)
    }

    /// Returns the head that has invalidated a voucher, by changing the admission key or by a revocation.
    fn end_of_voucher(&self, credential: &[u8], node: NodeId) -> Option<&Head> {
        let PresentedVoucher { voucher, head, .. } = PresentedVoucher::decode(credential)?;
        let mut then = Self::new(self.trust_root?);
        then.merge(&head).ok()?;
        let key = then.admission_id().filter(|key| voucher.is_valid(node, *key))?;
        let name = if self.admission_id() != Some(key) {
            Head::ADMISSION_KEY.to_owned()
        } else if self.is_machine_revoked(voucher.mac) {
            Head::revoked_machine(voucher.mac)
        } else {
            format!("{}{node}", Head::REVOKED_NODE)
        };
        self.get(&name).map(|known| &known.head)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::heads::tests::{head, operator};
    use crate::trust::Operator;

    const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];

    fn node(number: u8) -> NodeId {
        NodeId(Hash::of(&[number]))
    }

    fn publish(heads: &mut Heads, operator: &Operator, key: &AdmissionKey) {
        for (name, target) in key.heads() {
            heads.merge(&head(operator, &name, Some(target), heads.next_generation(&name))).unwrap();
        }
    }

    fn member() -> (Heads, Operator, Vec<u8>) {
        let ann = operator(1, 2);
        let mut heads = Heads::new(ann.trust_root());
        publish(&mut heads, &ann, &AdmissionKey::from_bytes(&[7; 32]));
        let presented = heads.present(node(1), heads.admission_key().unwrap().vouch(node(1), MAC));
        (heads, ann, presented)
    }

    #[test]
    fn the_trust_root_is_enough_to_verify_a_voucher_and_its_reader_learns_no_secret() {
        let (_, ann, presented) = member();
        let mut bare = Heads::new(ann.trust_root());
        bare.merge_presented(&presented).unwrap();
        assert!(bare.admits(node(1)) && !bare.admits(node(2)));
        assert_eq!(bare.voucher_of(node(1)).unwrap().mac, MAC);
        assert!(bare.admission_key().is_none());
        assert!(!presented.windows(32).any(|bytes| bytes == [7; 32]));
        assert!(Heads::new(operator(8, 9).trust_root()).merge_presented(&presented).is_err());
    }

    #[test]
    fn a_voucher_counts_only_for_its_node_its_machine_and_its_key() {
        let (mut heads, _, _) = member();
        let voucher = heads.admission_key().unwrap().vouch(node(1), MAC);
        let mut other_machine = voucher;
        other_machine.mac[5] = 2;
        let other_key = AdmissionKey::from_bytes(&[8; 32]).vouch(node(1), MAC);
        for (node, voucher) in [(node(2), voucher), (node(1), other_machine), (node(1), other_key)] {
            let presented = heads.present(node, voucher);
            assert!(heads.merge_presented(&presented).is_err() && !heads.admits(node));
            assert_eq!(heads.withdrawal_of_voucher(&presented, node), None);
        }
    }

    #[test]
    fn each_head_that_ends_a_voucher_is_shown_to_its_node() {
        let other_key = Hash::from_bytes(*AdmissionKey::from_bytes(&[8; 32]).public().as_bytes());
        for (name, target) in [
            (Head::ADMISSION_KEY.to_owned(), None),
            (Head::ADMISSION_KEY.to_owned(), Some(other_key)),
            (Head::revoked_machine(MAC), Some(node(0).0)),
            (format!("{}{}", Head::REVOKED_NODE, node(1)), Some(node(1).0)),
        ] {
            let (mut heads, ann, presented) = member();
            heads.merge_presented(&presented).unwrap();
            let end = head(&ann, &name, target, heads.next_generation(&name));
            heads.merge(&end).unwrap();
            assert!(!heads.admits(node(1)), "{name}");
            std::assert_matches!(heads.merge_presented(&presented), Err(HeadError::Superseded { .. }));
            assert_eq!(heads.withdrawal_of_voucher(&presented, node(1)), Some(&end), "{name}");
        }
    }
}
