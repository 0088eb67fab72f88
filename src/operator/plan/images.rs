//! The plans that add, release and remove versions.

use std::collections::{BTreeSet, HashSet};

use anyhow::{Context, bail, ensure};
use derive_more::Display;
use fabric::id::ObjectId;
use model::secure_boot::SHIM_HEAD;
use rollout::operator::withdrawal;
use rollout::status::{RolloutMachine, RolloutStatus};
use rollout::{HEAD, Scope};

use crate::choice::Reason;
use crate::cold_start::{ColdStart, NeedReason};
use crate::machines::{Machine, Stage, names};
use crate::plan::{Decided, Harm, Names, Outcome, Plan, Planner, owners};
use crate::publish::{Publication, Signer};
use crate::request::AddVersion;
use crate::versions::{self, Version};
use crate::view::View;
use crate::{foreign, rollouts};

/// A note about versions.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display(
        "Warning: {_0} is incomplete in this store. Machines can boot it only if another node has all of it."
    )]
    Incomplete(String),
    #[display("The rollout of {_0} is withdrawn.")]
    Withdrawn(Scope),
    #[display(
        "It had taken {_0} out of service. Each returns with the version that it runs then, without a health check: \
         see `bootfabric rollout status`."
    )]
    WereDown(Names),
    #[display("Removed by the rule of `image keep`: {_0}.")]
    Retired(String),
    #[display(
        "Warning: a group or the pending waves pin {_0}. Change that `image` before the next `config set`."
    )]
    WasPinned(String),
}

/// Plans a new version.
pub(super) fn add(planner: &Planner<'_>, request: AddVersion) -> Decided {
    let view = planner.view;
    let AddVersion { mut release, signed, blobs } = request;
    let mut signer = planner.signer()?;
    let id = versions::add(&mut signer, &mut release)?;
    if let Some((image, certificate)) = signed {
        signer.head(image.head(), Some(image.sha256))?;
        signer.head(image.signer_head(), certificate)?;
    }
    if let Some(shim) = model::shim::of(&release)
        && view.fabric.heads.get(SHIM_HEAD).is_none()
    {
        signer.head(SHIM_HEAD.to_owned(), Some(shim.blob.0))?;
    }
    // A first version is released at once.
    let plan = Plan::on_purpose(view, Publication { blobs, ..signer.publication }).checked(Harm::ALL)?;
    Ok((plan, Outcome::Added { id, release: Box::new(release) }))
}

/// Plans the release of the version that `selector` names.
///
/// The newest decision counts, so it withdraws the rollouts of the image to other versions. `for_all` withdraws all.
pub(super) fn release(
    planner: &mut Planner<'_>,
    selector: &str,
    for_all: bool,
    accepts_new_ids: bool,
    allowed: &[Harm],
) -> Decided {
    let view = planner.view;
    let mut signer = planner.signer()?;
    let all = versions::list_with(view.fabric, view.choices().ok())?;
    let versions = versions::release_among(&mut signer, all, selector)?;
    for version in versions.iter().filter(|version| version.is_foreign()) {
        let configuration = &view.choices()?.configuration;
        let machines =
            configuration.names().filter(|name| configuration.image_of(Some(name)) == Some(&version.name));
        foreign::check_machines(view.fabric, configuration, &version.label(), machines)?;
    }
    let new = versions.first().context("there is no such version")?;
    let withdrawn = withdraw_rollouts(view, &mut signer, new, for_all)?;
    let plan = Plan::new(view, signer, allowed)?;
    if !accepts_new_ids {
        owners::refuse(planner, &plan)?;
    }

    let incomplete = versions.iter().filter(|version| !version.complete);
    let mut notes: Vec<Note> = incomplete.map(|version| Note::Incomplete(version.label())).collect();
    for known in withdrawn {
        notes.push(Note::Withdrawn(known.scope));
        let down = known.machines.into_iter().filter(RolloutMachine::is_down);
        let down = down.map(|machine| if machine.name.is_empty() { machine.mac } else { machine.name });
        notes.extend(Names::from_iter(down).any().map(Note::WereDown));
    }
    Ok((plan.ending_with(notes), Outcome::Released(versions)))
}

/// Signs the withdrawal of rollouts of the image of `new`, and returns them.
fn withdraw_rollouts(
    view: &View<'_>,
    signer: &mut Signer<'_>,
    new: &Version,
    for_all: bool,
) -> anyhow::Result<Vec<RolloutStatus>> {
    for known in view.fabric.heads.below(HEAD).filter(|known| known.head.target.is_some()) {
        let scope = Scope::of_head(&known.head.name).unwrap_or_default();
        if view.rollouts.iter().all(|status| status.scope != scope) {
            bail!(
                "the rollout of {scope} has not arrived on this computer, or is from a later version of this program: \
                 run `bootfabric up`, and try again"
            );
        }
    }
    let mut withdrawn = view.rollouts.clone();
    withdrawn.retain(|known| known.rollout.moved_image() == Some(&new.name));
    // A rollout to this version continues at its pace, and can still be rolled back. A trial of `upgrade` changes no version.
    withdrawn.retain(|known| for_all || known.rollout.to != new.version && !known.rollout.is_program_trial());
    // The oldest goes first. Otherwise it would apply again on a node that has received only a part of the change.
    withdrawn.sort_by_key(|known| known.rollout.number);
    for known in &withdrawn {
        rollouts::sign(signer, &known.scope, &withdrawal(&view.rollouts, known, &new.version))?;
    }
    Ok(withdrawn)
}

/// Plans the removal of the versions that `selector` names. Without `force`, no machine may need one of them.
pub(super) fn remove(planner: &Planner<'_>, selector: &str, force: bool) -> Decided {
    let view = planner.view;
    let mut signer = planner.signer()?;
    let removed = versions::remove_with(&mut signer, view.choices.as_ref(), selector, force)?;
    if !force {
        removed.iter().try_for_each(|version| check_unread(view, version))?;
    }
    // This command allows harms with --force, so it has its own words for a refusal.
    let plan = Plan::forced(view, signer, None)?;
    if !force && let Some(effect) = plan.effects.iter().find(|effect| effect.harm.is_some()) {
        bail!("nothing was removed, because {effect}. If that is what you want, add --force");
    }
    Ok((plan.ending_with(pinned(view, &removed).into_iter().map(Note::WasPinned)), Outcome::Removed(removed)))
}

/// Returns those of the `versions` that a group or the pending waves need, and that no machine boots now.
fn pinned(view: &View<'_>, versions: &[Version]) -> BTreeSet<String> {
    let Ok(choices) = view.choices() else { return BTreeSet::new() };
    let cold_start = ColdStart::of(choices);
    let mut needs = cold_start.needs(view.moment.seconds);
    if let Ok(Some(candidate)) = view.candidate() {
        needs.extend(cold_start.needs_with(&candidate));
    }
    let booted: HashSet<ObjectId> = cold_start.booted().iter().map(|need| need.release).collect();
    needs.retain(|need| matches!(need.why, NeedReason::Pinned | NeedReason::Booted(_, Reason::Pinned)));
    needs.retain(|need| {
        !booted.contains(&need.release) && versions.iter().any(|gone| gone.id == need.release)
    });
    needs.into_iter().map(|need| need.label).collect()
}

/// Refuses to remove a version whose files a machine is about to request.
fn check_unread(view: &View<'_>, version: &Version) -> anyhow::Result<()> {
    let label = version.label();
    let ordered = names(view.machines.iter().filter(|machine| machine.order.as_ref() == Some(&label)));
    ensure!(
        ordered.is_empty(),
        "{label} is the next boot of {ordered}: use `bootfabric boot cancel` first, or --force"
    );

    let reads = |machine: &&Machine| machine.reads_from_others() && machine.release() == Some(version.id);
    let (booting, running): (Vec<_>, Vec<_>) =
        view.machines.iter().filter(reads).partition(|machine| machine.stage == Stage::Booting);
    ensure!(
        running.is_empty(),
        "these machines read the root of {label} from other nodes, and would hang without it: {}. Reboot them first, or use --force",
        names(running)
    );
    ensure!(
        booting.is_empty(),
        "these machines are booting {label}, and would hang without it: {}. Wait until they are up, or use --force",
        names(booting)
    );
    Ok(())
}
