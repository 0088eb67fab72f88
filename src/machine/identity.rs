//! Gives a booting machine its node key, the same at each boot if it can.
//!
//! The sources, in order of preference: the key that the last kernel [carried](crate::carry), the key in a store on a disk,
//! the TPM, a UEFI variable, a new random key. If the TPM fails, that is reported and the key is random. The variable is no
//! fallback, because any system that the firmware starts can read it. The [SSH host key](host_key) is derived from the node key.
//!
//! A key *from the list* is one that a member hands to a machine because the configuration lists that machine.
//!
//! | module | owns |
//! |---|---|
//! | `tpm`, `variable` | a secret that lasts, and hiding it from the users of the booted system |
//! | [`host_key`] | the files of the SSH host key |
//! | [`client`] | requests to other machines: the key of a listed machine, the identity of a waiting one |

pub mod client;
#[doc(hidden)]
pub mod fuzz;
pub mod host_key;
mod tpm;
mod variable;

use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use fabric::id::Hash;
use fabric::swarm::NodeKey;
use fabric::trust::TrustRoot;
use linux::efi::{SecureBoot, Variables};
use model::identity::claim::MachineId;
use model::identity::{Identity, KeepIdentity, KeySource};
use model::paths::replace_file;

use crate::carry;
use crate::disk::KEY_FILE;
use tpm::{Tpm, TpmError};

/// The UUID that the machine's firmware reports.
const UUID_FILE: &str = "/sys/class/dmi/id/product_uuid";
/// A file beside a key from the list, with the key's hash. All members know such a key, so it never counts as `KeySource::Disk`.
const LIST_MARK: &str = "node.listed";
/// The context in which the node key is derived. A change would give every machine a new identity.
const NODE_KEY: &str = "bootfabric 1 node key";

/// Returns the UUID of this machine's mainboard, unless many boards share it.
pub fn uuid() -> Option<MachineId> {
    fs::read_to_string(UUID_FILE).ok()?.trim().parse().ok()
}

/// Reads what the first stage has left in the state directory about the key.
pub fn read(state: &Path) -> Option<Identity> {
    serde_json::from_slice(&fs::read(state.join(carry::IDENTITY)).ok()?).ok()
}

/// Writes the identity into the state directory, and the `key` if there is a new one.
pub fn save(state: &Path, identity: &Identity, key: Option<&NodeKey>) -> anyhow::Result<()> {
    key.map(|key| replace_file(&state.join(KEY_FILE), &key.to_bytes())).transpose()?;
    if identity.source == KeySource::List {
        replace_file(&state.join(LIST_MARK), Hash::of(&fs::read(state.join(KEY_FILE))?).as_bytes())?;
    }
    replace_file(&state.join(carry::IDENTITY), &serde_json::to_vec(identity)?)
}

/// Changes the NIC in the identity, when the machine boots over another one after all.
pub fn set_mac(state: &Path, mac: String) -> anyhow::Result<()> {
    read(state).map_or(Ok(()), |identity| save(state, &Identity { mac, ..identity }, None))
}

/// Copies the node's key from one directory to another, with the mark of a key from the list.
pub fn copy_key(from: &Path, to: &Path) -> std::io::Result<()> {
    if from.join(LIST_MARK).exists() {
        fs::copy(from.join(LIST_MARK), to.join(LIST_MARK))?;
    }
    // `copy` preserves the mode.
    fs::copy(from.join(KEY_FILE), to.join(KEY_FILE)).map(drop)
}

/// Returns the source of the key that a disk has left in the state directory, if any.
fn stored_source(state: &Path) -> Option<KeySource> {
    let hash = Hash::of(&fs::read(state.join(KEY_FILE)).ok()?);
    let is_marked = fs::read(state.join(LIST_MARK)).is_ok_and(|mark| mark == hash.as_bytes().as_slice());
    Some(if is_marked { KeySource::List } else { KeySource::Disk })
}

/// Puts this machine's key into the state directory. Safe to repeat.
///
/// # Errors
/// If the directory cannot be written. Faults of the TPM and the firmware are in [`Identity::problem`].
pub fn establish(
    state: &Path,
    keep: KeepIdentity,
    trust_root: &TrustRoot,
    mac: String,
) -> anyhow::Result<Identity> {
    let sources = Sources {
        carried: carry::DIRECTORY.into(),
        variables: Variables::of_this_machine(),
        open_tpm: Tpm::of_this_machine,
        uuid: uuid(),
        mac,
    };
    sources.establish(state, keep, trust_root)
}

/// The places in which a machine may have its key.
struct Sources<F> {
    carried: PathBuf,
    variables: Option<Variables>,
    /// Opens the TPM; `None` if there is none.
    open_tpm: F,
    uuid: Option<MachineId>,
    mac: String,
}

impl<D: Read + Write, F: FnOnce() -> Option<Result<Tpm<D>, TpmError>>> Sources<F> {
    fn establish(self, state: &Path, keep: KeepIdentity, trust_root: &TrustRoot) -> anyhow::Result<Identity> {
        if let Some(identity) = read(state) {
            return Ok(identity);
        }
        let secure_boot =
            self.variables.as_ref().is_some_and(|variables| variables.secure_boot() == SecureBoot::Whole);
        let keeps = keep.applies(secure_boot);
        let stored = stored_source(state);
        let mut identity = Identity {
            source: stored.unwrap_or(KeySource::Memory),
            mac: self.mac,
            secure_boot,
            keeps,
            board: self.uuid.map_or_default(|uuid| Hash::of(&uuid.0).short()),
            ..Identity::default()
        };
        let mut tpm = keeps.then(self.open_tpm).flatten();
        let is_carried = carry::take_key(&self.carried, state).context("cannot use the last kernel's key")?;
        let mut key = None;
        if is_carried {
            identity = read(state).unwrap_or(identity);
        } else if stored.is_none() {
            let lasting = match (&mut tpm, &self.variables) {
                (Some(Ok(tpm)), _) => {
                    tpm.secret(trust_root).map_err(|error| error.to_string()).map(|found| {
                        identity.source = KeySource::Tpm;
                        identity.boot_state = found.boot_state;
                        Some(found.secret)
                    })
                }
                (Some(Err(error)), _) => Err(error.to_string()),
                (None, Some(variables)) if keeps => variable::secret(variables).map(|secret| {
                    identity.source = KeySource::Variable;
                    Some(secret)
                }),
                (None, _) => Ok(None),
            };
            let lasting = lasting.map_err(|problem| identity.problem = problem).unwrap_or_default();
            key = Some(
                lasting.map_or_else(|| Ok(NodeKey::generate()), |secret| node_key(&secret, trust_root))?,
            );
        }
        // Hide both secrets even if this boot uses another key: a key derived from them in another boot may be a member.
        if let Some(Ok(tpm)) = &mut tpm {
            // A TPM that refuses this has refused the secret too.
            let _ = tpm.lock();
        }
        if let Some(Err(problem)) = self.variables.as_ref().map(variable::hide) {
            identity.problem = problem;
        }
        save(state, &identity, key.as_ref())?;
        Ok(identity)
    }
}

/// Derives the key of a machine with this secret in one fabric.
fn node_key(secret: &[u8; 32], trust_root: &TrustRoot) -> anyhow::Result<NodeKey> {
    Ok(NodeKey::from_bytes(&blake3::derive_key(NODE_KEY, &[&secret[..], trust_root.as_bytes()].concat()))?)
}

#[cfg(test)]
mod tests;
