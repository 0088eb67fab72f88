//! `bootfabric boot`: one-time boots of a third-party image or of the local disk. The code also calls one an *order*.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use clap::Subcommand;
use config::configuration::names::fold;
use operator::plan::boots::Ordered;
use operator::request::{Cycle, NetworkBoot, Request, Switch};
use serde_json::json;

use super::bmc_target::{Bmcs, PaceArgs, folded};
use super::output::{print_json, print_line};
use super::propose;
use super::session::{Pending, Session};
use super::switching::{Switched, action};
use super::target::TargetArgs;

/// How long the node may take to find the image, and to tell its peers.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
#[command(after_help = "\
`image add` makes foreign images. See docs/02-images/08-third-party.md.

Examples:
  bootfabric boot once memtest n07 --cycle
  bootfabric boot once local-disk 'n[01-04]'")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Boot a foreign image at the next network boot, within 24 hours
    #[command(args = propose::options())]
    Once(OnceArgs),
    /// List the machines that have such a boot ahead
    Ls(TargetArgs),
    /// Let machines boot their own image next
    #[command(args = propose::options())]
    Cancel(RangeArgs),
}

#[derive(Debug, clap::Args)]
struct OnceArgs {
    /// NAME (the released version), NAME@VERSION, or local-disk
    image: String,
    /// Cut the power through the BMC, and boot at once
    #[arg(long)]
    cycle: bool,
    /// Ask the BMC for BIOS mode, not UEFI
    #[arg(long, requires = "cycle")]
    bios: bool,
    /// Skip confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    pace: PaceArgs,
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
    let (target, yes) = match &args.command {
        Command::Ls(target) => return list(target),
        Command::Once(args) => (&args.range.target, args.yes),
        Command::Cancel(args) => (&args.target, false),
    };
    request(args).map_or(Ok(()), |request| Session::new(target, yes).run(request))
}

/// Returns what the command asks to sign; `None` if it only reads.
pub(super) fn request(args: &Args) -> Option<Request> {
    match &args.command {
        Command::Ls(_) => None,
        Command::Once(OnceArgs { image, cycle, bios, pace, range, .. }) => {
            let boot = if *bios { NetworkBoot::Bios } else { NetworkBoot::Uefi };
            let cycle = cycle.then(|| Cycle { boot, pace: pace.into() });
            Some(Request::BootOnce { image: image.clone(), range: range.range.join(","), cycle })
        }
        Command::Cancel(args) => Some(Request::CancelBoot { range: args.range.join(",") }),
    }
}

/// Carries out a planned `boot once`, and prints the result.
/// Commits the plan, notifies the node, takes the machines out of their rollouts, and cycles their power if requested.
pub(super) fn present_once(pending: &Pending<'_>, ordered: &Ordered) -> anyhow::Result<()> {
    let session = pending.session;
    let target = &session.target;
    let Ordered { image, machines, cycle } = ordered;
    let ranges = folded(machines);
    pending.commit_then(Session::warn_of_reach)?;
    let request = node::control::Request::BootOnce { image: image.clone(), machines: machines.clone() };
    // `may_leave`: another node can serve the image, so this one may stop before the machines boot.
    let may_leave: bool = match target.node.ask(&request, Some(TIMEOUT)) {
        Ok(may_leave) => may_leave,
        Err(error) => {
            // This order has replaced any earlier one, which may have taken the machines out of a rollout.
            if let Err(why) = session.sign_quietly(Request::RejoinRollouts { machines: machines.clone() }) {
                eprintln!("Warning: cannot return the machines to their rollout: {why:#}");
            }
            return Err(error.context("the machines will boot their own image"));
        }
    };
    let remains = || format!("the next boot is still {image}, unless you use `bootfabric boot cancel`");
    session.sign_quietly(Request::LeaveRollouts { machines: machines.clone() }).with_context(remains)?;
    if !may_leave {
        eprintln!(
            "Warning: no other node can serve {image} to these machines yet. Keep this one running until they boot."
        );
    }
    if !target.common.json {
        print_line(&format!("{ranges}: the next network boot within 24 hours is {image}"))?;
    }
    let mut switched = None;
    if let Some(cycle) = cycle {
        switched = Some(cut_power(session, *cycle, machines.clone()).with_context(remains)?);
    }
    if target.common.json {
        let power = switched.as_ref().map(Switched::json);
        session.print_json(&json!({ "machines": machines, "image": image, "power": power }))?;
    } else if let Some(switched) = &switched {
        switched.print()?;
    }
    match switched {
        Some(switched) => switched.verdict().with_context(remains),
        None => Ok(()),
    }
}

/// Cuts the power of the `machines`, and lets them boot from the network.
fn cut_power(
    session: &Session,
    Cycle { boot, pace }: Cycle,
    machines: Vec<String>,
) -> anyhow::Result<Switched> {
    let bmcs = Bmcs::open(&session.target)?;
    Switched::apply(session, bmcs, &pace.into(), machines, action(Switch::Cycle(Some(boot))), "")
}

/// Commits a planned `boot cancel`, returns the machines to their rollouts, and prints the result.
pub(super) fn present_cancel(pending: &Pending<'_>, machines: &[String]) -> anyhow::Result<()> {
    let session = pending.session;
    pending.commit_then(Session::warn_of_reach)?;
    session
        .sign_quietly(Request::RejoinRollouts { machines: machines.to_vec() })
        .context("the orders are cancelled, but the machines are not back in their rollout: try again")?;
    if session.wants_json() {
        return session.print_json(&json!({ "machines": machines }));
    }
    print_line(&format!("{}: the next boot follows the configuration", folded(machines)))
}

fn list(target: &TargetArgs) -> anyhow::Result<()> {
    target.refuse_other_node(&target.open()?)?;
    let mut machines = target.node.machines()?;
    machines.retain(|machine| !machine.next_boot.is_empty());
    if target.common.json {
        let all =
            machines.iter().map(|machine| json!({ "name": machine.label(), "image": machine.next_boot }));
        return print_json(&all.collect::<Vec<_>>());
    }
    if machines.is_empty() {
        eprintln!("The next boot of every machine follows the configuration.");
    }
    let mut by_image = BTreeMap::<&str, Vec<&str>>::new();
    for machine in &machines {
        by_image.entry(&machine.next_boot).or_default().push(machine.label());
    }
    by_image.into_iter().try_for_each(|(image, names)| print_line(&format!("{}: {image}", fold(names))))
}
