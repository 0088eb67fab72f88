//! The last rollout of an upgrade, in which nodes hand over to the program of their version, and its rollback.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use fabric::trust::{Build, Head};
use model::version::HANDS_OVER;
use rollout::operator::{Amount, Participant, Situation};
use rollout::status::RolloutStatus;
use rollout::{Action, ProgramStage, Rollout, Scope};

use super::fleet::{Fleet, Running};
use super::switch::{self, Drafts};
use crate::plan::rollouts::{Changed, Step};
use crate::plan::rules::{self, RuleOptions};
use crate::plan::{Decided, Harm, Outcome, Planner, Question, require_contact};
use crate::publish::{Draft, Signer};
use crate::request::{Upgrade, with_own_health};
use crate::rollouts;

/// Adds the rollout of the outdated machines. Returns it, unless there are none.
pub(super) fn start(
    planner: &Planner<'_>,
    signer: &mut Signer<'_>,
    request: &Upgrade,
    fleet: &Fleet<'_>,
    drafts: &mut Drafts,
) -> anyhow::Result<Option<Rollout>> {
    let health = request.turn.commands.health.clone();
    let program = Some(ProgramStage::Handover { is_back: false, reboots_all: false, health });
    let mut rollout = list(planner, Rollout { program, ..request.turn.rollout() }, request.max_down, fleet)?;
    rules::apply(planner, &mut rollout, &RuleOptions { soak: Some(0), ..request.typed() }, &BTreeSet::new())?;
    add(signer, &rollout, fleet, drafts)?;
    Ok((!rollout.machines.is_empty()).then_some(rollout))
}

/// Plans `rollout back` for the handover `known`. If that is a way back already, its machines try again.
pub(in crate::plan) fn take_back(
    planner: &mut Planner<'_>,
    known: &RolloutStatus,
    health: Option<&str>,
    allowed: &[Harm],
    waits: bool,
) -> Decided {
    let view = planner.view;
    require_contact(view, "")?;
    let mut signer = planner.signer()?;
    let mut switches = Vec::new();
    if !known.rollout.is_back() {
        switches = switch::to_earlier_builds(&signer)?;
        ensure!(
            !switches.is_empty(),
            "the way back is gone: run `bootfabric upgrade` of the program that you want"
        );
    }
    let fleet = Fleet::of(view, &switches, &BTreeSet::new());
    let targets: BTreeSet<_> = fleet.outdated.iter().filter_map(|running| running.target).collect();
    let reboots_all = targets.into_iter().any(|target| {
        let release = view.fabric.release(target).ok().flatten();
        release.and_then(|release| view.lookups.edition(&release)).is_some_and(|edition| edition < HANDS_OVER)
    });
    let mut requested = known.rollout.clone();
    if let Some(ProgramStage::Handover { health: own, .. }) = requested.program {
        let own = health.map_or(own, str::to_owned);
        requested.program = Some(ProgramStage::Handover { is_back: true, reboots_all, health: own });
    }
    if let Some(health) = health {
        requested.change_health(|signed| with_own_health(signed, health));
    }
    requested.skipped.clear();
    let max_down = (!reboots_all).then_some(Amount::Count(known.rollout.max_down));
    let mut drafts = Drafts::default();
    switch::apply(&signer, &switches, &mut drafts);
    let rollout = list(planner, requested, max_down, &fleet)?;
    add(&mut signer, &rollout, &fleet, &mut drafts)?;
    let what =
        if reboots_all { "reboot into their earlier program" } else { "return to their earlier program" };
    let question =
        Question::GoBack { scope: Scope::Reboot, what: what.to_owned(), max_down: rollout.max_down };
    let plan = super::finish(view, signer, drafts, allowed)?.asking([question]);
    let step = Step::TakenBack { is_of_all: true, finishes_with: waits.then(|| allowed.to_vec()) };
    Ok((plan, Outcome::Changed(vec![Changed { scope: Scope::Reboot, rollout, step }])))
}

/// Returns the rollout of the outdated machines. `requested` has the stage and the times.
fn list(
    planner: &Planner<'_>,
    requested: Rollout,
    max_down: Option<Amount>,
    fleet: &Fleet<'_>,
) -> anyhow::Result<Rollout> {
    let view = planner.view;
    let mut machines = fleet.outdated.clone();
    // A program that fails should do so where no machine has rebooted for it.
    machines.sort_by_key(|running| !running.hands_over);
    let boots = boots_of_old_nodes(planner, &machines)?;
    let has_reboots = !boots.is_empty() || !requested.hands_over();
    let max_down = max_down.unwrap_or(if has_reboots { Amount::Count(1) } else { Amount::Percent(10) });
    let participants: Vec<Participant> = machines
        .iter()
        .map(|running| Participant { mac: running.mac, version: String::new(), is_online: true })
        .collect();
    let situation = Situation {
        scope: &Scope::Reboot,
        rollouts: &view.rollouts,
        participants: &participants,
        versions: &[],
        released: None,
    };
    let mut rollout = situation.program_handover(requested, &boots);
    rollout.max_down = max_down.of(machines.len(), 0);
    if machines.is_empty() {
        rollout.action = Action::Finished;
    }
    Ok(rollout)
}

/// Adds the `rollout` of the outdated machines to `drafts`.
fn add(
    signer: &mut Signer<'_>,
    rollout: &Rollout,
    fleet: &Fleet<'_>,
    drafts: &mut Drafts,
) -> anyhow::Result<()> {
    // Name the target builds. A node may receive the rollout before the head of its version, and must not mistake its
    // present build for the target.
    let mut builds = BTreeSet::new();
    for Running { machine, arch, target, .. } in fleet.outdated.iter().copied() {
        if let Some((system, target)) = machine.system.as_ref().zip(target) {
            builds.insert(Build::new(&Head::version(&system.image, &system.version, arch), target));
        }
    }
    drafts.add(Draft {
        builds: builds.into_iter().collect(),
        ..rollouts::draft(signer, &Scope::Reboot, rollout)?
    });
    Ok(())
}

/// Returns the number of the present boot of each machine whose node cannot hand over.
fn boots_of_old_nodes(planner: &Planner<'_>, machines: &[Running<'_>]) -> anyhow::Result<Vec<u32>> {
    if machines.iter().all(|running| running.hands_over) {
        return Ok(Vec::new());
    }
    let known = planner.view.lookups.boots()?;
    let boot = |Running { machine, mac, .. }: &Running<'_>| {
        let number = known.get(&linux::mac::Mac(*mac)).copied();
        number.with_context(|| format!("{} has just begun to boot: try again", machine.label()))
    };
    machines.iter().filter(|running| !running.hands_over).map(boot).collect()
}
