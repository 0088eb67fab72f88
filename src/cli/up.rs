//! `bootfabric up`, and the hidden `bootfabric agent` of booted machines.

use std::io::Write;
use std::net::IpAddr;
use std::os::unix::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{PathBuf, absolute};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use ipnet::Ipv4Net;
use linux::interface;
use model::event::text::Report;
use model::event::{self, Events};
use model::limits::Limits;
use model::node_options::{DhcpMode, NodeConfig};
use model::settings::not_restored;
use node::control::socket_path;
use node::{self, Ended, Start};
use operator::home::Home;
use operator::home::secret_files::refuse_as_output;

use super::args::NodeArgs;
use super::log;
use super::target::convert_old;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
If the interface has no address that the machines can reach, `up` adds a free one
of the fabric's subnet, and removes it when it exits.

--dhcp:
  auto        give addresses, unless another DHCP server answers on the link
  full        give addresses and boot files
  proxy       boot files only, next to another DHCP server
  proxy-4011  the same, for firmware that asks on port 4011
  off         answer no DHCP

Behind a router, NAT or a VPN, use `--dhcp off --peer ADDRESS`. See
docs/04-networking/08-remote.md.

Needs root, or the capabilities CAP_NET_BIND_SERVICE, CAP_NET_RAW and CAP_NET_ADMIN.")]
pub(crate) struct Args {
    /// Interface to the bare machines
    #[arg(short, long, value_name = "NAME")]
    interface: String,
    /// The fabric's directory [default: see `init`]
    #[arg(long, value_name = "DIR")]
    fabric: Option<PathBuf>,
    /// The store's directory [default: the fabric's]
    #[arg(long, value_name = "DIR")]
    store: Option<PathBuf>,
    #[command(flatten)]
    node: NodeArgs,
    /// Name of this node [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// Address of this node on the interface
    #[arg(long, value_name = "A.B.C.D/N", value_parser = interface::parse_cidr)]
    address: Option<Ipv4Net>,
    /// Address of a running node (repeatable)
    #[arg(long = "peer", value_name = "ADDRESS")]
    peers: Vec<IpAddr>,
    /// Rack of this machine
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true, value_parser = super::rack)]
    rack: String,
    /// DHCP mode, see below
    #[arg(long, value_enum, value_name = "MODE", default_value = "auto", hide_possible_values = true)]
    dhcp: DhcpMode,
    #[command(flatten)]
    limits: Limits,
    /// Directory of your own boot files
    #[arg(long, value_name = "DIR")]
    files: Option<PathBuf>,
    /// Append events to a file, as JSON lines
    #[arg(long, value_name = "FILE")]
    events: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct AgentArgs {
    /// Configuration by the first stage; commands on standard input, events on standard output
    #[arg(long, value_name = "FILE")]
    first_stage: Option<PathBuf>,
    /// State directory of a node to take over from
    #[arg(long, value_name = "DIR")]
    take_over: Option<PathBuf>,
}

/// Fewest and most threads of a node's runtime. A fast download uses several cores; an idle thread sleeps.
const WORKERS: (usize, usize) = (2, 8);
/// How long a thread for blocking work waits for more. Each has a heap of its own, which it cannot trim while it waits.
const IDLE_THREAD: Duration = Duration::from_millis(500);
/// Environment variable that tells the new program to continue printing events after an upgrade.
const PRINTS_EVENTS: &str = "BOOTFABRIC_PRINTS_EVENTS";

fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let workers = std::thread::available_parallelism().map_or(0, usize::from).clamp(WORKERS.0, WORKERS.1);
    builder.on_thread_park(super::allocator::trim).thread_keep_alive(IDLE_THREAD);
    builder.worker_threads(workers).enable_all().build().context("cannot start the runtime")
}

pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    let home = Home::at(args.fabric.as_deref())?;
    let trust_root = home.trust_root()?;
    if let Some(file) = &args.events {
        refuse_as_output(file)?;
    }
    if let Some(directory) = &args.files {
        for warning in home.check_served(directory)? {
            eprintln!("Warning: {warning}");
        }
    }
    let mac = mac_address(&args.interface, args.dhcp)?;
    let events = Events::new();
    let store = args.store.unwrap_or_else(|| home.store_path());
    if store == home.store_path() && !home.has_content()? {
        anyhow::ensure!(!args.peers.is_empty(), not_restored(home.path()));
        eprintln!("This directory has only keys. Run `bootfabric restore --peer ADDRESS` first.");
    }
    convert_old(&home, &store)?;
    let name = args.name.unwrap_or_else(host_name);
    // Make the paths absolute: commands and upgraded nodes get them from this node, and may run in another directory.
    let mut config = NodeConfig {
        address: args.address,
        state: absolute_state(args.node.state)?,
        store: absolute(store)?,
        rack: args.rack,
        dhcp: args.dhcp,
        limits: args.limits,
        events: args.events.map(absolute).transpose()?,
        files: args.files.map(absolute).transpose()?,
        configures: false,
        volatile: false,
        ..NodeConfig::booted(&name, &args.interface, mac, trust_root)
    };
    config.set_peers(&args.peers);
    // Without the key the node waits to be admitted like any other.
    let operator = home.operator().ok();
    run_node(Start::Operator(config, operator.map(Box::new)), events, true)
}

/// Returns the MAC address of the interface `name`. That of a tunnel is empty.
fn mac_address(name: &str, dhcp: DhcpMode) -> anyhow::Result<String> {
    if !interface::lacks_ethernet(name) {
        return interface::mac_address(name);
    }
    anyhow::ensure!(
        dhcp == DhcpMode::Off,
        "the interface {name} has no Ethernet address, so no machine can boot from it: name an Ethernet interface, or \
         add `--dhcp off` to work through a tunnel (docs/04-networking/08-remote.md)"
    );
    Ok(String::new())
}

/// Returns the state directory as an absolute path, unless that is too long for the name of its socket.
fn absolute_state(state: PathBuf) -> std::io::Result<PathBuf> {
    let whole = absolute(&state)?;
    Ok(if SocketAddr::from_pathname(socket_path(&whole)).is_ok() { whole } else { state })
}

/// Prints the node's events for the operator.
async fn print_events(mut events: tokio::sync::broadcast::Receiver<Arc<event::Record>>) {
    let mut report = Report::default();
    while let Some(record) = event::next(&mut events).await {
        if let Some(line) = report.line(&record.from, &record.event) {
            log::print_event(record.at / 1000, &line);
        }
    }
}

pub(crate) fn run_agent(args: AgentArgs) -> anyhow::Result<()> {
    let events = Events::new();
    let start = match (args.first_stage, args.take_over) {
        (Some(path), _) => {
            events.add_sink(Box::new(std::io::stdout()));
            Start::FirstStage(NodeConfig::read(&path)?)
        }
        (None, Some(state)) => Start::Successor { state, then: None },
        (None, None) => anyhow::bail!("--first-stage or --take-over is needed"),
    };
    run_node(start, events, std::env::var_os(PRINTS_EVENTS).is_some())
}

/// Runs a node until its end, and executes the program that it was upgraded to. `prints` shows its events as text.
pub(super) fn run_node(start: Start, events: Events, prints: bool) -> anyhow::Result<()> {
    let runtime = runtime()?;
    let run = |start, events: Events| {
        if prints {
            runtime.spawn(print_events(events.subscribe()));
        }
        runtime.block_on(node::run(start, events))
    };
    let mut ended = run(start, events)?;
    while let Ended::Execute { program, state } = ended {
        let mut next = Command::new(&program);
        next.args(["agent", "--take-over"]).arg(&state);
        if prints {
            next.env(PRINTS_EVENTS, "1");
        }
        let error = next.exec();
        let _ = writeln!(
            std::io::stderr(),
            "cannot execute {}, so this program serves again: {error}",
            program.display()
        );
        ended = run(Start::Successor { state, then: None }, Events::new())?;
    }
    Ok(())
}

fn host_name() -> String {
    nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_else(|| "node".into())
}
