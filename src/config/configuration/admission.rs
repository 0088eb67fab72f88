//! Reads the field `admit`, which says how machines become members. [`crate::list`] and [`crate::vouch`] have the rules.
//!
//! With `admit = "listed"`, `config set` also signs the *list secret*, from which the keys of listed machines are derived.

use fabric::heads::Heads;
use fabric::trust::ConfigurationFiles;
pub(crate) use model::identity::policy::Admit;
use pxe::dhcp::config::{ClientMatch, MachineId};

use super::Configuration;

/// The name of the signed file that holds the list secret, in hexadecimal digits. Stored configurations use this name.
/// Programs neither parse a file with such a name as TOML, nor export it.
pub(crate) const SECRET_FILE: &str = "bootfabric.edition-0";

/// Reads the secret among the `signed` files.
pub(super) fn secret(signed: &ConfigurationFiles) -> Option<[u8; 32]> {
    hex::decode(signed.get(SECRET_FILE)?).ok()?.try_into().ok()
}

impl Configuration {
    /// Whether members admit the machines that this configuration lists.
    pub fn admits_listed(&self) -> bool {
        self.admit == Some(Admit::Listed)
    }

    /// Returns the field `admit`.
    pub fn admit(&self) -> Option<Admit> {
        self.admit
    }

    /// Whether members vouch for the machines that boot from the network.
    pub fn admits_by_voucher(&self, heads: &Heads) -> bool {
        self.admit.unwrap_or_else(|| Admit::default_of(heads)) == Admit::Members
    }

    /// Returns the list secret, if this configuration is signed and has `admit = "listed"`.
    pub(crate) fn list_secret(&self) -> Option<[u8; 32]> {
        self.list_secret.filter(|_| self.admits_listed())
    }

    /// Returns all configured UUIDs, each with the name of its machine.
    pub(crate) fn by_uuid(&self) -> impl Iterator<Item = (MachineId, &str)> {
        self.list.reservations.machines().filter_map(|(client, name)| match client {
            ClientMatch::Machine(uuid) => Some((*uuid, name)),
            ClientMatch::Hardware(_) | ClientMatch::Id(_) => None,
        })
    }
}
