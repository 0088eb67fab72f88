//! What the computers of an operator key can do and have read, besides signing.

use compact::SortedSet;
use config::configuration::{compat, folder};
use config::list;
use fabric::id::NodeId;
use fabric::trust::{OperatorId, RootKey};
use model::{secure_boot, settings};
use operator::plan::simple;
use operator::publish::Fabric;

use crate::cli::member::record_revoked;
use crate::cli::output;
use crate::cli::target::TargetArgs;

/// Lowest generation of a node's own admission, which is the time in seconds. A count of changes never gets there.
const SELF_ADMITTED: u64 = 1_000_000_000;

/// What must end or change with a key.
#[derive(Debug, Default)]
pub(super) struct Exposure {
    /// The members that have admitted themselves with the key, as `up` does. This computer is not among them.
    computers: Vec<(String, NodeId)>,
    /// The secret files of the configurations in `config log`.
    pub(super) secrets: SortedSet<String>,
    has_list: bool,
    has_bmcs: bool,
    has_secure_boot: bool,
}

impl Exposure {
    /// Reads it before `key` is revoked. `own` is the node of this computer.
    pub(super) fn of(fabric: &Fabric, key: OperatorId, own: Option<NodeId>) -> Self {
        let has_secure_boot = secure_boot::certificate(&fabric.heads).is_some();
        let mut exposure = Self { has_secure_boot, ..Self::default() };
        // `member admit` is a decision. A node's own admission is none.
        for known in fabric.heads.signed_by(key).filter(|known| !known.is_decision()) {
            if let Some((name, Some(node))) = known.head.membership()
                && Some(node) != own
                && !list::is_listed(name)
                && known.head.generation >= SELF_ADMITTED
            {
                exposure.computers.push((name.to_owned(), node));
            }
        }
        // A thief may have signed settings that cannot be read, and that must not stop the revocation.
        let logged = settings::earlier_settings(&fabric.store, &fabric.trust_root).unwrap_or_default();
        for earlier in logged.into_iter().map(|(_, known)| known.statement).chain(fabric.last_proposed()) {
            let files = settings::configuration_files(&fabric.store, &earlier).unwrap_or_default();
            let files = compat::as_written(&files);
            exposure.secrets.extend(folder::secret_names(&files));
        }
        if let Ok(configuration) = fabric.settings().and_then(|settings| fabric.configuration(&settings)) {
            exposure.has_list = configuration.admits_listed();
            exposure.has_bmcs = configuration.names().any(|name| configuration.bmc(name).is_some());
        }
        exposure
    }

    /// Returns the member names of the key's computers.
    pub(super) fn computers(&self) -> Vec<String> {
        self.computers.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Withdraws those memberships, after the key is revoked.
    pub(super) fn withdraw(&self, target: &TargetArgs, root: &RootKey) -> anyhow::Result<()> {
        if self.computers.is_empty() {
            return Ok(());
        }
        let fabric = target.open()?;
        // This computer's own key may be the revoked one.
        let plan =
            simple::revoke(&target.view_for_warnings(&fabric), &root.as_operator()?, &self.computers())?;
        target.deliver(&fabric, plan.into_publication())?;
        record_revoked(target, self.computers.iter().map(|(_, node)| *node).collect());
        Ok(())
    }

    /// Says which secrets to change.
    pub(super) fn print_advice(&self) {
        let mut lines = Vec::new();
        if self.has_list {
            lines.push(
                "first the keys of the list, with which that computer can still join: see \"After a theft\" in \
                 docs/guide/private-fabric.md"
                    .to_owned(),
            );
        }
        if !self.secrets.is_empty() {
            let names = output::list(self.secrets.iter().cloned());
            lines.push(format!("these files of the configuration: {names}"));
        }
        if self.has_bmcs {
            lines.push("the passwords of the BMCs, if that computer has stored them".to_owned());
        }
        if self.has_secure_boot {
            lines.push("the keys for Secure Boot, if that computer had them".to_owned());
        }
        if !lines.is_empty() {
            eprintln!("The key's owner may know these secrets. Change them:");
            lines.iter().for_each(|line| eprintln!("  {line}"));
        }
    }
}
