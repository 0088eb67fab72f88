//! `bootfabric conflict`: changes that operators made without knowing of each other.

use clap::Subcommand;
use fabric::trust::Head;
use model::foreign::once;
use model::text::Printable;
use operator::conflicts::{self, Conflict};
use operator::plan::matches_list;
use operator::plan::simple::KeptChange;
use operator::publish::Fabric;
use operator::request::Request;

use super::allow::AllowArgs;
use super::output::{print_json, print_line};
use super::propose;
use super::session::{Pending, Session};
use super::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
If two computers change the same thing while they cannot reach each other, one
change is in force and the other is lost. Until you keep one, other changes of
that thing are refused, and a rollout waits. See docs/07-security/03-keys.md.")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the conflicts, each with its two changes
    Ls(TargetArgs),
    /// Settle a conflict: keep one of its changes
    #[command(args = propose::options())]
    Keep(KeepArgs),
}

#[derive(Debug, clap::Args)]
struct KeepArgs {
    /// The change to keep, from `conflict ls`
    #[arg(value_name = "ID")]
    id: String,
    #[command(flatten)]
    allow: AllowArgs,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    match &args.command {
        Command::Ls(target) => list(target),
        Command::Keep(keep) => Session::new(&keep.target, false).run(keep.request()),
    }
}

/// Returns what the command asks to sign; `None` if it only reads.
pub(super) fn request(args: &Args) -> Option<Request> {
    match &args.command {
        Command::Ls(_) => None,
        Command::Keep(keep) => Some(keep.request()),
    }
}

impl KeepArgs {
    fn request(&self) -> Request {
        Request::KeepChange { id: self.id.clone(), allowed: self.allow.harms.clone() }
    }
}

fn all(fabric: &Fabric) -> Vec<Conflict> {
    conflicts::list(&fabric.heads, &fabric.store, fabric.trust_root)
}

fn list(target: &TargetArgs) -> anyhow::Result<()> {
    let conflicts = all(&target.open()?);
    if target.common.json {
        return print_json(&conflicts);
    }
    if conflicts.is_empty() {
        eprintln!("This computer knows of no conflict.");
    }
    conflicts
        .iter()
        .flat_map(Conflict::lines)
        .try_for_each(|line| print_line(&Printable::line(&line).to_string()))
}

pub(super) fn present(pending: &Pending<'_>, KeptChange { id, heads }: &KeptChange) -> anyhow::Result<()> {
    let session = pending.session;
    pending.commit()?;
    print_remaining_steps(&session.open()?, heads);
    let mut settled = all(pending.fabric());
    settled.retain(|conflict| conflict.in_force.id == *id || conflict.lost.id == *id);
    if session.wants_json() {
        return session.print_json(&serde_json::json!({ "kept": id, "settled": settled }));
    }
    for Conflict { in_force, lost, .. } in &settled {
        let kept = if lost.id == *id { lost } else { in_force };
        print_line(&format!("in force: {}", Printable::line(&kept.what)))?;
    }
    Ok(())
}

/// Warns of what the operator must still do by hand after the `chosen` heads have won a conflict.
fn print_remaining_steps(fabric: &Fabric, chosen: &[Head]) {
    if chosen.iter().any(|head| head.name.starts_with(once::HEAD) && head.target.is_some()) {
        eprintln!(
            "Warning: this ends both orders to boot once. If a machine has not booted yet, repeat `bootfabric boot once`."
        );
    }
    if chosen.iter().any(|head| head.name == Head::CONFIG || head.membership().is_some())
        && let Ok(choices) = fabric.choices()
        && !matches_list(&fabric.heads, &choices.configuration)
    {
        eprintln!(
            "Warning: the listed members are not those of this configuration. Export it with `bootfabric config get`, \
             and set it again."
        );
    }
}
