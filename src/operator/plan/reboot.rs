//! The plan of `reboot`: a rollout that changes no version. Also the check of a reboot by cutting the power.

use anyhow::{Context, ensure};
use compact::{SortedMap, SortedSet};
use config::configuration::names::fold;
use fabric::trust::Operator;
use linux::mac::Mac;
use model::foreign;
use rollout::operator::{Amount, Participant, Situation};
use rollout::{REBOOT, Rollout};

use super::rollouts::{is_unfinished, refuse_busy, sign};
use super::{Change, Effect, Harm, Plan, effects, require_contact};
use crate::cold_start::{ColdStart, Obstacle};
use crate::machines::{Machine, Stage, names};
use crate::view::View;

/// The machines of a reboot.
#[derive(Debug)]
pub struct Reboot<'a> {
    /// Those that reboot, in the order of their turns.
    pub machines: Vec<&'a Machine>,
    /// Those that are marked, and do not run.
    pub left_out: Vec<&'a Machine>,
}

impl<'a> Reboot<'a> {
    /// Finds the machines with the `wanted` names. The machine `own` goes last, because its reboot ends the command.
    ///
    /// # Errors
    /// If one of them does not run and has no mark, is part of a rollout, or would come back without a node.
    pub fn of(view: &'a View<'_>, wanted: &[&str], own: Option<Mac>) -> anyhow::Result<Self> {
        require_contact(view, "")?;
        let runs = |it: &&Machine| it.is_online && it.stage == Stage::Running && it.system.is_some();
        let running: SortedMap<&str, &Machine> =
            view.machines.iter().filter(runs).map(|it| (it.name.as_str(), it)).collect();
        let marked: SortedMap<&str, &Machine> =
            view.machines.iter().filter(|it| it.is_excused()).map(|it| (it.name.as_str(), it)).collect();
        let mut reboot = Self { machines: Vec::new(), left_out: Vec::new() };
        let mut absent = Vec::new();
        for name in wanted {
            match (running.get(name), marked.get(name)) {
                (Some(machine), _) => reboot.machines.push(machine),
                (None, Some(machine)) => reboot.left_out.push(machine),
                (None, None) => absent.push(*name),
            }
        }
        // With only marked machines, the command would have no effect.
        if reboot.machines.is_empty() {
            absent = wanted.to_vec();
        }
        ensure!(
            absent.is_empty(),
            "these machines do not run a node: {}. Leave them out, or use `bootfabric power cycle`",
            fold(absent)
        );
        compact::sort_by_key(&mut reboot.machines, |machine| machine.mac == own);
        let is_under_way =
            view.rollouts.iter().any(|known| known.rollout.is_reboot() && is_unfinished(known));
        ensure!(
            !is_under_way,
            "another reboot is under way: wait for it, or end it with `bootfabric rollout finish --group {REBOOT}`"
        );
        refuse_busy(view, &reboot.machines, REBOOT)?;
        reboot.refuse_foreign(view)?;
        Ok(reboot)
    }

    /// Refuses machines that would come back without a node, and so would stay drained.
    fn refuse_foreign(&self, view: &View<'_>) -> anyhow::Result<()> {
        let leaving = names(leaving(view, &self.machines)?);
        ensure!(
            leaving.is_empty(),
            "an order, a foreign image or the local disk decides the next boot of {leaving}, so no node may report its health. \
             Leave them out, or use `bootfabric power cycle`"
        );
        Ok(())
    }

    /// Returns the rollout. `requested` has the times and the commands, and `boots` the number of each machine's boot.
    ///
    /// # Errors
    /// If the boot of a machine is not known.
    pub fn rollout(
        &self,
        view: &View<'_>,
        requested: Rollout,
        boots: &SortedMap<Mac, u32>,
        max_down: Amount,
    ) -> anyhow::Result<Rollout> {
        let mut numbers = Vec::new();
        let mut candidates = Vec::new();
        for machine in &self.machines {
            let boot = machine.mac.and_then(|mac| boots.get_key_value(&mac));
            let (mac, number) = boot.with_context(|| {
                format!("{} has just begun to boot: try again, or leave it out", machine.name)
            })?;
            numbers.push(*number);
            candidates.push(Participant { mac: mac.0, version: String::new(), is_online: true });
        }
        let situation = Situation {
            group: REBOOT,
            rollouts: &view.rollouts,
            participants: &candidates,
            versions: &[],
            released: None,
        };
        Ok(situation.reboot(requested, &numbers, max_down))
    }
}

/// Returns those of the `machines` that would come back from a reboot without a node.
///
/// # Errors
/// If the configuration cannot be read.
pub fn leaving<'a>(view: &View<'_>, machines: &[&'a Machine]) -> anyhow::Result<Vec<&'a Machine>> {
    let chooser = view.choices()?.chooser();
    let is_foreign = |image: &str| foreign::is_image(&view.fabric.heads, image);
    let leaves =
        |it: &&Machine| it.order.is_some() || chooser.image_of(Some(&it.name)).is_some_and(is_foreign);
    Ok(machines.iter().copied().filter(leaves).collect())
}

/// Signs a reboot.
///
/// # Errors
/// If a machine would reboot into nothing, and that is not `allowed`.
pub fn start(
    view: &View<'_>,
    operator: &Operator,
    rollout: &Rollout,
    allowed: &[Harm],
) -> anyhow::Result<Plan> {
    sign(view, operator, REBOOT, rollout, allowed)
}

/// Returns what cutting the power of the `wanted` machines would do to those that run.
///
/// Only a missing or broken version is a harm. If the nodes do not answer a machine, another server may be meant to.
///
/// # Errors
/// If a machine would reboot into nothing, and that is not `allowed`.
pub fn power_cycle(view: &View<'_>, wanted: &[String], allowed: &[Harm]) -> anyhow::Result<Vec<Effect>> {
    let Ok(choices) = view.choices() else { return Ok(Vec::new()) };
    let wanted: SortedSet<&String> = wanted.iter().collect();
    let prospects = ColdStart::of(choices).prospects(&view.machines, &view.lookups.defects);
    let mut stopped = SortedMap::<_, Vec<String>>::new();
    for (machine, prospect) in view.machines.iter().zip(prospects) {
        let is_at_stake = machine.is_online && machine.is_in_service() && machine.order.is_none();
        if is_at_stake && wanted.contains(&machine.name) {
            for obstacle in prospect.obstacles.into_iter().filter(Obstacle::stops_reboot) {
                stopped.entry(obstacle).or_default().push(machine.label());
            }
        }
    }
    let mut found = Vec::new();
    for (obstacle, machines) in stopped {
        let harm = obstacle.is_about_version().then_some(Harm::Unbootable);
        found.push(Effect { change: Change::Reboot(obstacle), machines, harm });
    }
    effects::refuse(&found, allowed)?;
    Ok(found)
}
