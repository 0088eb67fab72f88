//! Lays out the model for a terminal: the lines of `status` and `explain`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use model::text::Table;
use model::units::human_seconds;
use operator::conflicts::Conflict;
use rollout::Scope;

use crate::explain::{Cause, Command, Explanation, Log};
use crate::facts::Difference;
use crate::images::Risk;
use crate::overview::{Overview, Problem, problems};
use crate::text::rollout_summary::RolloutSummary;
use crate::{Machine, State, Time, cold_start, fold_within};

/// Longest list of names in a line, in bytes.
const NAMES: usize = 200;
/// Most problems that are listed.
const MAX_PROBLEMS: usize = 50;
/// Lines of a log that an explanation shows.
const LOG_LINES: usize = 10;

/// Says that no host answers for the machines' `router`, and what to do.
pub fn silent_router_note(router: Ipv4Addr) -> String {
    format!(
        "no host answers for the router {router}, so machines reach no other network. Correct `routers`, or make this \
         computer the router (docs/04-networking/01-basics.md)"
    )
}

/// Returns the address differences of an `overview` for a terminal, with each cause and remedy once.
pub fn address_lines(overview: &Overview) -> Vec<String> {
    let differences = &overview.address_differences;
    let count = overview.address_difference_count;
    if differences.is_empty() {
        return Vec::new();
    }
    let mut by_cause = BTreeMap::new();
    for Difference { name, detail, reason, cause, .. } in differences {
        let key = (*reason, &cause.cause, &cause.remedy);
        by_cause.entry(key).or_insert_with(Table::indented).row(&[name, detail]);
    }
    let mut lines = vec![format!("\naddresses that differ from the configuration ({count})")];
    for ((_, cause, remedy), table) in by_cause {
        lines.extend(table.lines());
        lines.push(format!("    {cause}\n    {remedy}"));
    }
    if count > differences.len() {
        lines.push(format!("  and {} more: `bootfabric status --json` lists all", count - differences.len()));
    }
    lines
}

fn age(since: Time, now: Time) -> String {
    human_seconds(now.saturating_sub(since).try_into().unwrap_or(0))
}

/// Returns the machine's state, for how long it has been in it and has run, and its note.
#[must_use]
pub fn situation(machine: &Machine, now: Time) -> String {
    let Machine { state, began, booted, note, .. } = machine;
    let time = began.map_or(String::new(), |began| format!(" for {}", age(began, now)));
    let uptime = booted.map_or(String::new(), |booted| format!(", booted {} ago", age(booted, now)));
    let note = if note.is_empty() { String::new() } else { format!(": {note}") };
    format!("{}{time}{uptime}{note}", state.name())
}

/// Returns the `sentence`, equal machines as ranges, what needs a person, and the rollouts.
pub fn summary(
    sentence: &str,
    machines: &[&Machine],
    rollouts: &[RolloutSummary],
    conflicts: &[Conflict],
    now: Time,
) -> Vec<String> {
    let mut lines = vec![sentence.to_owned()];
    lines.extend(ranges(machines));
    let problems = problems(machines);
    let count = conflicts.len() + problems.iter().map(|problem| problem.count).sum::<usize>();
    if count > 0 {
        lines.push(format!("\nneeds a person ({count})"));
    }
    lines.extend(conflicts.iter().flat_map(Conflict::lines).map(|line| format!("  {line}")));
    lines.extend(problem_lines(&problems, now));
    if !rollouts.is_empty() {
        lines.push(format!("\nrollouts ({})", rollouts.len()));
    }
    for RolloutSummary { scope, image, from, to, state, machines, healthy, why, .. } in rollouts {
        let change = match scope {
            Scope::Reboot => String::new(),
            Scope::Waves => format!("  configuration {from} → {to}"),
            Scope::Group(_) => format!("  {image} {from} → {to}"),
        };
        lines.push(format!("  {scope}{change}  {healthy} of {machines} healthy, {}. {why}", state.name()));
    }
    lines
}

/// Returns the summary of the whole fabric.
pub fn of_fabric(overview: &Overview, machines: &[&Machine], now: Time) -> Vec<String> {
    let mut lines = summary(&overview.sentence, machines, &overview.rollouts, &overview.conflicts, now);
    lines.extend(cold_start::lines(&overview.cold_start));
    lines.extend(overview.boot_warnings.iter().map(|warning| format!("\nnote: {warning}")));
    lines.extend(address_lines(overview));
    lines.extend(overview.silent_router.map(|router| format!("\nnote: {}", silent_router_note(router))));
    // Before the first machine has booted, every image is on the operator's computer alone.
    let has_machines = machines.iter().any(|machine| machine.up && machine.state != State::Operator);
    let mut table = Table::indented();
    for image in &overview.images {
        if image.risk.is_some_and(|risk| has_machines || risk == Risk::NoCopy) {
            table.row(&[&image.image, &image.note]);
        }
    }
    let rows = table.lines();
    if !rows.is_empty() {
        lines.push(format!("\nimages at risk ({})", rows.len()));
        lines.extend(rows);
    }
    lines
}

/// Returns a machine's image, and its architecture if the fabric has two.
fn system(Machine { image, arch, .. }: &Machine) -> String {
    arch.map_or_else(|| image.clone(), |arch| format!("{image} {arch}").trim_start().to_owned())
}

/// Returns one line for each set of machines in the same situation, with names like `n[01-04]`.
fn ranges(machines: &[&Machine]) -> Vec<String> {
    let mut groups = BTreeMap::<_, Vec<&Machine>>::new();
    for machine in machines.iter().copied() {
        let Machine { state, behind, note, .. } = machine;
        // The next section has the notes of machines that need a person.
        let more = match state {
            State::Running | State::Foreign => (system(machine), *behind, note.as_str()),
            State::Booting | State::Upgrading | State::Off | State::Repair => {
                (String::new(), false, note.as_str())
            }
            _ => (String::new(), false, ""),
        };
        groups.entry((*state != State::Running, *state, more)).or_default().push(machine);
    }
    let mut table = Table::indented();
    for ((_, state, (image, behind, note)), alike) in &groups {
        let words = [state.name(), image, if *behind { "behind" } else { "" }, note];
        let words: Vec<&str> = words.into_iter().filter(|word| !word.is_empty()).collect();
        table.row(&[&fold_within(alike, NAMES), &words.join(", ")]);
    }
    table.lines()
}

fn problem_lines(problems: &[Problem], now: Time) -> Vec<String> {
    let Some(first) = problems.first() else { return Vec::new() };
    let mut table = Table::indented();
    for Problem { names, note, since, detail, count, .. } in problems.iter().take(MAX_PROBLEMS) {
        let when = since.map_or(String::new(), |since| {
            format!("{} {} ago", if *count > 1 { ", the first" } else { "" }, age(since, now))
        });
        let detail = if detail.is_empty() { String::new() } else { format!(": {detail}") };
        table.row(&[names, &format!("{note}{when}{detail}")]);
    }
    let mut lines = table.lines();
    if problems.len() > MAX_PROBLEMS {
        lines.push(format!("  and {} more reasons", problems.len() - MAX_PROBLEMS));
    }
    lines.push(format!("  `{}` shows the likely causes", first.command.line.trim_start_matches("sudo ")));
    lines
}

/// Returns a heading, and one line for each machine.
pub fn table(machines: &[&Machine], now: Time) -> Vec<String> {
    let mut table = Table::indented();
    table.row(&[&"NAME", &"MAC", &"ADDRESS", &"IMAGE", &"STATE"]);
    for machine in machines {
        let address = machine.main_address().map_or_default(|address| address.to_string());
        let name = machine.label();
        let id = if machine.id.contains(':') { machine.id.as_str() } else { "" };
        table.row(&[&name, &id, &address, &system(machine), &situation(machine, now)]);
    }
    table.lines()
}

/// Returns the last lines of a log. A crash log ends with a register dump, so it is shown from the start of the crash.
fn excerpt(log: &Log) -> impl Iterator<Item = &String> {
    let start = model::boot_log::start_of_crash(&log.lines).filter(|_| log.crash);
    let end = log.lines.len().saturating_sub(LOG_LINES);
    log.lines.iter().skip(start.unwrap_or(end)).take(LOG_LINES)
}

/// Returns the lines of an explanation, with only a part of its log.
pub fn explanation(explanation: &Explanation) -> Vec<String> {
    let Explanation { now, machine, reached, reached_at, causes, commands, log, .. } = explanation;
    let address = machine.main_address().map_or_default(|address| address.to_string());
    let known = [
        if machine.name.is_empty() || machine.name == machine.id { "" } else { &machine.id },
        &address,
        &system(machine),
    ];
    let known: Vec<&str> = known.into_iter().filter(|word| !word.is_empty()).collect();
    let known = if known.is_empty() { String::new() } else { format!(" ({})", known.join(", ")) };
    let mut lines = vec![format!("{}{known}: {}", machine.label(), situation(machine, *now))];
    lines.push(format!("\n{reached}"));
    lines.extend(explanation.boots.as_ref().map(|boots| boots.text.clone()));
    lines.extend(reached_at.map(|at| format!("Its last step was {} ago.", age(at, *now))));
    if !machine.detail.is_empty() {
        lines.push(format!("Reported: {}", machine.detail));
    }
    if !explanation.differences.is_empty() {
        lines.push("\nDifferences from its configuration:".to_owned());
    }
    for difference in &explanation.differences {
        lines.push(format!("  {}: {}", difference.entry, difference.found));
        lines.extend(difference.diff.iter().map(|line| format!("    {line}")));
    }
    if let Some(log) = log {
        let what = if log.crash { "when its kernel crashed" } else { "at the failure" };
        lines.push(format!("\nIts log {what} {} ago (--log prints all):", age(log.at, *now)));
        lines.extend(excerpt(log).map(|line| format!("  {line}")));
    }
    if !causes.is_empty() {
        let is_on_time = machine.state == State::Booting;
        lines.push(
            if is_on_time { "\nIf it stays there, the likely causes are:" } else { "\nLikely causes:" }
                .to_owned(),
        );
    }
    for (number, Cause { cause, remedy }) in (1..).zip(causes) {
        lines.push(format!("  {number}. {cause}\n     {remedy}"));
    }
    if !commands.is_empty() {
        lines.push("\nCommands:".to_owned());
    }
    let mut table = Table::indented();
    for Command { purpose, line } in commands {
        table.row(&[line, &format!("# {purpose}")]);
    }
    lines.extend(table.lines());
    lines
}
