//! `bootfabric mark`: says that machines are off on purpose, or in repair.

use anyhow::{Context, ensure};
use clap::Subcommand;
use config::configuration::names::fold;
use operator::marks::{self, Kind};
use operator::publish::Signer;
use rollout::State;
use rollout::operator::Change;
use rollout::status::{RolloutMachine, RolloutStatus};
use serde_json::json;

use super::naming;
use super::output::print_line;
use super::rollout::signed;
use super::target::TargetArgs;

/// How often a change is signed if other commands change the same heads meanwhile.
const ATTEMPTS: usize = 3;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
A marked machine needs no person, raises no alert, and holds up no rollout.
`power off` sets the mark `off` by itself. `status --only off,repair` lists the
machines. See docs/guide/marks.md.")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Mark machines as off, until their next boot
    Off(SetArgs),
    /// Mark machines as in repair, until you clear the mark
    Repair(SetArgs),
    /// Remove the marks of machines
    Clear(RangeArgs),
}

#[derive(Debug, clap::Args)]
struct SetArgs {
    /// Why, for others to read
    #[arg(long, value_name = "TEXT", value_parser = marks::reason)]
    reason: Option<String>,
    #[command(flatten)]
    range: RangeArgs,
}

#[derive(Debug, clap::Args)]
struct RangeArgs {
    /// Machines and groups, such as n[01-32],@gpu
    #[arg(value_name = "RANGE", required = true)]
    range: Vec<String>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let (kind, reason, RangeArgs { range, target }) = match &args.command {
        Command::Off(args) => (Some(Kind::Off), args.reason.as_deref(), &args.range),
        Command::Repair(args) => (Some(Kind::Repair), args.reason.as_deref(), &args.range),
        Command::Clear(range) => (None, None, range),
    };
    let fabric = target.open()?;
    let configuration = fabric.configuration(&fabric.settings()?);
    let configuration = configuration.context("this program is too old for the configuration: update it")?;
    let mut seen = target.status(&fabric)?.map(|status| status.machines).unwrap_or_default();
    // A mark belongs to a name.
    seen.retain(|machine| !machine.name.is_empty());
    let names = configuration.select_among(&range.join(","), &naming::with_seen(Some(&configuration), &seen));
    let names = names.map_err(anyhow::Error::msg)?;
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    ensure!(!names.is_empty(), "`{}` has no machines in the active configuration", range.join(","));
    let in_repair =
        names.iter().copied().filter(|name| marks::kind(&fabric.heads, name) == Some(Kind::Repair));
    let in_repair = fold(in_repair);
    ensure!(
        in_repair.is_empty() || kind != Some(Kind::Off),
        "{in_repair} is marked as in repair: end that with `bootfabric mark clear` first"
    );
    set(target, &names, kind, reason.unwrap_or_default())?;
    target.report_reach();
    if target.common.json {
        return target.print_json(&json!({ "machines": names, "mark": kind, "reason": reason }));
    }
    print_line(&format!("{}: {}", fold(names), kind.map_or("not marked", Kind::word)))
}

/// Marks the machines that a power command has switched. Their power has changed, so a failure is only a warning.
pub(super) fn switched(target: &TargetArgs, names: &[&str], kind: Kind, reason: &str) {
    match set(target, names, Some(kind), reason) {
        Ok(()) => target.warn_of_reach(),
        Err(error) => {
            eprintln!("warning: cannot mark {} as {}: {error:#}", fold(names.iter().copied()), kind.word());
        }
    }
}

/// Signs the marks, and lets rollouts continue without the machines. Only clearing ends a repair.
fn set(target: &TargetArgs, names: &[&str], kind: Option<Kind>, reason: &str) -> anyhow::Result<()> {
    let operator = target.home()?.operator()?;
    let attempt = || {
        let fabric = target.open()?;
        let mut signer = Signer::new(&fabric, &operator);
        for name in names {
            let change = (marks::kind(&fabric.heads, name), kind);
            if !matches!(change, (Some(Kind::Repair), Some(Kind::Off | Kind::On)) | (None, None)) {
                marks::sign(&mut signer, name, kind, reason)?;
            }
        }
        let notes = skip_in_rollouts(target, &mut signer, names, kind, Change::Skip)?;
        if !signer.publication.heads.is_empty() {
            target.publish_quietly(&fabric, signer.publication)?;
        }
        notes.iter().for_each(|note| eprintln!("{note}"));
        anyhow::Ok(())
    };
    (1..ATTEMPTS).fold(attempt(), |result, _| result.or_else(|_| attempt()))
}

/// Signs the changes that let rollouts continue without machines that get this mark. Returns notes that say so.
pub(super) fn skip_in_rollouts(
    target: &TargetArgs,
    signer: &mut Signer<'_>,
    names: &[&str],
    kind: Option<Kind>,
    skip: fn(u32) -> Change,
) -> anyhow::Result<Vec<String>> {
    let mut notes = Vec::new();
    // Without a node no machine has a name, so no rollout changes: those in the store may be outdated.
    for status in &signed::statuses(target, signer.fabric) {
        let group = &status.group;
        let mut rollout = status.rollout.clone();
        let is_skipped = |machine: &RolloutMachine| {
            names.iter().any(|name| name.eq_ignore_ascii_case(&machine.name))
                && is_excused(status, machine, kind)
        };
        let skipped: Vec<_> =
            (0..).zip(&status.machines).filter(|(_, machine)| is_skipped(machine)).collect();
        if !skipped.is_empty() {
            for (number, _) in &skipped {
                rollout = rollout.changed(skip(*number))?;
            }
            signed::sign(signer, group, &rollout)?;
            let names = fold(skipped.iter().map(|(_, machine)| machine.name.as_str()));
            notes.push(format!("note: the rollout of {group} continues without {names}"));
        }
    }
    Ok(notes)
}

/// Whether a mark frees a rollout from waiting for a machine.
///
/// A machine that is switched off in the middle of its turn may hang in the new version. That must stop the rollout.
fn is_excused(status: &RolloutStatus, machine: &RolloutMachine, kind: Option<Kind>) -> bool {
    match kind {
        Some(Kind::Repair) => status.is_pending(machine) || status.is_stuck(machine),
        Some(Kind::Off) => {
            let is_in_service = matches!(machine.state, State::Waiting | State::Staged | State::Healthy);
            status.is_pending(machine) && is_in_service && !machine.unhealthy
        }
        Some(Kind::On) | None => false,
    }
}

#[cfg(test)]
mod tests {
    use rollout::Rollout;

    use super::*;

    #[test]
    fn switching_off_a_machine_on_trial_does_not_let_the_next_one_try() {
        let (group, machines) = ("all".into(), Vec::new());
        let status = RolloutStatus {
            group,
            rollout: Rollout::default(),
            machines,
            held_by_member: false,
            blocked: false,
        };
        for (state, if_off) in [(State::Staged, true), (State::Starting, false), (State::Returned, false)] {
            let machine = RolloutMachine { state, ..RolloutMachine::default() };
            let excused =
                [Kind::Off, Kind::Repair, Kind::On].map(|kind| is_excused(&status, &machine, Some(kind)));
            assert_eq!(excused, [if_off, true, false], "{state:?}");
        }
    }
}
