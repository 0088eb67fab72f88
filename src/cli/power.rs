//! `bootfabric power`: switches machines through their BMCs.

use anyhow::ensure;
use bmc::power::{Action, Boot};
use clap::Subcommand;
use model::text::Printable;
use operator::marks;
use operator::plan::reboot;
use serde_json::json;

use super::allow::AllowArgs;
use super::bmc_target::{Bmcs, PaceArgs, folded};
use super::output::{confirm, print_json};
use super::switching::{FEW, Switched};
use super::target::TargetArgs;
use super::{approval, invocation};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The configuration has the address and user of each BMC, and `bmc password`
stores the passwords. See docs/guide/power.md.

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
    On {
        #[command(flatten)]
        boot: BootArgs,
        #[command(flatten)]
        range: RangeArgs,
    },
    /// Cut the power of machines, without a shutdown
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
    fn boot(&self) -> Boot {
        match (self.network_boot, self.bios) {
            (false, _) => Boot::Usual,
            (true, false) => Boot::Network,
            (true, true) => Boot::NetworkBios,
        }
    }
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let (action, asks, RangeArgs { range, pace, target }) = match &args.command {
        Command::On { boot, range } => (Action::On(boot.boot()), false, range),
        Command::Off { yes, range, .. } => (Action::Off, !yes, range),
        Command::Cycle { yes, boot, range, .. } => (Action::Cycle(boot.boot()), !yes, range),
        Command::Status(range) => (Action::Status, false, range),
    };
    let bmcs = Bmcs::open(target)?;
    let names = bmcs.select(&range.join(","))?;
    if let Command::Cycle { allow, .. } = &args.command {
        let fabric = target.open()?;
        // A node that hangs must not keep an operator from resetting machines.
        if let Ok(view) = target.view(&fabric) {
            target.announce(&reboot::power_cycle(&view, &names, &allow.harms)?);
        }
    }
    if asks && names.len() > FEW {
        eprintln!("This cuts the power of {} machines: {}", names.len(), folded(&names));
        ensure!(confirm("Continue?")?, "nothing was changed");
    }
    let reason = if let Command::Off { reason, .. } = &args.command { reason.as_deref() } else { None };
    let mut reason = reason.unwrap_or_default().to_owned();
    if let Some(approval) = approval::current() {
        let what = format!("{} for {}", invocation::current().command, folded(&names));
        approval.check_power(&bmcs.configuration, &names, &what)?;
        // Switching has no entry in the log, so the mark names the proposer.
        reason = Printable::line(format!("for {}: {reason}", approval.proposer).trim_end_matches([':', ' ']))
            .within(marks::MAX_REASON);
    }
    let switched = Switched::apply(target, bmcs, pace, names, action, &reason)?;
    if target.common.json {
        print_json(&json!({ "machines": switched.json() }))?;
    } else {
        switched.print()?;
    }
    switched.verdict()
}
