//! When `config set` signs the active files again. Machines then repair their drift, and retry what has failed.

use std::collections::BTreeMap;
use std::path::Path;

use config::configuration::Configuration;

use super::{Note, Options, Origin};
use crate::machines::Machine;
use crate::plan::{Names, Planner};
use crate::view::View;

/// Most different sets of entries that a command lists.
const MAX_LISTED: usize = 10;

/// Returns the running machines that do not have all of their configuration.
pub(super) fn concerned<'a>(view: &'a View<'_>) -> impl Iterator<Item = &'a Machine> {
    view.machines
        .iter()
        .filter(|machine| machine.is_online && (machine.has_config_problem || machine.drift.is_some()))
}

/// Whether to sign the active files again, as a repair.
///
/// A repair restarts units on all its machines at once, so it never happens with `--waves` or under a policy.
/// While waves are pending, setting the active files rolls those waves back instead.
pub(super) fn is_due(planner: &Planner<'_>, options: &Options) -> bool {
    concerned(planner.view).next().is_some()
        && !matches!(options.origin, Origin::Log(..))
        && options.waves.is_none()
        && planner.author.policy().is_none()
        && planner.view.fabric.pending_waves().is_none()
}

pub(super) fn note_retries(planner: &mut Planner<'_>) {
    let failed = concerned(planner.view).filter(|machine| machine.has_config_problem);
    planner.note_all(Names::of(failed).any().map(Note::TriesAgain));
}

/// Says what machines overwrite when they get the `next` configuration.
pub(super) fn note_overwritten(planner: &mut Planner<'_>, next: &Configuration) {
    let mut alike = BTreeMap::<String, Vec<&Machine>>::new();
    for machine in concerned(planner.view) {
        let Some(mut drift) = machine.drift.clone() else { continue };
        let free = next.may_differ(Some(&machine.name));
        drift.named.retain(|entry| !free.iter().any(|free| Path::new(entry).starts_with(free)));
        if !drift.is_empty() {
            alike.entry(drift.to_string()).or_default().push(machine);
        }
    }
    let mut alike = alike.into_iter();
    for (entries, machines) in alike.by_ref().take(MAX_LISTED) {
        planner.note(Note::Overwrites { machines: Names::of(machines), entries });
    }
    planner.note_all(Names::of(alike.flat_map(|(_, machines)| machines)).any().map(Note::OverwritesMore));
}
