//! The plans of `image release` and `image rm`.

use anyhow::{Context, bail, ensure};
use fabric::trust::Operator;
use rollout::HEAD;
use rollout::operator::withdrawal;
use rollout::status::RolloutStatus;

use super::{Harm, Plan};
use crate::machines::{Machine, Stage, names};
use crate::publish::Signer;
use crate::versions::{self, Version};
use crate::view::View;
use crate::{foreign, rollouts};

/// The plan for a release.
#[derive(Debug)]
pub struct Released {
    /// The plan.
    pub plan: Plan,
    /// The version, for each architecture.
    pub versions: Vec<Version>,
    /// The rollouts that it withdraws.
    pub withdrawn: Vec<RolloutStatus>,
}

/// Plans the release of the version that `selector` names. `for_all` also withdraws the rollouts of its image.
///
/// # Errors
/// If there is no such version, machines cannot boot it, or its subject is in conflict.
pub fn release(
    view: &View<'_>,
    operator: &Operator,
    selector: &str,
    for_all: bool,
    allowed: &[Harm],
) -> anyhow::Result<Released> {
    let mut signer = view.signer(operator);
    let all = versions::list_with(view.fabric, view.choices().ok())?;
    let versions = versions::release_among(&mut signer, all, selector)?;
    for version in versions.iter().filter(|version| version.is_foreign()) {
        let configuration = &view.choices()?.configuration;
        let machines =
            configuration.names().filter(|name| configuration.image_of(Some(name)) == Some(&version.name));
        foreign::check_machines(view.fabric, configuration, &version.label(), machines)?;
    }
    let new = versions.first().context("there is no such version")?;
    let withdrawn = if for_all { withdraw_rollouts(view, &mut signer, new)? } else { Vec::new() };
    Ok(Released { plan: Plan::new(view, signer, allowed)?, versions, withdrawn })
}

/// Signs the withdrawal of each rollout of the image of `new`, and returns those rollouts.
fn withdraw_rollouts(
    view: &View<'_>,
    signer: &mut Signer<'_>,
    new: &Version,
) -> anyhow::Result<Vec<RolloutStatus>> {
    for known in view.fabric.heads.below(HEAD).filter(|known| known.head.target.is_some()) {
        let group = known.head.name.trim_start_matches(HEAD);
        if view.rollouts.iter().all(|status| status.group != group) {
            bail!(
                "the rollout of {group} has not arrived on this computer, or is from a later version of this program: \
                 run `bootfabric up`, and try again"
            );
        }
    }
    let mut withdrawn = view.rollouts.clone();
    withdrawn.retain(|known| known.rollout.moved_image() == Some(&new.name));
    // The oldest goes first. Otherwise it would apply again on a node that has received only a part of the change.
    compact::sort_by_key(&mut withdrawn, |known| known.rollout.number);
    for known in &withdrawn {
        rollouts::sign(signer, &known.group, &withdrawal(&view.rollouts, known, &new.version))?;
    }
    Ok(withdrawn)
}

/// Plans the removal of the versions that `selector` names, and returns them too.
///
/// # Errors
/// If there is none, or a machine needs one and `force` is not set.
pub fn remove(
    view: &View<'_>,
    operator: &Operator,
    selector: &str,
    force: bool,
) -> anyhow::Result<(Plan, Vec<Version>)> {
    let mut signer = view.signer(operator);
    let removed = versions::remove_with(&mut signer, view.choices.as_ref(), selector, force)?;
    if !force {
        removed.iter().try_for_each(|version| check_unread(view, version))?;
    }
    // This command allows harms with --force, so it has its own words for a refusal.
    let plan = Plan::new(view, signer, Harm::ALL)?;
    if !force && let Some(effect) = plan.effects.iter().find(|effect| effect.harm.is_some()) {
        bail!("nothing was removed, because {effect}. If that is what you want, add --force");
    }
    Ok((plan, removed))
}

/// Refuses to remove a version whose files a machine is about to request.
fn check_unread(view: &View<'_>, version: &Version) -> anyhow::Result<()> {
    let label = version.label();
    let ordered = names(view.machines.iter().filter(|it| it.order.as_ref() == Some(&label)));
    ensure!(
        ordered.is_empty(),
        "{label} is the next boot of {ordered}: use `bootfabric boot cancel` first, or --force"
    );

    let reads = |it: &&Machine| it.reads_from_others() && it.release() == Some(version.id);
    let (booting, running): (Vec<_>, Vec<_>) =
        view.machines.iter().filter(reads).partition(|it| it.stage == Stage::Booting);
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
