//! Finds what a stolen operator key exposes besides signing: its computers' memberships, and the secrets they could read.

use std::collections::BTreeSet;

use config::configuration::{folder, stored};
use config::list;
use fabric::id::NodeId;
use fabric::trust::{OperatorId, Settings};
use model::{secure_boot, settings};

use crate::publish::Fabric;

/// Lowest generation of a membership that a node has signed for itself.
/// Such a head uses the Unix time as its generation. An ordinary count of changes never gets that high.
const SELF_ADMITTED: u64 = 1_000_000_000;

/// The memberships to withdraw and the secrets to change when a key is revoked.
#[derive(Debug, Default)]
pub struct Exposure {
    /// The members that have admitted themselves with the key, as `up` does. This computer is not among them.
    computers: Vec<(String, NodeId)>,
    /// The secret files of the configurations in `config log`.
    pub secrets: BTreeSet<String>,
    has_list: bool,
    has_admission_key: bool,
    has_bmcs: bool,
    has_secure_boot: bool,
}

/// Returns the settings in `config log`, and those that go in waves.
///
/// A thief may have signed settings that cannot be read, and that must not stop a revocation.
pub(crate) fn recent_settings(fabric: &Fabric) -> impl Iterator<Item = Settings> {
    let logged = settings::earlier_settings(&fabric.store, &fabric.trust_root).unwrap_or_default();
    logged.into_iter().map(|(_, known)| known.statement).chain(fabric.last_candidate())
}

fn secret_files(fabric: &Fabric) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for earlier in recent_settings(fabric) {
        let files = settings::configuration_files(&fabric.store, &earlier).unwrap_or_default();
        names.extend(folder::secret_names(&stored::as_written(&files)));
    }
    names
}

impl Exposure {
    /// Collects the exposure of `key`. Call this before the key is revoked. `own` is the node of this computer.
    pub(crate) fn of(fabric: &Fabric, key: OperatorId, own: Option<NodeId>) -> Self {
        let has_secure_boot = secure_boot::certificate(&fabric.heads).is_some();
        let mut exposure = Self { has_secure_boot, ..Self::default() };
        // The heads of `member admit` count as decisions. The membership that a node signs for itself does not.
        for known in fabric.heads.signed_by(key).filter(|known| !known.is_decision()) {
            if let Some((name, Some(node))) = known.head.membership()
                && Some(node) != own
                && !list::is_listed(name)
                && known.head.generation >= SELF_ADMITTED
            {
                exposure.computers.push((name.to_owned(), node));
            }
        }
        exposure.secrets = secret_files(fabric);
        exposure.has_admission_key = fabric.heads.admission_id().is_some();
        if let Ok(configuration) = fabric.settings().and_then(|settings| fabric.configuration(&settings)) {
            exposure.has_list = configuration.admits_listed();
            exposure.has_bmcs = configuration.names().any(|name| configuration.bmc(name).is_some());
        }
        exposure
    }

    /// Returns the member names of the key's computers.
    #[must_use]
    pub fn computers(&self) -> Vec<String> {
        self.computers.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Returns the nodes of the key's computers.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeId> {
        self.computers.iter().map(|(_, node)| *node).collect()
    }

    /// Says which secrets to change.
    #[must_use]
    pub fn advice(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if self.has_list {
            lines.push(
                "first the keys of the list, with which that computer can still join: see \"After a theft\" in \
                 docs/07-security/04-members.md"
                    .to_owned(),
            );
        }
        if self.has_admission_key {
            lines.push(
                "first the admission key, with which that computer can still join: see \"After a theft\" in \
                 docs/07-security/04-members.md"
                    .to_owned(),
            );
        }
        if !self.secrets.is_empty() {
            let names = crate::names::list(self.secrets.iter().cloned());
            lines.push(format!("these files of the configuration: {names}"));
        }
        if self.has_bmcs {
            lines.push("the passwords of the BMCs, if that computer has stored them".to_owned());
        }
        if self.has_secure_boot {
            lines.push("the keys for Secure Boot, if that computer had them".to_owned());
        }
        lines
    }
}
