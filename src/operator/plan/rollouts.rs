//! The plans of the commands that start a rollout or change one. `rollout::operator` makes the rollouts themselves.

use anyhow::{Context, bail, ensure};
use compact::SortedSet;
use config::release::find_release;
use fabric::trust::Operator;
use model::arch;
use model::secure_boot::signed_image_of;
use rollout::operator::{Amount, Change, Refusal, Situation, finish_warning, is_open};
use rollout::status::RolloutStatus;
use rollout::{Action, HEAD, Kind, Rollout};

use super::participants::Participants;
use super::{Harm, Plan, Refused, require_contact, waves};
use crate::choice::release_meant;
use crate::machines::{Machine, names};
use crate::publish::Fabric;
use crate::view::{Sight, View};
use crate::{rollouts, versions};

/// The remedy if all machines are really off.
const ALL_OFF: &str = ". If all machines of the group are off, add --all-off";

/// The options of `rollout start`.
#[derive(Debug, Clone)]
pub struct Request<'a> {
    /// The group.
    pub group: &'a str,
    /// The image, the target, the canaries, the times and the commands.
    pub rollout: Rollout,
    /// The size of a wave.
    pub wave: Amount,
    /// How many machines may be down at once.
    pub max_down: Amount,
    /// Whether the operator says that silent machines are off.
    pub all_off: bool,
}

/// A new rollout. It needs no key until it is [signed](Self::sign), so a dry run needs none.
#[derive(Debug)]
pub struct Start<'a> {
    /// The rollout.
    pub rollout: Rollout,
    /// What the operator should know before signing it.
    pub warnings: Vec<String>,
    group: &'a str,
    /// The group whose rollout has decided so far what these machines boot.
    previous: Option<String>,
}

/// Refuses a version that no rollout can lead to. `label` is a `NAME@VERSION`.
///
/// # Errors
/// If the version does not exist, is foreign, or enrols keys.
pub fn check_target(fabric: &Fabric, label: &str) -> anyhow::Result<()> {
    let heads = &fabric.heads;
    ensure!(
        !model::foreign::is_image(heads, label),
        "{label} is a foreign image, and no node reports its health: use `bootfabric image release`, and reboot the machines"
    );
    ensure!(label.contains('@'), "specify a version, such as {label}@2: `bootfabric image ls` lists them");
    let release = fabric.release(find_release(heads, label, None)?)?;
    ensure!(
        !release.and_then(|it| signed_image_of(heads, &it)).is_some_and(|signed| signed.enrols),
        "{label} enrols keys, which takes two boots through the firmware: give it to machines with `image` in the \
         configuration, and reboot them"
    );
    Ok(())
}

impl<'a> Start<'a> {
    /// Makes the rollout for the `participants` of the request's group and image.
    ///
    /// # Errors
    /// [`Refusal`], or if it is not known which machines run, or one of them could not boot either version.
    pub fn new(
        view: &View<'_>,
        participants: &Participants<'_>,
        request: Request<'a>,
    ) -> anyhow::Result<Self> {
        let Request { group, rollout: requested, wave, max_down, all_off } = request;
        if !all_off {
            require_contact(view, ALL_OFF)?;
        }
        let heads = &view.fabric.heads;
        let image = requested.image.clone();
        let label = format!("{image}@{}", requested.to);
        let mut known = versions::list_with(view.fabric, None)?;
        known.retain(|version| version.name == image);
        let situation = Situation {
            group,
            rollouts: &view.rollouts,
            participants: &participants.candidates(),
            versions: &known.iter().map(|it| it.version.clone()).collect::<Vec<_>>(),
            released: known.iter().find(|it| it.released).map(|it| it.version.as_str()),
        };
        let [a, b, c, d, ..] = *find_release(heads, &label, None)?.0.as_bytes();
        let requested = Rollout {
            id: u32::from_le_bytes([a, b, c, d]),
            ordered: participants.ordered.clone(),
            ..requested
        };
        let rollout = situation.start(requested, wave, max_down)?;
        waves::refuse_reboots(view, &rollout)?;
        let silent = names(participants.silent());
        if rollout.action == Action::Finished && !all_off && !silent.is_empty() {
            bail!(Refused::CutOff(format!(
                "no machine of {group} can try the version first, and {silent} may be running out of this computer's reach, \
                 so nothing was changed: check `bootfabric status`{ALL_OFF}"
            )));
        }
        participants.check_arch(heads, &label)?;
        let old = format!("{image}@{}", rollout.from);
        if rollout.can_return() && find_release(heads, &old, None).is_ok() {
            participants.check_arch(heads, &old).context("a machine that fails could not roll back")?;
        }
        let previous = situation.previous(&image).map(|known| known.group.clone());
        Ok(Self { warnings: warnings(&situation, &rollout), rollout, group, previous })
    }

    /// Signs the rollout.
    ///
    /// # Errors
    /// If it does a harm that is not `allowed`, or its subject is in conflict.
    pub fn sign(&self, view: &View<'_>, operator: &Operator, allowed: &[Harm]) -> anyhow::Result<Plan> {
        let mut signer = view.signer(operator);
        rollouts::start(&mut signer, self.group, &self.rollout, self.previous.as_deref())?;
        Plan::new(view, signer, allowed)
    }
}

fn warnings(situation: &Situation<'_>, rollout: &Rollout) -> Vec<String> {
    let Rollout { image, to, max_down, machines, .. } = rollout;
    let group = situation.group;
    let mut warnings = Vec::new();
    if situation.previous(image).is_some_and(is_open) {
        warnings.push(format!("this replaces a rollout of {group} that is not finished"));
    }
    if situation.abandoned(image).contains(to) {
        warnings.push(format!("WARNING: an operator has gone back from {image} {to} before"));
    }
    if rollout.action == Action::Finished {
        warnings.push(format!(
            "WARNING: no machine of {group} is online to try {image} {to} first, and none will roll back by itself. \
             If some are running, this computer does not reach them: check its link"
        ));
    } else if *max_down as usize >= machines.len() && machines.len() > 1 {
        warnings.push(format!("WARNING: --max-down {max_down} allows all machines to be down at once"));
    }
    warnings
}

/// Whether no operator has finished a rollout. A reboot also counts as finished once it is done.
#[must_use]
pub fn is_unfinished(known: &RolloutStatus) -> bool {
    known.rollout.action != Action::Finished && !known.is_over()
}

/// Refuses `machines` that the unfinished rollout of another group than `own` has. A machine reports its step in only one
/// rollout, so a second one would erase the proof that it is healthy.
pub(super) fn refuse_busy(view: &View<'_>, machines: &[&Machine], own: &str) -> anyhow::Result<()> {
    let chooser = view.choices()?.chooser();
    for known in view.rollouts.iter().filter(|known| known.group != own && is_unfinished(known)) {
        let group = &known.group;
        let listed: SortedSet<&rollout::Mac> = known.rollout.machines.iter().collect();
        // A machine that was off at the start is not listed, and has its version from the rollout too.
        let shared = names(machines.iter().copied().filter(|machine| {
            machine.mac.is_some_and(|mac| listed.contains(&mac.0))
                || chooser.rollout_group(Some(&machine.name), &known.rollout.image) == Some(group)
        }));
        let remedy = if known.rollout.as_waves().is_some() {
            waves::END_WAVES.to_owned()
        } else {
            format!("wait for it, or end it with `bootfabric rollout finish --group {group}`")
        };
        ensure!(shared.is_empty(), "the rollout of {group} has {shared}, and is not finished: {remedy}");
    }
    Ok(())
}

/// Returns the rollout of `group`. Without a group, returns the only one that a command can mean.
///
/// # Errors
/// If there is none, or there are several.
pub fn select<'a>(rollouts: &'a [RolloutStatus], group: Option<&str>) -> anyhow::Result<&'a RolloutStatus> {
    let is_meant = |known: &&RolloutStatus| match group {
        Some(wanted) => known.group == wanted,
        None => is_unfinished(known) || !known.rollout.keeps_version() && !rollouts.iter().any(is_unfinished),
    };
    match rollouts.iter().filter(is_meant).collect::<Vec<_>>().as_slice() {
        [one] => Ok(one),
        // Waves that have ended can say what to do instead.
        [] => Ok(rollouts
            .iter()
            .find(|it| group.is_none() && it.rollout.as_waves().is_some())
            .ok_or(Refused::NoRollout)?),
        several => {
            let groups: Vec<&str> = several.iter().map(|known| known.group.as_str()).collect();
            bail!("there are several rollouts: select one with --group ({})", groups.join(", "))
        }
    }
}

/// The plan for a change of a rollout.
#[derive(Debug)]
pub struct Changed {
    /// The plan.
    pub plan: Plan,
    /// The rollout as it is to be.
    pub rollout: Rollout,
    /// What the operator should know about it.
    pub notes: Vec<String>,
}

/// Plans the way back from the rollout `known`. `health` replaces its health check.
///
/// # Errors
/// If it has no way back, the old version is gone, or the change does a harm that is not `allowed`.
pub fn back(
    view: &View<'_>,
    operator: &Operator,
    known: &RolloutStatus,
    health: Option<&str>,
    allowed: &[Harm],
) -> anyhow::Result<Changed> {
    let group = &known.group;
    let Rollout { image, from, .. } = &known.rollout;
    let mut notes = Vec::new();
    match known.rollout.kind {
        Kind::Withdrawn { .. } => bail!(Refusal::Withdrawn),
        Kind::Reboot { .. } => bail!("a reboot has no way back: `bootfabric rollout finish` ends it"),
        Kind::Config { .. } => return waves::back(view, operator, known, health, allowed),
        Kind::Back => notes.push(format!(
            "{group} is going back already, so its machines try again. `bootfabric rollout start {image}@{from}` goes forward"
        )),
        Kind::Upgrade => {}
    }
    let participants = Participants::of_way_back(view, image, group)?;
    let candidates = &participants.candidates();
    let situation = Situation {
        group,
        rollouts: &view.rollouts,
        participants: candidates,
        versions: &[],
        released: None,
    };
    let mut rollout = situation.back(known);
    rollout.ordered.extend(&participants.ordered);
    skip_excused(view, &mut rollout);
    if let Some(health) = health {
        health.clone_into(&mut rollout.health);
    }

    let heads = &view.fabric.heads;
    let label = format!("{image}@{}", rollout.to);
    let meant = |arch| release_meant(heads, &format!("{HEAD}{group}"), &label, arch);
    if !arch::ALL.into_iter().any(|arch| meant(arch).is_ok()) {
        if let Err(error) = find_release(heads, &label, None) {
            bail!("the way back is gone: {error}. `bootfabric rollout start` can lead to any other version");
        }
        bail!(
            "{label} was removed and built again: `bootfabric rollout start {label}` rolls out the new build"
        );
    }
    participants.check_arch(heads, &label)?;
    notes.extend(participants.notes(Some(&rollout)));
    Ok(Changed { plan: sign(view, operator, group, &rollout, allowed)?, rollout, notes })
}

/// Lets a way back skip the machines that are marked, and offline.
pub(super) fn skip_excused(view: &View<'_>, rollout: &mut Rollout) {
    let excused = view.machines.iter().filter(|machine| machine.is_excused() && !machine.is_online);
    let excused: SortedSet<rollout::Mac> = excused.filter_map(|machine| Some(machine.mac?.0)).collect();
    rollout.skipped.extend(
        (0..).zip(&rollout.machines).filter(|(_, mac)| excused.contains(*mac)).map(|(number, _)| number),
    );
}

/// Plans `changes` of the rollout `known`. The notes are the reasons to ask before finishing it.
///
/// # Errors
/// If the rollout cannot be changed so, or the change does a harm that is not `allowed`.
pub fn change(
    view: &View<'_>,
    operator: &Operator,
    known: &RolloutStatus,
    changes: &[Change],
    allowed: &[Harm],
) -> anyhow::Result<Changed> {
    let mut rollout = known.rollout.clone();
    for change in changes {
        rollout = rollout.changed(*change)?;
    }
    let mut notes = Vec::new();
    if changes.contains(&Change::Finish) && !rollout.is_reboot() {
        notes.extend(finish_warning(&without_excused(view, known)));
    }
    if changes.contains(&Change::Finish) && rollout.as_waves().is_some() {
        if view.sight != Sight::Current {
            notes = vec![
                "this computer reaches no other node, so it is unknown which machines are healthy".to_owned(),
            ];
        }
        return Ok(Changed { plan: waves::finish(view, operator, &rollout, allowed)?, rollout, notes });
    }
    Ok(Changed { plan: sign(view, operator, &known.group, &rollout, allowed)?, rollout, notes })
}

/// Returns `known` without the marked machines that have not become healthy. Nobody expects that of them.
pub(crate) fn without_excused(view: &View<'_>, known: &RolloutStatus) -> RolloutStatus {
    let excused: SortedSet<String> = view
        .machines
        .iter()
        .filter(|it| it.is_excused())
        .filter_map(|it| Some(it.mac?.to_string()))
        .collect();
    let mut known = known.clone();
    known.machines.retain(|machine| machine.state.is_done() || !excused.contains(&machine.mac));
    known
}

pub(super) fn sign(
    view: &View<'_>,
    operator: &Operator,
    group: &str,
    rollout: &Rollout,
    allowed: &[Harm],
) -> anyhow::Result<Plan> {
    let mut signer = view.signer(operator);
    rollouts::sign(&mut signer, group, rollout)?;
    Plan::new(view, signer, allowed)
}
