//! `bootfabric dhcp`: stops DHCP on all nodes, or resumes it.

use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Subcommand;
use config::configuration::names::fold;
use model::text::Printable;
use node::control::status::Status;
use operator::plan::simple::{Dhcp, NO_RESPONDER, NO_WITNESS};
use operator::publish::Fabric;
use operator::request::Request;
use serde_json::json;

use super::output::print_line;
use super::propose;
use super::session::{Pending, Session};
use super::target::TargetArgs;
use super::wait;

/// How long `resume` waits. A node looks for the other DHCP server for 30 s.
const TIMEOUT: Duration = Duration::from_secs(40);
/// How long `stop` waits for the reports of all nodes.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long all nodes must have stopped answering before `stop` reports success.
/// A node with a fault that has not received the stop yet begins to answer when all others have stopped.
const SETTLE: Duration = Duration::from_secs(2);
/// What to do about nodes that do not stop.
const REMEDY: &str = "Run `bootfabric upgrade`, or switch them off; `bootfabric status` shows their versions";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Stop all nodes from answering DHCP, until `dhcp resume`
    #[command(after_help = "\
No node gives addresses or boot files afterwards, also after a reboot. Machines
keep running. Another DHCP server must renew their leases and boot them.
See docs/04-networking/03-existing-dhcp.md.

Exit status: 1 if a node that is online still answers. The command names it.")]
    #[command(args = propose::options())]
    Stop(Options),
    /// Undo `dhcp stop`, or take over from a DHCP server that is gone
    #[command(after_help = "\
After `dhcp stop`, the nodes answer again. Beside another DHCP server they give
only boot files.

Otherwise each node that has left the addresses to another server looks for it,
and takes over if it is silent for 30 s. No node takes over a subnet with
`dhcp = \"site\"`: change that field instead. The command waits for this
computer's node, and fails if that gives no addresses afterwards. A node with
`--dhcp off` passes the request on, and fails because it cannot see the result.")]
    #[command(args = propose::options())]
    Resume(Options),
}

#[derive(Debug, clap::Args)]
struct Options {
    /// Skip confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let (Command::Stop(options) | Command::Resume(options)) = &args.command;
    Session::new(&options.target, options.yes).run(request(args))
}

pub(super) fn request(args: &Args) -> Request {
    match args.command {
        Command::Stop(_) => Request::StopDhcp,
        Command::Resume(_) => Request::ResumeDhcp,
    }
}

/// Publishes the `change`, and watches its effect.
pub(super) fn present(pending: &Pending<'_>, change: Dhcp) -> anyhow::Result<()> {
    pending.commit_then(Session::warn_of_reach)?;
    match change {
        Dhcp::Stop => watch_stop(pending.session, pending.fabric()),
        Dhcp::UndoStop => watch_resumption(pending.session, pending.fabric()),
        Dhcp::TakeOver => watch_takeover(pending.session, pending.fabric()),
    }
}

/// Returns the status of this computer's node, which shows the effect of a command.
fn status(session: &Session, fabric: &Fabric) -> anyhow::Result<Status> {
    session.target.status(fabric)?.context(NO_WITNESS)
}

fn watch_stop(session: &Session, fabric: &Fabric) -> anyhow::Result<()> {
    status(session, fabric)?;
    let mut last_answer = Duration::ZERO;
    let names = wait::until(&session.target.node, |watch| {
        let names = answering(&status(session, fabric)?);
        ensure!(
            !watch.is_cut_off(),
            "the stop is signed, but this computer's node reaches no other node, so those may still answer DHCP: check its link"
        );
        if !names.is_empty() {
            last_answer = watch.waited();
        }
        let is_over = if names.is_empty() {
            watch.waited() >= last_answer + SETTLE
        } else {
            watch.waited() >= STOP_TIMEOUT
        };
        Ok(is_over.then_some(names))
    })?;
    if session.wants_json() {
        session.print_json(&json!({ "stopped": names.is_empty(), "answering": names }))?;
    } else if names.is_empty() {
        print_line("No node that is online answers DHCP. `bootfabric dhcp resume` undoes this.")?;
    }
    ensure!(names.is_empty(), "the stop is signed, but {}", still_answering(&names));
    Ok(())
}

/// Returns the names of the nodes that report that they answer DHCP.
fn answering(status: &Status) -> Vec<String> {
    let own = (status.serves_boot && status.dhcp.is_some()).then_some(&status.name);
    let peers = status.peers.iter().filter(|peer| peer.serves_boot).map(|peer| &peer.name);
    own.into_iter().chain(peers).cloned().collect()
}

fn still_answering(names: &[String]) -> String {
    let names = fold(names.iter().map(String::as_str));
    format!("these nodes still answer DHCP: {}. {REMEDY}", Printable::line(&names))
}

/// Returns the lines that `bootfabric status` prints while DHCP is stopped.
pub(super) fn stopped_lines(status: &Status) -> Vec<String> {
    let mut lines = vec!["\nDHCP is stopped for all nodes, until `bootfabric dhcp resume`.".to_owned()];
    let names = answering(status);
    if !names.is_empty() {
        lines.push(format!("Warning: {}.", still_answering(&names)));
    }
    lines
}

fn watch_resumption(session: &Session, fabric: &Fabric) -> anyhow::Result<()> {
    status(session, fabric)?;
    let status = wait::until(&session.target.node, |watch| {
        let status = status(session, fabric)?;
        let failure = match status.dhcp {
            Some(_) if !status.serves_boot => "this node boots no machines: `bootfabric status` says why",
            None if answering(&status).is_empty() => NO_RESPONDER,
            _ => return Ok(Some(status)),
        };
        ensure!(watch.waited() < TIMEOUT, "the stop has ended, but {failure}");
        Ok(None)
    })?;
    let Some(dhcp) = &status.dhcp else { return print_remote(session, &answering(&status)) };
    if session.wants_json() {
        return session.print_json(&json!({ "gives_addresses": dhcp.gives_addresses }));
    }
    if dhcp.gives_addresses {
        return print_line(
            "This node answers DHCP again. It gives addresses while no other DHCP server answers.",
        );
    }
    print_line(&format!(
        "This node answers DHCP again, with boot files only, because {}.\nIf that server is gone, set `dhcp = \"fabric\"` for the subnet.",
        dhcp.reason
    ))
}

fn watch_takeover(session: &Session, fabric: &Fabric) -> anyhow::Result<()> {
    eprintln!("Nodes that give no addresses look for the other server for 30 s.");
    ensure!(
        status(session, fabric)?.dhcp.is_some(),
        "the request is signed, but this node answers no DHCP and cannot see the result: run `bootfabric status` on a machine"
    );
    wait::until(&session.target.node, |watch| {
        let dhcp = status(session, fabric)?.dhcp.context("this node has stopped answering DHCP")?;
        ensure!(
            dhcp.gives_addresses || watch.waited() < TIMEOUT,
            "this node still gives no addresses: {}. Remove that cause, and run this command again",
            dhcp.reason
        );
        Ok(dhcp.gives_addresses.then_some(()))
    })?;
    if session.wants_json() {
        return session.print_json(&json!({ "gives_addresses": true }));
    }
    print_line("This node gives addresses.")
}

/// Prints the result on a computer that answers no DHCP: the `names` of the nodes that do.
fn print_remote(session: &Session, names: &[String]) -> anyhow::Result<()> {
    if session.wants_json() {
        return session.print_json(&json!({ "gives_addresses": false, "answering": names }));
    }
    let names = fold(names.iter().map(String::as_str));
    print_line(&format!("These nodes answer DHCP again: {}", Printable::line(&names)))
}
