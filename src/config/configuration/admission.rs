//! The field `admit`, and the secret that `config set` signs with it. [`crate::list`] has the rules.

use fabric::trust::ConfigurationFiles;
use pxe::dhcp::config::{ClientMatch, MachineId};
use serde::Deserialize;

use super::Configuration;

/// The signed file with the secret of the list, in hexadecimal digits. Stored configurations have this name, and no
/// program reads such a file as a text or exports it.
pub(crate) const SECRET_FILE: &str = "bootfabric.edition-0";

/// Who admits machines to a private fabric.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Admit {
    /// Only `member admit`.
    #[default]
    Operator,
    /// Also any member, if the configuration lists the machine.
    Listed,
}

/// Reads the secret among the `signed` files.
pub(super) fn secret(signed: &ConfigurationFiles) -> Option<[u8; 32]> {
    hex::decode(signed.get(SECRET_FILE)?).ok()?.try_into().ok()
}

impl Configuration {
    /// Whether members admit the machines that it lists.
    pub fn admits_listed(&self) -> bool {
        self.admit == Admit::Listed
    }

    /// Returns the secret of the list, if this is a signed configuration that admits by it.
    pub(crate) fn list_secret(&self) -> Option<[u8; 32]> {
        self.list_secret.filter(|_| self.admits_listed())
    }

    /// Returns all configured UUIDs, each with the name of its machine.
    pub(crate) fn by_uuid(&self) -> impl Iterator<Item = (MachineId, &str)> {
        self.names.iter().filter_map(|(client, name)| match client {
            ClientMatch::Machine(uuid) => Some((*uuid, name.as_str())),
            ClientMatch::Hardware(_) | ClientMatch::Id(_) => None,
        })
    }
}
