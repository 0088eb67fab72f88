//! `bootfabric lab deploy` and the commands that operate on a running lab.

use std::ffi::OsString;
use std::io::{IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::daemon::Daemon;
use lab::daemon::request::{NodeStatus, Request};
use lab::page::{Lane, page};
use lab::sandbox::{Prerequisites, STOPPED, WorkDir};
use lab::topology::needs::search_path;
use lab::topology::{TOP, Topology};
use lab::{capacity, graph, light};
use model::text::Table;

use super::client::{Client, NAME, SOCKET};
use super::step::{ScriptStep, read_script};
use super::{prepare, validate};
use crate::cli::output::{print_json, print_line, print_table};
use crate::cli::terminal::{LEAVE, Mode};
use crate::cli::{runtime, until_stopped};

/// The fabric's directory, relative to the lab's.
const HOME: &str = "fabric";
/// The log file of the main process, in the lab's directory.
const LOG: &str = "keeper.log";
/// Polling interval while a lab starts or stops.
const POLL: Duration = Duration::from_millis(20);
/// Timeout for stopping a lab.
const END: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Needs no root. The lab runs in the background until `lab destroy`. If its main
process exits, the whole lab stops.
See docs/01-getting-started/05-lab-topology.md for the file format.

Example file:
  fabric = \"/var/lib/bootfabric\"      # or [image.NAME] with a source
  [switch.core]
  [host.origin]
  switch = \"core\"
  node = true                         # boots the machines
  [machine.a]                         # a1, a2, a3
  switch = \"core\"
  count = 3
  light = true                        # without an emulator")]
pub(super) struct DeployArgs {
    /// The topology file
    #[arg(value_name = "FILE", default_value = "lab.toml")]
    file: PathBuf,
    /// Keep consoles and events in DIR
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
}

/// Arguments of the hidden command that is the main process of a lab.
#[derive(Debug, clap::Args)]
pub(super) struct ServeArgs {
    /// The lab's directory
    work: PathBuf,
    /// The topology file
    file: PathBuf,
    /// The fabric's directory
    home: PathBuf,
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Each line of a script is a `power`, `fault`, `wait`, `exec`, `expect`, `screen`
or `site` command without `bootfabric lab`. `#` begins a comment. The script is
checked before anything runs, and stops at the first step that fails.

Example:
  power off origin
  wait healthy a* --within 10m
  exec a1 -- systemctl is-active slurmd")]
pub(super) struct RunArgs {
    /// The script
    #[arg(value_name = "SCRIPT")]
    script: PathBuf,
    /// Deploy this topology first; destroy it afterwards
    #[arg(long, value_name = "FILE")]
    deploy: Option<PathBuf>,
    /// Keep that lab if a step fails
    #[arg(long, requires = "deploy")]
    keep_on_failure: bool,
    /// Write an HTML report: steps, times and consoles
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

pub(super) fn deploy(args: &DeployArgs) -> anyhow::Result<()> {
    let (lab, guard) = start(&args.file, args.keep.as_deref())?;
    print_nodes(&lab.ask::<Vec<NodeStatus>>(&Request::Inspect)?)?;
    guard.detach()
}

/// Stops a lab when the command that started it ends, in whatever way, unless that command detaches it first.
///
/// The guard is the standard input of the lab's main process. That process exits if the pipe closes before a byte arrives.
struct LabGuard(ChildStdin);

impl LabGuard {
    /// Lets the lab outlive this command.
    fn detach(mut self) -> anyhow::Result<()> {
        self.0.write_all(b"\n").context("the lab has stopped")
    }

    /// Runs in the lab's main process, and exits it if the guard is dropped.
    fn watch() {
        std::thread::spawn(|| {
            if std::io::stdin().read_exact(&mut [0]).is_err() {
                std::process::exit(STOPPED);
            }
        });
    }
}

/// Starts a lab in the background.
fn start(file: &Path, keep: Option<&Path>) -> anyhow::Result<(Client, LabGuard)> {
    let topology = validate::checked(file)?;
    let name = topology.name();
    ensure!(
        Client::find(Some(name)).is_err(),
        "the lab `{name}` is running: `bootfabric lab destroy` stops it"
    );
    let prerequisites = if topology.has_emulated() {
        Prerequisites::in_sandbox()?
    } else {
        Prerequisites::without_emulator()?
    };
    prerequisites.require()?;
    let work = WorkDir::create(&std::env::temp_dir())?;
    let file = std::path::absolute(file)?;
    let folder = file.parent().unwrap_or(Path::new("/"));
    // On the filesystem of the fabric, so that its blobs need not be copied.
    let copy = topology.fabric.as_ref().map(|own| WorkDir::beside(own.get_ref())).transpose()?;
    let home = copy.as_ref().unwrap_or(&work).path().join(HOME);
    prepare::fabric(&topology, folder, &home)?;
    if home.exists() {
        capacity::check(&topology, prepare::largest_image_mib(&home)?)?;
    }
    std::fs::write(work.path().join(NAME), name)?;
    let mut words: Vec<OsString> = vec!["lab".into(), "keep".into()];
    words.extend([work.path().into(), file.clone().into(), home.into()]);
    if let Some(keep) = keep {
        words.extend(["--keep".into(), std::path::absolute(keep)?.into()]);
    }
    let log = work.path().join(LOG);
    let mut main_process = work.start(words, &log)?;
    let guard = LabGuard(main_process.stdin.take().context("the lab has no input")?);
    let lab = Client::at(work.path());
    await_start(&mut main_process, &lab, &log)?;
    if let Some(copy) = copy {
        copy.persist();
    }
    work.persist();
    Ok((lab, guard))
}

/// Waits until the main process has started everything. Prints its messages meanwhile.
fn await_start(main_process: &mut Child, lab: &Client, log: &Path) -> anyhow::Result<()> {
    let mut messages = std::fs::File::open(log)?;
    loop {
        let has_ended = main_process.try_wait()?.is_some();
        std::io::copy(&mut messages, &mut std::io::stderr())?;
        ensure!(!has_ended, "the lab cannot be started");
        if lab.directory.join(SOCKET).exists() {
            return Ok(());
        }
        std::thread::sleep(POLL);
    }
}

/// Runs as the lab's main process: creates the lab, and handles commands until one of them stops it.
pub(super) fn serve(args: &ServeArgs) -> anyhow::Result<()> {
    LabGuard::watch();
    let topology = Topology::read_with(&args.file, &|_| prepare::open(&args.home)?.settings())?;
    if let Some(folder) = args.file.parent() {
        std::env::set_current_dir(folder)?;
    }
    let daemon =
        Arc::new(Daemon::new(topology, &std::env::current_exe()?, &args.home, args.keep.as_deref())?);
    daemon.admit_all();
    daemon.follow_events();
    daemon.start_bmcs()?;
    daemon.start_site()?;
    daemon.power_on_all()?;
    daemon.check_hosts()?;
    // Clients take the socket's name as the sign that the lab is ready, so bind under another name first.
    let new = args.work.join("new.sock");
    let listener = UnixListener::bind(&new)?;
    std::fs::rename(new, args.work.join(SOCKET))?;
    daemon.serve(&listener, 0)
}

/// Stops a lab and waits until its files are gone.
pub(super) fn destroy(lab: &Client) -> anyhow::Result<()> {
    lab.ask::<()>(&Request::Destroy)?;
    let began = Instant::now();
    while lab.directory.exists() {
        ensure!(began.elapsed() < END, "{} is still there: remove it by hand", lab.directory.display());
        std::thread::sleep(POLL);
    }
    Ok(())
}

pub(super) fn inspect(lab: &Client, json: bool) -> anyhow::Result<()> {
    let nodes: Vec<NodeStatus> = lab.ask(&Request::Inspect)?;
    if json { print_json(&nodes) } else { print_nodes(&nodes) }
}

fn print_nodes(nodes: &[NodeStatus]) -> anyhow::Result<()> {
    let mut table = Table::titled(&["NAME", "KIND", "STATE", "ADDRESS", "SWITCH"]);
    for node in nodes {
        let kind = if node.light { "light machine" } else { &node.kind };
        table.row(&[&node.name, &kind, &node.state, &node.address, &node.switches.join(", ")]);
        if !node.faults.is_empty() {
            table.note(format!("faults: {}", node.faults.join(", ")));
        }
        if !node.problem.is_empty() {
            table.note(format!("→ {}", node.problem));
        }
    }
    print_table(&table)?;
    if nodes.iter().any(|node| node.light) {
        print_line(light::LIMITS)?;
    }
    Ok(())
}

pub(super) fn run(args: &RunArgs, name: Option<&str>) -> anyhow::Result<()> {
    let (steps, lab, guard) = match &args.deploy {
        Some(file) => {
            let steps = read_script(&args.script, &validate::read(file)?.kinds())?;
            let (lab, guard) = start(file, None)?;
            (steps, lab, Some(guard))
        }
        None => {
            let lab = Client::find(name)?;
            let nodes: Vec<NodeStatus> = lab.ask(&Request::Inspect)?;
            let is_top = |node: &NodeStatus| node.kind == "switch" && node.switches.is_empty();
            let kind = |node: &NodeStatus| if is_top(node) { TOP.to_owned() } else { node.kind.clone() };
            let known = nodes.iter().map(|node| (node.name.clone(), kind(node))).collect();
            (read_script(&args.script, &known)?, lab, None)
        }
    };
    let is_stopped = Arc::new(AtomicBool::new(false));
    if args.deploy.is_some() {
        end_when_stopped(Client::at(&lab.directory), Arc::clone(&is_stopped));
    }
    let mut transcript = String::new();
    let done = steps.iter().try_for_each(|step| run_step(step, &lab, &mut transcript));
    if done.is_err() && args.deploy.is_some() {
        // Ctrl-C also makes the current step fail. Give the signal's thread time to set the flag, and if it does, wait
        // here until that thread has stopped the lab and exited the process.
        std::thread::sleep(5 * POLL);
        while is_stopped.load(Ordering::Relaxed) {
            std::thread::park();
        }
    }
    let reported = match &args.report {
        Some(path) => write_report(path, &args.script, &lab, done.is_ok(), &transcript),
        None => Ok(()),
    };
    if let Some(guard) = guard {
        if done.is_err() && args.keep_on_failure {
            guard.detach()?;
            eprintln!(
                "The lab is still running: `bootfabric lab inspect` shows it, `bootfabric lab destroy` stops it"
            );
        } else {
            destroy(&lab)?;
        }
    }
    done.and(reported)
}

/// Writes the HTML report of a `script` to `path`.
fn write_report(
    path: &Path,
    script: &Path,
    lab: &Client,
    has_passed: bool,
    transcript: &str,
) -> anyhow::Result<()> {
    let lanes: Vec<Lane> = lab.ask(&Request::Lanes)?;
    let text = page(&script.display().to_string(), has_passed, transcript, &lanes);
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// Stops the lab when this command is interrupted by a signal.
fn end_when_stopped(lab: Client, is_stopped: Arc<AtomicBool>) {
    std::thread::spawn(move || {
        let stopped = runtime().and_then(|runtime| runtime.block_on(until_stopped(std::future::pending())));
        if stopped.is_ok() {
            is_stopped.store(true, Ordering::Relaxed);
            // Standard error may be closed.
            let _ = writeln!(std::io::stderr(), "Stopped: shutting down the lab …");
            let _ = destroy(&lab);
            std::process::exit(STOPPED);
        }
    });
}

fn run_step(step: &ScriptStep, lab: &Client, transcript: &mut String) -> anyhow::Result<()> {
    let began = Instant::now();
    eprintln!("▸ {}", step.text);
    let done = match step.step.run(lab) {
        Ok(0) => Ok(()),
        Ok(status) => Err(anyhow::anyhow!("the command exited with status {status}")),
        Err(error) => Err(error),
    };
    let mark = if done.is_ok() { "✔" } else { "✘" };
    let seconds = began.elapsed().as_secs();
    let why = done.as_ref().err().map_or(String::new(), |error| format!("\n    {error:#}"));
    transcript.push_str(&format!("{mark} {}  ({seconds} s){why}\n", step.text));
    print_line(&format!("{mark} {}  ({seconds} s)", step.text))?;
    done.with_context(|| format!("line {} of the script failed", step.number))
}

/// Prints the switches and nodes of a topology file as a picture.
pub(super) fn draw(file: &Path, mermaid: bool) -> anyhow::Result<()> {
    let topology = validate::read(file)?;
    print_line(&if mermaid { graph::mermaid(&topology) } else { graph::svg(&topology) })
}

/// Runs `command`, which enters the namespace of a node, and exits with its status.
fn become_program(mut command: Command) -> anyhow::Result<()> {
    let status = command.status().context("cannot run `nsenter` (Debian package util-linux)")?;
    std::process::exit(status.code().unwrap_or(1))
}

/// Writes the frames of an interface to standard output.
pub(super) fn record(interface: &str) -> anyhow::Result<()> {
    // Without a buffer, so that the reader gets each frame at once.
    let out = std::fs::File::from(std::io::stdout().as_fd().try_clone_to_owned()?);
    Ok(netlab::record(interface, out)?)
}

/// Captures the frames of a node or switch, and lets tcpdump show them.
pub(super) fn capture(lab: &Client, name: &str, options: &[String]) -> anyhow::Result<()> {
    let node = lab.node(name)?;
    if let [first, _, ..] = node.switches.as_slice() {
        eprintln!(
            "Note: this shows only the link from {name} to {first}. Capture another switch for its other links."
        );
    }
    let program = std::env::current_exe()?;
    let mut record = lab.enter(&node, &program.to_string_lossy())?;
    record.args(["lab", "record", &node.interface]);
    if options.is_empty() && !std::io::stdout().is_terminal() {
        return become_program(record);
    }
    let mut record = record.stdout(Stdio::piped()).spawn()?;
    let frames = record.stdout.take().context("no output")?;
    let mut show = Command::new("tcpdump");
    show.args(["-n", "-l", "-r", "-"]).args(options).stdin(frames);
    if nix::unistd::geteuid().is_root() {
        show.args(["-Z", "root"]);
    }
    let shown = show.env("PATH", search_path()).status().context("cannot run `tcpdump`");
    let has_failed = record.try_wait()?.is_some_and(|status| !status.success());
    record.kill()?;
    record.wait()?;
    let shown = shown?;
    ensure!(shown.success(), "tcpdump has ended with {shown}");
    ensure!(!has_failed, "the capture of {name} has failed");
    Ok(())
}

/// Connects to the ssh server of a machine, from a host of the lab.
pub(super) fn ssh(lab: &Client, name: &str, arguments: &[String]) -> anyhow::Result<()> {
    let node = lab.node(name)?;
    ensure!(!node.light, "{name} is a light machine, which starts no ssh server: use `bootfabric lab exec`");
    ensure!(!node.address.is_empty(), "{name} has no address yet: `bootfabric lab wait serving {name}`");
    let all: Vec<NodeStatus> = lab.ask(&Request::Inspect)?;
    let host =
        all.into_iter().find(|node| node.kind == "host" && !node.address.is_empty() && node.state == "on");
    let host = host.context("no host with an address is powered on: use `bootfabric lab exec` instead")?;
    let mut command = lab.enter(&host, "ssh")?;
    command.args([
        "-o",
        "StrictHostKeyChecking=no",
        "-o",
        "UserKnownHostsFile=/dev/null",
        "-o",
        "LogLevel=ERROR",
    ]);
    // A user is root in the lab, so ssh would look for root's keys.
    if let Some(home) = std::env::var_os("HOME") {
        for name in ["id_ed25519", "id_ecdsa", "id_rsa"] {
            let key = Path::new(&home).join(".ssh").join(name);
            if key.exists() {
                command.arg("-i").arg(key);
            }
        }
    }
    command.arg(format!("root@{}", node.address)).args(arguments);
    become_program(command)
}

/// Shows the output of a machine's console or a host's programs, and forwards input to the console.
pub(super) fn console(lab: &Client, name: &str) -> anyhow::Result<()> {
    let node = lab.node(name)?;
    let path = node.log.with_context(|| {
        format!("{name} is off, or has no console; `bootfabric lab screen` shows a screen")
    })?;
    let mut output = std::fs::File::open(&path)?;
    if node.kind != "machine" || node.light || !std::io::stdin().is_terminal() {
        std::io::copy(&mut output, &mut std::io::stdout())?;
        return Ok(());
    }
    eprintln!("Ctrl-] leaves the console");
    let _raw = Mode::raw()?;
    std::thread::spawn(move || {
        let mut out = std::io::stdout();
        while std::io::copy(&mut output, &mut out).and_then(|_| out.flush()).is_ok() {
            std::thread::sleep(POLL);
        }
    });
    let mut typed = [0; 256];
    loop {
        let count = std::io::stdin().read(&mut typed)?;
        let keys = typed.get(..count).unwrap_or_default();
        if count == 0 || keys.contains(&LEAVE) {
            return Ok(());
        }
        lab.ask::<()>(&Request::Type(name.to_owned(), String::from_utf8_lossy(keys).into_owned()))?;
    }
}
