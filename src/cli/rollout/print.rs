//! What the commands of `bootfabric rollout` print.

use std::fmt::Write as _;

use super::super::output::{print_json, print_line};
use super::super::target::TargetArgs;
use crate::human::human_seconds;
use crate::node::rollout::{RolloutMachine, RolloutStatus};
use crate::node::status::MachineStatus;
use crate::rollout::{Action, Rollout, State};

/// Exit statuses of `rollout status`.
pub(super) const FINISHED: i32 = 0;
pub(super) const RUNNING: i32 = 1;
const NEEDS_ATTENTION: i32 = 2;
/// Maximum number of waiting machines to list.
const MAX_WAITING: usize = 3;
/// Maximum time that a machine needs to boot, in seconds.
const MAX_BOOT_SECONDS: u64 = 600;
/// Width of the progress bar.
const BAR: usize = 20;

fn name(machine: &RolloutMachine) -> &str {
    if machine.name.is_empty() { &machine.mac } else { &machine.name }
}

/// Whether the rollout still waits for a machine.
fn is_pending(machine: &RolloutMachine) -> bool {
    !machine.skipped && !machine.state.is_done() && machine.state != State::Unable
}

/// Whether a machine is stuck and needs an operator.
fn is_stuck(rollout: &Rollout, machine: &RolloutMachine) -> bool {
    // It may drain first, and then prove that it is healthy.
    let longest = 2 * u64::from(rollout.patience) + MAX_BOOT_SECONDS;
    is_pending(machine)
        && match machine.state {
            State::Returned => true,
            state if state.is_down() => machine.seconds > longest,
            _ => !machine.online,
        }
}

/// Whether a machine cannot run the new version, and no operator has skipped it.
fn is_unable(machine: &RolloutMachine) -> bool {
    !machine.skipped && machine.state == State::Unable
}

/// Returns the exit status.
pub(super) fn outcome(rollouts: &[RolloutStatus]) -> i32 {
    let open = rollouts.iter().filter(|known| known.rollout.action != Action::Finished);
    let is_blocked = |known: &RolloutStatus| {
        let stuck = known.machines.iter().filter(|machine| is_stuck(&known.rollout, machine)).count();
        stuck >= known.rollout.max_down as usize
            || known.rollout.action == Action::Hold
            || known.held_by_member
    };
    let mut machines = open.clone().flat_map(|known| &known.machines);
    match machines.clone().any(is_pending) {
        false if machines.any(is_unable) => NEEDS_ATTENTION,
        false => FINISHED,
        true if open.clone().any(is_blocked) => NEEDS_ATTENTION,
        true => RUNNING,
    }
}

/// Describes all rollouts.
pub(super) fn status(rollouts: &[RolloutStatus]) -> String {
    let mut text = String::new();
    for RolloutStatus { group, rollout, machines, held_by_member } in rollouts {
        let Rollout { image, from, to, max_down, .. } = rollout;
        let done = machines.iter().filter(|machine| machine.state.is_done()).count();
        let down = machines.iter().filter(|machine| machine.state.is_down()).count();
        let filled = (BAR * done).checked_div(machines.len()).unwrap_or(BAR);
        let bar = "█".repeat(filled) + &"░".repeat(BAR - filled);
        let note = match rollout.action {
            Action::Go if *held_by_member => "ON HOLD for up to an hour: a member has paused it".to_owned(),
            Action::Go => format!("{down} of {max_down} down"),
            Action::Hold => "ON HOLD: `bootfabric rollout resume` continues".to_owned(),
            Action::Finished => "finished".to_owned(),
        };
        let _ = writeln!(
            text,
            "{group}  {image} {from} → {to}  {bar} {done} of {} healthy  {note}",
            machines.len()
        );
        if rollout.action == Action::Finished {
            continue;
        }
        if !machines.iter().any(|machine| is_pending(machine) || is_unable(machine)) {
            let _ = writeln!(text, "  `bootfabric rollout finish` retires {image} {from}");
        }
        let mut waiting = 0;
        for machine in machines.iter().filter(|machine| !machine.state.is_done()) {
            if matches!(machine.state, State::Waiting | State::Staged)
                && !is_stuck(rollout, machine)
                && !machine.skipped
            {
                waiting += 1;
                if waiting > MAX_WAITING {
                    continue;
                }
            }
            let _ = writeln!(text, "  {}", line(machine));
        }
        if let Some(more) = waiting.checked_sub(MAX_WAITING + 1) {
            let _ = writeln!(text, "  {} more are waiting", more + 1);
        }
        for machine in machines.iter().filter(|machine| is_stuck(rollout, machine) || is_unable(machine)) {
            let _ = writeln!(text, "  `bootfabric rollout skip {0}` continues without {0}", name(machine));
        }
    }
    text
}

fn line(machine: &RolloutMachine) -> String {
    let busy = if machine.round > 0 { format!(" (was busy {} times)", machine.round) } else { String::new() };
    let separator = if machine.state == State::Staged { " " } else { ": " };
    let why = if machine.why.is_empty() { String::new() } else { format!("{separator}{}", machine.why) };
    let state = match machine {
        RolloutMachine { skipped: true, .. } => "skipped".to_owned(),
        RolloutMachine { online: false, state, .. } if !state.is_down() => "does not answer".to_owned(),
        RolloutMachine { state: State::Waiting | State::Staged, .. } => machine.state.to_string(),
        _ => format!("{}, for {}", machine.state, human_seconds(machine.seconds)),
    };
    format!("{:<20} {state}{busy}{why}", name(machine))
}

/// Prints all machines, those with the latest step first.
pub(super) fn log(target: &TargetArgs, rollouts: &[RolloutStatus]) -> anyhow::Result<()> {
    if target.common.json {
        return print_json(&rollouts);
    }
    for known in rollouts {
        print_line(&format!(
            "{}  {} {} → {}",
            known.group, known.rollout.image, known.rollout.from, known.rollout.to
        ))?;
        let mut machines: Vec<&RolloutMachine> = known.machines.iter().collect();
        machines.sort_by_key(|machine| machine.seconds);
        for machine in machines {
            print_line(&format!("  {:>8} ago  {}", human_seconds(machine.seconds), line(machine)))?;
        }
    }
    Ok(())
}

/// Prints the plan of a rollout; with `order`, also lists its machines.
pub(super) fn plan(
    group: &str,
    rollout: &Rollout,
    machines: &[&MachineStatus],
    order: bool,
) -> anyhow::Result<()> {
    let Rollout { image, from, to, canary, max_down, wave, .. } = rollout;
    let first = machines.iter().take(*canary as usize).map(|machine| machine.name.as_str());
    print_line(&format!("{group}: {image} {from} → {to} on {} machines", machines.len()))?;
    print_line(&format!(
        "  first {}, then waves of {wave}; at most {max_down} are down at once",
        first.collect::<Vec<_>>().join(", ")
    ))?;
    print_line(&format!(
        "  if the version fails to boot, the rollout stops after {}; the rest follow once it works",
        match (*canary).min(*max_down) {
            1 => "one machine".to_owned(),
            several => format!("{several} machines"),
        }
    ))?;
    if order {
        for (number, machine) in machines.iter().enumerate() {
            print_line(&format!("  {:>5}  {}", number + 1, machine.name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rollout::example;

    fn machine(name: &str, state: State) -> RolloutMachine {
        RolloutMachine {
            mac: "02:00:00:00:00:00".into(),
            name: name.into(),
            state,
            round: 0,
            online: true,
            skipped: false,
            why: String::new(),
            seconds: 90,
        }
    }

    #[test]
    fn a_failed_machine_is_listed_with_a_remedy() {
        let mut failed = machine("n1", State::Returned);
        failed.why = "not healthy after 600 s".into();
        let machines = vec![failed, machine("n2", State::Starting), machine("n3", State::Staged)];
        let mut known =
            RolloutStatus { group: "compute".into(), rollout: example(3), machines, held_by_member: false };
        let text = status(std::slice::from_ref(&known));
        assert!(text.starts_with("compute  debian 6 → 7  ░"), "{text}");
        for part in [
            "n1                   FAILED, running the old version, for 90 s: not healthy after 600 s",
            "0 of 3 healthy  1 of 2 down",
            "`bootfabric rollout skip n1` continues without n1",
        ] {
            assert!(text.contains(part), "{text}");
        }
        assert_eq!(outcome(std::slice::from_ref(&known)), RUNNING, "one more machine may go down");
        known.rollout.max_down = 1;
        assert_eq!(outcome(std::slice::from_ref(&known)), NEEDS_ATTENTION);
        known.machines.iter_mut().for_each(|machine| machine.state = State::Healthy);
        assert_eq!(outcome(std::slice::from_ref(&known)), FINISHED);
        assert!(
            status(std::slice::from_ref(&known)).contains("`bootfabric rollout finish` retires debian 6")
        );
        known.machines[0].state = State::Unable;
        assert_eq!(outcome(std::slice::from_ref(&known)), NEEDS_ATTENTION);
        assert!(!status(&[known]).contains("rollout finish"));
    }
}
