//! Migrates the members of a private fabric from format 1, which release 0.1.0 wrote.
//!
//! That format has one object with a signed statement for each name. Today each member has a signed head of its own.

use anyhow::Context;
use fabric::codec;
use fabric::id::NodeId;
use fabric::trust::{Head, Signed, Statement, TrustError};
use serde::{Deserialize, Serialize};

use crate::publish::Signer;

/// The store head under which format 1 kept that object.
const HEAD: &str = "members";
/// The first bytes of the object.
const MAGIC: &[u8] = b"BFMEMBER";

/// The statement that a name belongs to a node, or to none.
#[derive(Debug, Serialize, Deserialize)]
struct Membership {
    name: String,
    node: Option<NodeId>,
    generation: u64,
}

impl Statement for Membership {
    const KIND: u8 = 3;
    const NAME: &'static str = "membership";
    const FORMAT: u8 = 1;
    const MAX_PAYLOAD: usize = 128;

    fn to_payload(&self) -> Result<Vec<u8>, TrustError> {
        codec::encode(Self::NAME, self).map_err(|_| TrustError::Malformed { what: Self::NAME })
    }

    fn from_payload(_: u8, payload: &[u8]) -> Result<Self, TrustError> {
        codec::decode(Self::NAME, payload).map_err(|_| TrustError::Malformed { what: Self::NAME })
    }
}

/// Reads and verifies the old list, and signs a head for each name that belongs to a node.
pub(super) fn sign(signer: &mut Signer<'_>) -> anyhow::Result<()> {
    let fabric = signer.fabric;
    let Some(id) = fabric.store.head(HEAD)? else { return Ok(()) };
    let object = fabric.store.object(&id).context("the store has lost the list of members")?;
    let list = object.strip_prefix(MAGIC).context("the list of members is damaged")?;
    for signed in codec::decode::<Vec<Vec<u8>>>("list of members", list)? {
        let Membership { name, node, .. } = Signed::decode(&signed)?.verify(&fabric.trust_root)?;
        if let Some(node) = node {
            signer.head(Head::member(&name), Some(node.0))?;
        }
    }
    Ok(())
}
