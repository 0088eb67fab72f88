//! `bootfabric rollout`: rolling upgrades of a group of machines.
//!
//! The operator signs a rollout, and the machines then carry it out by themselves. `status`, `log` and `hold` work
//! on every node, without an operator key.

pub(super) mod commands;
pub(super) mod print;
pub(super) mod reboot;
mod reset;
pub(super) mod rules;
pub(super) mod sign;
pub(super) mod wait;

use std::io::IsTerminal;

use clap::Subcommand;
use config::configuration::layer::Restart;
use operator::request::{Pace, Request, StartRollout};
use rollout::ALL;
use rollout::operator::Amount;
use rollout::status::{RolloutStatus, RolloutVerdict};

use self::commands::TurnArgs;
use super::allow::AllowArgs;
use super::failure::Kind;
use super::output::try_print_line;
use super::owners::OwnerArgs;
use super::propose;
use super::session::Session;
use super::target::TargetArgs;
use super::time;
use super::wait::Watch;

/// Shortest `--patience`, in seconds.
const LEAST_TIMEOUT: u32 = 10;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a rolling upgrade of a group of machines
    #[command(after_help = "\
The machines coordinate among themselves, so this computer can go offline. If
the new version fails to boot, the rollout stops at the first machine, which
rolls back. Machines that are off boot the new version once it is proven, or at
once if all machines of the group are off. If they have only stopped answering,
that needs --all-off.

Each machine follows the rules that the configuration gives it: drain, resume,
health, soak and max-down. An option overrides them. A machine with a job or a
shutdown inhibitor waits, unless you add --allow ending-jobs.

Commands run on each machine, as root, with BOOTFABRIC_NODE, _FROM, _TO,
_ROLLOUT and _TIMEOUT set. If the drain command exits with status 75, the machine
is busy and tries again later. The resume command follows each drain.

TIME is a number of seconds, or has a unit: 90s, 5m, 2h, 3d. HOW is kexec,
firmware, soft (keep the kernel running if it is unchanged) or external.

Example:
  bootfabric rollout start debian@7 --group compute --max-down 2 \\
    --drain slurm --health 'systemctl is-active slurmd'")]
    #[command(args = propose::options())]
    Start(StartArgs),
    /// Show progress; exit status: 0 done, 1 running, 2 needs attention
    Status(StatusArgs),
    /// List each machine's last step, newest first
    #[command(visible_alias = "ls")]
    Log(GroupArgs),
    /// Pause a rollout; machines in progress continue
    #[command(visible_alias = "pause")]
    #[command(args = propose::options())]
    Hold(GroupArgs),
    /// Continue after a pause, or after a failure during the soak time
    #[command(args = propose::options())]
    Resume(ResumeArgs),
    /// Stop waiting for a machine
    #[command(args = propose::options())]
    Skip(SkipArgs),
    /// Roll back to the old version, with the same limits
    #[command(args = propose::options())]
    Back(BackArgs),
    /// Finalise a rollout: the new version or configuration applies to all
    #[command(args = propose::options())]
    Finish(FinishArgs),
}

#[derive(Debug, clap::Args)]
struct StartArgs {
    /// NAME@VERSION
    #[arg(value_name = "IMAGE")]
    image: String,
    /// Only the machines of this group
    #[arg(long, value_name = "GROUP", default_value = ALL)]
    group: String,
    #[command(flatten)]
    pace: PaceArgs,
    #[command(flatten)]
    turn: TurnArgs,
    /// Reboot method [default: as configured, or kexec]
    #[arg(long, value_name = "HOW", value_enum, hide_possible_values = true)]
    restart: Option<RestartMethod>,
    /// Take silent machines for off, even if no canary is left
    #[arg(long)]
    all_off: bool,
    #[command(flatten)]
    owners: OwnerArgs,
    #[command(flatten)]
    allow: AllowArgs,
    /// Show the progress, and finish the rollout when it is done
    #[arg(long)]
    wait: bool,
    /// Only show the upgrade order
    #[arg(long)]
    dry_run: bool,
    /// Skip confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    target: TargetArgs,
}

// The options of `rollout start` and `config set` about the order of the turns.
#[derive(Debug, clap::Args)]
pub(super) struct PaceArgs {
    /// Machines that go first, before any wave [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    canary: Option<u32>,
    /// Wave size, as a count or percentage
    #[arg(long, value_name = "N|N%", default_value = "10%")]
    wave: String,
    /// Maximum machines down at once [default: as configured, or 1]
    #[arg(long, value_name = "N|N%")]
    max_down: Option<Amount>,
    /// How long each wave must stay healthy [default: as configured]
    #[arg(long, value_name = "TIME", value_parser = time::seconds)]
    soak: Option<u32>,
}

impl PaceArgs {
    pub(super) fn pace(&self) -> anyhow::Result<Pace> {
        let wave = self.wave.parse();
        let wave =
            wave.map_err(|remedy| anyhow::anyhow!("`{}` is not a valid wave size: {remedy}", self.wave))?;
        Ok(Pace { canary: self.canary, wave, max_down: self.max_down, soak: self.soak })
    }
}

/// The values of `--restart`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum RestartMethod {
    /// Boot the new kernel directly, without firmware
    Kexec,
    /// Reboot through the firmware
    Firmware,
    /// Restart only userspace if the kernel is unchanged, else through the firmware
    Soft,
    /// Leave it to a person or a workload manager
    External,
}

impl From<RestartMethod> for Restart {
    fn from(how: RestartMethod) -> Self {
        match how {
            RestartMethod::Kexec => Self::Kexec,
            RestartMethod::Firmware => Self::Firmware,
            RestartMethod::Soft => Self::Soft,
            RestartMethod::External => Self::External,
        }
    }
}

#[derive(Debug, clap::Args)]
struct GroupArgs {
    /// The group, if there are several rollouts
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
struct StatusArgs {
    /// Follow progress until done
    #[arg(short, long)]
    follow: bool,
    /// Reset each machine that hangs through its BMC, once
    #[arg(long, requires = "follow")]
    reset_hung: bool,
    #[command(flatten)]
    group: GroupArgs,
}

#[derive(Debug, clap::Args)]
struct ResumeArgs {
    #[command(flatten)]
    allow: AllowArgs,
    #[command(flatten)]
    group: GroupArgs,
}

#[derive(Debug, clap::Args)]
struct SkipArgs {
    /// Names, ranges like n[01-04], hardware or IP addresses
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
    #[command(flatten)]
    group: GroupArgs,
}

#[derive(Debug, clap::Args)]
struct BackArgs {
    /// Health check for the old version [default: the same]
    #[arg(long, value_name = "COMMAND")]
    health: Option<String>,
    /// Show the progress, and finish the rollout when it is done
    #[arg(long)]
    wait: bool,
    /// Do not ask at a terminal
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    allow: AllowArgs,
    #[command(flatten)]
    group: GroupArgs,
}

#[derive(Debug, clap::Args)]
struct FinishArgs {
    /// Do not ask if some machines are not healthy
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    allow: AllowArgs,
    #[command(flatten)]
    group: GroupArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let (target, yes) = match &args.command {
        Command::Status(args) => return status(args),
        Command::Log(args) => return print::log(&args.target, &args.rollouts()?),
        Command::Hold(args) if args.target.home()?.operator().is_err() => return sign::hold_as_member(args),
        Command::Start(args) => (&args.target, args.yes),
        Command::Hold(group)
        | Command::Resume(ResumeArgs { group, .. })
        | Command::Skip(SkipArgs { group, .. }) => (&group.target, false),
        Command::Back(BackArgs { group, yes, .. }) | Command::Finish(FinishArgs { group, yes, .. }) => {
            (&group.target, *yes)
        }
    };
    request(args)?.map_or(Ok(()), |request| Session::new(target, yes).run(request))
}

/// Returns what the command asks to sign; `None` if it only reads.
pub(super) fn request(args: &Args) -> anyhow::Result<Option<Request>> {
    Ok(Some(match &args.command {
        Command::Status(_) | Command::Log(_) => return Ok(None),
        Command::Start(args) => Request::StartRollout(Box::new(StartRollout {
            image: args.image.clone(),
            group: args.group.clone(),
            pace: args.pace.pace()?,
            turn: args.turn.turn(),
            restart: args.restart.map(Restart::from),
            all_off: args.all_off,
            accepts_new_ids: args.owners.new_ids,
            allowed: args.allow.harms.clone(),
            is_dry_run: args.dry_run,
            waits: args.wait,
        })),
        Command::Hold(args) => Request::Hold { group: args.group.clone() },
        Command::Resume(ResumeArgs { allow, group }) => {
            Request::Resume { group: group.group.clone(), allowed: allow.harms.clone() }
        }
        Command::Skip(SkipArgs { nodes, group }) => {
            Request::Skip { group: group.group.clone(), machines: nodes.join(",") }
        }
        Command::Back(BackArgs { health, wait, allow, group, .. }) => Request::TakeBack {
            waits: *wait,
            group: group.group.clone(),
            health: health.clone(),
            allowed: allow.harms.clone(),
        },
        Command::Finish(FinishArgs { allow, group, .. }) => {
            Request::Finish { group: group.group.clone(), allowed: allow.harms.clone() }
        }
    }))
}

impl GroupArgs {
    /// Asks this machine's node for the rollouts.
    fn rollouts(&self) -> anyhow::Result<Vec<RolloutStatus>> {
        let mut all: Vec<RolloutStatus> = self.target.node.ask(&node::control::Request::Rollouts, None)?;
        all.retain(|known| self.group.as_ref().is_none_or(|group| group == known.scope.text()));
        if all.is_empty() {
            return Err(Kind::NoRollout.error("there is no rollout: `bootfabric rollout start` starts one"));
        }
        Ok(all)
    }
}

fn parse_timeout(text: &str) -> Result<u32, String> {
    time::seconds_in(text, LEAST_TIMEOUT..=u32::MAX)
}

fn status(args: &StatusArgs) -> anyhow::Result<()> {
    let mut follower = print::Follower::new(std::io::stdout().is_terminal());
    let mut resets = if args.reset_hung { Some(reset::Resets::new(&args.group)?) } else { None };
    // Returns the verdict, unless the command goes on following.
    let mut look = |watch: Option<&Watch>| {
        let rollouts = args.group.rollouts()?;
        let has_reader = if args.group.target.common.json {
            try_print_line(&serde_json::to_string_pretty(&rollouts)?)?
        } else {
            !follower.has_news(&rollouts)
                || try_print_line(fleet::text::rollout::status(&rollouts).trim_end())?
        };
        let judge = |known: &RolloutStatus| {
            watch.map_or_else(|| known.verdict(), |watch| wait::verdict(known, watch))
        };
        let verdict = rollouts.iter().map(judge).max().unwrap_or(RolloutVerdict::Done);
        // During an outage of this computer's node, a healthy machine can look hung, so reset none.
        let can_judge = watch.is_none_or(|watch| watch.outage().is_none());
        let is_resetting =
            has_reader && can_judge && resets.as_mut().is_some_and(|resets| resets.reset_next(&rollouts));
        let has_ended = verdict != RolloutVerdict::Running && !is_resetting;
        Ok((!args.follow || !has_reader || has_ended).then_some(verdict))
    };
    let verdict = if args.follow {
        Some(super::wait::until(&args.group.target.node, |watch| look(Some(watch)))?)
    } else {
        let verdict = look(None)?;
        if super::wait::next(&args.group.target.node, None)?.overview.is_some_and(|overview| overview.cut_off)
        {
            eprintln!(
                "Warning: this computer's node reaches no other node, so the machines may be further: check its link"
            );
        }
        verdict
    };
    std::process::exit(match verdict {
        Some(RolloutVerdict::Done) => 0,
        Some(RolloutVerdict::Running) | None => 1,
        Some(RolloutVerdict::NeedsAttention) => 2,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_a_minimum() {
        assert!(parse_timeout("9s").is_err() && parse_timeout("10") == Ok(10));
    }
}
