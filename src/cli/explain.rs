//! `bootfabric explain`: says why a machine does not boot.

use anyhow::{Context, bail, ensure};
use config::configuration::directory::Directory;
use config::configuration::names;
use fleet::explain::Explanation;
use fleet::feed::Changes;
use fleet::terminal;
use linux::mac::Mac;
use model::text::Printable;
use node::control::fleet::Query;

use super::args::NodeArgs;
use super::naming;
use super::output::{print_json, print_line};

/// Most machines that one command explains.
const MAX_MACHINES: usize = 100;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Works on any node. Says how far the machine came and when, the likely causes,
and what to do. With several machines, --json prints a list.")]
pub(crate) struct Args {
    /// Its name, MAC address or IP address
    #[arg(value_name = "NAME|MAC", required = true)]
    machines: Vec<String>,
    /// Print only the whole log of its failed boot or crash
    #[arg(long, conflicts_with = "json")]
    log: bool,
    #[command(flatten)]
    node: NodeArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let typed = names::typed(&args.machines.join(",")).map_err(anyhow::Error::msg)?;
    ensure!(
        typed.len() <= MAX_MACHINES,
        "name up to {MAX_MACHINES} machines: `bootfabric status` shows more"
    );
    let typed: Vec<&str> = typed.iter().map(String::as_str).collect();
    let fleet: Changes = args.node.ask_fleet(Query::Changes { since: None, wait: 0 })?;
    let directory = naming::of_fleet(&args.node, &fleet.machines, &typed);
    let explain = |word: &&str| explain(&args.node, &fleet, &directory, word);
    let all: Vec<Explanation> = typed.iter().map(explain).collect::<anyhow::Result<_>>()?;
    match all.as_slice() {
        [one] if args.json => print_json(one),
        _ if args.json => print_json(&all),
        [one] if args.log => {
            let log = one.log.as_ref().with_context(|| {
                format!(
                    "no node that is online has the log of a failed boot or a crash of {}",
                    one.machine.label()
                )
            })?;
            print_line(&Printable::lines(&log.lines.join("\n")).to_string())
        }
        _ if args.log => bail!("--log prints the log of one machine: name only one"),
        _ => {
            let texts: Vec<String> =
                all.iter().map(|explained| terminal::explanation(explained).join("\n")).collect();
            print_line(&Printable::lines(&texts.join("\n\n")).to_string())
        }
    }
}

/// Explains one machine of the `fleet`. `word` is its name, MAC address or IP address.
pub(super) fn one(node: &NodeArgs, fleet: &Changes, word: &str) -> anyhow::Result<Explanation> {
    explain(node, fleet, &naming::of_fleet(node, &fleet.machines, &[word]), word)
}

fn explain(
    node: &NodeArgs,
    fleet: &Changes,
    directory: &Directory,
    word: &str,
) -> anyhow::Result<Explanation> {
    let mac = word.parse::<Mac>().ok().map(|mac| mac.to_string());
    if directory.find(word).is_none()
        && let Some((name, address)) = naming::device(node, word)
    {
        // A `[device]` is not a machine. The node explains it only while it has another address than the configured one.
        return node.ask_fleet(Query::Machine { name: name.clone() }).ok().with_context(|| {
            format!("`{name}` is a device, not a machine: `bootfabric status --long` shows whether it has leased {address}")
        });
    }
    // Old and new hardware may share a name, so a machine's own MAC address is not replaced by that name.
    let is_id = fleet.machines.iter().any(|machine| Some(&machine.id) == mac.as_ref());
    let name = directory.find(word).filter(|_| !is_id).or(mac.as_deref()).ok_or_else(|| {
        let remedy =
            "`bootfabric status` lists the names; a machine that has none yet goes by its MAC address";
        anyhow::anyhow!("no machine is called `{}`: {}", word.escape_debug(), directory.advice(word, remedy))
    })?;
    node.ask_fleet(Query::Machine { name: name.to_owned() })
}
