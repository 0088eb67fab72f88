//! The plans that concern single machines: marks, their power, and one-time boots.

use std::collections::{BTreeMap, HashSet};
use std::slice;

use anyhow::Context;
use derive_more::Display;
use model::foreign::once;
use model::text::Printable;
use rollout::Scope;
use rollout::operator::RolloutChange;
use rollout::status::{RolloutMachine, RolloutStatus};

use crate::cold_start::ColdStart;
use crate::machines::{Machine, Stage, check_arch};
use crate::marks::{self, Kind, Skipped};
use crate::orders::{self, Rejoined};
use crate::plan::{
    CommitAction, Decided, Effect, Harm, Names, Outcome, Plan, Planner, Question, Regression, effects,
};
use crate::policy::may_skip;
use crate::publish::{Fabric, Intent};
use crate::request::{BmcPace, Cycle, NetworkBoot, Power, Switch};
use crate::view::View;
use crate::{foreign, versions};

/// Maximum number of machines that a command switches off, or gives a one-time boot, without asking for confirmation.
const FEW: usize = 3;
const NEEDS_NODE: &str = "this command needs a node on this computer: start `bootfabric up`, or use sudo";

/// A note about machines in a rollout.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display("note: the rollout of {scope} continues without {machines}")]
    Skipped { scope: Scope, machines: Names },
    #[display(
        "note: the rollout of {scope} still waits for {machines}, which has failed or is in its turn. Only an operator \
         can let it continue, with `bootfabric rollout skip`"
    )]
    Awaited { scope: Scope, machines: Names },
    #[display("note: back in the rollout of {scope}, with the last turns: {machines}")]
    Rejoined { scope: Scope, machines: Names },
    #[display("note: not back in the rollout of {scope}, because they are offline or marked: {machines}")]
    NotRejoined { scope: Scope, machines: Names },
}

impl From<Skipped> for Note {
    fn from(Skipped { scope, machines }: Skipped) -> Self {
        Self::Skipped { scope, machines: machines.into_iter().collect() }
    }
}

/// Machines that are to be switched.
#[derive(Debug)]
pub struct Switching {
    /// The names of the machines.
    pub machines: Vec<String>,
    /// What the machines' BMCs do.
    pub switch: Switch,
    /// The reason for the machines' marks.
    pub reason: String,
    /// How fast the command works.
    pub pace: BmcPace,
}

/// A one-time boot.
#[derive(Debug)]
pub struct Ordered {
    /// The version as `NAME@VERSION`, or the local disk.
    pub image: String,
    /// The names by which one-time boots know the machines.
    pub machines: Vec<String>,
    /// How their power is cut, if it is.
    pub cycle: Option<Cycle>,
}

fn borrowed(names: &[String]) -> Vec<&str> {
    names.iter().map(String::as_str).collect()
}

/// Plans `mark`. Without a `kind` it clears the marks.
pub(super) fn mark(
    planner: &Planner<'_>,
    range: &str,
    kind: Option<Kind>,
    reason: Option<String>,
) -> Decided {
    let view = planner.view;
    // A mark belongs to a name.
    let machines = view.select(range, view.machines.iter().filter(|machine| !machine.name.is_empty()))?;
    if kind == Some(Kind::Off) {
        marks::refuse_in_repair(&view.fabric.heads, &borrowed(&machines))?;
    }
    let plan = sign_marks(planner, &machines, kind, reason.as_deref().unwrap_or_default(), Intent::Decide)?;
    Ok((plan, Outcome::Marked { machines, kind, reason }))
}

/// Plans the marks of `machines` that have been switched.
pub(super) fn record_power(planner: &Planner<'_>, machines: &[String], kind: Kind, reason: &str) -> Decided {
    Ok((sign_marks(planner, machines, Some(kind), reason, Intent::Record)?, Outcome::Plain))
}

/// Signs the marks, and lets rollouts continue without the machines.
fn sign_marks(
    planner: &Planner<'_>,
    machines: &[String],
    kind: Option<Kind>,
    reason: &str,
    intent: Intent,
) -> anyhow::Result<Plan> {
    let view = planner.view;
    let names = borrowed(machines);
    let mut signer = planner.signer()?;
    marks::change(&mut signer, &names, kind, reason, intent)?;
    let mut notes = Vec::new();
    // Without a node no machine has a name, so no rollout changes: those in the store may be outdated.
    for known in &view.rollouts {
        let awaited =
            if planner.author.policy().is_some() { awaited(known, &names, kind) } else { Vec::new() };
        let mut others = names.clone();
        others.retain(|name| !awaited.iter().any(|other| other.eq_ignore_ascii_case(name)));
        let skipped =
            marks::skip_in_rollouts(&mut signer, slice::from_ref(known), &others, kind, RolloutChange::Skip)?;
        notes.extend(skipped.into_iter().map(Note::from));
        let machines = Names::from_iter(awaited).any();
        notes.extend(machines.map(|machines| Note::Awaited { scope: known.scope.clone(), machines }));
    }
    Ok(Plan::on_purpose(view, signer.publication).unless_empty().ending_with(notes))
}

/// Returns the `marked` machines that the rollout `known` must still wait for if a proposer marks them.
/// If an operator marks them, the rollout skips them.
fn awaited<'a>(known: &'a RolloutStatus, marked: &[&str], kind: Option<Kind>) -> Vec<&'a str> {
    let is_awaited = |machine: &&RolloutMachine| {
        marks::is_excused(known, machine, kind)
            && !may_skip(known, machine)
            && marked.iter().any(|name| name.eq_ignore_ascii_case(&machine.name))
    };
    known.machines.iter().filter(is_awaited).map(|machine| machine.name.as_str()).collect()
}

/// Plans `power on`, `power off` or `power cycle`.
pub(super) fn power(planner: &Planner<'_>, request: &Power) -> Decided {
    let view = planner.view;
    let machines = view.select(&request.range, std::iter::empty())?;
    let mut plan = Plan::nothing().with_commit_action(CommitAction::Switching(machines.clone()));
    if let Switch::Cycle(_) = request.switch {
        plan.effects = power_cycle(view, &machines, &request.allowed)?;
    }
    if !matches!(request.switch, Switch::On(_)) && machines.len() > FEW {
        plan.questions.push(Question::CutPower(machines.iter().collect()));
    }
    let mut reason = request.reason.clone();
    if let Some(proposer) = planner.author.proposer() {
        // Switching has no entry in the log, so the mark names the proposer.
        let with_proposer = format!("for {proposer}: {reason}");
        reason = Printable::line(with_proposer.trim_end_matches([':', ' '])).within(marks::MAX_REASON);
    }
    let switching = Switching { machines, switch: request.switch, reason, pace: request.pace };
    Ok((plan, Outcome::Switching(switching)))
}

/// Returns what cutting the power of the `wanted` machines would do to those that run.
///
/// Only a missing or broken version is a harm. If the nodes do not answer a machine, another server may be meant to.
///
/// # Errors
/// If a machine would reboot into nothing, and that is not `allowed`.
fn power_cycle(view: &View<'_>, wanted: &[String], allowed: &[Harm]) -> anyhow::Result<Vec<Effect>> {
    let Ok(choices) = view.choices() else { return Ok(Vec::new()) };
    let wanted: HashSet<&String> = wanted.iter().collect();
    let prospects = ColdStart::of(choices).prospects(&view.machines, view);
    let mut stopped = BTreeMap::<_, Vec<String>>::new();
    for (machine, prospect) in view.machines.iter().zip(prospects) {
        let is_at_stake = machine.is_online && machine.is_in_service() && machine.order.is_none();
        if is_at_stake && wanted.contains(&machine.name) {
            for obstacle in prospect.obstacles.into_iter().filter(|obstacle| obstacle.concerns_reboot(true)) {
                stopped.entry(obstacle).or_default().push(machine.label());
            }
        }
    }
    let mut found = Vec::new();
    for (obstacle, machines) in stopped {
        let harm = obstacle.is_about_version().then_some(Harm::Unbootable);
        found.push(Effect { change: Regression::Reboot(obstacle), machines, harm });
    }
    effects::refuse(&found, allowed)?;
    Ok(found)
}

/// Returns the names by which one-time boots know the machines in `range`.
fn select_for_order(view: &View<'_>, range: &str) -> anyhow::Result<Vec<String>> {
    view.require_node(NEEDS_NODE)?;
    let listed: HashSet<&str> = view.configuration()?.names().collect();
    let mut seen = view.machines.clone();
    // Operators' computers do not boot from the network.
    seen.retain(|machine| {
        machine.system.is_some() || !matches!(machine.stage, Stage::Running | Stage::Operator)
    });
    for machine in seen.iter_mut().filter(|machine| !listed.contains(machine.name.as_str())) {
        machine.name = once::machine(None, machine.mac);
    }
    view.select(range, seen.iter())
}

/// Plans `boot once`.
pub(super) fn boot_once(planner: &Planner<'_>, image: &str, range: &str, cycle: Option<Cycle>) -> Decided {
    let view = planner.view;
    let mut signer = planner.signer()?;
    let image = resolve(view.fabric, image, cycle)?;
    let machines = select_for_order(view, range)?;
    let names = borrowed(&machines);
    check_machines(view, &image, &names)?;
    if cycle.is_some() {
        orders::check_bmcs(view.configuration()?, &names)?;
    }
    view.require_node(NEEDS_NODE)?;
    orders::sign(&mut signer, &image, &names)?;
    let question = (machines.len() > FEW).then(|| Question::BootOnce {
        machines: machines.iter().collect(),
        image: image.clone(),
        cuts_power: cycle.is_some(),
    });
    let plan = Plan::on_purpose(view, signer.publication).asking(question);
    Ok((plan, Outcome::Ordered(Ordered { image, machines, cycle })))
}

/// Returns `image` as `NAME@VERSION`, or the local disk.
fn resolve(fabric: &Fabric, image: &str, cycle: Option<Cycle>) -> anyhow::Result<String> {
    let Some(id) = orders::release_of(&fabric.heads, image)? else { return Ok(image.to_owned()) };
    let version = versions::list_with(fabric, None)?.into_iter().find(|version| version.id == id);
    let version = version.with_context(|| format!("the released version of `{image}` was removed"))?;
    if let Some((cycle, release)) = cycle.zip(version.release.as_ref()) {
        orders::check_firmware(fabric, image, release, cycle.boot == NetworkBoot::Bios)?;
    }
    Ok(version.label())
}

/// Refuses machines that would not boot `image`.
fn check_machines(view: &View<'_>, image: &str, names: &[&str]) -> anyhow::Result<()> {
    let configuration = view.configuration()?;
    foreign::check_machines(view.fabric, configuration, image, names.iter().copied())?;
    let wanted: HashSet<&str> = names.iter().copied().collect();
    let is_selected = |machine: &&Machine| {
        wanted.contains(machine.name.as_str()) || wanted.contains(once::machine(None, machine.mac).as_str())
    };
    let mut selected: Vec<&Machine> = view.machines.iter().filter(is_selected).collect();
    // Marked machines count only if the operator means exactly those.
    if !selected.iter().all(|machine| machine.is_excused()) {
        selected.retain(|machine| !machine.is_excused());
    }
    check_arch(&view.fabric.heads, image, selected)?;
    orders::check_identified(configuration, names)
}

/// Plans `boot cancel`.
pub(super) fn cancel(planner: &Planner<'_>, range: &str) -> Decided {
    let mut signer = planner.signer()?;
    let machines = select_for_order(planner.view, range)?;
    orders::cancel(&mut signer, &borrowed(&machines))?;
    Ok((Plan::on_purpose(planner.view, signer.publication).unless_empty(), Outcome::Cancelled(machines)))
}

/// Lets rollouts continue without `machines` that have got a one-time boot.
pub(super) fn leave_rollouts(planner: &Planner<'_>, machines: &[String]) -> Decided {
    let view = planner.view;
    let mut signer = planner.signer()?;
    let skipped = orders::leave_rollouts(&mut signer, &view.rollouts, &borrowed(machines))?;
    let plan = Plan::on_purpose(view, signer.publication).unless_empty();
    Ok((plan.ending_with(skipped.into_iter().map(Note::from)), Outcome::Plain))
}

/// Returns `machines` to the rollouts that have left them out because of a one-time boot.
pub(super) fn rejoin_rollouts(planner: &Planner<'_>, machines: &[String]) -> Decided {
    let view = planner.view;
    if view.rollouts.iter().all(|known| known.rollout.ordered.is_empty()) {
        return Ok((Plan::nothing(), Outcome::Plain));
    }
    let mut signer = planner.signer()?;
    let rejoined =
        orders::rejoin_rollouts(&mut signer, view.choices()?, &view.machines, &borrowed(machines))?;
    let mut notes = Vec::new();
    for Rejoined { scope, returned, absent } in rejoined {
        if let Some(machines) = Names::from_iter(returned).any() {
            notes.push(Note::Rejoined { scope: scope.clone(), machines });
        }
        if let Some(machines) = Names::from_iter(absent).any() {
            notes.push(Note::NotRejoined { scope, machines });
        }
    }
    Ok((Plan::on_purpose(view, signer.publication).unless_empty().ending_with(notes), Outcome::Plain))
}
