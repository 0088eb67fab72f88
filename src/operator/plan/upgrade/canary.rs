//! Plans the trials of an upgrade: ordinary rollouts that reboot a few machines from a version into its twin.
//! The twin is the same version, built with the new program. Nodes of 0.6.0 follow and serve such rollouts too.
//!
//! A rollout applies to a group, so a trial replaces the rollout that gives its machines their version, and takes over
//! that rollout's number (its precedence). No other machine then boots anything but the two builds.
//! The group gets its own rollout back afterwards.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};

use anyhow::{bail, ensure};
use model::builds;
use model::version::HANDS_OVER;
use rollout::operator::{Participant, Situation};
use rollout::status::RolloutStatus;
use rollout::{ALL, ProgramStage, Rollout, Scope};

use super::fleet::{Fleet, Running};
use super::switch::{Drafts, Switch};
use crate::choice::{Chooser, Reason};
use crate::machines::{Machine, names};
use crate::plan::rollouts::skip_excused;
use crate::plan::{Harm, Plan, Planner, restart, rules};
use crate::publish::Signer;
use crate::request::Upgrade;
use crate::rollouts::Choices;
use crate::view::View;

/// Stands for the group of the trial of a pinned machine. No group has such a name.
const PINNED: &str = "@upgrade";

/// The scope and the number (precedence) under which a trial's rollout is signed, and the version that it tries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RolloutSlot {
    pub(super) scope: Scope,
    number: u32,
    image: String,
    version: String,
    /// The name of its only machine, if that is pinned.
    pinned: String,
}

/// Machines that reboot in one rollout.
#[derive(Debug)]
pub(super) struct Trial<'a> {
    pub(super) place: RolloutSlot,
    pub(super) machines: Vec<Running<'a>>,
}

/// Returns the trials that are left: of the machines whose nodes cannot hand over, and one for each other architecture.
///
/// # Errors
/// If no machine of an architecture can take a trial, or one that the operator has named cannot.
pub(super) fn plan<'a>(
    view: &View<'_>,
    request: &Upgrade,
    switches: &[Switch],
    fleet: &Fleet<'a>,
) -> anyhow::Result<Vec<Trial<'a>>> {
    let switches: HashMap<_, _> = switches.iter().map(|switch| (Some(switch.new), switch)).collect();
    let mut concerned = fleet.outdated.clone();
    concerned.retain(|running| switches.contains_key(&running.target));
    if concerned.is_empty() {
        return Ok(Vec::new());
    }
    let choices = without_trials(view)?;
    let chooser = choices.chooser();
    let mut able = Vec::new();
    for running in &concerned {
        let place =
            switches.get(&running.target).and_then(|switch| place(view, &choices, &chooser, running, switch));
        able.extend(place.map(|place| (place, *running)));
    }
    let named = named_canaries(view, request, &concerned, &able)?;
    // Prefer a machine that has the same groups as many others: it is the least likely to be a server that they need.
    let groups = |running: &Running<'_>| choices.configuration.groups_of(Some(&running.machine.name));
    let mut equals = HashMap::<_, usize>::new();
    for running in &fleet.running {
        *equals.entry(groups(running)).or_default() += 1;
    }
    able.sort_by_key(|(place, running)| {
        (
            !named.contains(&running.machine.name),
            !place.pinned.is_empty(),
            Reverse(equals.get(groups(running)).copied()),
        )
    });

    let mut trials = Vec::<Trial<'a>>::new();
    for (place, running) in able.iter().filter(|(_, running)| !running.hands_over) {
        match trials.iter_mut().find(|trial| trial.place == *place) {
            Some(trial) => trial.machines.push(*running),
            None => trials.push(Trial { place: place.clone(), machines: vec![*running] }),
        }
    }
    let unproven = not_proven(view);
    for arch in model::arch::ALL {
        let proves = |running: &Running<'_>| {
            running.arch == arch
                && switches.contains_key(&Some(running.runs))
                && !unproven.contains(&running.mac)
        };
        let is_tried = trials.iter().flat_map(|trial| &trial.machines).any(|running| running.arch == arch);
        let of_arch =
            names(concerned.iter().filter(|running| running.arch == arch).map(|running| running.machine));
        if is_tried || of_arch.is_empty() || fleet.running.iter().any(proves) {
            continue;
        }
        let Some((place, running)) = able.iter().find(|(_, running)| running.arch == arch) else {
            bail!(
                "none of {of_arch} can try the new first stage, so nothing was changed. That takes another machine than this \
                 one, which runs the version that it would boot. Beside nodes of 0.6.0, the configuration must not pin that \
                 version"
            );
        };
        trials.push(Trial { place: place.clone(), machines: vec![*running] });
    }
    Ok(trials)
}

/// Returns the machines that `--canary` names. Fails if one needs a turn, and is not `able` to take a trial.
fn named_canaries(
    view: &View<'_>,
    request: &Upgrade,
    concerned: &[Running<'_>],
    able: &[(RolloutSlot, Running<'_>)],
) -> anyhow::Result<BTreeSet<String>> {
    let Some(range) = &request.canaries else { return Ok(BTreeSet::new()) };
    let named = BTreeSet::from_iter(view.select(range, view.machines.iter())?);
    let is_named = |running: &Running<'_>| named.contains(&running.machine.name);
    // After its trial, a canary needs no turn.
    let has_proven = |machine: &Machine| {
        named.contains(&machine.name)
            && builds::twins(&view.fabric.heads)
                .any(|twin| twin.is_on_trial && machine.release() == Some(twin.release))
    };
    ensure!(
        able.iter().any(|(_, running)| is_named(running))
            || !concerned.iter().any(is_named) && view.machines.iter().any(has_proven),
        "`{range}` cannot be the canary, so nothing was changed: name a running machine that would boot the version that it \
         runs, or leave out --canary"
    );
    Ok(named)
}

/// Returns the machines of the trials in force that have not become healthy on the new build.
fn not_proven(view: &View<'_>) -> BTreeSet<rollout::Mac> {
    let mut macs = BTreeSet::new();
    for known in view.rollouts.iter().filter(|known| known.rollout.is_program_trial()) {
        let machines = known.rollout.machines.iter().zip(&known.machines);
        macs.extend(
            machines
                .filter(|(_, machine)| known.rollout.is_back() || !machine.state.is_done())
                .map(|(mac, _)| *mac),
        );
    }
    macs
}

/// Returns the place of a trial in which `running` would reboot; `None` if that would change more than its program.
fn place(
    view: &View<'_>,
    choices: &Choices<'_>,
    chooser: &Chooser<'_>,
    running: &Running<'_>,
    switch: &Switch,
) -> Option<RolloutSlot> {
    let node = view.node.as_ref()?;
    let machine = running.machine;
    let name = Some(machine.name.as_str());
    let [boot] = chooser.possible_boots(name, running.arch).try_into().ok()?;
    if boot.release != Some(switch.old) || machine.order.is_some() || machine.mac == node.mac {
        return None;
    }
    let place = |group: &str, number| RolloutSlot {
        scope: Scope::Group(group.to_owned()),
        number,
        image: switch.release.name.clone(),
        version: switch.release.version.clone(),
        pinned: String::new(),
    };
    match (boot.reason, chooser.rollout_of(name)) {
        (Reason::Rollout { .. }, Some((group, rollout))) => Some(place(group, rollout.number)),
        (Reason::Released, None) => {
            let is_free = |group: &&str| {
                !choices
                    .rollouts
                    .iter()
                    .any(|(other, rollout)| other.group() == Some(group) && rollout.moved_image().is_some())
            };
            let groups = choices.configuration.groups_of(name).iter().map(String::as_str);
            // With the number 0, it decides only for machines without any other rollout.
            Some(place([ALL].into_iter().chain(groups).find(is_free)?, 0))
        }
        // Older nodes give a pinned machine its version whatever a rollout says.
        (Reason::Pinned, _)
            if choices.configuration.lists(&machine.name) && node.older_than(HANDS_OVER).is_none() =>
        {
            Some(RolloutSlot { pinned: machine.name.clone(), ..place(PINNED, 0) })
        }
        _ => None,
    }
}

impl Trial<'_> {
    /// Returns its rollout.
    pub(super) fn rollout(&self, planner: &mut Planner<'_>, request: &Upgrade) -> anyhow::Result<Rollout> {
        let view = planner.view;
        let RolloutSlot { scope, number, image, version, pinned } = &self.place;
        let before = without_trials(view)?;
        let displaced = before.rollouts.iter().find(|(other, _)| other == scope);
        let displaced = displaced.map(|(_, rollout)| rollout.encode()).transpose()?.unwrap_or_default();
        let [a, b, c, d, ..] = view.moment.nonce.to_le_bytes();
        let requested = Rollout {
            // An earlier trial may have had the same versions and the same place, and its steps must not count.
            id: u32::from_le_bytes([a, b, c, d]),
            number: *number,
            image: image.clone(),
            from: version.clone(),
            to: builds::on_trial(version),
            program: Some(ProgramStage::Trial { displaced, pinned: pinned.clone() }),
            ..request.turn.rollout()
        };
        let participants: Vec<Participant> = self
            .machines
            .iter()
            .map(|running| Participant { mac: running.mac, version: version.clone(), is_online: true })
            .collect();
        let situation = Situation {
            scope,
            rollouts: &view.rollouts,
            participants: &participants,
            versions: &[],
            released: None,
        };
        let mut rollout = situation.program_trial(requested);
        rules::apply(planner, &mut rollout, &request.typed(), &BTreeSet::new())?;
        let names: Vec<String> = self.machines.iter().map(|running| running.machine.name.clone()).collect();
        planner.note_all(restart::choose(&mut rollout, None, view.configuration()?, &names)?);
        Ok(rollout)
    }
}

/// Returns the rollout that a trial has displaced, if there was one.
fn displaced(trial: &Rollout) -> anyhow::Result<Option<Rollout>> {
    match &trial.program {
        Some(ProgramStage::Trial { displaced, .. }) if !displaced.is_empty() => {
            Ok(Some(Rollout::decode(displaced)?))
        }
        _ => Ok(None),
    }
}

/// Returns what decides the versions of machines once the trials have ended.
fn without_trials<'a>(view: &View<'a>) -> anyhow::Result<Choices<'a>> {
    let mut choices = view.choices()?.clone();
    for (scope, rollout) in std::mem::take(&mut choices.rollouts) {
        let own = if rollout.is_program_trial() { displaced(&rollout)? } else { Some(rollout) };
        choices.rollouts.extend(own.map(|rollout| (scope, rollout)));
    }
    Ok(choices)
}

/// Ends the trials in force: each group gets its own rollout back.
pub(super) fn restore_rollouts(
    view: &View<'_>,
    signer: &mut Signer<'_>,
    drafts: &mut Drafts,
) -> anyhow::Result<()> {
    for RolloutStatus { scope, rollout, .. } in
        view.rollouts.iter().filter(|known| known.rollout.is_program_trial())
    {
        match displaced(rollout)? {
            Some(own) => drafts.rollout(signer, scope, &own)?,
            None => drafts.add(signer.draft(scope.head(), None)),
        }
    }
    Ok(())
}

/// Returns the way back from the trial `known`, for its machines and for those that have booted the twin meanwhile.
pub(in crate::plan) fn back(view: &View<'_>, known: &RolloutStatus) -> anyhow::Result<Rollout> {
    let chooser = view.choices()?.chooser();
    let twins: HashSet<_> =
        builds::twins(&view.fabric.heads).filter(|twin| twin.is_on_trial).map(|twin| twin.release).collect();
    let mut participants = Vec::new();
    for machine in view.machines.iter().filter(|machine| machine.is_online) {
        let (Some(mac), Some(system)) = (machine.mac, &machine.system) else { continue };
        let runs_twin = system.release.is_some_and(|release| twins.contains(&release));
        let follows_it = chooser.follows(&machine.name, &system.image, &known.scope);
        if known.rollout.number_of(mac.0).is_some() || runs_twin && follows_it {
            let version = if runs_twin { builds::on_trial(&system.version) } else { system.version.clone() };
            participants.push(Participant { mac: mac.0, version, is_online: true });
        }
    }
    let situation = Situation {
        scope: &known.scope,
        rollouts: &view.rollouts,
        participants: &participants,
        versions: &[],
        released: None,
    };
    let mut rollout = Rollout { number: known.rollout.number, ..situation.back(known) };
    skip_excused(view, &mut rollout);
    Ok(rollout)
}

/// Plans `rollout finish` for the trial `known`. After its way back, that leaves the fabric as it was before the upgrade.
pub(in crate::plan) fn abandon(
    planner: &Planner<'_>,
    known: &RolloutStatus,
    allowed: &[Harm],
) -> anyhow::Result<Plan> {
    ensure!(
        known.rollout.is_back(),
        "this rollout is a step of an upgrade: `bootfabric upgrade` continues it, and `bootfabric rollout back --wait` ends it"
    );
    let view = planner.view;
    let mut signer = planner.signer()?;
    let mut drafts = Drafts::default();
    restore_rollouts(view, &mut signer, &mut drafts)?;
    for twin in builds::twins(&view.fabric.heads).filter(|twin| twin.is_on_trial) {
        drafts.add(signer.draft(twin.known.head.name.clone(), None));
    }
    super::finish(view, signer, drafts, allowed)
}
