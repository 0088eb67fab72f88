//! `bootfabric power`: switches machines through their BMCs.

use bmc::power::Action;
use clap::Subcommand;
use operator::marks;
use operator::plan::boots::Switching;
use operator::request::{NetworkBoot, Power, Request, Switch};
use serde_json::json;

use super::allow::AllowArgs;
use super::bmc_target::{Bmcs, PaceArgs};
use super::output::print_json;
use super::propose;
use super::session::{Pending, Session};
use super::switching::{Switched, action};
use super::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The configuration has the address and user of each BMC, and `bmc password`
stores the passwords. See docs/06-operations/08-power.md.

Examples:
  bootfabric power status all
  bootfabric power cycle 'n[01-04],@gpu' --network-boot

Exit status 1 means that some machines failed. The others were still served.
A machine in repair counts only if all the chosen machines are marked.")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Switch machines on
    #[command(arg = propose::option())]
    On {
        #[command(flatten)]
        boot: BootArgs,
        #[command(flatten)]
        range: RangeArgs,
    },
    /// Cut the power of machines, without a shutdown
    #[command(arg = propose::option())]
    Off {
        /// Skip confirmation
        #[arg(short, long)]
        yes: bool,
        /// Why they are off, for `status`
        #[arg(long, value_name = "TEXT", value_parser = marks::reason)]
        reason: Option<String>,
        #[command(flatten)]
        range: RangeArgs,
    },
    /// Cut the power of machines, and switch them on
    #[command(visible_alias = "reset")]
    #[command(arg = propose::option())]
    Cycle {
        /// Skip confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        allow: AllowArgs,
        #[command(flatten)]
        boot: BootArgs,
        #[command(flatten)]
        range: RangeArgs,
    },
    /// Show which machines are on
    Status(RangeArgs),
}

#[derive(Debug, clap::Args)]
struct RangeArgs {
    /// Machines and groups, such as n[01-32],@gpu; or all
    #[arg(value_name = "RANGE", required = true)]
    range: Vec<String>,
    #[command(flatten)]
    pace: PaceArgs,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
struct BootArgs {
    /// Boot from the network this time
    #[arg(long)]
    network_boot: bool,
    /// Ask for a network boot in BIOS mode, not UEFI
    #[arg(long, requires = "network_boot")]
    bios: bool,
}

impl BootArgs {
    fn boot(&self) -> Option<NetworkBoot> {
        self.network_boot.then_some(if self.bios { NetworkBoot::Bios } else { NetworkBoot::Uefi })
    }
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let (range, yes) = match &args.command {
        Command::On { range, .. } | Command::Status(range) => (range, false),
        Command::Off { yes, range, .. } | Command::Cycle { yes, range, .. } => (range, *yes),
    };
    let session = Session::new(&range.target, yes);
    if let Some(request) = request(args) {
        return session.run(request);
    }
    let bmcs = Bmcs::open(&range.target)?;
    let names = bmcs.select(&range.range.join(","))?;
    report(&session, Switched::apply(&session, bmcs, &range.pace, names, Action::Status, "")?)
}

/// Returns what the command asks for; `None` if it only reads.
pub(super) fn request(args: &Args) -> Option<Request> {
    let (switch, reason, allowed, range) = match &args.command {
        Command::On { boot, range } => (Switch::On(boot.boot()), None, Vec::new(), range),
        Command::Off { reason, range, .. } => (Switch::Off, reason.clone(), Vec::new(), range),
        Command::Cycle { allow, boot, range, .. } => {
            (Switch::Cycle(boot.boot()), None, allow.harms.clone(), range)
        }
        Command::Status(_) => return None,
    };
    Some(Request::Power(Power {
        range: range.range.join(","),
        switch,
        reason: reason.unwrap_or_default(),
        allowed,
        pace: (&range.pace).into(),
    }))
}

pub(super) fn present(pending: &Pending<'_>, switching: Switching) -> anyhow::Result<()> {
    let session = pending.session;
    let Switching { machines, switch, reason, pace } = switching;
    pending.commit()?;
    let bmcs = Bmcs::open(&session.target)?;
    report(session, Switched::apply(session, bmcs, &pace.into(), machines, action(switch), &reason)?)
}

fn report(session: &Session, switched: Switched) -> anyhow::Result<()> {
    if session.wants_json() {
        print_json(&json!({ "machines": switched.json() }))?;
    } else {
        switched.print()?;
    }
    switched.verdict()
}
