//! The operator keys of a fabric, and their revocation.
//!
//! Two kinds of heads count only if the root key signed them: `key/ID/NAME` lists an operator key, and `revoked/ID`
//! revokes one for ever. A table with a revocation holds no head of that key, whichever arrived first. So that the
//! fabric keeps working, the root key signs again what the key had signed until then.
//!
//! Both are ordinary heads to programs that know no revocations, which store them and pass them on.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Heads, KnownHead};
use crate::trust::{DatedHead, Head, Operator, OperatorId, RootKey, Signed, TrustError};

/// Prefix of the heads that list operator keys.
const KEY: &str = "key/";
/// Prefix of the heads that revoke them.
pub(super) const REVOKED: &str = "revoked/";

/// The generation of every revocation. It outweighs all other heads in the [epoch](Heads::epoch), the sum of all
/// generations, which therefore grows although the revocation removes heads.
pub(super) const REVOCATION: u64 = 1 << 48;
/// The generations that operators may use for one name between two revocations.
pub(super) const GENERATIONS: u64 = 1 << 32;
/// Maximum number of attempts to sign a head so that it replaces the original; about nine are needed on average.
const MAX_SALT: u16 = 4096;

/// An operator key of the fabric.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KnownKey {
    /// The public key.
    pub id: OperatorId,
    /// The name of the key; empty if only its revocation is known.
    pub name: String,
    /// Whether a head lists it. A key that is not listed is known only while a head of it is in the table.
    pub listed: bool,
    /// Whether it is revoked.
    pub revoked: bool,
}

impl Head {
    /// Returns the key that this head revokes.
    #[must_use]
    pub fn revocation(&self) -> Option<OperatorId> {
        self.name.strip_prefix(REVOKED)?.parse().ok()
    }

    /// Whether only the root key may sign this head.
    pub(super) fn needs_root(&self) -> bool {
        self.name.starts_with(KEY) || self.name.starts_with(REVOKED)
    }
}

impl Heads {
    /// Whether the root key has revoked `key`.
    #[must_use]
    pub fn is_revoked(&self, key: OperatorId) -> bool {
        self.revoked.contains(&key)
    }

    /// Whether `key` is the root key itself.
    #[must_use]
    pub fn is_root(&self, key: OperatorId) -> bool {
        self.trust_root.is_some_and(|root| root.as_bytes() == key.as_bytes())
    }

    /// Returns the operator keys that are listed, are revoked, or have signed a head in the table; sorted by id.
    #[must_use]
    pub fn keys(&self) -> Vec<KnownKey> {
        let revoked = self.revoked.iter().map(|id| (*id, ("", false)));
        let signers = self.names.values().filter(|known| !self.is_root(known.operator));
        let signers = signers.map(|known| (known.operator, (known.operator_name.as_str(), false)));
        let listed = self.below(KEY).filter_map(|known| {
            let (id, name) = known.head.name.strip_prefix(KEY)?.split_once('/')?;
            Some((id.parse().ok()?, (name, true)))
        });
        let mut keys = BTreeMap::new();
        keys.extend(revoked.chain(signers).chain(listed));
        let key = |(id, (name, listed)): (OperatorId, (&str, bool))| KnownKey {
            id,
            name: name.to_owned(),
            listed,
            revoked: self.is_revoked(id),
        };
        keys.into_iter().map(key).collect()
    }

    /// Returns the heads in the table that `key` signed, sorted by name.
    pub fn signed_by(&self, key: OperatorId) -> impl Iterator<Item = &KnownHead> {
        self.below("").filter(move |known| known.operator == key)
    }

    /// Returns the highest generation that operators sign.
    ///
    /// Only a misused key gets beyond it. Each revocation raises it, so no key can use up the generations of a name.
    #[must_use]
    pub fn highest_generation(&self) -> u64 {
        (self.revoked.len() as u64 + 1).saturating_mul(GENERATIONS)
    }

    /// Signs the head that lists the operator key `key` under `name`. `now` is in seconds since 1970.
    ///
    /// # Errors
    /// [`TrustError::Invalid`] if `name` is not printable ASCII.
    pub fn list_key(
        root: &RootKey,
        key: OperatorId,
        name: &str,
        now: Option<u64>,
    ) -> Result<Bytes, TrustError> {
        let head =
            Head { name: format!("{KEY}{key}/{}", name.replace(' ', "-")), generation: 1, target: None };
        Ok(Signed::sign(&root.as_operator()?, &DatedHead::new(head, now))?.bytes().clone())
    }

    /// Signs the revocation of `key`, and a copy of each head of `key` in this table. `now` is in seconds since 1970.
    ///
    /// Merge the result in its order: the copies replace the originals before the revocation removes them, so no name
    /// is missing at any moment. A copy has the generation of its original, and thus never undoes a later change
    /// that this table lacks.
    ///
    /// # Errors
    /// [`TrustError`] if a head cannot be signed.
    pub fn revoke(
        &self,
        root: &RootKey,
        key: OperatorId,
        now: Option<u64>,
    ) -> Result<Vec<Bytes>, TrustError> {
        let root = root.as_operator()?;
        // The copies to merge before the revocation, and those that cannot outrank their original and must follow it.
        let mut before = Vec::new();
        let mut after = Vec::new();
        for known in self.signed_by(key) {
            let mut copy = DatedHead::read(&known.bytes)?;
            copy.head.generation = known.head.generation.min(self.highest_generation());
            // A head from a stolen key may be so long that no salt fits. The copy then keeps only the time.
            if !copy.fits() {
                copy = DatedHead::new(copy.head, copy.signed_at);
            }
            match replacement(&root, &mut copy, known)? {
                Some(signed) => before.push(signed),
                None => after.push(Signed::sign(&root, &copy)?.bytes().clone()),
            }
        }
        let head = Head { name: format!("{REVOKED}{key}"), generation: REVOCATION, target: None };
        before.push(Signed::sign(&root, &DatedHead::new(head, now))?.bytes().clone());
        Ok([before, after].concat())
    }

    /// Returns the signed revocations.
    pub(crate) fn revocations(&self) -> impl Iterator<Item = &Bytes> {
        self.below(REVOKED).map(|known| &known.bytes)
    }

    /// Refuses a revoked key. The error does not mark the sender as hostile: it may not know of the revocation.
    ///
    /// # Errors
    /// [`TrustError::Invalid`].
    pub fn check_key(&self, key: OperatorId, name: &str) -> Result<(), TrustError> {
        if !self.is_revoked(key) {
            return Ok(());
        }
        let why = format!(
            "the key `{name}` ({}) is revoked. With the root key, `bootfabric key replace NAME` creates a new one",
            key.fingerprint()
        );
        Err(TrustError::Invalid { what: "signature", why })
    }

    /// Removes all heads of `key`, and refuses it from now on.
    pub(super) fn apply_revocation(&mut self, key: OperatorId) {
        if self.is_root(key) || !self.revoked.insert(key) {
            return;
        }
        let names: Vec<String> = self.signed_by(key).map(|known| known.head.name.clone()).collect();
        for name in names {
            self.remove(&name);
        }
        for name in self.lost.keys().cloned().collect::<Vec<_>>() {
            self.review_lost(&name);
        }
    }
}

/// Signs `copy` with a higher hash than `original`, which decides between heads of one generation.
/// `None` if that is not possible.
fn replacement(
    root: &Operator,
    copy: &mut DatedHead,
    original: &KnownHead,
) -> Result<Option<Bytes>, TrustError> {
    if copy.head.generation < original.head.generation {
        return Ok(None);
    }
    for salt in 0..MAX_SALT {
        copy.salt = salt;
        let signed = Signed::sign(root, copy)?;
        if signed.object_id() > original.id {
            return Ok(Some(signed.bytes().clone()));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests;
