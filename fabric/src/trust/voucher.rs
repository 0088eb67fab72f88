//! Vouchers: a member's statement that a node runs on the machine with a MAC address.
//!
//! The [`AdmissionKey`] signs them, and an operator has signed its public half. So the trust root is enough to verify a
//! voucher, without a clock.

use serde::{Deserialize, Serialize};

use super::key::{AdmissionId, AdmissionKey, KEY, SIGNATURE};
use crate::id::{Hash, NodeId};

/// Prefix of what the key signs.
const DOMAIN: &[u8] = b"bootfabric voucher 1";

/// A voucher. The node's id is signed but not stored, because the verifier always knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voucher {
    /// The MAC address of the machine.
    pub mac: [u8; 6],
    /// The halves of the signature: serde has no arrays of its length.
    signature: [[u8; KEY]; 2],
}

fn signed_bytes(node: NodeId, mac: [u8; 6]) -> Vec<u8> {
    [DOMAIN, node.0.as_bytes(), &mac].concat()
}

impl AdmissionKey {
    /// Vouches for `node` as the machine with the address `mac`.
    #[must_use]
    pub fn vouch(&self, node: NodeId, mac: [u8; 6]) -> Voucher {
        let mut signature = [[0; KEY]; 2];
        signature.as_flattened_mut().copy_from_slice(&self.sign(&signed_bytes(node, mac)));
        Voucher { mac, signature }
    }

    /// Returns the secret as the target of a head.
    pub(crate) fn as_target(&self) -> Hash {
        Hash::from_bytes(*self.seed())
    }
}

impl Voucher {
    /// Whether `key` has signed it for `node`.
    pub(crate) fn is_valid(&self, node: NodeId, key: AdmissionId) -> bool {
        let signature = <&[u8; SIGNATURE]>::try_from(self.signature.as_flattened());
        signature.is_ok_and(|signature| key.verifies(&signed_bytes(node, self.mac), signature))
    }
}
