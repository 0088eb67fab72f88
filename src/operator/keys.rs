//! The operator keys of a fabric.

pub(crate) mod exposure;

use anyhow::ensure;
use fabric::heads::KnownKey;
use fabric::trust::{Operator, OperatorId};

pub use self::exposure::Exposure;
use crate::publish::Fabric;

/// An operator key. Field names are an interface.
#[derive(Debug, Clone, serde::Serialize)]
pub struct Key {
    /// The key's name.
    pub name: String,
    /// The public key.
    pub key: OperatorId,
    /// The fingerprint of the public key.
    pub fingerprint: String,
    /// Whether it is revoked.
    pub revoked: bool,
    /// Whether this computer signs with it.
    pub own: bool,
    /// Whether a signed head lists it.
    #[serde(skip)]
    pub(crate) listed: bool,
}

impl Key {
    /// Returns a valid key that no head lists yet.
    #[must_use]
    pub fn new(name: &str, key: OperatorId) -> Self {
        Self {
            name: name.into(),
            key,
            fingerprint: key.fingerprint(),
            revoked: false,
            own: false,
            listed: false,
        }
    }
}

/// Returns the keys that `fabric` knows and the `own` one, sorted by name.
#[must_use]
pub fn list(fabric: &Fabric, own: Option<&Operator>) -> Vec<Key> {
    let own = own.filter(|operator| operator.trust_root() == fabric.trust_root);
    let own = own
        .map(|operator| Key { own: true, ..Key::new(operator.grant().name(), operator.grant().operator()) });
    let known = |known: KnownKey| Key {
        revoked: known.revoked,
        own: own.as_ref().is_some_and(|own| own.key == known.id),
        listed: known.listed,
        ..Key::new(&known.name, known.id)
    };
    let mut keys: Vec<Key> = fabric.heads.keys().into_iter().map(known).collect();
    if !keys.iter().any(|key| key.own) {
        keys.extend(own);
    }
    keys.sort_by(|one, other| one.name.cmp(&other.name));
    keys
}

/// Refuses `name` for a new key if a key that is not revoked already has that name.
///
/// # Errors
/// If one of the `keys` has it.
pub fn check_name(name: &str, keys: &[Key]) -> anyhow::Result<()> {
    ensure!(
        keys.iter().all(|key| key.revoked || key.name != name),
        "there is already a key called `{name}`: choose another name (`bootfabric key ls` shows them)"
    );
    Ok(())
}
