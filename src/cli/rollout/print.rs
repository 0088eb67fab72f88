//! What the commands of `bootfabric rollout` print.

use std::time::{Duration, Instant};

use fleet::text::rollout::{describe, name, without_times};
use lab::topology::light::{ALL, LIGHT_MACHINES};
use model::text::Table;
use model::units::{counted, human_seconds};
use rollout::status::{RolloutMachine, RolloutStatus};
use rollout::{Action, Kind, RestartBy, Rollout};

use crate::cli::output::{print_json, print_line, print_table};
use crate::cli::target::TargetArgs;

/// How often a terminal shows the rollouts again while only their times change.
const SIGN_OF_LIFE: Duration = Duration::from_secs(30);
/// Decides when a command that follows rollouts describes them again.
pub(super) struct Follower {
    /// Whether a person watches. For a log, the passing of time is no change.
    is_terminal: bool,
    last: String,
    printed: Instant,
}

impl Follower {
    pub(super) fn new(is_terminal: bool) -> Self {
        Self { is_terminal, last: String::new(), printed: Instant::now() }
    }

    /// Whether `rollouts` have changed since the last call.
    pub(super) fn has_news(&mut self, rollouts: &[RolloutStatus]) -> bool {
        let now = without_times(rollouts);
        let has_news = now != self.last || self.is_terminal && self.printed.elapsed() >= SIGN_OF_LIFE;
        if has_news {
            self.last = now;
            self.printed = Instant::now();
        }
        has_news
    }
}

/// Prints all machines, those with the latest step first.
pub(super) fn log(target: &TargetArgs, rollouts: &[RolloutStatus]) -> anyhow::Result<()> {
    if target.common.json {
        return print_json(&rollouts);
    }
    for known in rollouts {
        let Rollout { from, to, .. } = &known.rollout;
        let origin = match known.rollout.kind {
            Kind::Upgrade | Kind::Back | Kind::Config { .. } => known.rollout.title(from),
            Kind::Reboot { .. } | Kind::Withdrawn { .. } => {
                format!("{} {from}", known.rollout.signed_image())
            }
        };
        print_line(&format!("{}  {origin} → {to}", known.scope))?;
        let mut machines: Vec<&RolloutMachine> = known.machines.iter().collect();
        machines.sort_by_key(|machine| machine.seconds);
        let mut table = Table::indented().right(&[0]);
        for machine in machines {
            let age = format!("{} ago", human_seconds(machine.seconds));
            table.row(&[&age, &name(machine), &describe(known, machine)]);
        }
        print_table(&table)?;
    }
    Ok(())
}

/// Prints the plan of a rollout; with `order`, also lists its machines.
pub(super) fn plan(
    group: &str,
    rollout: &Rollout,
    names: &[&str],
    rules: &[String],
    order: bool,
) -> anyhow::Result<()> {
    let Rollout { image, from, to, canary, max_down, .. } = rollout;
    print_line(&format!("{group}: {image} {from} → {to} on {}", counted(names.len(), "machine")))?;
    if rollout.action == Action::Finished {
        return print_line(&format!(
            "  all are off, so the rollout is finished at once: each boots {image}@{to} next"
        ));
    }
    print_line(&format!("  {}", pace(rollout, names)))?;
    if let Some(seconds) = rollout.drain_timeout {
        print_line(&format!("  each machine may drain for {}", human_seconds(seconds.into())))?;
    }
    print_line(&format!("  {}", reboot_method(rollout)))?;
    rules.iter().try_for_each(|line| print_line(line))?;
    print_line(&format!(
        "  if the version fails to boot, the rollout stops after {}; the rest follow once it works",
        match (*canary).min(*max_down) {
            1 => "one machine".to_owned(),
            several => format!("{several} machines"),
        }
    ))?;
    if order {
        for (number, name) in names.iter().enumerate() {
            print_line(&format!("  {:>5}  {name}", number + 1))?;
        }
    }
    Ok(())
}

/// Describes how the machines of a rollout reboot. The light machines of a lab have no kernel to replace or to keep.
pub(in crate::cli) fn reboot_method(rollout: &Rollout) -> String {
    let usual = operator::plan::restart::describe(rollout);
    let light = std::env::var(LIGHT_MACHINES).ok().filter(|_| rollout.restart != RestartBy::External);
    match light.as_deref() {
        None => usual.to_owned(),
        Some(ALL) => "each machine reboots through DHCP, as light machines always do".to_owned(),
        Some(_) => format!("{usual}; light machines reboot through DHCP instead"),
    }
}

/// Prints what a rollout changes for a machine of each architecture.
pub(super) fn differences(
    all: &std::collections::BTreeMap<String, image::differences::Differences>,
) -> anyhow::Result<()> {
    /// Most names of one kind, such as packages.
    const MAX_NAMED: usize = 5;
    for (arch, differences) in all {
        let lines = differences.lines(MAX_NAMED);
        if !lines.is_empty() {
            print_line(&format!(
                "what differs{}:",
                if all.len() > 1 { format!(" for {arch}") } else { String::new() }
            ))?;
        }
        lines.iter().try_for_each(|line| print_line(&format!("  {line}")))?;
    }
    Ok(())
}

/// Says in which order the machines with these `names` take their turns.
pub(crate) fn pace(rollout: &Rollout, names: &[&str]) -> String {
    let Rollout { canary, max_down, wave, .. } = rollout;
    let first: Vec<&str> = names.iter().take(*canary as usize).copied().collect();
    let verb = if *max_down == 1 { "is" } else { "are" };
    format!("first {}, then waves of {wave}; at most {max_down} {verb} down at once", first.join(", "))
}

#[cfg(test)]
mod tests {
    use rollout::State;

    use super::*;

    fn machine(name: &str, state: State) -> RolloutMachine {
        RolloutMachine { name: name.into(), state, online: true, seconds: 90, ..RolloutMachine::default() }
    }

    #[test]
    fn a_log_gets_each_change_once() {
        let at = |state, seconds| {
            let machines = vec![RolloutMachine { seconds, ..machine("n1", state) }];
            let rollout = Rollout { patience: 600, machines: vec![[2; 6]], ..Rollout::default() };
            [RolloutStatus { rollout, machines, ..RolloutStatus::default() }]
        };
        let steps = [
            at(State::Draining, 1),
            at(State::Draining, 2),
            at(State::Checking, 0),
            at(State::Checking, 9000),
        ];
        for is_terminal in [false, true] {
            let mut follower = Follower::new(is_terminal);
            assert_eq!(steps.each_ref().map(|step| follower.has_news(step)), [true, false, true, true]);
            follower.printed -= SIGN_OF_LIFE;
            assert_eq!(follower.has_news(&steps[3]), is_terminal);
        }
    }
}
