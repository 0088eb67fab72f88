//! The plan of `rollout start`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, anyhow, bail, ensure};
use config::release::find_release;
use fabric::trust::{Arch, Release};
use model::arch;
use model::names::split;
use model::secure_boot::signed_image_of;
use rollout::operator::{Refusal, Situation, is_open, release_for_all};
use rollout::{Action, Rollout, Scope};

use crate::machines::names;
use crate::outlook::{Outlook, architectures};
use crate::plan::known::{Since, accept_running};
use crate::plan::participants::{Absence, Participants};
use crate::plan::rollouts::{NEEDS_NODE, Note};
use crate::plan::rules::{self, GroupRules, RuleOptions};
use crate::plan::{
    CommitAction, Decided, Harm, Outcome, Plan, Planner, Question, Refused, owners, require_contact, restart,
    waves,
};
use crate::publish::Fabric;
use crate::request::{Pace, StartRollout};
use crate::view::View;
use crate::{rollouts, versions};

/// The remedy if all machines are really off.
const ALL_OFF: &str = ". If all machines of the group are off, add --all-off";

/// A new rollout.
#[derive(Debug)]
pub struct Started {
    /// The rollout's group.
    pub group: String,
    /// The rollout.
    pub rollout: Rollout,
    /// The names of its machines, in the order of their turns.
    pub machines: Vec<String>,
    /// The rules of its machines.
    pub rules: Vec<GroupRules>,
    /// The names of the group's other machines, by reason.
    pub left_out: BTreeMap<Absence, BTreeSet<String>>,
    /// Whether nothing is signed.
    pub is_dry_run: bool,
    /// Whether the command waits, and finishes the rollout. A proposer has no node from which it could follow it.
    pub is_followed: bool,
    /// The harms that the operator has allowed, also for finishing it.
    pub allowed: Vec<Harm>,
}

/// Plans `rollout start`.
pub(in crate::plan) fn start(planner: &mut Planner<'_>, request: &StartRollout) -> Decided {
    let view = planner.view;
    let group = &request.group;
    check_target(view.fabric, &request.image)?;
    view.require_node(NEEDS_NODE)?;
    let participants = Participants::of(view, split(&request.image).0, group)?;
    let Draft { mut rollout, previous, warnings } = match Draft::new(view, &participants, request) {
        Ok(draft) => draft,
        Err(error) => {
            let refusal = error.downcast::<Refusal>()?;
            planner.note_all(participants.notes(None));
            return Err(explain_refusal(planner, request, refusal)?);
        }
    };
    let machines = participants.names_in(&rollout);
    planner.note_all(restart::choose(&mut rollout, request.restart, view.configuration()?, &machines)?);
    planner.note_all(participants.notes(Some(&rollout)));
    planner.note_all(warnings);
    let Pace { soak, max_down, .. } = request.pace;
    let typed = RuleOptions { commands: &request.turn.commands, soak, max_down, allowed: &request.allowed };
    let rules = rules::apply(planner, &mut rollout, &typed, &participants.macs())?;
    let allows_all = rollout.limits.is_empty() && rollout.max_down as usize >= machines.len();
    if allows_all && machines.len() > 1 && rollout.action != Action::Finished {
        planner.note(Note::AllDown(rollout.max_down));
    }
    note_other_image(planner, group, &rollout)?;
    planner.note_all(soft_reboot_obstacle(view, &rollout));

    let plan = match planner.signer() {
        Ok(mut signer) => {
            rollouts::start(&mut signer, &Scope::Group(group.clone()), &rollout, previous.as_ref())?;
            planner.note_all(accept_running(view, &mut signer, None, Since::Present)?.note());
            Plan::new(view, signer, &request.allowed)?
        }
        // A dry run needs no key, and then checks less.
        Err(_) if request.is_dry_run => Plan::nothing(),
        Err(error) => return Err(error),
    };
    if !request.accepts_new_ids {
        owners::refuse(planner, &plan)?;
    }
    let plan = if request.is_dry_run {
        plan.with_commit_action(CommitAction::Nothing)
    } else {
        plan.asking([Question::StartRollout])
    };
    let started = Started {
        group: group.clone(),
        left_out: participants.left_out(&rollout),
        rollout,
        machines,
        rules,
        is_dry_run: request.is_dry_run,
        is_followed: request.waits || planner.author.policy().is_some(),
        allowed: request.allowed.clone(),
    };
    Ok((plan, Outcome::Started(Box::new(started))))
}

/// Refuses a version that no rollout can lead to. `label` is a `NAME@VERSION`.
fn check_target(fabric: &Fabric, label: &str) -> anyhow::Result<()> {
    let heads = &fabric.heads;
    ensure!(
        !model::foreign::is_image(heads, label),
        "{label} is a foreign image, and no node reports its health: use `bootfabric image release`, and reboot the machines"
    );
    ensure!(label.contains('@'), "specify a version, such as {label}@2: `bootfabric image ls` lists them");
    let release = fabric.release(find_release(heads, label, None)?)?;
    ensure!(
        !release.and_then(|release| signed_image_of(heads, &release)).is_some_and(|signed| signed.enrols),
        "{label} enrols keys, which takes two boots through the firmware: give it to machines with `image` in the \
         configuration, and reboot them"
    );
    Ok(())
}

/// A rollout that is not signed yet.
struct Draft {
    rollout: Rollout,
    /// The group whose rollout has decided so far what these machines boot.
    previous: Option<Scope>,
    warnings: Vec<Note>,
}

impl Draft {
    /// Fails with a [`Refusal`], or if it is not known which machines run, or one of them could not boot either version.
    fn new(view: &View<'_>, participants: &Participants<'_>, request: &StartRollout) -> anyhow::Result<Self> {
        let StartRollout { image: label, group, pace, all_off, .. } = request;
        if !all_off {
            require_contact(view, ALL_OFF)?;
        }
        let heads = &view.fabric.heads;
        let (image, version) = split(label);
        let mut known = versions::list_with(view.fabric, None)?;
        known.retain(|version| version.name == image);
        let situation = Situation {
            scope: &Scope::Group(group.clone()),
            rollouts: &view.rollouts,
            participants: &participants.in_turn(),
            versions: &known.iter().map(|version| version.version.clone()).collect::<Vec<_>>(),
            released: known.iter().find(|version| version.released).map(|version| version.version.as_str()),
        };
        let [a, b, c, d, ..] = *find_release(heads, label, None)?.0.as_bytes();
        let requested = Rollout {
            id: u32::from_le_bytes([a, b, c, d]),
            image: image.to_owned(),
            to: version.unwrap_or_default().to_owned(),
            ordered: participants.ordered.clone(),
            ..pace.applied_to(request.turn.rollout())
        };
        let rollout = situation.start(requested, pace.wave)?;
        waves::refuse_reboots(view, &rollout)?;
        let silent = names(participants.silent());
        if rollout.action == Action::Finished && !all_off && !silent.is_empty() {
            bail!(Refused::CutOff(format!(
                "no machine of {group} can try the version first, and {silent} may be running out of this computer's reach, \
                 so nothing was changed: check `bootfabric status`{ALL_OFF}"
            )));
        }
        participants.check_arch(heads, label)?;
        let old = format!("{image}@{}", rollout.from);
        if rollout.can_return() && find_release(heads, &old, None).is_ok() {
            participants.check_arch(heads, &old).context("a machine that fails could not roll back")?;
        }
        let previous = situation.previous(image).map(|known| known.scope.clone());
        Ok(Self { warnings: warnings(&situation, &rollout), rollout, previous })
    }
}

fn warnings(situation: &Situation<'_>, rollout: &Rollout) -> Vec<Note> {
    let Rollout { image, to, .. } = rollout;
    let group = situation.scope.to_string();
    let mut warnings = Vec::new();
    if situation.previous(image).is_some_and(is_open) {
        warnings.push(Note::ReplacesUnfinished(group.clone()));
    }
    if situation.abandoned(image).contains(to) {
        warnings.push(Note::WasAbandoned { image: image.clone(), version: to.clone() });
    }
    if rollout.action == Action::Finished {
        warnings.push(Note::NoCanary { group, image: image.clone(), version: to.clone() });
    }
    warnings
}

/// Returns the error for a refusal. A rollout's old version need not be the one that its machines would boot.
fn explain_refusal(
    planner: &mut Planner<'_>,
    request: &StartRollout,
    refusal: Refusal,
) -> anyhow::Result<anyhow::Error> {
    let view = planner.view;
    let StartRollout { image: label, group, .. } = request;
    let outlook = Outlook::new(view.choices()?, split(label).0, group, &architectures(view.fabric, label));
    let Refusal::Same { is_open, .. } = refusal else { return Ok(refusal.into()) };
    if outlook.all_boot(label) {
        return Ok(refusal.into());
    }
    planner.note(Note::Outlook(outlook.unless_all_boot(label)));
    let remedy = if is_open {
        "`bootfabric rollout back` returns to it".to_owned()
    } else {
        format!("build it under a new version, or give it to all machines with `{}`", release_for_all(label))
    };
    Ok(anyhow!("a rollout of {group} would start from {label}, so it cannot lead there: {remedy}"))
}

/// Warns if `rollout` replaces that of another image.
fn note_other_image(planner: &mut Planner<'_>, group: &str, rollout: &Rollout) -> anyhow::Result<()> {
    let view = planner.view;
    let scope = Scope::Group(group.to_owned());
    let replaced = view.rollouts.iter().find(|known| known.scope == scope).map(|known| &known.rollout);
    let is_of_other_image =
        |other: &&Rollout| other.moved_image().is_some_and(|image| image != rollout.image);
    let Some(other) = replaced.filter(is_of_other_image) else { return Ok(()) };
    let mut choices = view.choices()?.clone();
    choices.set_rollout(&scope, rollout);
    let architectures = architectures(view.fabric, &format!("{}@{}", other.image, other.to));
    let outlook = Outlook::new(&choices, &other.image, group, &architectures).sentences("then ");
    planner.note(Note::ReplacesOtherImage { image: other.image.clone(), outlook });
    Ok(())
}

/// Says why the machines of `rollout` cannot do a soft reboot, if this computer has both versions.
/// Each machine repeats the check itself.
fn soft_reboot_obstacle(view: &View<'_>, rollout: &Rollout) -> Option<Note> {
    if !rollout.soft || rollout.action == Action::Finished {
        return None;
    }
    let mut pairs = arch::ALL.into_iter().filter_map(|arch| releases(view.fabric, rollout, arch));
    let why = pairs.find_map(|[old, new]| view.lookups.soft_reboot_obstacle(&old, &new))?;
    Some(Note::NoSoftReboot { version: rollout.from.clone(), why })
}

/// Returns the old and the new release of a rollout for `arch`, if this computer has both.
#[must_use]
pub fn releases(
    fabric: &Fabric,
    Rollout { image, from, to, .. }: &Rollout,
    arch: Arch,
) -> Option<[Release; 2]> {
    let find = |version: &str| {
        let id = find_release(&fabric.heads, &format!("{image}@{version}"), Some(arch)).ok()?;
        fabric.release(id).ok().flatten()
    };
    Some([find(from)?, find(to)?])
}
