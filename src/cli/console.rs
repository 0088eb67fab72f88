//! `bootfabric console`: the serial console of a machine, over its BMC.

use std::io::{self, IsTerminal, Read, Write};
use std::process::ChildStdout;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bmc::ipmitool::ConsoleOptions;
use config::configuration::bmc::Bmc;

use super::args::{FabricArgs, NodeArgs};
use super::bmc_target::{Bmcs, TIMEOUT, parse_timeout};
use super::target::TargetArgs;
use super::terminal::{LEAVE, Mode};

/// How long the BMC gets to end the session. Otherwise it stays in use until its own timeout.
const LOGOUT: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Ctrl-] leaves the console. Enter, then ~B, sends a break.

It uses Serial over LAN of IPMI, also if bmc.protocol is redfish. The kernel
needs an argument such as console=ttyS1,115200.
See docs/06-operations/08-power.md.")]
pub(crate) struct Args {
    /// Machine name
    #[arg(value_name = "NAME")]
    name: String,
    /// Take the console over from another session
    #[arg(long)]
    force: bool,
    /// Timeout for the login
    #[arg(long, value_name = "TIME", default_value_t = TIMEOUT, value_parser = parse_timeout)]
    timeout: u64,
    /// The fabric's directory [default: see `init --help`]
    #[arg(long, value_name = "DIR")]
    fabric: Option<std::path::PathBuf>,
    #[command(flatten)]
    node: NodeArgs,
}

enum Event {
    Typed(Vec<u8>),
    /// The operator leaves, or nobody reads the output.
    Left,
    /// The session is over.
    Ended,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let common = FabricArgs { fabric: args.fabric.clone(), store: None, json: false };
    let bmcs = Bmcs::open(&TargetArgs::new(common, args.node.clone()))?;
    let names = bmcs.select(&args.name)?;
    let [name] = names.as_slice() else { bail!("a console shows one machine: name only one") };
    let configuration = &bmcs.configuration;
    // Machines of one chassis have the same BMC address, and differ in their Redfish `system`.
    let chassis_bmc =
        |name: &str| configuration.bmc(name).filter(|bmc| bmc.system.is_some()).map(Bmc::authority);
    let is_shared = chassis_bmc(name).is_some_and(|own| {
        configuration.names().any(|other| other != name && chassis_bmc(other).as_ref() == Some(&own))
    });
    ensure!(
        !is_shared,
        "{name} shares its BMC with other machines, and IPMI cannot choose one: use the BMC's own console"
    );
    let is_terminal = io::stdin().is_terminal();
    // Input from a script must not trigger ipmitool's commands, so it gets an escape key that is never forwarded.
    let options =
        ConsoleOptions { takes_over: args.force, escape: if is_terminal { '~' } else { LEAVE.into() } };
    let fleet = bmcs.fleet(&names, Duration::from_secs(args.timeout))?;
    if let Some(bmc) = configuration.bmc(name) {
        eprintln!("connecting to {} over IPMI", bmc.address);
    }
    let (console, mut input, output) = fleet.console(name, options).with_context(|| name.clone())?;
    eprintln!("console of {name}; {} leaves it", if is_terminal { "Ctrl-]" } else { "Ctrl-C" });
    let raw = is_terminal.then(Mode::raw).transpose()?;
    let (sender, events) = sync_channel(1);
    let keys = sender.clone();
    std::thread::spawn(move || read_keys(&keys, is_terminal));
    std::thread::spawn(move || show(output, &sender));
    let mut event = events.recv()?;
    while let Event::Typed(keys) = event {
        // If ipmitool has ended, the other thread reports that.
        let _ = input.write_all(&keys);
        event = events.recv()?;
    }
    // Close ipmitool's input and restore the terminal, then wait for the session to end.
    drop((input, raw));
    while !matches!(event, Event::Ended) {
        event = match events.recv_timeout(LOGOUT) {
            Ok(Event::Left) | Err(_) => {
                bail!("{name}: the BMC did not close the console: use --force next time")
            }
            Ok(event) => event,
        };
    }
    console.finish().with_context(|| name.clone())
}

/// Forwards standard input. Without a terminal the console stays open after EOF, so that its output can be recorded.
fn read_keys(events: &SyncSender<Event>, is_terminal: bool) -> Option<()> {
    let mut buffer = [0; 256];
    while let Ok(count @ 1..) = io::stdin().read(&mut buffer) {
        let mut parts = buffer.get(..count)?.split(|key| *key == LEAVE);
        events.send(Event::Typed(parts.next()?.to_vec())).ok()?;
        if parts.next().is_some() {
            return events.send(Event::Left).ok();
        }
    }
    if is_terminal {
        events.send(Event::Left).ok()?;
    }
    Some(())
}

/// Copies the console to standard output.
fn show(mut output: ChildStdout, events: &SyncSender<Event>) -> Option<()> {
    let mut buffer = [0; 4096];
    let mut stdout = io::stdout();
    while let Ok(count @ 1..) = output.read(&mut buffer) {
        if stdout.write_all(buffer.get(..count)?).and_then(|()| stdout.flush()).is_err() {
            events.send(Event::Left).ok()?;
            // ipmitool must not die of a closed pipe before it has logged out.
            let _ = io::copy(&mut output, &mut io::sink());
        }
    }
    events.send(Event::Ended).ok()
}
