//! `bootfabric reboot`: a rollout that changes no version.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, anyhow, bail, ensure};
use config::configuration::names::{self, fold};
use model::foreign;
use node::control::status::versions::Versions;
use node::control::status::{MachineStatus, Status};
use node::control::{Request, ask_node};
use node::fleet::Machine;
use operator::choice::Chooser;
use operator::publish::Fabric;
use rollout::operator::{Amount, Candidate, Change, Situation};
use rollout::status::{RolloutStatus, Verdict};
use rollout::{Action, REBOOT, Rollout};

use super::super::naming;
use super::super::output::{confirm, print_json, print_line};
use super::super::target::TargetArgs;
use super::commands::TurnArgs;
use super::members::octets;
use super::sign::{is_unfinished, node_status, publish};
use super::{POLL, print};

/// The first edition whose nodes take part in a reboot.
const FIRST_EDITION: u32 = 13;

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
    /// Maximum machines down at once
    #[arg(long, value_name = "N|N%", default_value = "1")]
    max_down: Amount,
    #[command(flatten)]
    turn: TurnArgs,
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

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let target = &args.target;
    args.turn.check()?;
    let fabric = target.open()?;
    let status = node_status(target, &fabric)?;
    target.require_contact("it is unknown which machines run", "")?;
    let machines = select(args, &fabric, &status)?;
    let rollouts = target.rollouts(&fabric)?;
    let choices = fabric.choices()?;
    refuse_busy(&choices.chooser(), &rollouts, &machines)?;
    refuse_foreign(&fabric, &choices.chooser(), &target.node.machines_unless_old()?, &machines)?;
    let rollout = plan(args, &rollouts, &machines)?;
    let names: Vec<&str> = machines.iter().map(|machine| machine.name.as_str()).collect();
    let mut result = serde_json::json!({ "machines": names, "rollout": rollout, "done": false });
    if !target.common.json {
        print_plan(&rollout, &machines)?;
    }
    if args.dry_run {
        return if target.common.json { print_json(&result) } else { Ok(()) };
    }
    ensure!(args.yes || confirm("Reboot them?")?, "nothing was changed");
    publish(target, &fabric, REBOOT, &rollout)?;
    let message = if args.no_wait {
        "signed; `bootfabric rollout status --follow` shows the progress on any node".to_owned()
    } else {
        let rebooted = wait(target, rollout.id)?;
        result["done"] = true.into();
        result["machines"] = rebooted.clone().into();
        format!("rebooted and healthy: {}", fold(rebooted.iter().map(String::as_str)))
    };
    if target.common.json { target.print_json(&result) } else { print_line(&message) }
}

/// Returns the machines that the arguments name, in the order of their turns.
fn select<'a>(args: &Args, fabric: &Fabric, status: &'a Status) -> anyhow::Result<Vec<&'a MachineStatus>> {
    let configuration = fabric.configuration(&fabric.settings()?);
    let configuration = configuration.context("this program is too old for the configuration: update it")?;
    let mut seen = status.machines.clone();
    // Operators' computers run no image.
    seen.retain(|machine| !machine.name.is_empty() && !machine.image.is_empty());
    let range = args.range.join(",");
    let names = configuration.select_among(&range, &naming::with_seen(Some(&configuration), &seen));
    let names = names.map_err(anyhow::Error::msg)?;
    ensure!(!names.is_empty(), "`{range}` has no machines in the active configuration");
    let running =
        status.machines.iter().filter(|it| it.online && it.stage == "running" && !it.image.is_empty());
    let running: BTreeMap<&str, &MachineStatus> = running.map(|it| (it.name.as_str(), it)).collect();
    let absent = fold(names.iter().map(String::as_str).filter(|name| !running.contains_key(name)));
    ensure!(
        absent.is_empty(),
        "these machines do not run a node: {absent}. Leave them out, or use `bootfabric power cycle`"
    );

    let versions: Versions = ask_node(&args.target.node.state, &Request::Status, None)?;
    let editions: BTreeMap<_, u32> = status
        .peers
        .iter()
        .zip(&versions.peers)
        .map(|(peer, it)| (peer.address, it.version.edition))
        .collect();
    let mut machines: Vec<&MachineStatus> = Vec::new();
    for name in names::sorted(names.iter().map(String::as_str)) {
        machines.extend(running.get(name));
    }
    let is_old = |machine: &&&MachineStatus| {
        machine
            .address
            .and_then(|address| editions.get(&address))
            .is_some_and(|edition| *edition < FIRST_EDITION)
    };
    let old = fold(machines.iter().filter(is_old).map(|machine| machine.name.as_str()));
    ensure!(
        old.is_empty(),
        "the nodes of {old} are too old for this command: run `bootfabric node reboot` on them"
    );
    // This machine goes last, because its reboot ends the command.
    machines.sort_by_key(|machine| machine.mac == status.mac);
    Ok(machines)
}

/// Refuses machines that an unfinished rollout has. A machine reports its step in only one rollout,
/// so a reboot would erase the proof that it is healthy.
fn refuse_busy(
    chooser: &Chooser<'_>,
    rollouts: &[RolloutStatus],
    machines: &[&MachineStatus],
) -> anyhow::Result<()> {
    for known in rollouts.iter().filter(|known| is_unfinished(known)) {
        let remedy =
            format!("wait for it, or end it with `bootfabric rollout finish --group {}`", known.group);
        ensure!(!known.rollout.is_reboot(), "another reboot is under way: {remedy}");
        let listed: BTreeSet<&str> = known.machines.iter().map(|machine| machine.mac.as_str()).collect();
        // A machine that was off at the start is not listed, and has its version from the rollout too.
        let shared = machines.iter().filter(|machine| {
            listed.contains(machine.mac.as_str())
                || chooser.rollout_group(Some(&machine.name), &known.rollout.image) == Some(&known.group)
        });
        let shared = fold(shared.map(|machine| machine.name.as_str()));
        ensure!(
            shared.is_empty(),
            "the rollout of {} has {shared}, and is not finished: {remedy}",
            known.group
        );
    }
    Ok(())
}

/// Refuses machines that would come back without a node, and so would stay drained.
fn refuse_foreign(
    fabric: &Fabric,
    chooser: &Chooser<'_>,
    fleet: &[Machine],
    machines: &[&MachineStatus],
) -> anyhow::Result<()> {
    let ordered: BTreeSet<&str> =
        fleet.iter().filter(|it| !it.next_boot.is_empty()).map(|it| it.name.as_str()).collect();
    let is_foreign =
        |image: &str| foreign::is_image(&fabric.heads, image) || foreign::is_local_disk(&fabric.heads, image);
    let names = machines.iter().map(|machine| machine.name.as_str());
    let leaving = fold(
        names.filter(|name| ordered.contains(name) || chooser.image_of(Some(name)).is_some_and(is_foreign)),
    );
    ensure!(
        leaving.is_empty(),
        "an order, a foreign image or the local disk decides the next boot of {leaving}, so no node may report its health. \
         Leave them out, or use `bootfabric power cycle`"
    );
    Ok(())
}

fn plan(args: &Args, rollouts: &[RolloutStatus], machines: &[&MachineStatus]) -> anyhow::Result<Rollout> {
    let known: BTreeMap<String, u32> = args.target.node.ask(&Request::Boots, None).context(
        "cannot ask the node for the boots of the machines; if it is older than this command, run `bootfabric node upgrade`",
    )?;
    let mut boots = Vec::new();
    let mut candidates = Vec::new();
    for machine in machines {
        let unknown = || anyhow!("{} has just begun to boot: try again, or leave it out", machine.name);
        boots.push(*known.get(&machine.mac).ok_or_else(unknown)?);
        let mac = octets(&machine.mac).ok_or_else(unknown)?;
        candidates.push(Candidate { mac, version: machine.version.clone(), is_online: true });
    }
    let situation =
        Situation { group: REBOOT, rollouts, candidates: &candidates, versions: &[], released: None };
    Ok(situation.reboot(args.turn.requested(), &boots, args.max_down))
}

fn print_plan(rollout: &Rollout, machines: &[&MachineStatus]) -> anyhow::Result<()> {
    let names = fold(machines.iter().map(|machine| machine.name.as_str()));
    let first = machines.first().map_or("", |machine| &machine.name);
    print_line(&format!("reboot of {names}: first {first}; at most {} down at once", rollout.max_down))?;
    let behind = fold(machines.iter().filter(|machine| machine.behind).map(|machine| machine.name.as_str()));
    if !behind.is_empty() {
        eprintln!("WARNING: these machines will boot another version, and will not roll back: {behind}");
    }
    Ok(())
}

/// Shows the progress of the reboot `id` until it is done, and finishes it. Returns the machines that have rebooted.
fn wait(target: &TargetArgs, id: u32) -> anyhow::Result<Vec<String>> {
    let mut shown = String::new();
    loop {
        let fabric = target.open()?;
        let rollouts = target.rollouts(&fabric)?;
        let known = rollouts.iter().find(|known| known.rollout.id == id);
        let known = known.context("another operator has replaced this reboot: see `bootfabric log`")?;
        ensure!(
            target.status(&fabric)?.is_some(),
            "this computer's node has ended; the machines continue by themselves"
        );
        let text = print::status(std::slice::from_ref(known));
        if text != shown {
            eprint!("{text}");
            shown = text;
        }
        match known.verdict() {
            Verdict::NeedsAttention => bail!("the reboot needs a person: see `bootfabric rollout status`"),
            Verdict::Running => std::thread::sleep(POLL),
            Verdict::Done => return finish(target, &fabric, known),
        }
    }
}

fn finish(target: &TargetArgs, fabric: &Fabric, known: &RolloutStatus) -> anyhow::Result<Vec<String>> {
    let left = fold(known.machines.iter().filter(|it| !it.state.is_done()).map(|it| it.name.as_str()));
    ensure!(left.is_empty(), "the reboot has ended without {left}: see `bootfabric log`");
    if known.rollout.action != Action::Finished {
        publish(target, fabric, REBOOT, &known.rollout.changed(Change::Finish)?)?;
    }
    Ok(known.machines.iter().map(|machine| machine.name.clone()).collect())
}
