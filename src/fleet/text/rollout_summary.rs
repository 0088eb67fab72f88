//! Rollouts in a few lines: how far each is, which machines are next, and why it waits.

use rollout::status::{RolloutMachine, RolloutStatus, RolloutVerdict};
use rollout::{Action, Kind, Rollout, Scope, State as Step};
use serde::{Deserialize, Serialize};

use super::rollout::{name, step};
use crate::advice::{Command, command_name};

/// Most machines that the summary of a rollout names.
const MAX_NEXT: usize = 5;

/// Whether a rollout continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutState {
    /// Machines take their turns.
    Running,
    /// A person has paused the rollout.
    Paused,
    /// The rollout does not continue until a person acts.
    Stuck,
    /// No machine is left to upgrade. The rollout waits for `rollout finish`.
    Done,
}

impl RolloutState {
    /// All states.
    pub const ALL: [Self; 4] = [Self::Running, Self::Paused, Self::Stuck, Self::Done];

    /// Returns the name in JSON and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Stuck => "stuck",
            Self::Done => "done",
        }
    }
}

/// A rollout in a few lines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutSummary {
    /// The group that it applies to.
    #[serde(rename = "group")]
    pub scope: Scope,
    /// The image.
    pub image: String,
    /// The version that machines leave.
    pub from: String,
    /// The version that machines change to.
    pub to: String,
    /// Whether it continues.
    pub state: RolloutState,
    /// How many machines it has.
    pub machines: usize,
    /// How many of them run the new version and are healthy.
    pub healthy: usize,
    /// How many are out of service, and need no person.
    pub down: usize,
    /// How many need a person.
    pub stuck: usize,
    /// What it does, or why it waits.
    pub why: String,
    /// The name and current step of the machines that the rollout waits for, then of the machines that are next.
    pub next: Vec<(String, String)>,
    /// What an operator can do.
    pub commands: Vec<Command>,
}

/// Summarizes the rollouts that are not over.
pub(crate) fn summaries(all: &[RolloutStatus]) -> Vec<RolloutSummary> {
    all.iter().filter(|status| !status.is_over()).map(summary).collect()
}

fn summary(status: &RolloutStatus) -> RolloutSummary {
    let Rollout { from, to, action, max_down, .. } = &status.rollout;
    let state = match status.verdict() {
        RolloutVerdict::Done => RolloutState::Done,
        RolloutVerdict::Running => RolloutState::Running,
        RolloutVerdict::NeedsAttention if status.in_conflict => RolloutState::Stuck,
        RolloutVerdict::NeedsAttention if *action == Action::Hold || status.held_by_member => {
            RolloutState::Paused
        }
        RolloutVerdict::NeedsAttention => RolloutState::Stuck,
    };
    let mut open: Vec<_> = status
        .machines
        .iter()
        .filter(|machine| status.is_pending(machine) || status.is_stuck(machine))
        .collect();
    open.sort_by_key(|machine| (!status.is_stuck(machine), !machine.is_down(), !machine.state.is_done()));
    let stuck = open.iter().filter(|machine| status.is_stuck(machine)).count();
    let down = open.iter().filter(|machine| machine.is_down() && !status.is_stuck(machine)).count();
    let first = open.first().copied();
    let why = match (state, first) {
        _ if status.in_conflict => "It waits until an operator keeps one of its two changes.".to_owned(),
        (RolloutState::Paused, _) if *action == Action::Hold => "An operator has paused it.".to_owned(),
        (RolloutState::Paused, _) => "A member has paused it, for up to an hour.".to_owned(),
        (RolloutState::Stuck, Some(first)) => {
            format!("It waits for {}: {}.", name(first), step(status, first))
        }
        (RolloutState::Running, Some(first)) if down == 0 => {
            format!("It waits for {}: {}.", name(first), step(status, first))
        }
        (RolloutState::Running, _) => format!("Out of service: {down}; the limit is {max_down}."),
        _ => match status.rollout.kind {
            Kind::Upgrade if status.rollout.is_program_trial() => {
                "Run `bootfabric upgrade` with the same options to continue.".to_owned()
            }
            Kind::Upgrade | Kind::Back => format!(
                "Run `bootfabric rollout finish`: until then, a power failure can bring version {from} back."
            ),
            Kind::Reboot { .. } | Kind::Withdrawn { .. } => "No machine is left.".to_owned(),
            Kind::Config { .. } => {
                format!("Machines boot with configuration {from} until you run `bootfabric rollout finish`.")
            }
        },
    };
    let commands = match (state, first.filter(|first| status.is_stuck(first))) {
        _ if status.in_conflict => vec![Command::new("Show both changes", "sudo bootfabric conflict ls")],
        (RolloutState::Done, _) if status.rollout.is_program_trial() && !status.rollout.is_back() => {
            vec![Command::new("Continue the upgrade", "sudo bootfabric upgrade")]
        }
        (RolloutState::Done, _) => vec![command(status, status.rollout.terms().finish, "finish")],
        (RolloutState::Paused, _) => vec![command(status, "Continue", "resume")],
        (_, Some(first)) => remedies(status, first),
        (_, None) => Vec::new(),
    };
    RolloutSummary {
        scope: status.scope.clone(),
        image: status.rollout.signed_image(),
        from: from.clone(),
        to: to.clone(),
        state,
        machines: status.machines.len(),
        healthy: status.healthy(),
        down,
        stuck,
        why,
        next: open
            .iter()
            .take(MAX_NEXT)
            .map(|machine| (name(machine).to_owned(), step(status, machine)))
            .collect(),
        commands,
    }
}

fn command(status: &RolloutStatus, purpose: &str, words: &str) -> Command {
    Command::new(purpose, format!("sudo bootfabric rollout {words} --group {}", status.scope))
}

/// Returns what an operator can do about a machine that is stuck in a rollout.
pub(crate) fn remedies(status: &RolloutStatus, machine: &RolloutMachine) -> Vec<Command> {
    let skip = format!("skip {}", command_name(&machine.name, &machine.mac));
    let has_failed = machine.unhealthy || machine.is_down() || machine.state == Step::Returned;
    let can_return = has_failed && status.rollout.can_return();
    let mut commands = Vec::new();
    if machine.unhealthy {
        commands.push(command(status, "Check its health again", "resume"));
    }
    commands.push(command(status, "Continue without it", &skip));
    if can_return {
        let purpose = format!("Return all machines to {}", status.rollout.terms().fallback);
        commands.push(command(status, &purpose, "back"));
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollout_that_is_done_is_listed_until_it_is_finished() {
        let machine = RolloutMachine { state: Step::Healthy, online: true, ..RolloutMachine::default() };
        let rollout = Rollout { from: "1".into(), to: "2".into(), ..Rollout::default() };
        let mut all = [RolloutStatus { rollout, machines: vec![machine], ..RolloutStatus::default() }];
        assert!(summaries(&all)[0].why.contains("`bootfabric rollout finish`"));
        all[0].rollout.action = Action::Finished;
        assert!(summaries(&all).is_empty());
    }
}
