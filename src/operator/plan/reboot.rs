//! The plan of `reboot`: a rollout that changes no version.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context, ensure};
use config::configuration::names::{fold, sorted};
use linux::mac::Mac;
use model::foreign;
use rollout::operator::{Participant, Situation};
use rollout::{Rollout, Scope};

use crate::machines::{Machine, Stage, names};
use crate::plan::rollouts::{NEEDS_NODE, Note, is_unfinished, refuse_busy, sign};
use crate::plan::rules::{self, GroupRules, RuleOptions};
use crate::plan::{CommitAction, Decided, Names, Outcome, Plan, Planner, Question, require_contact};
use crate::request;
use crate::view::View;

/// A new reboot.
#[derive(Debug)]
pub struct Rebooting {
    /// The rollout that reboots the machines.
    pub rollout: Rollout,
    /// The names of its machines, in the order of their turns.
    pub machines: Vec<String>,
    /// The rules of its machines.
    pub rules: Vec<GroupRules>,
    /// Whether nothing is signed.
    pub is_dry_run: bool,
    /// Whether the command waits, and finishes the reboot.
    pub is_followed: bool,
}

/// Plans `reboot`.
pub(super) fn reboot(planner: &mut Planner<'_>, request: &request::Reboot) -> Decided {
    let view = planner.view;
    let node = view.require_node(NEEDS_NODE)?;
    // Operators' computers run no image.
    let seen = view.machines.iter().filter(|machine| !machine.name.is_empty() && machine.system.is_some());
    let wanted = view.select(&request.range, seen)?;
    let chosen = Reboot::of(view, &sorted(wanted.iter().map(String::as_str)), node.mac)?;
    let mut rollout = chosen.rollout(view, request.turn.rollout(), &view.lookups.boots()?)?;
    let request::Reboot { max_down, turn, allowed, .. } = request;
    // A policy's soak time is for new versions. A person's reboot has no option for it, so the configuration decides.
    let soak = planner.author.policy().map(|_| 0);
    let typed = RuleOptions { commands: &turn.commands, soak, max_down: *max_down, allowed };
    let rules = rules::apply(planner, &mut rollout, &typed, &BTreeSet::new())?;
    planner.note_all(Names::of(chosen.left_out).any().map(Note::MarkedStayUp));
    let behind = chosen.machines.iter().copied().filter(|machine| machine.is_behind);
    planner.note_all(Names::of(behind).any().map(Note::BootOtherVersion));

    let plan = if !request.is_dry_run {
        sign(planner, &Scope::Reboot, &rollout, &request.allowed)?.asking([Question::Reboot])
    } else if planner.key().is_ok() {
        sign(planner, &Scope::Reboot, &rollout, &request.allowed)?.with_commit_action(CommitAction::Nothing)
    } else {
        // A dry run needs no key, and then checks less.
        Plan::nothing()
    };
    let machines = chosen.machines.iter().map(|machine| machine.name.clone()).collect();
    let rebooting =
        Rebooting { rollout, machines, rules, is_dry_run: request.is_dry_run, is_followed: !request.no_wait };
    Ok((plan, Outcome::Rebooting(Box::new(rebooting))))
}

/// The machines of a reboot.
#[derive(Debug)]
struct Reboot<'a> {
    /// The machines that reboot, in the order of their turns.
    machines: Vec<&'a Machine>,
    /// The machines that are marked, and do not run.
    left_out: Vec<&'a Machine>,
}

impl<'a> Reboot<'a> {
    /// Finds the machines with the `wanted` names. The machine `own` goes last, because its reboot ends the command.
    ///
    /// # Errors
    /// If one of them does not run and has no mark, is part of a rollout, or would come back without a node.
    fn of(view: &'a View<'_>, wanted: &[&str], own: Option<Mac>) -> anyhow::Result<Self> {
        require_contact(view, "")?;
        let runs = |machine: &&Machine| {
            machine.is_online && machine.stage == Stage::Running && machine.system.is_some()
        };
        let running: HashMap<&str, &Machine> =
            view.machines.iter().filter(runs).map(|machine| (machine.name.as_str(), machine)).collect();
        let marked: HashMap<&str, &Machine> = view
            .machines
            .iter()
            .filter(|machine| machine.is_excused())
            .map(|machine| (machine.name.as_str(), machine))
            .collect();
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
        reboot.machines.sort_by_key(|machine| machine.mac == own);
        let is_under_way =
            view.rollouts.iter().any(|known| known.rollout.is_reboot() && is_unfinished(known));
        ensure!(
            !is_under_way,
            "another reboot is under way: wait for it, or end it with `bootfabric rollout finish --group @reboot`"
        );
        refuse_busy(view, &reboot.machines, &Scope::Reboot)?;
        reboot.refuse_foreign(view)?;
        Ok(reboot)
    }

    /// Refuses machines that would come back without a node, and so would stay drained.
    fn refuse_foreign(&self, view: &View<'_>) -> anyhow::Result<()> {
        let leaving = names(leaving(view, &self.machines)?);
        ensure!(
            leaving.is_empty(),
            "a one-time boot, a third-party image or the local disk decides the next boot of {leaving}, so no node may report its health. \
             Leave them out, or use `bootfabric power cycle`"
        );
        Ok(())
    }

    /// Returns the rollout. `requested` has the times and the commands, and `boots` the number of each machine's boot.
    ///
    /// # Errors
    /// If the boot of a machine is not known.
    fn rollout(
        &self,
        view: &View<'_>,
        requested: Rollout,
        boots: &BTreeMap<Mac, u32>,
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
            scope: &Scope::Reboot,
            rollouts: &view.rollouts,
            participants: &candidates,
            versions: &[],
            released: None,
        };
        Ok(situation.reboot(requested, &numbers))
    }
}

/// Returns those of the `machines` that would come back from a reboot without a node.
///
/// # Errors
/// If the configuration cannot be read.
pub(super) fn leaving<'a>(view: &View<'_>, machines: &[&'a Machine]) -> anyhow::Result<Vec<&'a Machine>> {
    let chooser = view.choices()?.chooser();
    let is_foreign = |image: &str| foreign::is_image(&view.fabric.heads, image);
    let leaves = |machine: &&Machine| {
        machine.order.is_some() || chooser.image_of(Some(&machine.name)).is_some_and(is_foreign)
    };
    Ok(machines.iter().copied().filter(leaves).collect())
}
