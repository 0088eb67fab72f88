//! `bootfabric rollout`: rolling upgrades of a group of machines.
//!
//! The operator's key signs what the machines then do by themselves. `status`, `log` and, in private fabrics, `hold` work
//! on every node without it.

pub(super) mod commands;
pub(super) mod print;
pub(super) mod reboot;
mod reset;
pub(super) mod restart;
pub(super) mod sign;
mod verdict;
pub(super) mod wait;

use std::io::IsTerminal;
use std::time::Duration;

use clap::Subcommand;
use lab::units::Time;
use node::control::Request;
use rollout::ALL;
use rollout::operator::Amount;
use rollout::status::{RolloutStatus, Verdict};

use self::commands::TurnArgs;
use self::restart::How;
use super::allow::AllowArgs;
use super::excused::Excused;
use super::failure::Kind;
use super::output::try_print_line;
use super::owners::OwnerArgs;
use super::target::TargetArgs;

/// Polling interval of `--follow`.
const POLL: Duration = Duration::from_secs(1);
/// Shortest `--patience`, in seconds.
const LEAST_PATIENCE: u32 = 10;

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

Commands run on each machine, as root, with BOOTFABRIC_NODE, _FROM, _TO,
_ROLLOUT and _TIMEOUT set. If the drain command exits with status 75, the machine
is busy and tries again later. The resume command follows each drain.

TIME is a number of seconds, or has a unit: 90s, 5m, 2h, 3d. HOW is kexec,
firmware, soft (keep the kernel running if it is unchanged) or external.

Example:
  bootfabric rollout start debian@7 --group compute --max-down 2 \\
    --drain slurm --health 'systemctl is-active slurmd'")]
    Start(StartArgs),
    /// Show progress; exit status: 0 done, 1 running, 2 needs attention
    Status(StatusArgs),
    /// List each machine's last step, newest first
    #[command(visible_alias = "ls")]
    Log(GroupArgs),
    /// Pause a rollout; machines in progress continue
    #[command(visible_alias = "pause")]
    Hold(GroupArgs),
    /// Continue after a pause, or after a failure during the soak time
    Resume(ResumeArgs),
    /// Stop waiting for a machine
    Skip(SkipArgs),
    /// Roll back to the old version, with the same limits
    Back(BackArgs),
    /// Finalise a rollout: the new version or configuration applies to all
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
    restart: Option<How>,
    /// Take silent machines for off, even if no canary is left
    #[arg(long)]
    all_off: bool,
    #[command(flatten)]
    owners: OwnerArgs,
    #[command(flatten)]
    allow: AllowArgs,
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
    /// Machines that go first, before any wave
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) canary: u32,
    /// Wave size, as a count or percentage
    #[arg(long, value_name = "N|N%", default_value = "10%")]
    wave: String,
    /// Maximum machines down at once
    #[arg(long, value_name = "N|N%", default_value = "1")]
    pub(super) max_down: Amount,
    /// How long each wave must stay healthy
    #[arg(long, value_name = "TIME", default_value = "0", value_parser = seconds)]
    pub(super) soak: u32,
}

impl PaceArgs {
    pub(super) fn wave(&self) -> anyhow::Result<Amount> {
        self.wave
            .parse()
            .map_err(|remedy| anyhow::anyhow!("`{}` is not a valid wave size: {remedy}", self.wave))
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
    match &args.command {
        Command::Start(args) => sign::start(args),
        Command::Status(args) => status(args),
        Command::Log(args) => print::log(&args.target, &args.rollouts()?),
        Command::Hold(args) => sign::hold(args),
        Command::Resume(args) => sign::resume(args),
        Command::Skip(args) => sign::skip(args),
        Command::Back(args) => sign::back(args),
        Command::Finish(args) => sign::finish(args),
    }
}

impl GroupArgs {
    /// Asks this machine's node for the rollouts.
    fn rollouts(&self) -> anyhow::Result<Vec<RolloutStatus>> {
        let mut all: Vec<RolloutStatus> = self.target.node.ask(&Request::Rollouts, None)?;
        all.retain(|known| self.group.as_ref().is_none_or(|group| *group == known.group));
        if all.is_empty() {
            return Err(Kind::NoRollout.error("there is no rollout: `bootfabric rollout start` starts one"));
        }
        Ok(all)
    }
}

/// Parses a time in whole seconds: `90`, `90s`, `5m` or `1.5h`.
pub(super) fn seconds(text: &str) -> Result<u32, String> {
    const EXPECTED: &str = "use seconds, or a time such as 90s, 5m, 2h or 3d";
    let text = text.trim();
    if let Ok(seconds) = text.parse() {
        return Ok(seconds);
    }
    let Ok(Time(time)) = text.parse() else { return Err(EXPECTED.into()) };
    u32::try_from(time.as_millis().div_ceil(1000)).map_err(|_| EXPECTED.into())
}

fn patience(text: &str) -> Result<u32, String> {
    let seconds = seconds(text)?;
    if seconds < LEAST_PATIENCE { Err(format!("use at least {LEAST_PATIENCE} seconds")) } else { Ok(seconds) }
}

fn status(args: &StatusArgs) -> anyhow::Result<()> {
    let mut follower = print::Follower::new(std::io::stdout().is_terminal());
    let mut resets = if args.reset_hung { Some(reset::Resets::new(&args.group)?) } else { None };
    loop {
        let rollouts = args.group.rollouts()?;
        let has_reader = if args.group.target.common.json {
            try_print_line(&serde_json::to_string_pretty(&rollouts)?)?
        } else {
            !follower.has_news(&rollouts) || try_print_line(print::status(&rollouts).trim_end())?
        };
        let verdict = match verdict::of(&rollouts, &Excused::default()) {
            // The marks come with all machines of the fabric, which is too much for each second.
            Verdict::NeedsAttention => verdict::of(&rollouts, &Excused::ask(&args.group.target.node)?),
            verdict => verdict,
        };
        let is_resetting = has_reader && resets.as_mut().is_some_and(|resets| resets.reset_next(&rollouts));
        let has_ended = verdict != Verdict::Running && !is_resetting;
        if !args.follow || !has_reader || has_ended {
            std::process::exit(match verdict {
                Verdict::Done => 0,
                Verdict::Running => 1,
                Verdict::NeedsAttention => 2,
            });
        }
        std::thread::sleep(POLL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_seconds_or_have_a_unit() {
        assert_eq!(
            ["0", "600", "90s", "5m", "5 min", "1.5h"].map(seconds),
            [0, 600, 90, 300, 300, 5400].map(Ok)
        );
        for wrong in ["", "-1", "1.5", "5M", "m", "soon", "99999999999"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
        assert!(patience("9s").is_err() && patience("10") == Ok(10));
    }
}
