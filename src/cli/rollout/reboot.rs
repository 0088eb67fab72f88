//! `bootfabric reboot`: a rollout that changes no version.

use config::configuration::names::fold;
use operator::plan::reboot::Rebooting;
use operator::request::{Reboot, Request};
use rollout::operator::Amount;

use crate::cli::allow::AllowArgs;
use crate::cli::output::print_line;
use crate::cli::rollout::commands::TurnArgs;
use crate::cli::rollout::rules::Outlook;
use crate::cli::rollout::wait;
use crate::cli::session::{Pending, Session};
use crate::cli::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Each machine drains, reboots through its firmware, and returns to service when it
is healthy. The first one goes alone. The machines coordinate among themselves,
as in a rollout: `rollout status`, `hold`, `resume`, `skip` and `finish` apply,
with --group @reboot. The command waits until all have rebooted, and fails if
one needs a person.

Example:
  bootfabric reboot 'n[01-32]' --max-down 4 --drain slurm")]
pub(crate) struct Args {
    /// Machines and groups, such as n[01-32],@gpu
    #[arg(value_name = "RANGE", required = true)]
    range: Vec<String>,
    /// Maximum machines down at once [default: as configured, or 1]
    #[arg(long, value_name = "N|N%")]
    max_down: Option<Amount>,
    #[command(flatten)]
    turn: TurnArgs,
    #[command(flatten)]
    allow: AllowArgs,
    /// Return as soon as the reboot is signed
    #[arg(long)]
    no_wait: bool,
    /// Only show the order
    #[arg(long)]
    dry_run: bool,
    /// Skip confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    target: TargetArgs,
}

impl Args {
    pub(in crate::cli) fn request(&self) -> Request {
        Request::Reboot(Box::new(Reboot {
            range: self.range.join(","),
            max_down: self.max_down,
            turn: self.turn.turn(),
            allowed: self.allow.harms.clone(),
            no_wait: self.no_wait,
            is_dry_run: self.dry_run,
        }))
    }
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    Session::new(&args.target, args.yes).run(args.request())
}

pub(in crate::cli) fn present(pending: &Pending<'_>, rebooting: &Rebooting) -> anyhow::Result<()> {
    let session = pending.session;
    let Rebooting { rollout, machines, rules, is_dry_run, is_followed } = rebooting;
    let outlook = Outlook::ask(session, rollout, machines, rules);
    if !session.wants_json() {
        print_line(&format!(
            "reboot of {}: first {}; at most {} down at once",
            fold(machines.iter().map(String::as_str)),
            machines.first().map_or("", String::as_str),
            rollout.max_down
        ))?;
        outlook.lines(rollout, machines).iter().try_for_each(|line| print_line(line))?;
    }
    pending.commit()?;
    let mut rebooted = None;
    if *is_followed && !is_dry_run {
        let ended = wait::complete(session, rollout, &[])?.machines;
        let healthy = ended.into_iter().filter(|machine| machine.state.is_done());
        rebooted = Some(healthy.map(|machine| machine.name).collect::<Vec<_>>());
    }
    if session.wants_json() {
        let names = rebooted.as_ref().unwrap_or(machines);
        return session.print_json(
            &serde_json::json!({ "machines": names, "rollout": rollout, "plan": outlook, "done": rebooted.is_some() }),
        );
    }
    match rebooted {
        Some(names) => {
            print_line(&format!("rebooted and healthy: {}", fold(names.iter().map(String::as_str))))
        }
        None if *is_dry_run => Ok(()),
        None => print_line("signed; `bootfabric rollout status --follow` shows the progress on any node"),
    }
}
