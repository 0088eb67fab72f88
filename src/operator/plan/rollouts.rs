//! The plans of the commands that change a rollout. `rollout::operator` makes the rollouts themselves.
//!
//! A "way back" is the rollback of a rollout, and is itself a rollout. A scope is what a rollout applies to: the version of a
//! group, a reboot, or the waves of a configuration. Each scope has at most one rollout.

mod note;
pub(super) mod start;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};

use anyhow::{Context, bail, ensure};
use config::configuration::names::typed;
use config::release::find_release;
use linux::mac::Mac;
use model::arch;
use rollout::operator::{Refusal, RolloutChange, Situation, finish_warning};
use rollout::status::RolloutStatus;
use rollout::{Action, Kind, Rollout, Scope, State};

pub use self::note::Note;
pub use self::start::{Started, releases};
use crate::choice::resolve_release;
use crate::machines::{Machine, names};
use crate::outlook::{Outlook, architectures};
use crate::plan::participants::Participants;
use crate::plan::{Decided, Harm, Names, Outcome, Plan, Planner, Question, Refused, upgrade, waves};
use crate::request::with_own_health;
use crate::rollouts;
use crate::view::{ClusterView, View};

/// Why a command that makes a list of turns needs a node.
pub(super) const NEEDS_NODE: &str =
    "a rollout or reboot needs the list of machines from a running node on this computer";
/// A changed rollout.
#[derive(Debug)]
pub struct Changed {
    /// The scope of the rollout.
    pub scope: Scope,
    /// The rollout as it is to be.
    pub rollout: Rollout,
    /// What has changed.
    pub step: Step,
}

/// A change of a rollout.
#[derive(Debug)]
pub enum Step {
    /// The rollout is paused.
    Held,
    /// The rollout continues.
    Resumed,
    /// The rollout continues without these machines.
    Skipped(Names),
    /// The rollout goes back.
    TakenBack {
        /// If the command waits for the rollout and finishes it: the harms that the operator has allowed.
        finishes_with: Option<Vec<Harm>>,
        /// Whether all machines of the group that have the image will boot the target of the rollback.
        is_of_all: bool,
    },
    /// The rollout is finished.
    Finished {
        /// Whether all machines of the group that have the image will boot the rollout's target.
        is_of_all: bool,
    },
}

/// Whether no operator has finished a rollout. A reboot also counts as finished once it is done.
#[must_use]
pub fn is_unfinished(known: &RolloutStatus) -> bool {
    known.rollout.action != Action::Finished && !known.is_over()
}

/// Refuses `machines` that belong to an unfinished rollout of another scope than `own`.
/// A machine reports its step in only one rollout, so a second one would erase the proof that it is healthy.
pub(super) fn refuse_busy(view: &View<'_>, machines: &[&Machine], own: &Scope) -> anyhow::Result<()> {
    let chooser = view.choices()?.chooser();
    for known in view.rollouts.iter().filter(|known| known.scope != *own && is_unfinished(known)) {
        let scope = &known.scope;
        let listed: HashSet<&rollout::Mac> = known.rollout.machines.iter().collect();
        // A machine that was off at the start is not listed, and has its version from the rollout too.
        let shared = names(machines.iter().copied().filter(|machine| {
            machine.mac.is_some_and(|mac| listed.contains(&mac.0))
                || chooser.follows(&machine.name, &known.rollout.image, scope)
        }));
        let remedy = if known.rollout.as_waves().is_some() {
            waves::END_WAVES.to_owned()
        } else {
            format!("wait for it, or end it with `bootfabric rollout finish --group {scope}`")
        };
        ensure!(shared.is_empty(), "the rollout of {scope} has {shared}, and is not finished: {remedy}");
    }
    Ok(())
}

/// Returns the rollout of `group`. Without a group, returns the only one that a command can mean.
///
/// # Errors
/// If there is none, or there are several.
pub fn select<'a>(rollouts: &'a [RolloutStatus], group: Option<&str>) -> anyhow::Result<&'a RolloutStatus> {
    let is_selected = |known: &&RolloutStatus| match group {
        Some(wanted) => known.scope.text() == wanted,
        None => is_unfinished(known) || !known.rollout.keeps_version() && !rollouts.iter().any(is_unfinished),
    };
    match rollouts.iter().filter(is_selected).collect::<Vec<_>>().as_slice() {
        [one] => Ok(one),
        // Falls back to configuration waves that have ended, so that the caller's error can say what to do instead.
        [] => Ok(rollouts
            .iter()
            .find(|known| group.is_none() && known.rollout.as_waves().is_some())
            .ok_or(Refused::NoRollout)?),
        several => {
            let groups: Vec<&str> = several.iter().map(|known| known.scope.text()).collect();
            bail!("there are several rollouts: select one with --group ({})", groups.join(", "))
        }
    }
}

/// Plans `rollout back`. `health` replaces the health check.
pub(super) fn take_back(
    planner: &mut Planner<'_>,
    group: Option<&str>,
    health: Option<&str>,
    allowed: &[Harm],
    waits: bool,
) -> Decided {
    let view = planner.view;
    view.require_node(NEEDS_NODE)?;
    let known = select_way_back(&view.rollouts, group)?;
    if known.rollout.is_program_handover() {
        return upgrade::take_back(planner, known, health, allowed, waits);
    }
    let mut rollout = match known.rollout.kind {
        _ if known.rollout.is_program_trial() => upgrade::trial_back(view, known)?,
        Kind::Withdrawn { .. } => bail!(Refusal::Withdrawn),
        Kind::Reboot { .. } => bail!("a reboot has no way back: `bootfabric rollout finish` ends it"),
        Kind::Config { .. } => waves::back(view, known)?,
        Kind::Back | Kind::Upgrade => way_back(planner, known)?,
    };
    if let Some(health) = health {
        rollout.change_health(|signed| with_own_health(signed, health));
    }
    rollout.ends_jobs |= allowed.contains(&Harm::EndingJobs);
    let scope = known.scope.clone();
    let plan = sign(planner, &scope, &rollout, allowed)?;
    let is_of_all = all_get_target(planner, &scope, &rollout, &plan);
    let verb = if rollout.keeps_version() { "change" } else { "reboot" };
    let what = format!("{verb} from {} to {}", rollout.title(&rollout.from), rollout.title(&rollout.to));
    let plan = plan.asking([Question::GoBack { scope: scope.clone(), what, max_down: rollout.max_down }]);
    let step = Step::TakenBack { is_of_all, finishes_with: waits.then(|| allowed.to_vec()) };
    Ok((plan, Outcome::Changed(vec![Changed { scope, rollout, step }])))
}

/// Returns the rollout that `rollout back` means. Without a group, refuses an ended rollout that is older than
/// a rollout of the configuration (waves).
///
/// The operator then probably means the waves, which a colleague may just have ended. The older rollout may be months old.
fn select_way_back<'a>(
    rollouts: &'a [RolloutStatus],
    group: Option<&str>,
) -> anyhow::Result<&'a RolloutStatus> {
    let newest = rollouts.iter().max_by_key(|known| known.rollout.number);
    if let Some(upgrade) = newest.filter(|known| known.rollout.is_program_handover())
        && group.is_none()
        && !rollouts.iter().any(|other| other.scope != upgrade.scope && is_unfinished(other))
    {
        return Ok(upgrade);
    }
    let known = select(rollouts, group)?;
    let later = rollouts.iter().filter(|other| other.rollout.number > known.rollout.number);
    let waves = later.filter_map(|other| other.rollout.as_waves()).next();
    let Some(waves) = waves.filter(|_| group.is_none() && !is_unfinished(known)) else { return Ok(known) };
    let candidate = waves.generations.candidate;
    let state = match waves.target() {
        None => format!("configuration {candidate} is taken back already"),
        Some(_) => format!(
            "the waves of configuration {candidate} have ended, and `bootfabric config undo` takes the active one back"
        ),
    };
    let Rollout { image, from, to, .. } = &known.rollout;
    bail!(Refused::Outdated(format!(
        "nothing was changed: {state}. The rollout of {image} from {from} to {to} is older. To take that one back, add \
         --group {}",
        known.scope
    )))
}

/// Returns the way back from the rollout of an image.
fn way_back(planner: &mut Planner<'_>, known: &RolloutStatus) -> anyhow::Result<Rollout> {
    let view = planner.view;
    let scope = &known.scope;
    let Rollout { image, from, .. } = &known.rollout;
    if known.rollout.kind == Kind::Back {
        planner.note(Note::GoingBackAlready { group: scope.to_string(), label: format!("{image}@{from}") });
    }
    let participants = Participants::of_way_back(view, image, scope.text())?;
    let candidates = &participants.in_turn();
    let situation = Situation {
        scope,
        rollouts: &view.rollouts,
        participants: candidates,
        versions: &[],
        released: None,
    };
    let mut rollout = situation.back(known);
    rollout.ordered.extend(&participants.ordered);
    skip_excused(view, &mut rollout);

    let heads = &view.fabric.heads;
    let label = format!("{image}@{}", rollout.to);
    let resolve = |arch| resolve_release(heads, &scope.head(), &label, arch);
    if !arch::ALL.into_iter().any(|arch| resolve(arch).is_ok()) {
        if let Err(error) = find_release(heads, &label, None) {
            bail!("the way back is gone: {error}. `bootfabric rollout start` can lead to any other version");
        }
        bail!(
            "{label} was removed and built again: `bootfabric rollout start {label}` rolls out the new build"
        );
    }
    participants.check_arch(heads, &label)?;
    planner.note_all(participants.notes(Some(&rollout)));
    Ok(rollout)
}

/// Whether all machines of the group that have the image will get the target of `rollout`. If not, notes what they boot.
fn all_get_target(planner: &mut Planner<'_>, scope: &Scope, rollout: &Rollout, plan: &Plan) -> bool {
    let Some(group) = scope.group().filter(|_| !rollout.is_program_trial()) else { return true };
    let Some(after) = &plan.after else { return false };
    let label = format!("{}@{}", rollout.image, rollout.to);
    let architectures = architectures(planner.view.fabric, &label);
    let outlook = Outlook::new(after, &rollout.image, group, &architectures);
    if !outlook.all_boot(&label) {
        planner.note(Note::Outlook(outlook.unless_all_boot(&label)));
        return false;
    }
    !architectures.is_empty()
}

/// Lets a way back skip the machines that are marked, and offline.
pub(super) fn skip_excused(view: &View<'_>, rollout: &mut Rollout) {
    let excused = view.machines.iter().filter(|machine| machine.is_excused() && !machine.is_online);
    let excused: HashSet<rollout::Mac> = excused.filter_map(|machine| Some(machine.mac?.0)).collect();
    rollout.skipped.extend(
        (0..).zip(&rollout.machines).filter(|(_, mac)| excused.contains(*mac)).map(|(number, _)| number),
    );
}

/// Plans `rollout hold`.
pub(super) fn hold(planner: &Planner<'_>, group: Option<&str>) -> Decided {
    let known = select(&planner.view.rollouts, group)?;
    let rollout = known.rollout.changed(RolloutChange::Hold)?;
    let plan = sign(planner, &known.scope, &rollout, &[])?;
    Ok((plan, Outcome::Changed(vec![Changed { scope: known.scope.clone(), rollout, step: Step::Held }])))
}

/// Plans `rollout resume`.
pub(super) fn resume(planner: &mut Planner<'_>, group: Option<&str>, allowed: &[Harm]) -> Decided {
    let known = select(&planner.view.rollouts, group)?;
    let mut rollout = known.rollout.changed(RolloutChange::Resume)?;
    rollout.ends_jobs |= allowed.contains(&Harm::EndingJobs);
    let plan = sign(planner, &known.scope, &rollout, allowed)?;
    if known.machines.iter().any(|machine| machine.state == State::Returned && !machine.skipped) {
        planner.note(Note::ReturnedStayOut);
    }
    Ok((plan, Outcome::Changed(vec![Changed { scope: known.scope.clone(), rollout, step: Step::Resumed }])))
}

/// Plans `rollout skip`. Each of the `machines` leaves the newest unfinished rollout that has it.
pub(super) fn skip(planner: &Planner<'_>, group: Option<&str>, machines: &str) -> Decided {
    let view = planner.view;
    view.require_node(NEEDS_NODE)?;
    let mut known = Vec::from_iter(&view.rollouts);
    known.retain(|known| group.is_none_or(|group| known.scope.text() == group));
    ensure!(!known.is_empty(), Refused::NoRollout);
    known.sort_by_key(|known| (known.rollout.action == Action::Finished, Reverse(known.rollout.number)));
    let directory = view.directory(view.machines.iter());
    let mut by_scope = BTreeMap::<&Scope, (Rollout, Vec<String>)>::new();
    for word in typed(machines).map_err(anyhow::Error::msg)? {
        let find = |is_selected: &dyn Fn(&rollout::Mac, &str) -> bool| {
            known.iter().find_map(|known| {
                let machines = known.rollout.machines.iter().zip(&known.machines).enumerate();
                let selected = machines.filter(|(_, (mac, machine))| is_selected(mac, &machine.name));
                // Old and new hardware can share a name. Prefer the entry that is not skipped yet, then the offline one.
                let (place, _) =
                    selected.min_by_key(|(_, (_, machine))| (machine.skipped, machine.online))?;
                Some((*known, place))
            })
        };
        let found = find(&|mac, name| name == word || word.parse().is_ok_and(|typed: Mac| typed.0 == *mac));
        let (status, place) =
            found.or_else(|| find(&|_, name| Some(name) == directory.find(&word))).with_context(|| {
                format!("`{word}` is not part of any rollout: `bootfabric rollout log` lists all machines")
            })?;
        let (rollout, skipped) =
            by_scope.entry(&status.scope).or_insert_with(|| (status.rollout.clone(), Vec::new()));
        *rollout = rollout.changed(RolloutChange::Skip(u32::try_from(place)?))?;
        skipped.push(word);
    }

    let mut signer = planner.signer()?;
    let mut changed = Vec::new();
    for (scope, (rollout, skipped)) in by_scope {
        rollouts::sign(&mut signer, scope, &rollout)?;
        let step = Step::Skipped(skipped.into_iter().collect());
        changed.push(Changed { scope: scope.clone(), rollout, step });
    }
    Ok((Plan::new(view, signer, &[])?, Outcome::Changed(changed)))
}

/// Plans `rollout finish`.
pub(super) fn finish(planner: &mut Planner<'_>, group: Option<&str>, allowed: &[Harm]) -> Decided {
    let view = planner.view;
    let known = select(&view.rollouts, group)?;
    let (plan, rollout) = sign_finished(planner, known, allowed)?;
    let doubt = match rollout.kind {
        Kind::Reboot { .. } => None,
        Kind::Config { .. } if view.cluster_view != ClusterView::Current => Some(
            "this computer reaches no other node, so it is unknown which machines are healthy".to_owned(),
        ),
        _ => finish_warning(&without_excused(view, known)),
    };
    let step = Step::Finished { is_of_all: all_get_target(planner, &known.scope, &rollout, &plan) };
    let changed = Changed { scope: known.scope.clone(), rollout, step };
    Ok((plan.asking(doubt.map(Question::FinishAnyway)), Outcome::Changed(vec![changed])))
}

/// Plans the end of the rollout `id`, which is done. Fails if a machine without a mark has not become healthy.
pub(super) fn complete(planner: &Planner<'_>, id: u32, allowed: &[Harm]) -> Decided {
    let view = planner.view;
    let known = view.rollouts.iter().find(|known| known.rollout.id == id);
    let known = known.context("another command has replaced the rollout: see `bootfabric log`")?;
    let excused = view.machines.iter().filter(|machine| machine.is_excused());
    let excused: HashSet<&str> = excused.map(|machine| machine.name.as_str()).collect();
    let present = without_replaced(view, known).machines;
    let without_turn = present.iter().filter(|machine| !machine.state.is_done());
    let without_turn: Names = without_turn.map(|machine| machine.name.as_str()).collect();
    ensure!(
        without_turn.len() < present.len() && without_turn.iter().all(|name| excused.contains(name)),
        "{} has ended without {without_turn}: see `bootfabric log`",
        subject(&known.rollout)
    );
    let plan = match known.rollout.action {
        Action::Finished => Plan::nothing(),
        _ => sign_finished(planner, known, allowed)?.0,
    };
    let note = if known.rollout.is_reboot() { Note::NotRebooted } else { Note::HadNoTurn };
    Ok((plan.ending_with(without_turn.any().map(note)), Outcome::Plain))
}

/// Returns what messages call a rollout that a command follows.
#[must_use]
pub fn subject(rollout: &Rollout) -> &'static str {
    match rollout.kind {
        _ if rollout.program.is_some() => "the upgrade",
        Kind::Reboot { .. } => "the reboot",
        Kind::Config { .. } => "the rollout of the configuration",
        Kind::Upgrade | Kind::Back | Kind::Withdrawn { .. } => "the rollout",
    }
}

fn sign_finished(
    planner: &Planner<'_>,
    known: &RolloutStatus,
    allowed: &[Harm],
) -> anyhow::Result<(Plan, Rollout)> {
    let rollout = known.rollout.changed(RolloutChange::Finish)?;
    let plan = match rollout.kind {
        _ if rollout.is_program_trial() => upgrade::abandon(planner, known, allowed)?,
        Kind::Config { .. } => waves::finish(planner, &rollout, allowed)?,
        _ => sign(planner, &known.scope, &rollout, allowed)?,
    };
    Ok((plan, rollout))
}

/// Returns `known` without the skipped machines whose MAC addresses have left the fabric.
fn without_replaced(view: &View<'_>, known: &RolloutStatus) -> RolloutStatus {
    let mut known = known.clone();
    if view.cluster_view == ClusterView::Current {
        let macs: HashSet<String> =
            view.machines.iter().filter_map(|machine| Some(machine.mac?.to_string())).collect();
        known
            .machines
            .retain(|machine| !machine.skipped || machine.state.is_done() || macs.contains(&machine.mac));
    }
    known
}

/// Returns `known` without the marked and the replaced machines that have not become healthy.
/// The rollout does not need those machines to become healthy.
pub(crate) fn without_excused(view: &View<'_>, known: &RolloutStatus) -> RolloutStatus {
    let excused: HashSet<String> = view
        .machines
        .iter()
        .filter(|machine| machine.is_excused())
        .filter_map(|machine| Some(machine.mac?.to_string()))
        .collect();
    let mut known = without_replaced(view, known);
    known.machines.retain(|machine| machine.state.is_done() || !excused.contains(&machine.mac));
    known
}

/// Signs `rollout` as the next one of `scope`, and returns the plan.
pub(super) fn sign(
    planner: &Planner<'_>,
    scope: &Scope,
    rollout: &Rollout,
    allowed: &[Harm],
) -> anyhow::Result<Plan> {
    let mut signer = planner.signer()?;
    rollouts::sign(&mut signer, scope, rollout)?;
    Plan::new(planner.view, signer, allowed)
}
