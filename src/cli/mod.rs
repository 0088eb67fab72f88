//! The command line. This file defines the subcommands, and one module implements each.
//!
//! Data goes to standard output, messages go to standard error. Every listing has `--json`.

#![warn(clippy::disallowed_methods)]

mod allocator;
mod allow;
mod approve;
mod args;
mod backup;
mod bmc_target;
mod bmcs;
mod boot;
mod clock;
mod completions;
mod config;
mod conflict;
mod console;
mod decisions;
mod dhcp;
mod disks;
mod explain;
mod failure;
mod fetch;
mod hardware;
mod help;
pub mod image;
mod init;
mod inventory;
mod invocation;
mod key;
mod lab;
mod log;
mod machines;
mod mark;
mod marked_machines;
mod member;
mod naming;
mod no_node;
mod node;
pub mod output;
mod own_program;
mod owners;
mod page;
mod power;
mod propose;
mod report;
mod restore;
mod rollout;
mod secret_command;
mod secure_boot;
mod seed;
mod session;
mod sim;
mod status;
mod store;
mod switching;
mod target;
mod terminal;
mod time;
mod transfer_bar;
mod up;
mod upgrade;
mod wait;

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::Context;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use model::text::Printable;

/// Exit status of a command that failed.
const FAILED: u8 = 1;

/// The arguments.
#[derive(Debug, Parser)]
#[command(
    name = "bootfabric",
    version = model::version::text(),
    about = "Network booting without a server: every booted machine boots the next one",
    after_help = "\
First steps:
  sudo bootfabric init                     create a fabric
  sudo bootfabric image build base.toml    build an image
  sudo bootfabric up --interface eth1      boot the machines on that switch
  sudo bootfabric status                   show all machines
  bootfabric lab try base.toml             try it in virtual machines first

`COMMAND -h` shows the usual options; `--help` or `help COMMAND` shows all.
BOOTFABRIC_DIR sets the fabric's directory for all commands, like --fabric.

Exit status: 0 success; 1 failure, see standard error; 2 wrong arguments.
`rollout status` and `status --check` have their own: see their help."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// More log messages; -vv for all
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    verbose: u8,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a fabric
    Init(init::Args),
    /// Start a node that boots machines
    Up(up::Args),
    /// Build, list, change and remove images
    Image(image::Args),
    /// List, check and clean a store
    Store(store::Args),
    /// Configure machines: users, files, services, addresses, images
    Config(config::Args),
    /// List all machines for Ansible, ClusterShell and scripts
    Inventory(inventory::Args),
    /// Show the hardware of machines, and where they differ
    Hardware(hardware::Args),
    /// Roll out a new image version to running machines
    Rollout(rollout::Args),
    /// Reboot machines cleanly, a few at a time
    #[command(args = propose::options())]
    Reboot(rollout::reboot::Args),
    /// Give this program to all versions and all running machines
    #[command(arg = invocation::message_option())]
    Upgrade(upgrade::Args),
    /// Sign what a command with --propose has asked for
    #[command(arg = invocation::message_option())]
    Approve(approve::Args),
    /// Show who decided what, and when
    Log(decisions::Args),
    /// Settle changes that operators made without knowing of each other
    Conflict(conflict::Args),
    /// Switch machines on and off through their BMCs
    Power(power::Args),
    /// Boot a memory test, an installer or the local disk once
    Boot(boot::Args),
    /// Mark machines as off on purpose, or in maintenance
    Mark(mark::Args),
    /// Stop DHCP on all nodes, or resume it
    Dhcp(dhcp::Args),
    /// Open the serial console of a machine through its BMC
    Console(console::Args),
    /// Store passwords and pin certificates of BMCs
    Bmc(bmcs::Args),
    /// Admit and revoke members
    Member(member::Args),
    /// Add, list and revoke operator keys
    Key(key::Args),
    /// Sign images for UEFI Secure Boot, enrol keys, revoke images
    SecureBoot(secure_boot::Args),
    /// Write keys, configuration and images into one file
    Backup(backup::Args),
    /// Recover a fabric from a backup or from a running machine
    Restore(restore::Args),
    /// Reboot this machine, or upgrade its node
    Node(node::Args),
    /// List this machine's disks, and what they hold
    Disks(disks::Args),
    /// Show all machines, and what needs a person
    Status(status::Args),
    /// Say why a machine does not boot
    Explain(explain::Args),
    /// Write a bug report about the fabric or one machine
    Report(report::Args),
    /// Serve the page of the fabric to a browser on this computer
    Page(page::Args),
    /// Follow the events of the running node, as JSON lines
    Events(status::EventsArgs),
    /// Serve files to many machines, without a fabric
    Seed(seed::Args),
    /// Download a file from all machines that have it
    Fetch(fetch::Args),
    /// Test images and networks in local virtual machines
    Lab(lab::Args),
    /// Print shell completions
    Completions(completions::Args),
    /// The node of a booted machine (started by the first stage and by its service)
    #[command(hide = true)]
    Agent(up::AgentArgs),
    /// Install an image on a disk (started by the first stage)
    #[command(hide = true)]
    DiskInstall(image::install::StepArgs),
    /// Set up the scratch disks of the configuration (started by the node and by a unit)
    #[command(hide = true)]
    ScratchUp(disks::UpArgs),
    /// Set the clock of this machine once (started by a unit)
    #[command(hide = true)]
    SetClock(clock::Args),
    /// The former name of `config`
    #[command(hide = true)]
    Machines(machines::Args),
}

/// Runs the command.
pub fn main() -> ExitCode {
    announce_commit();
    let (cli, matches) = parse().unwrap_or_else(|error| {
        if error.use_stderr()
            && std::env::args_os().take_while(|word| word != "--").any(|word| word == "--json")
        {
            output::print_failure(failure::Kind::Usage, error.to_string().trim_end());
        }
        error.exit()
    });
    output::start_log(cli.verbose);
    model::limits::raise_open_files();
    let done = propose::Draft::of(&matches).and_then(|draft| match (draft, cli.command) {
        (None, command) => run(command),
        (Some(draft), Command::Config(args)) => config::propose(&args, draft),
        (Some(draft), Command::Image(args)) => image::propose(args, draft),
        (Some(draft), _) => draft.write(),
    });
    match done.map_err(no_node::blame_service) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // An error may quote a proposal, or what another machine has sent.
            let message = Printable::lines(&format!("{error:#}")).to_string();
            eprintln!("bootfabric: {message}");
            if invocation::current().wants_json {
                output::print_failure(failure::Kind::of(&error), &message);
            }
            if error.is::<::node::control::NoNode>() && lab::is_running() {
                eprintln!(
                    "A lab is running. To ask its node: `bootfabric lab exec HOST -- bootfabric COMMAND`"
                );
            }
            ExitCode::from(FAILED)
        }
    }
}

fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Init(args) => init::run(&args).inspect(|()| own_program::warn()),
        Command::Up(args) => up::run(args),
        Command::Image(args) => image::run(args),
        Command::Store(args) => store::run(args),
        Command::Config(args) => config::run(&args),
        Command::Inventory(args) => inventory::run(&args),
        Command::Hardware(args) => hardware::run(&args),
        Command::Rollout(args) => rollout::run(&args),
        Command::Reboot(args) => rollout::reboot::run(&args),
        Command::Upgrade(args) => upgrade::run(&args),
        Command::Approve(args) => approve::run(&args),
        Command::Log(args) => decisions::run(&args),
        Command::Conflict(args) => conflict::run(&args),
        Command::Power(args) => power::run(&args),
        Command::Boot(args) => boot::run(&args),
        Command::Mark(args) => mark::run(&args),
        Command::Dhcp(args) => dhcp::run(&args),
        Command::Console(args) => console::run(&args),
        Command::Bmc(args) => bmcs::run(&args),
        Command::Member(args) => member::run(&args),
        Command::Key(args) => key::run(&args),
        Command::SecureBoot(args) => secure_boot::run(&args),
        Command::Backup(args) => backup::run(&args),
        Command::Restore(args) => restore::run(&args),
        Command::Node(args) => node::run(args),
        Command::Disks(args) => disks::run(&args),
        Command::Status(args) => status::run(&args),
        Command::Explain(args) => explain::run(&args),
        Command::Report(args) => report::run(&args),
        Command::Page(args) => page::run(&args),
        Command::Events(args) => status::follow(&args),
        Command::Seed(args) => seed::run(&args),
        Command::Fetch(args) => fetch::run(args),
        Command::Lab(args) => lab::run(args),
        Command::Completions(args) => completions::run(&args),
        Command::Agent(args) => up::run_agent(args),
        Command::DiskInstall(args) => image::install::run_step(&args),
        Command::ScratchUp(args) => disks::set_up(&args),
        Command::SetClock(args) => clock::run(&args),
        Command::Machines(args) => machines::run(&args),
    }
}

/// Returns a runtime with one thread for the network, which is enough for a command; long hashing and writing has
/// threads of its own.
fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start the runtime")
}

/// Returns a runtime for `seed` and `fetch`, with a thread for every second core. The other cores hash and write.
/// With few cores one thread is faster, because it wakes no other.
fn transfer_runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    /// The limit that a node's runtime has too.
    const MOST_WORKERS: usize = 8;
    match std::thread::available_parallelism().map_or(1, usize::from) / 2 {
        0 | 1 => runtime(),
        workers => {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder
                .worker_threads(workers.min(MOST_WORKERS))
                .enable_all()
                .build()
                .context("cannot start the runtime")
        }
    }
}

/// Parses the name of a rack; empty if it is unknown.
fn rack(text: &str) -> Result<String, String> {
    if text.is_empty() || fabric::swarm::is_rack(text) {
        Ok(text.to_owned())
    } else {
        Err("expected 1 to 32 letters, digits, dots, hyphens and underscores".into())
    }
}

/// Runs `work` until it ends or a signal stops the program.
async fn until_stopped(work: impl Future<Output = ()>) -> anyhow::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        () = work => {}
    }
    Ok(())
}

/// Returns the definition of all commands. It is no part of the library's interface.
#[doc(hidden)]
#[must_use]
pub fn command() -> clap::Command {
    help::with_headings(Cli::command())
}

/// Parses the program's arguments.
fn parse() -> Result<(Cli, clap::ArgMatches), clap::Error> {
    let words: Vec<OsString> = std::env::args_os().collect();
    let matches = help::parse(command(), &words)?;
    invocation::begin(&matches);
    Ok((Cli::from_arg_matches(&matches)?, matches))
}

/// Tells the layers below which commit the program was built from: see `build.rs`.
pub fn announce_commit() {
    model::version::set_commit(env!("BOOTFABRIC_COMMIT"));
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    /// Widest line of a help text: that of a plain terminal.
    const WIDTH: usize = 80;
    /// Phrases that have to be read twice, one on each line.
    const ODD: &str = include_str!("../../tests/odd-phrases.txt");

    /// Returns the odd phrases in `text`.
    fn odd_phrases(text: &str) -> Vec<&'static str> {
        let words: Vec<_> = text
            .split(|c: char| !c.is_alphanumeric() && c != '_')
            .filter(|word| !word.is_empty())
            .map(str::to_lowercase)
            .collect();
        let text = format!(" {} ", words.join(" "));
        ODD.lines().filter(|phrase| text.contains(&format!(" {phrase} "))).collect()
    }

    fn check_help(command: &clap::Command, mistakes: &mut Vec<String>) {
        let name = command.get_bin_name().unwrap_or_default();
        let render = |width| command.clone().term_width(width).render_long_help().to_string();
        let help = render(WIDTH);
        for line in help.lines().filter(|line| line.chars().count() > WIDTH) {
            mistakes.push(format!("{name}: longer than {WIDTH} columns: {line}"));
        }
        let whole = render(10 * WIDTH);
        for line in whole.lines().filter(|line| line.starts_with(' ') && !help.contains(*line)) {
            mistakes.push(format!("{name}: does not fit one line: {line}"));
        }
        mistakes.extend(odd_phrases(&help).into_iter().map(|phrase| format!("{name}: says `{phrase}`")));
        for subcommand in command.get_subcommands().filter(|command| !command.is_hide_set()) {
            check_help(subcommand, mistakes);
        }
    }

    #[test]
    fn every_help_text_fits_a_terminal_and_is_plain() {
        let mut command = super::command();
        command.build();
        command.clone().debug_assert();
        let mut mistakes = Vec::new();
        check_help(&command, &mut mistakes);
        assert!(mistakes.is_empty(), "{}", mistakes.join("\n"));
    }

    #[test]
    fn the_documentation_is_plain() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut directories = vec![root.join("docs")];
        let mut pages = vec![root.join("README.md")];
        while let Some(directory) = directories.pop() {
            for entry in std::fs::read_dir(directory).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    directories.push(path);
                } else if path.extension().is_some_and(|extension| extension == "md") {
                    pages.push(path);
                }
            }
        }
        let odd = pages.iter().flat_map(|page| {
            let phrases = odd_phrases(&std::fs::read_to_string(page).unwrap());
            phrases.into_iter().map(move |phrase| format!("{}: says `{phrase}`", page.display()))
        });
        let odd: Vec<_> = odd.collect();
        assert!(odd.is_empty(), "{}", odd.join("\n"));
    }
}
