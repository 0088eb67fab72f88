//! `bootfabric dhcp`.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Subcommand;
use fabric::id::Hash;
use fabric::trust::Head;
use model::settings::DHCP_RESUME;
use operator::publish::Signer;
use serde_json::json;

use super::output::print_line;
use super::target::TargetArgs;

/// How long the command waits: a node checks the server for 30 s.
const TIMEOUT: Duration = Duration::from_secs(40);
const POLL: Duration = Duration::from_millis(500);
/// The error if the command cannot watch its effect.
const NO_NODE: &str = "no node answers DHCP on this computer: run `bootfabric up` on the machines' switch, without `--dhcp off`";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Give addresses again after you have removed another DHCP server
    #[command(after_help = "\
Each node that has left the addresses to another server looks for that server,
and takes over if it is silent for 30 s. The command waits for this computer's
node, and fails if that gives no addresses afterwards.")]
    Resume(TargetArgs),
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let Command::Resume(target) = &args.command;
    let operator = target.home()?.operator()?;
    let fabric = target.open()?;
    let state = || target.status(&fabric)?.and_then(|status| status.dhcp).context(NO_NODE);
    state()?;

    let mut signer = Signer::new(&fabric, &operator);
    let generation = fabric.heads.next_generation(DHCP_RESUME);
    signer.sign(Head { name: DHCP_RESUME.to_owned(), generation, target: Some(Hash::of(b"resume")) })?;
    target.publish(&fabric, signer.publication)?;

    eprintln!("Nodes that give no addresses look for the other server for 30 s.");
    let began = Instant::now();
    loop {
        let dhcp = state()?;
        if dhcp.gives_addresses {
            break;
        }
        ensure!(
            began.elapsed() < TIMEOUT,
            "this node still gives no addresses: {}. End that, and run this command again",
            dhcp.reason
        );
        std::thread::sleep(POLL);
    }
    if target.common.json {
        return target.print_json(&json!({ "gives_addresses": true }));
    }
    print_line("This node gives addresses.")
}
