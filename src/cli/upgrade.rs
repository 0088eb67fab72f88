//! `bootfabric upgrade`: upgrades all image versions and nodes to this program. The steps are in `operator::plan::upgrade`.

pub(super) mod behind;
mod builds;
mod close;

use std::path::PathBuf;

use anyhow::{bail, ensure};
use image::build_store::BuildStore;
use operator::plan::upgrade::Upgrading;
use operator::plan::{Outcome, list};
use operator::request::{Request, Upgrade};
use rollout::operator::Amount;
use serde_json::json;

use self::builds::Builds;
use super::allow::AllowArgs;
use super::output::print_line;
use super::rollout::commands::{TurnArgs, check_syntax};
use super::rollout::wait;
use super::session::Session;
use super::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent flags")]
#[command(after_help = "\
Every stored version gets this program, and keeps its name, root and kernel. One
machine of each architecture reboots to prove the new first stage. The nodes of
all others then hand over to the new program, and their jobs keep running.
Machines with a node of 0.6.0 reboot instead. Only machines that reboot are
drained.

You can interrupt the command and run it again. `bootfabric rollout back`
returns to the earlier program.

If the fabric of an earlier release admits everybody, the command closes it, so
that it admits only members. After that, you cannot return to the old program.

Example:
  bootfabric upgrade --canary n07 --drain slurm")]
pub(crate) struct Args {
    /// The machine that reboots first [default: one of the largest group]
    #[arg(long, value_name = "RANGE")]
    canary: Option<String>,
    /// Maximum turns at once [default: 1 for reboots, 10% for handovers]
    #[arg(long, value_name = "N|N%")]
    max_down: Option<Amount>,
    #[command(flatten)]
    turn: TurnArgs,
    /// Use this file instead of this program; once for each architecture
    #[arg(long, value_name = "FILE")]
    program: Vec<PathBuf>,
    /// Upgrade although no machine can try the program first
    #[arg(long)]
    all_off: bool,
    /// Let nodes of 0.6.0 or earlier replace the roots on their disks
    #[arg(long)]
    replace_roots: bool,
    #[command(flatten)]
    allow: AllowArgs,
    /// Only show the plan
    #[arg(long)]
    dry_run: bool,
    /// Skip confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let turn = args.turn.turn();
    for (option, command) in turn.commands.named() {
        check_syntax(&format!("--{option}"), command)?;
    }
    let session = Session::new(&args.target, args.yes);
    session.author.key()?;
    let fabric = session.open()?;
    let store = BuildStore::create(&fabric)?;
    let Builds { new, left_out } = Builds::make(&session, &fabric, &args.program, &store)?;
    for (reason, versions) in &left_out {
        eprintln!("Warning: {} will keep an earlier program: {reason}", list(versions.iter().cloned()));
    }
    let mut request = Upgrade {
        builds: new,
        blobs: Some(store.path().to_owned()),
        canaries: args.canary.clone(),
        max_down: args.max_down,
        turn,
        all_off: args.all_off,
        replaces_roots: args.replace_roots,
        allowed: args.allow.harms.clone(),
        is_dry_run: args.dry_run,
        ..Upgrade::default()
    };
    let plan = step(&session, &mut request)?;
    ensure!(!plan.is_empty() || left_out.is_empty(), "no version could be upgraded: see the warnings above");
    if !args.dry_run {
        complete(&session, &mut request, &plan)?;
    }
    let closed = close::run(&session, &request)?;
    if session.wants_json() {
        let Upgrading { versions, handovers, .. } = &plan;
        return session.print_json(&json!({
            "versions": versions,
            "left_out": left_out.values().flatten().collect::<Vec<_>>(),
            "reboots": request.confirmed,
            "handovers": handovers.iter().collect::<Vec<_>>(),
            "closed": closed.is_some(),
            "public_secrets": closed.unwrap_or_default(),
            "done": !args.dry_run,
        }));
    }
    if plan.is_empty() && closed.is_none() {
        print_line(
            "nothing to do: all versions have this program, and all running machines have the builds of their versions",
        )
    } else if args.dry_run {
        Ok(())
    } else {
        print_line("the upgrade is finished")
    }
}

/// Signs the next step. Shows the whole plan before the first one, and again if other machines would reboot.
fn step(session: &Session, request: &mut Upgrade) -> anyhow::Result<Upgrading> {
    session.plan(Request::Upgrade(Box::new(request.clone())), |pending, outcome| {
        let Outcome::Upgrading(upgrading) = outcome else { bail!("the plan upgrades nothing") };
        if !upgrading.is_confirmed(request) && !session.wants_json() {
            describe(&upgrading).iter().try_for_each(|line| print_line(line))?;
        }
        if pending.commit_quietly()?.is_some() {
            session.warn_of_reach();
            // The new blobs are in the fabric's store, so later steps need not deliver them again.
            request.blobs = None;
        }
        request.confirmed.get_or_insert_default().extend(upgrading.reboots().map(str::to_owned));
        Ok(*upgrading)
    })
}

/// Waits for the rollout of the `first` step, and takes all further steps.
fn complete(session: &Session, request: &mut Upgrade, first: &Upgrading) -> anyhow::Result<()> {
    let mut rollout = first.rollout.clone();
    // The first rollout may be that of an earlier upgrade, to another program.
    // `step` clears `blobs` once it has signed the new builds.
    let mut has_versions_left = !first.versions.is_empty() && request.blobs.is_some();
    while let Some(current) = rollout {
        let ended = wait::until_done(session, &current)?;
        // A machine that comes back with its earlier program must not be rebooted again and again.
        let has_had_turn = current.is_program_handover() && !current.is_back() && !has_versions_left;
        for (mac, machine) in ended.rollout.machines.iter().zip(&ended.machines) {
            if machine.skipped || has_had_turn {
                request.without_further_turn.insert(*mac);
            }
        }
        let next = step(session, request)?;
        ensure!(
            next.rollout.is_some() || next.behind.is_empty(),
            "the upgrade has ended without {}, which run an earlier program: run `bootfabric upgrade` again, or reboot them",
            next.behind
        );
        rollout = next.rollout;
        has_versions_left = false;
    }
    Ok(())
}

fn describe(Upgrading { versions, canaries, old_nodes, handovers, .. }: &Upgrading) -> Vec<String> {
    let mut lines = Vec::new();
    if !versions.is_empty() {
        lines.push(format!("new program for {}", list(versions.iter().cloned())));
    }
    for (machines, what) in [
        (canaries, "reboot, to prove the new first stage"),
        (old_nodes, "reboot in turn, because nodes of 0.6.0 cannot hand over"),
        (handovers, "keep running, while their nodes hand over in waves"),
    ] {
        if !machines.is_empty() {
            lines.push(format!("  {what}: {machines}"));
        }
    }
    lines
}
