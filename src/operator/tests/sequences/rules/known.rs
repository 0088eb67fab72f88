//! The rule for accepting unlisted machines.

use bootfabric_operator::view::ClusterView;
use config::known;

use super::signing::Signing;
use super::{Reached, Rule, RuleResult};
use crate::files::{Files, mac};
use crate::steps::Command;
use crate::table::Table;

/// Whether an unknown machine would lack something that these files give to unlisted machines.
fn withholds(files: &Files) -> bool {
    files.has_scratch && !files.refuses_strangers
}

/// Returns whether `machine` is accepted; `None` if no operator has decided about it.
fn decision(table: &Table, machine: &str) -> Option<bool> {
    table.heads().get(&known::head(mac(machine))).map(|known| known.head.target.is_some())
}

/// Checks which machines a command has accepted, or no longer accepts. It has led to `after`.
pub fn check(signing: &Signing<'_>, after: &Table, reached: &mut Reached) -> RuleResult {
    let before = signing.before;
    let next = match signing.command {
        Command::Set(files) | Command::Waves(files) => files,
        Command::Undo(_) => &after.files,
        // It keeps either decision.
        Command::Settle { .. } => return Ok(()),
        _ => &before.files,
    };
    let begins_to_matter = withholds(next) && !withholds(&before.files);
    for host in signing.hosts {
        let name = host.name;
        let old = decision(before, name);
        let new = decision(after, name);
        let runs = signing.cluster_view == ClusterView::Current && signing.is_online(host);
        let is_unlisted = !before.files.lists(name) && !next.lists(name);
        let expected = match signing.command {
            Command::Accept(named) if *named == name => Some(true),
            Command::Withdraw(named) | Command::Revoke(named) if *named == name => old.map(|_| false),
            _ if begins_to_matter && runs && is_unlisted => old.or(Some(true)),
            _ => old,
        };
        Rule::OnlyRunningAreAccepted
            .require(new == expected, || format!("{name} is accepted: {new:?} in place of {expected:?}"))?;
        if begins_to_matter && runs && is_unlisted {
            reached.insert(match (old, signing.command) {
                (None, Command::Waves(_)) => "waves accept a machine",
                (None, _) => "a configuration accepts a machine",
                (Some(true), _) => "a machine stays accepted",
                (Some(false), _) => "a withdrawal stays",
            });
        }
    }
    Ok(())
}
