//! `bootfabric rollout`: rolling upgrades of a group of machines.
//!
//! The operator's key signs what the machines then do by themselves. `status`, `log` and, in private fabrics, `hold` work
//! on every node without it.

mod print;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Subcommand;
use fabric::id::Hash;

use super::output::{confirm, print_json, print_line, try_print_line};
use super::target::TargetArgs;
use crate::configuration::Configuration;
use crate::image::versions;
use crate::node::control::{Request, ask_node};
use crate::node::mac_bytes;
use crate::node::rollout::RolloutStatus;
use crate::node::status::{MachineStatus, Status};
use crate::publish::{Fabric, Signer};
use crate::release_for::{find_release, split};
use crate::rollout::{ALL, Action, HEAD, RestartBy, Rollout, signed};

/// Polling interval of `--follow`.
const POLL: Duration = Duration::from_secs(1);
/// Error message for attempts to change a finished rollout.
const FINISHED: &str = "this rollout is finished: `bootfabric rollout start` starts a new one";
/// The `--drain` value that selects the built-in Slurm commands.
const SLURM: &str = "slurm";
/// Drains a Slurm node. A node that is still busy after the timeout is resumed (exit status 75).
const SLURM_DRAIN: &str = r#"case $(sinfo -h -n "$BOOTFABRIC_NODE" -o %T) in
drain*) ;; # by an administrator
*) scontrol update nodename="$BOOTFABRIC_NODE" state=drain reason="bootfabric rollout" || exit 1;;
esac
end=$(($(date +%s) + LIMIT))
while [ "$(date +%s)" -lt "$end" ]; do
case $(sinfo -h -n "$BOOTFABRIC_NODE" -o %T) in drained*|down*) exit 0;; esac
sleep 2
done
RESUME
exit 75"#;
const SLURM_RESUME: &str = r#"! scontrol show -o node "$BOOTFABRIC_NODE" | grep -q "Reason=bootfabric rollout" ||
scontrol update nodename="$BOOTFABRIC_NODE" state=resume"#;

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
rolls back.

Commands run on each machine, as root, with BOOTFABRIC_NODE, _FROM, _TO and
_ROLLOUT set. If the drain command exits with status 75, the machine is busy and
tries again later.

Example:
  bootfabric rollout start debian@7 --group compute --max-down 2 \\
    --drain slurm --health 'systemctl is-active slurmd'")]
    Start(StartArgs),
    /// Show progress; exit status: 0 done, 1 running, 2 needs attention
    Status(StatusArgs),
    /// List each machine's last step, newest first
    Log(GroupArgs),
    /// Pause a rollout; machines in progress continue
    #[command(visible_alias = "pause")]
    Hold(GroupArgs),
    /// Resume a paused rollout
    Resume(GroupArgs),
    /// Stop waiting for a machine
    Skip(SkipArgs),
    /// Roll back to the old version, with the same limits
    Back(GroupArgs),
    /// Finalise a rollout: all machines boot the new version from now on
    Finish(GroupArgs),
}

#[derive(Debug, clap::Args)]
struct StartArgs {
    /// NAME@VERSION
    #[arg(value_name = "IMAGE")]
    image: String,
    /// Only the machines of this group
    #[arg(long, value_name = "GROUP", default_value = ALL)]
    group: String,
    /// Machines to upgrade first, before any wave
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u32).range(1..))]
    canary: u32,
    /// Wave size, as a count or percentage
    #[arg(long, value_name = "N|N%", default_value = "10%")]
    wave: String,
    /// Maximum machines down at once
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u32).range(1..))]
    max_down: u32,
    /// Seconds that a wave must be healthy before the next
    #[arg(long, value_name = "SECONDS", default_value = "0")]
    soak: u32,
    /// Timeout for draining and for health checks
    #[arg(long, value_name = "SECONDS", default_value = "600", value_parser = clap::value_parser!(u32).range(10..))]
    patience: u32,
    /// Health check command
    #[arg(long, value_name = "COMMAND", default_value = "")]
    health: String,
    /// Command that drains a machine, or `slurm`
    #[arg(long, value_name = "COMMAND", default_value = "")]
    drain: String,
    /// Command that returns a machine to service
    #[arg(long, value_name = "COMMAND", default_value = "")]
    resume: String,
    /// Reboot method
    #[arg(long, value_name = "HOW", value_enum, default_value = "kexec", hide_possible_values = true)]
    restart: RestartBy,
    /// Only show the upgrade order
    #[arg(long)]
    dry_run: bool,
    /// Skip confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    target: TargetArgs,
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
    #[command(flatten)]
    group: GroupArgs,
}

#[derive(Debug, clap::Args)]
struct SkipArgs {
    /// Name or hardware address
    #[arg(value_name = "NODE")]
    node: String,
    #[command(flatten)]
    group: GroupArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    match &args.command {
        Command::Start(args) => start(args),
        Command::Status(args) => status(args),
        Command::Log(args) => print::log(&args.target, &args.rollouts()?),
        Command::Hold(args) => hold(args),
        Command::Resume(args) => change(args, |rollout| {
            ensure!(rollout.action != Action::Finished, FINISHED);
            rollout.action = Action::Go;
            Ok("the rollout continues".into())
        }),
        Command::Skip(args) => skip(args),
        Command::Back(args) => back(args),
        Command::Finish(args) => change(args, |rollout| {
            rollout.action = Action::Finished;
            Ok(format!("machines boot {} {} from now on", rollout.image, rollout.to))
        }),
    }
}

impl GroupArgs {
    /// Asks this machine's node for the rollouts.
    fn rollouts(&self) -> anyhow::Result<Vec<RolloutStatus>> {
        let mut all: Vec<RolloutStatus> = self.target.node.ask(&Request::Rollouts, None)?;
        all.retain(|known| self.group.as_ref().is_none_or(|group| *group == known.group));
        ensure!(!all.is_empty(), "there is no rollout: `bootfabric rollout start` starts one");
        Ok(all)
    }

    /// Returns the selected rollout.
    fn one(&self, fabric: &Fabric) -> anyhow::Result<(String, Rollout)> {
        let mut all = signed(fabric);
        match &self.group {
            Some(wanted) => all.retain(|(group, _)| group == wanted),
            None if all.len() > 1 => all.retain(|(_, rollout)| rollout.action != Action::Finished),
            None => {}
        }
        match all.len() {
            1 => all.pop().context("a rollout"),
            0 => bail!("there is no such rollout: `bootfabric rollout status` lists them"),
            _ => {
                let groups = all.into_iter().map(|(group, _)| group).collect::<Vec<_>>().join(", ");
                bail!("there are several rollouts: select one with --group ({groups})")
            }
        }
    }
}

/// Gives the rollout the next number and a new id, so that earlier steps of its machines do not count.
fn renew(rollout: &mut Rollout, fabric: &Fabric, group: &str) {
    let last = signed(fabric).iter().map(|(_, known)| known.number).max().unwrap_or(0);
    (rollout.number, rollout.revision, rollout.action) = (last.saturating_add(1), 0, Action::Go);
    let Rollout { number, image, from, to, .. } = &*rollout;
    // Two operators may sign one with the same number.
    let hash = Hash::of(format!("{group} {number} {image} {from} {to}").as_bytes());
    rollout.id = hash.as_bytes().first_chunk().map_or(1, |bytes| u32::from_le_bytes(*bytes).max(1));
}

/// Signs a rollout and publishes it.
fn sign(target: &TargetArgs, fabric: &Fabric, group: &str, rollout: &Rollout) -> anyhow::Result<()> {
    let operator = target.home()?.operator()?;
    let mut signer = Signer::new(fabric, &operator);
    let object = signer.object(&rollout.encode()?);
    signer.head(format!("{HEAD}{group}"), Some(object.0))?;
    target.publish(fabric, signer.publication).map(drop)
}

/// Signs a change of a rollout. `change` returns the message to print.
fn change(
    args: &GroupArgs,
    change: impl FnOnce(&mut Rollout) -> anyhow::Result<String>,
) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    let (group, mut rollout) = args.one(&fabric)?;
    let message = change(&mut rollout)?;
    // Always a new object: a member's hold applies to the old one.
    rollout.revision = rollout.revision.wrapping_add(1);
    sign(&args.target, &fabric, &group, &rollout)?;
    print_change(&args.target, &group, &rollout, &format!("{group}: {message}"))
}

fn print_change(target: &TargetArgs, group: &str, rollout: &Rollout, text: &str) -> anyhow::Result<()> {
    if target.common.json {
        return print_json(&serde_json::json!({ "group": group, "rollout": rollout }));
    }
    print_line(text)
}

fn back(args: &GroupArgs) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    let (group, mut rollout) = args.one(&fabric)?;
    std::mem::swap(&mut rollout.from, &mut rollout.to);
    find_release(&fabric.heads, &format!("{}@{}", rollout.image, rollout.to), None)?;
    let status = node_status(&args.target)?;
    let machines =
        chosen(&status.machines, &fabric.configuration(&fabric.settings()?)?, &rollout.image, &group)?;
    rollout.machines = machines.iter().filter_map(|machine| mac_bytes(&machine.mac)).collect();
    rollout.skipped.clear();
    renew(&mut rollout, &fabric, &group);
    sign(&args.target, &fabric, &group, &rollout)?;
    let message = format!("{group}: all machines return to {} {}", rollout.image, rollout.to);
    print_change(&args.target, &group, &rollout, &message)
}

/// Asks this machine's node for the list of machines.
fn node_status(target: &TargetArgs) -> anyhow::Result<Status> {
    ask_node(&target.node.state, &Request::Status, None)
        .context("a rollout needs the list of machines: run this command on a running node of the fabric")
}

fn hold(args: &GroupArgs) -> anyhow::Result<()> {
    if args.target.home()?.operator().is_ok() {
        return change(args, |rollout| {
            ensure!(rollout.action != Action::Finished, FINISHED);
            rollout.action = Action::Hold;
            Ok("the rollout is paused; `bootfabric rollout resume` resumes it".into())
        });
    }
    // Members of a private fabric may pause a rollout. Only an operator can resume it.
    let (group, _) = args.one(&args.target.open()?)?;
    args.target.node.ask::<()>(&Request::HoldRollout { group: group.clone() }, None)?;
    print_line(&format!("{group}: the rollout is paused for an hour, or until an operator resumes it"))
}

fn skip(args: &SkipArgs) -> anyhow::Result<()> {
    let mut known = args.group.rollouts()?;
    known.sort_by_key(|known| (known.rollout.action == Action::Finished, Reverse(known.rollout.number)));
    let wanted = args.node.to_lowercase();
    let machines =
        known.iter().flat_map(|known| known.machines.iter().enumerate().map(|(n, it)| (&known.group, n, it)));
    let found =
        machines.into_iter().find(|(_, _, machine)| machine.name == args.node || machine.mac == wanted);
    let (group, number, _) = found.with_context(|| {
        format!("`{}` is not part of any rollout: `bootfabric rollout log` lists all machines", args.node)
    })?;
    let target = GroupArgs { group: Some(group.clone()), target: args.group.target.clone() };
    change(&target, |rollout| {
        rollout.skipped.insert(u32::try_from(number)?);
        Ok(format!("the others continue without {}", args.node))
    })
}

/// Parses the size of a wave: `5` or `10%` of `count` machines.
fn wave(text: &str, count: usize) -> anyhow::Result<u32> {
    let wrong = || format!("`{text}` is not a valid wave size: use a count, or a percentage such as 10%");
    let size = match text.strip_suffix('%') {
        Some(share) => {
            let share: usize =
                share.parse().ok().filter(|share| (1..=100).contains(share)).with_context(wrong)?;
            (count * share).div_ceil(100)
        }
        None => text.parse().ok().filter(|size| *size > 0).with_context(wrong)?,
    };
    Ok(u32::try_from(size)?)
}

fn start(args: &StartArgs) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    let (image, Some(version)) = split(&args.image) else {
        bail!("specify a version, such as {}@2: `bootfabric image ls` lists them", args.image)
    };
    find_release(&fabric.heads, &args.image, None)?;
    let configuration = fabric.configuration(&fabric.settings()?)?;
    let status = node_status(&args.target)?;
    let machines = chosen(&status.machines, &configuration, image, &args.group)?;
    let (mut from, is_open) = old_version(&args.target, &fabric, image, &args.group)?;
    // The version they all run is the rollback target.
    let versions: BTreeSet<&String> = machines.iter().map(|machine| &machine.version).collect();
    if let [one] = Vec::from_iter(versions)[..]
        && find_release(&fabric.heads, &format!("{image}@{one}"), None).is_ok()
    {
        from.clone_from(one);
    }
    ensure!(from != version, "the machines of {} boot {} already", args.group, args.image);
    if is_open && !args.target.common.json {
        eprintln!("this replaces a rollout of {} that is not finished", args.group);
    }
    let (drain, resume) = match (args.drain.as_str(), args.resume.as_str()) {
        (SLURM, resume) => {
            let limit = args.patience.saturating_sub(10).max(5).to_string();
            let own = if resume.is_empty() { SLURM_RESUME } else { resume };
            (SLURM_DRAIN.replace("LIMIT", &limit).replace("RESUME", SLURM_RESUME), own.to_owned())
        }
        (drain, resume) => (drain.to_owned(), resume.to_owned()),
    };
    let macs = machines.iter().filter_map(|machine| mac_bytes(&machine.mac));
    let mut rollout = Rollout {
        id: 0,
        number: 0,
        revision: 0,
        action: Action::Go,
        image: image.to_owned(),
        from,
        to: version.to_owned(),
        machines: macs.collect(),
        skipped: BTreeSet::new(),
        canary: args.canary,
        wave: wave(&args.wave, machines.len())?,
        max_down: args.max_down,
        soak: args.soak,
        patience: args.patience,
        restart: args.restart,
        drain,
        health: args.health.clone(),
        resume,
    };
    renew(&mut rollout, &fabric, &args.group);
    if args.target.common.json && args.dry_run {
        return print_json(&serde_json::json!({ "group": args.group, "rollout": rollout }));
    }
    if !args.target.common.json {
        print::plan(&args.group, &rollout, &machines, args.dry_run)?;
    }
    if args.dry_run {
        return Ok(());
    }
    if rollout.max_down as usize >= machines.len() && machines.len() > 1 {
        eprintln!("WARNING: --max-down {} allows all machines to be down at once", rollout.max_down);
    }
    ensure!(args.yes || confirm("Start it?")?, "nothing was changed");
    sign(&args.target, &fabric, &args.group, &rollout)?;
    let message = "signed; `bootfabric rollout status --follow` shows the progress on any node";
    print_change(&args.target, &args.group, &rollout, message)
}

/// Returns the running machines of the group that run the image.
fn chosen<'a>(
    machines: &'a [MachineStatus],
    configuration: &Configuration,
    image: &str,
    group: &str,
) -> anyhow::Result<Vec<&'a MachineStatus>> {
    let members = configuration.members(group);
    ensure!(
        group == ALL || !members.is_empty(),
        "the configuration has no machines in a group `{group}` (there are: {})",
        configuration.group_names().into_iter().collect::<Vec<_>>().join(", ")
    );
    let is_member = |machine: &&MachineStatus| group == ALL || members.contains(&machine.name.as_str());
    let all: Vec<&MachineStatus> = machines.iter().filter(is_member).collect();
    let is_pinned = |machine: &&&MachineStatus| match configuration.image_of(Some(&machine.name)).map(split) {
        Some((configured, Some(_))) => configured == image || machine.image == image,
        _ => false,
    };
    let pinned: Vec<&str> = all.iter().filter(is_pinned).map(|machine| machine.name.as_str()).collect();
    ensure!(
        pinned.is_empty(),
        "the configuration pins the version of these machines, so a rollout cannot change it: {}; write \
         image = \"{image}\" without a version",
        pinned.join(", ")
    );
    let (running, silent): (Vec<&MachineStatus>, Vec<&MachineStatus>) =
        all.iter().filter(|machine| machine.image == image).partition(|machine| machine.online);
    ensure!(
        !running.is_empty(),
        "no machine of {group} runs {image} now: others boot the version that `bootfabric image release` names"
    );
    if !silent.is_empty() {
        let silent: Vec<&str> = silent.iter().map(|machine| machine.name.as_str()).collect();
        eprintln!(
            "excluded because they are offline: {}. The rollout applies to them at their next boot",
            silent.join(", ")
        );
    }
    Ok(running)
}

/// Returns the version that a group boots now, and whether a rollout of it has not ended.
fn old_version(
    target: &TargetArgs,
    fabric: &Fabric,
    image: &str,
    group: &str,
) -> anyhow::Result<(String, bool)> {
    let mut all = signed(fabric);
    all.retain(|(name, known)| (name == group || name == ALL) && known.image == image);
    let known = all.into_iter().max_by_key(|(_, known)| known.number);
    let (mut from, mut is_open) = (None, false);
    if let Some((name, known)) = known {
        let status: Vec<RolloutStatus> = target.node.ask(&Request::Rollouts, None)?;
        let status = status.into_iter().find(|status| status.group == name && status.rollout.id == known.id);
        let is_done = status.is_some_and(|status| print::outcome(&[status]) == print::FINISHED);
        is_open = known.action != Action::Finished && !is_done;
        from = Some(if is_open { known.from } else { known.to });
    }
    let from = match from {
        Some(from) => from,
        None => {
            let versions = versions::list(fabric)?;
            let released = versions.into_iter().find(|version| version.name == image && version.released);
            released.map(|released| released.version).with_context(|| {
                format!("no version of {image} is released: use `bootfabric image release` for the first one")
            })?
        }
    };
    Ok((from, is_open))
}

fn status(args: &StatusArgs) -> anyhow::Result<()> {
    let mut shown = String::new();
    loop {
        let rollouts = args.group.rollouts()?;
        let text = print::status(&rollouts);
        let is_read = if args.group.target.common.json {
            try_print_line(&serde_json::to_string_pretty(&rollouts)?)?
        } else {
            text == shown || try_print_line(text.trim_end())?
        };
        shown = text;
        let outcome = print::outcome(&rollouts);
        if !args.follow || !is_read || outcome != print::RUNNING {
            std::process::exit(outcome);
        }
        std::thread::sleep(POLL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pinned_version_of_the_same_image_prevents_a_rollout() {
        let running = |name: &str, image: &str| MachineStatus {
            name: name.into(),
            image: image.into(),
            online: true,
            ..MachineStatus::default()
        };
        let machines = [running("n1", "debian"), running("n2", "rocky")];
        let text = crate::configuration::one_text("[node.n2]\nmac = '02:00:00:00:00:02'\nimage = 'rocky@9'");
        let settings = fabric::trust::Settings::default_for_bare_switch("test");
        let configuration = Configuration::read(&text, &settings).unwrap();
        assert_eq!(chosen(&machines, &configuration, "debian", ALL).unwrap(), [&machines[0]]);
        assert!(chosen(&machines, &configuration, "rocky", ALL).unwrap_err().to_string().contains("n2"));
    }

    #[test]
    fn a_wave_is_a_number_or_a_share() {
        assert_eq!(wave("10%", 64).unwrap(), 7);
        assert_eq!(wave("3", 64).unwrap(), 3);
        for wrong in ["0", "0%", "101%", "-1", "many", ""] {
            assert!(wave(wrong, 64).is_err(), "{wrong}");
        }
    }
}
