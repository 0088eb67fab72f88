//! Refuses a version whose user or group ids would change the owner of "kept data", which survives reboots on a local disk.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use config::configuration::Configuration;
use derive_more::Display;
use model::arch;
use model::text::Printable;

use crate::choice::{Boot, Chooser};
use crate::plan::{Names, Plan, Planner, list};

/// Kept data whose owners get other ids.
#[derive(Debug, Clone, Display)]
#[display(
    "{new} changes the owner of {} on {machines}: {}. Build it again with `image build --ids-from {old}`.",
    Printable::line(path),
    list(owners.iter().cloned())
)]
pub struct OwnerChange {
    old: String,
    new: String,
    path: String,
    machines: Names,
    owners: Vec<String>,
}

/// A note about the owners of kept data.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display("Warning: {_0} Ignore this if those machines have never run that version.")]
    OwnerChange(Box<OwnerChange>),
    #[display(
        "Warning: the owners of kept data are not checked, because this store lacks the root of {old} or {new}."
    )]
    NoRoot { old: String, new: String },
    #[display("Warning: the owners of kept data are not checked: {_0}")]
    Unchecked(String),
}

/// The machines that go from one version to another. `None` stands for those that are not listed.
type Moves<'a> = BTreeMap<(Boot, Boot), Vec<Option<&'a str>>>;

/// Refuses a `plan` whose versions give kept data other owners.
pub(super) fn refuse(planner: &mut Planner<'_>, plan: &Plan) -> anyhow::Result<()> {
    let shifts =
        shifts(planner, plan).context("cannot check the owners of kept data (--new-ids skips that)")?;
    anyhow::ensure!(
        shifts.is_empty(),
        "{}\nNothing was changed. If you change the owner of the data yourself, add --new-ids.",
        shifts.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    );
    Ok(())
}

/// Warns if `plan` gives kept data other owners. A configuration may give a version to machines that have no data yet.
pub(super) fn warn(planner: &mut Planner<'_>, plan: &Plan) {
    match shifts(planner, plan) {
        Ok(shifts) => planner.note_all(shifts.into_iter().map(|shift| Note::OwnerChange(Box::new(shift)))),
        Err(error) => planner.note(Note::Unchecked(format!("{error:#}"))),
    }
}

/// Returns the kept paths whose owners have other ids in the versions that `plan` gives to machines.
fn shifts(planner: &mut Planner<'_>, plan: &Plan) -> anyhow::Result<Vec<OwnerChange>> {
    let view = planner.view;
    let mut shifts = Vec::new();
    // A release must stay possible while the configuration is damaged.
    let (Ok(before), Some(after)) = (view.choices(), &plan.after) else { return Ok(shifts) };
    let configuration = &before.configuration;
    if !configuration.has_scratch() {
        return Ok(shifts);
    }
    for ((old, new), machines) in moves(configuration, &before.chooser(), &after.chooser()) {
        let releases = old.release.zip(new.release);
        let Some(roots) = releases.map(|(old, new)| view.lookups.roots(old, new)).transpose()?.flatten()
        else {
            planner.note(Note::NoRoot { old: old.image, new: new.image });
            continue;
        };
        let mut by_path = BTreeMap::<String, BTreeSet<&str>>::new();
        for machine in machines {
            for path in configuration.kept_paths(machine, roots.os()) {
                by_path.entry(path).or_default().insert(machine.unwrap_or("unlisted machines"));
            }
        }
        for (path, names) in by_path {
            let owners = roots.shifts_in(&path);
            if !owners.is_empty() {
                let machines = names.into_iter().collect();
                shifts.push(OwnerChange {
                    old: old.image.clone(),
                    new: new.image.clone(),
                    path,
                    machines,
                    owners,
                });
            }
        }
    }
    Ok(shifts)
}

fn moves<'a>(configuration: &'a Configuration, before: &Chooser<'_>, after: &Chooser<'_>) -> Moves<'a> {
    let mut moves = Moves::new();
    let unlisted = configuration.allows_strangers().then_some(None);
    for machine in configuration.names().map(Some).chain(unlisted) {
        for arch in arch::ALL {
            let old = before.possible_boots(machine, arch).into_iter().next();
            let both = old.zip(after.possible_boots(machine, arch).pop());
            let is_new = |new: &Boot| {
                before.possible_boots(machine, arch).iter().all(|boot| boot.release != new.release)
            };
            if let Some(both) =
                both.filter(|(old, new)| is_new(new) && before.is_built(old) && after.is_built(new))
            {
                moves.entry(both).or_default().push(machine);
            }
        }
    }
    moves
}
