//! `bootfabric mark`: says that machines are off on purpose, or in repair.

use clap::Subcommand;
use operator::marks::{self, Kind};
use operator::publish::Fabric;
use operator::request::Request;
use serde_json::json;

use super::bmc_target::folded;
use super::output::print_line;
use super::session::{Pending, Session};
use super::target::TargetArgs;
use super::{failure, propose};

/// Most attempts to sign marks. An attempt fails if another command changes the same rollout meanwhile.
pub(super) const ATTEMPTS: usize = 3;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
A marked machine needs no person, raises no alert, and holds up no rollout.
`power off` sets the mark `off` by itself. `status --only off,repair` lists the
machines. See docs/06-operations/08-power.md.")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Mark machines as off, until their next boot
    #[command(args = propose::options())]
    Off(SetArgs),
    /// Mark machines as in maintenance, until you clear the mark
    #[command(args = propose::options())]
    Repair(SetArgs),
    /// Remove the marks of machines
    #[command(args = propose::options())]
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
    let (Command::Off(SetArgs { range, .. })
    | Command::Repair(SetArgs { range, .. })
    | Command::Clear(range)) = &args.command;
    Session::new(&range.target, false).run(request(args))
}

pub(super) fn request(args: &Args) -> Request {
    let (kind, reason, RangeArgs { range, .. }) = match &args.command {
        Command::Off(args) => (Some(Kind::Off), args.reason.clone(), &args.range),
        Command::Repair(args) => (Some(Kind::Repair), args.reason.clone(), &args.range),
        Command::Clear(range) => (None, None, range),
    };
    Request::Mark { range: range.join(","), kind, reason }
}

pub(super) fn present(
    pending: &Pending<'_>,
    machines: &[String],
    kind: Option<Kind>,
    reason: Option<&str>,
) -> anyhow::Result<()> {
    let session = pending.session;
    let generations = |fabric: &Fabric| -> Vec<u64> {
        machines.iter().map(|name| marks::generation(&fabric.heads, name)).collect()
    };
    let mut signed = pending.commit().map(drop);
    for _ in 1..ATTEMPTS {
        // Retry only if the marks themselves are unchanged: an operator must see somebody else's new mark before replacing it.
        let is_outdated =
            signed.as_ref().is_err_and(|error| failure::Kind::of(error) == failure::Kind::Outdated);
        if is_outdated && generations(&session.open()?) == generations(pending.fabric()) {
            let again = Request::Mark { range: machines.join(","), kind, reason: reason.map(str::to_owned) };
            signed = session.sign(again).map(drop);
        }
    }
    signed?;
    if session.wants_json() {
        return session.print_json(&json!({ "machines": machines, "mark": kind, "reason": reason }));
    }
    print_line(&format!("{}: {}", folded(machines), kind.map_or("not marked", Kind::word)))
}
