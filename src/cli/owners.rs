//! Refuses a version that would give the data on machines' disks to another user.

use anyhow::Context;
use compact::{SortedMap, SortedSet};
use config::configuration::Configuration;
use config::configuration::names::fold;
use fabric::id::ObjectId;
use image::accounts::PackedRoot;
use model::arch;
use model::text::Printable;
use operator::choice::{Boot, Chooser};
use operator::plan::Plan;
use operator::publish::Fabric;
use operator::view::View;

use super::output::list;

/// The option of the commands that give machines another version.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct OwnerArgs {
    /// Accept other ids for the owners of kept data
    #[arg(long)]
    new_ids: bool,
}

/// The machines that go from one version to another. `None` stands for those that are not listed.
type Moves<'a> = SortedMap<(Boot, Boot), Vec<Option<&'a str>>>;

impl OwnerArgs {
    /// Checks the versions that `plan` gives to machines.
    pub(super) fn check(self, view: &View<'_>, plan: &Plan) -> anyhow::Result<()> {
        // A release must stay possible while the configuration is damaged.
        let (Ok(before), Some(after)) = (view.choices(), &plan.after) else { return Ok(()) };
        if self.new_ids {
            return Ok(());
        }
        let problems = problems(view.fabric, &before.configuration, &before.chooser(), &after.chooser())
            .context("cannot check the owners of kept data (--new-ids skips that)")?;
        anyhow::ensure!(
            problems.is_empty(),
            "{}\nNothing was changed. If you change the owner of the data yourself, add --new-ids.",
            problems.join("\n")
        );
        Ok(())
    }
}

/// Describes the kept data whose owners have other ids `after` a change than `before` it.
pub(super) fn problems(
    fabric: &Fabric,
    configuration: &Configuration,
    before: &Chooser<'_>,
    after: &Chooser<'_>,
) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    for ((old, new), machines) in moves(configuration, before, after) {
        let Some((earlier, later)) = open(fabric, old.release)?.zip(open(fabric, new.release)?) else {
            eprintln!(
                "Warning: the owners of kept data are not checked, because this store lacks the root of {} or {}.",
                old.image, new.image
            );
            continue;
        };
        let mut by_path = SortedMap::<String, SortedSet<&str>>::new();
        for machine in machines {
            for path in configuration.kept_paths(machine, &earlier.os) {
                by_path.entry(path).or_default().insert(machine.unwrap_or("unlisted machines"));
            }
        }
        for (path, names) in by_path {
            let shifts = earlier.shifts_in(&path, &later);
            if !shifts.is_empty() {
                problems.push(format!(
                    "{} changes the owner of {} on {}: {}. Build it again with `image build --ids-from {}`.",
                    new.image,
                    Printable::line(&path),
                    fold(names),
                    list(shifts.into_iter()),
                    old.image
                ));
            }
        }
    }
    Ok(problems)
}

fn moves<'a>(configuration: &'a Configuration, before: &Chooser<'_>, after: &Chooser<'_>) -> Moves<'a> {
    let mut moves = Moves::new();
    if !configuration.has_scratch() {
        return moves;
    }
    let unlisted = configuration.allows_strangers().then_some(None);
    for machine in configuration.names().map(Some).chain(unlisted) {
        for arch in arch::ALL {
            let old = before.possible_boots(machine, arch).into_iter().next();
            let both = old.zip(after.possible_boots(machine, arch).pop());
            let is_new =
                |new: &Boot| before.possible_boots(machine, arch).iter().all(|it| it.release != new.release);
            if let Some(both) =
                both.filter(|(old, new)| is_new(new) && before.is_built(old) && after.is_built(new))
            {
                moves.entry(both).or_default().push(machine);
            }
        }
    }
    moves
}

/// Reads the root of a release; `None` if this store lacks it.
pub(super) fn open(fabric: &Fabric, release: Option<ObjectId>) -> anyhow::Result<Option<PackedRoot>> {
    let release = release.map(|id| fabric.release(id)).transpose()?.flatten();
    let root = release.and_then(|release| fabric.store.blob(&release.root.blob));
    root.filter(|blob| blob.is_complete()).map(|blob| PackedRoot::open(&blob.path())).transpose()
}
