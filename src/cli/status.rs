//! `bootfabric status` and `bootfabric events`.

mod long;
mod select;
mod watch;

use std::collections::{HashMap, HashSet};

use anyhow::{Context, ensure};
use fleet::State;
use fleet::feed::Changes;
use model::text::Printable;
use node::control::fleet::Query;
use node::control::status::Status;
use node::control::status::families::MainAddresses;
use node::control::status::versions::Versions;
use node::control::{Request, ask, ask_node, socket_path};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::AsyncBufReadExt;

use self::select::Selection;
use super::args::NodeArgs;
use super::member::identity_lines;
use super::output::{print_json, print_line, try_print_line};
use super::upgrade::behind::Behind;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
STATE is running, booting, upgrading, foreign, off, repair or unseen; failed,
silent, down, waiting or misconfigured, which need a person; or attention for
these five.

With --check the exit status is 3 if something needs a person: a machine, a
conflict, a stuck rollout, an image that no node has, or machines that would not
boot after a power failure.

Examples:
  bootfabric status 'n[01-04]'
  bootfabric status --group gpu --only attention --watch")]
pub(crate) struct Args {
    #[command(flatten)]
    selection: Selection,
    /// Keep the summary current; with --json, print each change
    #[arg(short, long, conflicts_with = "long")]
    watch: bool,
    /// Exit with status 3 if something needs a person
    #[arg(long, conflicts_with = "watch")]
    check: bool,
    /// List all machines, images, peers, blobs, leases and boots
    #[arg(short, long)]
    long: bool,
    #[command(flatten)]
    node: NodeArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct EventsArgs {
    #[command(flatten)]
    node: NodeArgs,
    // The command always follows; people type `--follow` out of habit.
    #[arg(short, long, hide = true)]
    follow: bool,
}

/// Exit status of `--check` if something needs a person.
const NEEDS_PERSON: i32 = 3;

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let Args { selection, node, .. } = args;
    if !args.check {
        return show(args);
    }
    let fleet: Changes = node.ask_fleet(Query::Changes { since: None, wait: 0 })?;
    show(args)?;
    if needs_person(&selection.resolve(node, &fleet)?, &fleet) {
        std::process::exit(NEEDS_PERSON);
    }
    Ok(())
}

/// Whether one of the selected machines needs a person. Without a selection, whether anything does.
fn needs_person(selection: &Selection, fleet: &Changes) -> bool {
    match &fleet.overview {
        Some(overview) if selection.is_all() => overview.needs_person(),
        _ => {
            selection.of(fleet).iter().any(|machine| machine.needs_person() || !machine.cold_start.is_empty())
        }
    }
}

/// Adds to the JSON of a node's status what the summary of the `fleet` says.
fn add_summary(answer: &mut Value, selection: &Selection, fleet: &Changes) {
    let states: HashMap<&str, State> =
        fleet.machines.iter().map(|machine| (machine.id.as_str(), machine.state)).collect();
    for machine in answer.get_mut("machines").and_then(Value::as_array_mut).into_iter().flatten() {
        machine["state"] = json!(machine["mac"].as_str().and_then(|mac| states.get(mac)));
    }
    answer["needs_person"] = needs_person(selection, fleet).into();
    answer["cold_start"] =
        json!(fleet.overview.iter().flat_map(|overview| &overview.cold_start).collect::<Vec<_>>());
    answer["conflicts"] =
        json!(fleet.overview.iter().flat_map(|overview| &overview.conflicts).collect::<Vec<_>>());
}

fn show(args: &Args) -> anyhow::Result<()> {
    let Args { selection, node, .. } = args;
    if let Some(meant) =
        State::ALL.into_iter().map(State::name).find(|state| node.state.as_os_str() == *state)
    {
        ensure!(
            node.state.is_dir(),
            "--state names the node's directory; to select machines by their state, write --only {meant}"
        );
    }
    if args.watch {
        return watch::run(node, selection, args.json);
    }
    let mut answer: Value = ask_node(&node.state, &Request::STATUS, None)?;
    let everything = || node.ask_fleet::<Changes>(Query::Changes { since: None, wait: 0 });
    if args.json && !selection.is_all() {
        let fleet = everything()?;
        let selection = selection.resolve(node, &fleet)?;
        add_summary(&mut answer, &selection, &fleet);
        let ids: HashSet<&str> =
            selection.of(&fleet).into_iter().map(|machine| machine.id.as_str()).collect();
        if let Some(Value::Array(machines)) = answer.get_mut("machines") {
            machines.retain(|machine| machine["mac"].as_str().is_some_and(|mac| ids.contains(mac)));
        }
    }
    let unreadable = "the node's status cannot be read: use the program that the node runs";
    // Go through text: the program has that deserializer anyway, and one for a `Value` would duplicate its code.
    let mut status: Status = serde_json::from_str(&answer.to_string()).context(unreadable)?;
    let versions = Versions::deserialize(&answer).context(unreadable)?;
    let behind = Behind::find(node, &versions, &status.images);
    if args.json {
        if selection.is_all() {
            add_summary(&mut answer, selection, &everything()?);
        }
        answer["behind"] = json!(behind);
        return print_json(&answer);
    }
    long::add_architectures(&mut status.images, &answer);
    let main = MainAddresses::new(&answer);
    let is_dhcp_stopped = answer["dhcp_stopped"] == true;
    if is_dhcp_stopped {
        // Hide the usual DHCP line: the node gives neither addresses nor boot files.
        status.dhcp = None;
    }
    let fleet = everything()?;
    let mut lines = if args.long {
        long::lines(&status, &versions, &main, &fleet, &selection.resolve(node, &fleet)?.of(&fleet))
    } else {
        let selection = selection.resolve(node, &fleet)?;
        let mut lines = selection.lines(&fleet);
        if selection.is_all() {
            lines.push(String::new());
            lines.extend(long::brief(&status, &versions));
        }
        lines
    };
    if is_dhcp_stopped {
        lines.extend(super::dhcp::stopped_lines(&status));
    }
    if selection.is_all() {
        lines.extend(identity_lines(&answer));
        lines.extend(behind.lines());
    }
    print_line(&Printable::lines(&lines.join("\n")).to_string())
}

pub(crate) fn follow(args: &EventsArgs) -> anyhow::Result<()> {
    super::runtime()?.block_on(async {
        let stream = ask(&socket_path(&args.node.state), &Request::Events).await?;
        let mut lines = tokio::io::BufReader::new(stream).lines();
        while let Some(line) = lines.next_line().await.context("the node closed the connection")? {
            if !try_print_line(&line)? {
                break;
            }
        }
        Ok(())
    })
}
