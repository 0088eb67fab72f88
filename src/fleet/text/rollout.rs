//! What `rollout status` prints.

use std::fmt::Write as _;

use linux::mac::Mac;
use model::text::Table;
use model::units::human_seconds;
use rollout::operator::release_for_all;
use rollout::status::{RolloutMachine, RolloutStatus, RolloutVerdict};
use rollout::{Action, HealthCriterion, Kind, RestartBy, Rollout, State};

/// Maximum number of waiting machines to list.
const MAX_WAITING: usize = 3;
/// Width of the progress bar.
const BAR: usize = 20;

/// Returns the name of a machine, else its MAC address.
#[must_use]
pub fn name(machine: &RolloutMachine) -> &str {
    if machine.name.is_empty() { &machine.mac } else { &machine.name }
}

/// Describes all rollouts.
#[must_use]
pub fn status(rollouts: &[RolloutStatus]) -> String {
    let mut text = String::new();
    for known in rollouts {
        let _ = writeln!(text, "{}", headline(known));
        for line in machine_lines(known).into_iter().chain(remedies(known)) {
            let _ = writeln!(text, "  {line}");
        }
    }
    text
}

/// Returns a text that callers compare to detect a change in `rollouts`.
///
/// The text omits elapsed times, but includes the advice and the verdicts that depend on them.
#[must_use]
pub fn without_times(rollouts: &[RolloutStatus]) -> String {
    let mut text = String::new();
    for known in rollouts {
        let mut timeless = known.clone();
        for machine in &mut timeless.machines {
            machine.seconds = 0;
        }
        let _ = write!(text, "{}{:?}{:?}", status(&[timeless]), remedies(known), known.verdict());
    }
    text
}

fn headline(known: &RolloutStatus) -> String {
    let RolloutStatus { scope, rollout, machines, .. } = known;
    let Rollout { image, from, to, max_down, .. } = rollout;
    if rollout.is_withdrawn() {
        return format!("{scope}  {image} {from} → {to}  withdrawn");
    }
    if let Some(waves) = rollout.as_waves().filter(|waves| waves.is_withdrawn() && !known.in_conflict) {
        return format!(
            "{scope}  configuration {} → {}  withdrawn",
            waves.generations.base, waves.generations.candidate
        );
    }
    let healthy = known.healthy();
    let down = machines.iter().filter(|machine| machine.is_down()).count();
    let is_finished = rollout.action == Action::Finished;
    let counted = machines.iter().filter(|machine| !(is_finished && is_taken_over(machine))).count();
    let filled = (BAR * healthy).checked_div(counted).unwrap_or(BAR);
    let bar = "█".repeat(filled) + &"░".repeat(BAR - filled);
    let note = match rollout.action {
        _ if known.in_conflict => "IN CONFLICT: `bootfabric conflict ls` shows its two changes".to_owned(),
        Action::Go if known.held_by_member => "ON HOLD for up to an hour: a member has paused it".to_owned(),
        Action::Go if has_alarm(known) => "STOPPED: a machine is unhealthy".to_owned(),
        Action::Go => format!("{down} down (at most {max_down})"),
        Action::Hold => "ON HOLD: `bootfabric rollout resume` continues".to_owned(),
        Action::Finished => rollout.terms().over.to_owned(),
    };
    let back = if rollout.is_back() { " (back)" } else { "" };
    let change = if rollout.is_program_handover() {
        format!("  new program{back}")
    } else if rollout.is_reboot() {
        String::new()
    } else {
        format!("  {} → {to}{back}", rollout.title(from))
    };
    // Machines forget a finished reboot and ended waves at their next rollout, or in a power failure.
    let is_past = is_finished && rollout.keeps_version() || counted == 0 && !machines.is_empty();
    if is_past {
        return format!("{scope}{change}  {note}");
    }
    format!("{scope}{change}  {bar} {healthy} of {counted} healthy  {note}")
}

/// Whether a later rollout, such as a reboot, has taken the machine over. Its steps in this rollout are then unknown.
fn is_taken_over(machine: &RolloutMachine) -> bool {
    machine.skipped && machine.state == State::Unable
}

/// Whether a machine that is not skipped is unhealthy, which stops the rollout.
fn has_alarm(known: &RolloutStatus) -> bool {
    known.machines.iter().any(|machine| machine.unhealthy && !machine.skipped)
}

/// Describes the machines that are not done. Lists only the first few of the machines that merely wait.
fn machine_lines(known: &RolloutStatus) -> Vec<String> {
    let is_shown = |machine: &&RolloutMachine| match known.rollout.action {
        Action::Finished => known.is_pending(machine),
        Action::Go | Action::Hold => known.is_pending(machine) || !machine.state.is_done(),
    };
    let mut table = Table::default();
    let mut waiting = 0_usize;
    // Machines that deferred their turn as busy have their own limit, so that other waiting ones do not hide their reasons.
    let mut busy = 0_usize;
    for machine in known.machines.iter().filter(is_shown) {
        let waits = matches!(machine.state, State::Waiting | State::Staged)
            && !machine.skipped
            && !known.is_stuck(machine);
        let count = if machine.busy_reason.is_empty() { &mut waiting } else { &mut busy };
        *count += usize::from(waits);
        if !waits || *count <= MAX_WAITING {
            table.row(&[&name(machine), &describe(known, machine)]);
        }
    }
    let mut lines = table.lines();
    let hidden = waiting.saturating_sub(MAX_WAITING) + busy.saturating_sub(MAX_WAITING);
    if hidden > 0 {
        lines.push(format!("{hidden} more are waiting"));
    }
    lines
}

/// Says what the operator can do.
fn remedies(known: &RolloutStatus) -> Vec<String> {
    let is_stuck = |machine: &&RolloutMachine| {
        known.is_stuck(machine) || (machine.earlier && !machine.online && !machine.skipped)
    };
    let skip = |machine| format!("`bootfabric rollout skip {0}` continues without {0}", name(machine));
    let mut lines: Vec<String> = known.machines.iter().filter(is_stuck).map(skip).collect();
    if known.machines.iter().any(RolloutMachine::cannot_resume) {
        let start = known.rollout.terms().start_command;
        lines.push(format!(
            "if the resume command is wrong, `bootfabric {start}` with the right one frees them"
        ));
    }
    match known.rollout.kind {
        _ if known.rollout.is_program_trial() || known.rollout.is_program_handover() => {
            lines.extend(remedy_in_upgrade(known).map(str::to_owned));
        }
        Kind::Upgrade | Kind::Back => lines.extend(remedies_for_image(known)),
        Kind::Reboot { .. } => lines.extend(remedies_in_reboot(known)),
        Kind::Config { .. } => lines.extend(remedies_in_waves(known)),
        Kind::Withdrawn { .. } => {}
    }
    lines
}

/// Says what else the operator can do about a rollout that is a step of `bootfabric upgrade`.
fn remedy_in_upgrade(known: &RolloutStatus) -> Option<&'static str> {
    match (known.verdict(), known.rollout.is_back()) {
        (RolloutVerdict::NeedsAttention, false) => Some(
            "the same `bootfabric upgrade` tries again, and `bootfabric rollout back --wait` returns to the earlier program",
        ),
        (RolloutVerdict::NeedsAttention, true) => {
            Some("another `bootfabric rollout back` lets failed machines try again")
        }
        (RolloutVerdict::Done, false) if known.rollout.is_program_trial() => {
            Some("`bootfabric upgrade` with the same options continues")
        }
        (RolloutVerdict::Done, true) if known.rollout.is_program_trial() => {
            Some("`bootfabric rollout finish` ends the upgrade")
        }
        (RolloutVerdict::Done | RolloutVerdict::Running, _) => None,
    }
}

/// Says what else the operator can do about a reboot.
fn remedies_in_reboot(known: &RolloutStatus) -> Vec<String> {
    let mut lines = Vec::new();
    if has_alarm(known) {
        lines.push("`bootfabric rollout resume` checks the unhealthy machines again".to_owned());
    }
    if known.verdict() == RolloutVerdict::NeedsAttention {
        lines.push(format!("`bootfabric rollout finish --group {}` ends the reboot", known.scope));
    }
    lines
}

/// Says what else the operator can do about the rollout of an image.
fn remedies_for_image(known: &RolloutStatus) -> Vec<String> {
    let Rollout { image, from, action, .. } = &known.rollout;
    let mut lines = Vec::new();
    let has_failed = |machine: &RolloutMachine| {
        known.is_stuck(machine)
            && (machine.state == State::Returned || machine.unhealthy || machine.is_down())
    };
    if !known.rollout.can_return() && known.machines.iter().any(has_failed) {
        let command = release_for_all(&format!("{image}@VERSION"));
        lines.push(format!("`{command}` gives all machines another version at their next boot"));
    }
    if *action == Action::Finished {
        let behind = known
            .machines
            .iter()
            .filter(|machine| !machine.state.is_done() && !is_taken_over(machine))
            .count();
        if behind > 0 {
            lines.push(format!("{behind} did not complete it: `bootfabric rollout log` names them"));
        }
        return lines;
    }
    if known.machines.iter().any(|machine| machine.state == State::Returned && !machine.skipped) {
        let again = if known.rollout.kind == Kind::Back { "back" } else { "start" };
        lines.push(format!("another `bootfabric rollout {again}` lets failed machines try again"));
    }
    if has_alarm(known) {
        lines.push("`bootfabric rollout resume` checks the unhealthy machines again".to_owned());
    }
    if known.rollout.can_return() && known.machines.iter().any(has_failed) {
        lines.push(format!("`bootfabric rollout back` returns all machines to {image} {from}"));
    }
    if known.verdict() == RolloutVerdict::Done && known.healthy() > 0 {
        lines.push(format!("`bootfabric rollout finish` retires {image} {from}"));
    }
    lines
}

/// Says what else the operator can do about the waves of a configuration.
fn remedies_in_waves(known: &RolloutStatus) -> Vec<String> {
    let Rollout { from, to, action, .. } = &known.rollout;
    let mut lines = Vec::new();
    if *action == Action::Finished {
        return lines;
    }
    if has_alarm(known) {
        lines.push("`bootfabric rollout resume` checks the unhealthy machines again".to_owned());
    }
    match known.verdict() {
        RolloutVerdict::NeedsAttention if known.rollout.is_back() => {
            lines.push(format!("`bootfabric config undo` returns all machines to configuration {to} at once"));
        }
        RolloutVerdict::NeedsAttention => lines.extend([
            "`bootfabric config set` with corrected files and the same options replaces these waves".to_owned(),
            format!(
                "`bootfabric rollout back` returns to configuration {from} in waves, and `bootfabric config undo` at once"
            ),
        ]),
        RolloutVerdict::Done if !known.rollout.is_back() => lines.push(format!(
            "`bootfabric rollout finish` makes configuration {to} active; until then, machines boot with {from}"
        )),
        RolloutVerdict::Done | RolloutVerdict::Running => {}
    }
    lines
}

/// Says what one machine does in a rollout.
#[must_use]
pub fn describe(known: &RolloutStatus, machine: &RolloutMachine) -> String {
    let Rollout { from, to, .. } = &known.rollout;
    let time = human_seconds(machine.seconds);
    // A machine does not answer during a normal reboot either, so the advice waits for the rollout's timeout.
    let advice = if machine.seconds > known.rollout.patience.into() { "; reset it if it hangs" } else { "" };
    let state = match machine {
        RolloutMachine { skipped: true, .. } if machine.is_down() => format!("skipped, and down for {time}"),
        RolloutMachine { skipped: true, .. } => "skipped".to_owned(),
        RolloutMachine { excused: true, .. } => "not counted: it is marked".to_owned(),
        _ if machine.cannot_resume() => format!("FAILED, still drained, for {time}"),
        RolloutMachine { earlier: true, online: true, .. } => "still down from an earlier rollout".to_owned(),
        RolloutMachine { earlier: true, .. } => {
            format!("down from an earlier rollout and silent for {time}{advice}")
        }
        RolloutMachine { online: false, .. } if !machine.is_down() => "does not answer".to_owned(),
        RolloutMachine { online: false, .. } => {
            format!("{}, silent for {time}{advice}", known.activity(machine))
        }
        RolloutMachine { state: State::Restarting, .. } if known.rollout.restart == RestartBy::External => {
            format!("drained, waiting for its reboot for {time}")
        }
        RolloutMachine { state: State::Checking, .. }
            if known.rollout.is_reboot() && known.is_stuck(machine) =>
        {
            "FAILED, still drained".to_owned()
        }
        RolloutMachine { state: State::Returned, .. } if known.rollout.is_program_handover() => {
            format!("FAILED, back on the program that it had, for {time}")
        }
        RolloutMachine { state: State::Failed | State::Returned, .. } if known.rollout.is_reboot() => {
            format!("FAILED, for {time}")
        }
        RolloutMachine { unhealthy: true, .. } => match known.rollout.proof() {
            HealthCriterion::Booted => format!("FAILED, in service with {to}, for {time}"),
            HealthCriterion::Applied => format!("FAILED, in service, for {time}"),
        },
        RolloutMachine { state: State::Returned, .. } if known.rollout.kind == Kind::Back => {
            format!("FAILED, still running {from}, for {time}")
        }
        RolloutMachine { state: State::Healthy, .. } if known.is_pending(machine) => {
            let soak = machine.mac.parse().map_or(known.rollout.soak, |Mac(mac)| known.rollout.soak_of(mac));
            format!("healthy, in its soak time for {time} of {}", human_seconds(soak.into()))
        }
        RolloutMachine { state: State::Waiting, why, .. } if !why.is_empty() => "not ready".to_owned(),
        RolloutMachine { state: State::Waiting | State::Staged, .. } => machine.activity(),
        _ => format!("{}, for {time}", known.activity(machine)),
    };
    let is_waiting = machine.state == State::Staged;
    let why = match machine.why.as_str() {
        "" => String::new(),
        why => format!("{}{why}", if is_waiting { " " } else { ": " }),
    };
    let reason = match machine.busy_reason.as_str() {
        "" => String::new(),
        reason => format!(": {reason}"),
    };
    let busy = match machine.round {
        0 if reason.is_empty() => String::new(),
        0 => format!(" (was busy{reason})"),
        1 => format!(" (was busy once{reason})"),
        times => format!(" (was busy {times} times{reason})"),
    };
    format!("{state}{why}{busy}")
}

/// Describes the machine's step in a few words, for the summary of the fabric.
pub(crate) fn step(status: &RolloutStatus, machine: &RolloutMachine) -> String {
    let state = match machine.state {
        _ if machine.unhealthy => "unhealthy".to_owned(),
        _ if machine.cannot_resume() => "still drained".to_owned(),
        _ if !machine.online && !machine.is_down() => return "does not answer".to_owned(),
        State::Healthy if status.is_pending(machine) => "in its soak time".to_owned(),
        _ => status.activity(machine).to_lowercase(),
    };
    match machine.why.as_str() {
        _ if !machine.busy_reason.is_empty() && (machine.queued || machine.why.is_empty()) => {
            format!("{state} (was busy: {})", machine.busy_reason)
        }
        "" => state,
        why if machine.state == State::Staged => format!("{state} {why}"),
        why => format!("{state} ({why})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(name: &str, state: State) -> RolloutMachine {
        RolloutMachine { name: name.into(), state, online: true, seconds: 90, ..RolloutMachine::default() }
    }

    #[test]
    fn a_failed_machine_is_listed_with_a_remedy() {
        let mut failed = machine("n1", State::Returned);
        failed.why = "not healthy after 600 s".into();
        let machines = vec![failed, machine("n2", State::Starting), machine("n3", State::Staged)];
        let rollout = Rollout {
            image: "debian".into(),
            from: "6".into(),
            to: "7".into(),
            canary: 1,
            max_down: 2,
            patience: 600,
            ..Rollout::default()
        };
        let mut known = RolloutStatus {
            scope: "compute".into(),
            rollout,
            machines,
            held_by_member: false,
            blocked: false,
            in_conflict: false,
            health_timeout: 0,
        };
        let text = status(std::slice::from_ref(&known));
        assert!(text.starts_with("compute  debian 6 → 7  ░"), "{text}");
        for part in [
            "n1  FAILED, running the old version, for 90 s: not healthy after 600 s",
            "0 of 3 healthy  1 down (at most 2)",
            "`bootfabric rollout skip n1` continues without n1",
        ] {
            assert!(text.contains(part), "{text}");
        }
        assert_eq!(known.verdict(), RolloutVerdict::Running, "one more machine may go down");
        known.rollout.max_down = 1;
        assert_eq!(known.verdict(), RolloutVerdict::NeedsAttention);
        known.machines.iter_mut().for_each(|machine| machine.state = State::Healthy);
        assert_eq!(known.verdict(), RolloutVerdict::Done);
        assert!(
            status(std::slice::from_ref(&known)).contains("`bootfabric rollout finish` retires debian 6")
        );
        known.machines[0].state = State::Unable;
        assert_eq!(known.verdict(), RolloutVerdict::NeedsAttention);
        assert!(!status(&[known]).contains("rollout finish"));
    }

    #[test]
    fn a_finished_rollout_does_not_count_the_machines_of_a_later_one() {
        let left = RolloutMachine { skipped: true, ..machine("n1", State::Unable) };
        let rollout = Rollout { action: Action::Finished, ..Rollout::default() };
        let mut known = RolloutStatus { rollout, machines: vec![left], ..RolloutStatus::default() };
        assert!(!headline(&known).contains("healthy"), "{}", headline(&known));
        known.machines.push(machine("n2", State::Healthy));
        assert!(headline(&known).ends_with("█ 1 of 1 healthy  finished"), "{}", headline(&known));
        known.rollout.kind = Kind::Reboot { boots: Vec::new() };
        known.scope = rollout::Scope::Reboot;
        assert_eq!(headline(&known), "@reboot  finished");
    }

    #[test]
    fn a_reset_is_advised_only_after_the_patience() {
        let rollout = Rollout { patience: 600, ..Rollout::default() };
        let known = RolloutStatus {
            scope: "all".into(),
            rollout,
            machines: Vec::new(),
            held_by_member: false,
            blocked: false,
            in_conflict: false,
            health_timeout: 0,
        };
        for (earlier, seconds) in [(false, 5), (true, 600), (false, 601), (true, 601)] {
            let machine =
                RolloutMachine { state: State::Restarting, earlier, seconds, ..RolloutMachine::default() };
            assert_eq!(describe(&known, &machine).contains("reset it"), seconds > 600, "{earlier} {seconds}");
        }
    }
}
