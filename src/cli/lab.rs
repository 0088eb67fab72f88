//! `bootfabric lab`: tests images and networks in local virtual machines.
//!
//! In a lab, a *node* is a machine or a *host*: a network namespace that runs this computer's programs.

mod client;
mod deploy;
mod exec;
mod page;
mod prepare;
mod screen;
mod site;
mod step;
mod try_image;
mod validate;

use std::path::PathBuf;

use lab::sandbox::{self, Prerequisites};

use super::output::print_line;
use client::Client;
use step::Step;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
    /// Lab to use, if several are running
    #[arg(long, global = true, value_name = "NAME")]
    lab: Option<String>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Test whether an image boots on BIOS and UEFI
    Try(try_image::Args),
    /// Start a lab from a topology file
    Deploy(deploy::DeployArgs),
    /// Stop and remove a lab
    Destroy,
    /// List nodes, their state and their faults
    #[command(visible_alias = "ls")]
    Inspect {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Open the page of the lab's fabric in a browser
    Page(page::Args),
    #[command(flatten)]
    Step(Step),
    /// Attach to a machine's console
    Console {
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// Connect to a machine's ssh server
    Ssh {
        #[arg(value_name = "MACHINE")]
        node: String,
        /// Extra ssh arguments
        #[arg(last = true, value_name = "ARGUMENTS")]
        arguments: Vec<String>,
    },
    /// Capture frames with tcpdump
    #[command(after_help = "\
Example:
  bootfabric lab capture core -- udp port 67
  bootfabric lab capture core | wireshark -k -i -")]
    Capture {
        #[arg(value_name = "NODE")]
        node: String,
        /// tcpdump options and filter
        #[arg(last = true, value_name = "OPTIONS")]
        options: Vec<String>,
    },
    /// Run a script
    Run(deploy::RunArgs),
    /// Check a topology file, and a script for it
    Validate {
        #[arg(value_name = "FILE", default_value = "lab.toml")]
        file: PathBuf,
        #[arg(value_name = "SCRIPT")]
        script: Option<PathBuf>,
    },
    /// Draw a topology file as SVG
    Graph {
        #[arg(value_name = "FILE", default_value = "lab.toml")]
        file: PathBuf,
        /// Output Mermaid instead of SVG
        #[arg(long)]
        mermaid: bool,
    },
    #[command(hide = true)]
    Keep(deploy::ServeArgs),
    /// Process 1 of a light machine
    #[command(hide = true)]
    Machine { setup: PathBuf },
    /// Write the frames of an interface to standard output
    #[command(hide = true)]
    Record { interface: String },
    /// Simulate a swarm of many nodes in virtual time
    Sim(super::sim::Args),
    /// Check that this computer can run a lab
    Check {
        /// Print JSON
        #[arg(long)]
        json: bool,
        /// Look in the namespaces of this process
        #[arg(long, hide = true)]
        inside: bool,
    },
}

/// Whether one lab of this user is running.
pub(super) fn is_running() -> bool {
    Client::find(None).is_ok()
}

pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    let find = || Client::find(args.lab.as_deref());
    match args.command {
        Command::Try(args) => try_image::run(&args),
        Command::Deploy(args) => deploy::deploy(&args),
        Command::Destroy => deploy::destroy(&find()?),
        Command::Inspect { json } => deploy::inspect(&find()?, json),
        Command::Page(args) => page::run(&find()?, &args),
        Command::Step(step) => match step.run(&find()?)? {
            0 => Ok(()),
            status => std::process::exit(status),
        },
        Command::Console { node } => deploy::console(&find()?, &node),
        Command::Ssh { node, arguments } => deploy::ssh(&find()?, &node, &arguments),
        Command::Capture { node, options } => deploy::capture(&find()?, &node, &options),
        Command::Run(run) => deploy::run(&run, args.lab.as_deref()),
        Command::Validate { file, script } => validate::run(&file, script.as_deref()),
        Command::Graph { file, mermaid } => deploy::draw(&file, mermaid),
        Command::Keep(args) => deploy::serve(&args),
        Command::Machine { setup } => lab::light::init::run(&setup),
        Command::Record { interface } => deploy::record(&interface),
        Command::Sim(sim) => super::sim::run(&sim),
        Command::Check { inside: true, .. } => {
            super::output::print_json(&Prerequisites::here(image::uki::STUB)?)
        }
        Command::Check { json, inside: false } => check(json),
    }
}

fn check(json: bool) -> anyhow::Result<()> {
    super::own_program::warn();
    let prerequisites = Prerequisites::in_sandbox()?;
    if json {
        return super::output::print_json(&prerequisites);
    }
    let optional = [
        ("to build images", &prerequisites.missing_for_recipes),
        ("for some labs", &prerequisites.missing_for_features),
    ];
    let verdict = prerequisites.require();
    if verdict.is_ok() {
        let is_complete = optional.iter().all(|(_, missing)| missing.is_empty());
        let state = if is_complete { "nothing is missing" } else { "a lab works here" };
        let speed = match prerequisites.accelerator.as_str() {
            "kvm" => "KVM works, so a small Debian boots in seconds",
            _ => "without KVM a small Debian takes one to two minutes to boot",
        };
        print_line(&format!("{state}; {speed}"))?;
    }
    for (purpose, missing) in optional.iter().filter(|(_, missing)| !missing.is_empty()) {
        let lines: String = missing.iter().map(|missing| format!("\n  {missing}")).collect();
        print_line(&format!(
            "{purpose} this computer lacks:{lines}{}",
            sandbox::install_command(missing.iter())
        ))?;
    }
    if verdict.is_err() && Prerequisites::without_emulator()?.require().is_ok() {
        print_line("a lab with only light machines works here")?;
    }
    verdict
}
