//! The plans that roll out a configuration in waves: the start, the end, and the two kinds of rollback.

use std::collections::{BTreeSet, HashSet};

use anyhow::ensure;
use fabric::id::{Hash, ObjectId};
use linux::mac::Mac;
use rollout::operator::{Amount, Participant, RolloutChange, Situation};
use rollout::status::RolloutStatus;
use rollout::{Action, Candidate, Generations, Rollout, Scope, State};

use super::configure::{self, Signed};
use super::rollouts::{is_unfinished, refuse_busy, skip_excused};
use super::rules::{self, GroupRules, RuleOptions};
use super::{Harm, Plan, Planner, require_contact};
use crate::machines::{Machine, Stage};
use crate::rollouts;
use crate::view::View;
use crate::waves::settings_id;

/// What to do about waves that keep another rollout from starting.
pub(super) const END_WAVES: &str = "wait for the waves and run `bootfabric rollout finish --group @config`, or take them back \
                                    with `bootfabric config undo`";

/// The options of `config set --waves`.
pub(super) struct Request<'a> {
    /// The machines, in the order of their turns.
    pub(super) machines: &'a [&'a Machine],
    /// The canaries, the times, and the machines that keep their jobs.
    pub(super) rollout: Rollout,
    /// The size of a wave.
    pub(super) wave: Amount,
    /// The options about the rules.
    pub(super) typed: RuleOptions<'a>,
}

/// Returns the running machines that a change `concerns`, and those that earlier waves may have down. A marked machine
/// takes no turn. The machine `own` goes last, because its reboot ends the command.
///
/// # Errors
/// If it is not known which machines run.
pub(super) fn machines<'a>(
    view: &'a View<'_>,
    concerns: &dyn Fn(&Machine) -> bool,
    own: Option<Mac>,
) -> anyhow::Result<Vec<&'a Machine>> {
    require_contact(view, "")?;
    let mut down = HashSet::new();
    for known in view.rollouts.iter().filter(|known| known.rollout.as_waves().is_some()) {
        let listed = known.rollout.machines.iter().zip(&known.machines);
        down.extend(listed.filter(|(_, machine)| known.may_take_down(machine)).map(|(mac, _)| Mac(*mac)));
    }
    let takes_turn = |machine: &&Machine| {
        let runs = machine.is_online && machine.stage == Stage::Running && machine.system.is_some();
        !machine.is_excused()
            && machine.mac.is_some_and(|mac| down.contains(&mac) || runs && concerns(machine))
    };
    let mut machines: Vec<&Machine> = view.machines.iter().filter(takes_turn).collect();
    machines.sort_by_key(|machine| (!machine.is_online, machine.mac == own));
    Ok(machines)
}

/// Plans the waves of the settings that `configured` would make active.
/// Of the heads in `configured`, this plan signs only those that accept unlisted machines.
///
/// # Errors
/// If another rollout has one of the machines, or one of them could not reboot and that is not `allowed`.
pub(super) fn start(
    planner: &Planner<'_>,
    configured: &Signed,
    request: Request<'_>,
) -> anyhow::Result<(Plan, Rollout, Vec<GroupRules>)> {
    let view = planner.view;
    let Request { machines, rollout, wave, typed } = request;
    refuse_busy(view, machines, &Scope::Waves)?;
    let candidate =
        Candidate { base: settings_id(view.fabric.settings_id()?), settings: settings_id(configured.id) };
    let participant = |machine: &&Machine| {
        Some(Participant { mac: machine.mac?.0, version: String::new(), is_online: machine.is_online })
    };
    let generations =
        Generations { base: view.choices()?.settings.generation, candidate: configured.settings.generation };
    let participants: Vec<Participant> = machines.iter().filter_map(participant).collect();
    let mut rollout = situation(view, &participants).start_waves(rollout, candidate, generations, wave);
    let rules = rules::apply(planner, &mut rollout, &typed, &BTreeSet::new())?;
    let mut signer = planner.signer()?;
    let needed = [Some(configured.id), configured.settings.configuration];
    for object in &configured.plan.publication().objects {
        if needed.contains(&Some(ObjectId(Hash::of(object)))) {
            signer.object(object);
        }
    }
    // A machine must be known when its turn comes.
    configured.acceptance.sign(&mut signer)?;
    rollouts::sign(&mut signer, &Scope::Waves, &rollout)?;
    Ok((Plan::new(view, signer, typed.allowed)?, rollout, rules))
}

fn situation<'a>(view: &'a View<'_>, participants: &'a [Participant]) -> Situation<'a> {
    Situation { scope: &Scope::Waves, rollouts: &view.rollouts, participants, versions: &[], released: None }
}

/// Signs the `finished` waves, and makes their candidate active. After a way back, the active settings stay.
pub(super) fn finish(planner: &Planner<'_>, finished: &Rollout, allowed: &[Harm]) -> anyhow::Result<Plan> {
    let view = planner.view;
    let mut signer = planner.signer()?;
    let is_adopted = finished.candidate_generation() == Some(view.choices()?.settings.generation)
        && view.fabric.waves().is_some_and(|signed| signed.action == Action::Finished);
    let mut notes = Vec::new();
    if let Some(candidate) = finished.target_candidate().filter(|_| !is_adopted) {
        refuse_ended(view)?;
        notes = configure::adopt(planner, &mut signer, &view.fabric.candidate(candidate)?)?.notes();
    }
    rollouts::sign(&mut signer, &Scope::Waves, finished)?;
    Ok(Plan::new(view, signer, allowed)?.ending_with(notes))
}

fn refuse_ended(view: &View<'_>) -> anyhow::Result<()> {
    let generation = view.choices()?.settings.generation;
    ensure!(
        view.fabric.pending_waves().is_some(),
        "these waves have ended, and configuration {generation} is active: `bootfabric config undo` takes that one back"
    );
    Ok(())
}

/// Returns the way back to the active settings, with the limits and the commands of the waves `known`.
pub(super) fn back(view: &View<'_>, known: &RolloutStatus) -> anyhow::Result<Rollout> {
    refuse_ended(view)?;
    ensure!(!known.rollout.is_back() || !known.is_over(), "the machines have gone back already");
    Ok(way_back(view, known))
}

fn way_back(view: &View<'_>, known: &RolloutStatus) -> Rollout {
    let Rollout { from, to, .. } = &known.rollout;
    let [active, candidate] = if known.rollout.is_back() { [to, from] } else { [from, to] };
    let mut participants = Vec::new();
    for (mac, machine) in known.rollout.machines.iter().zip(&known.machines) {
        let has_had_no_turn = matches!(machine.state, State::Waiting | State::Staged | State::Unable);
        let has_active = if known.rollout.is_back() { machine.state.is_done() } else { has_had_no_turn };
        let version = if has_active || machine.state == State::Returned { active } else { candidate };
        participants.push(Participant { mac: *mac, version: version.clone(), is_online: machine.online });
    }
    let mut rollout = situation(view, &participants).back(known);
    skip_excused(view, &mut rollout);
    rollout
}

/// Returns the rollout with which all machines of the waves `known` return to the active settings at once.
pub(super) fn withdrawal(view: &View<'_>, known: &RolloutStatus) -> anyhow::Result<Rollout> {
    refuse_ended(view)?;
    let back = if known.rollout.is_back() { known.rollout.clone() } else { way_back(view, known) };
    Ok(back.changed(RolloutChange::Finish)?)
}

/// Refuses a `rollout` of an image that would take machines out of unfinished waves.
pub(super) fn refuse_reboots(view: &View<'_>, rollout: &Rollout) -> anyhow::Result<()> {
    let is_open = |known: &&RolloutStatus| known.rollout.as_waves().is_some() && is_unfinished(known);
    let Some(waves) = view.rollouts.iter().find(is_open).map(|known| &known.rollout) else { return Ok(()) };
    let listed: HashSet<&rollout::Mac> = waves.machines.iter().collect();
    ensure!(
        !rollout.machines.iter().any(|mac| listed.contains(mac)),
        "configuration {} goes in waves on these machines, so nothing was changed: {END_WAVES}",
        waves.to
    );
    Ok(())
}
