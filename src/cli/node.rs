//! `bootfabric node`: reboot this machine, or upgrade its node.
//!
//! An upgrade is two handovers: this command takes over from the node, serves while the node's process executes the new
//! program, and hands back. So the node keeps its process id.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Subcommand;
use linux::kexec::{Inhibitors, Restart, restart, restart_at_once};
use model::event::{Event, Events};
use model::paths::PROGRAM;
use node::Start;
use node::control::status::Status;
use node::control::{Request, ask_node, is_served, served_by, socket_path};
use node::own::next_boot::{NextBoot, TIMEOUT};
use tokio::sync::broadcast::error::RecvError;

use super::args::NodeArgs;
use super::output::print_line;
use super::up::run_node;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Reboot this machine
    Reboot(RebootArgs),
    /// Reboot into the assigned version, bypassing the firmware
    #[command(after_help = "\
The node fetches the kernel and first stage of that version. The machine shuts
down as usual, and the new kernel starts at once; the address stays. As after any
reboot, changes to a root in RAM are lost.

A machine with its root on a disk must have that version there. If the kernel
refuses (Secure Boot, kexec_load_disabled), use `bootfabric node reboot`.")]
    Kexec(KexecArgs),
    /// Upgrade the running node to this version
    #[command(after_help = "\
Run the new program: `./bootfabric-new node upgrade`. The node keeps its identity,
leases and process id, and running downloads continue (15 minutes at most). The
command returns when the new version serves alone. If the new version cannot
start, the old one goes on serving.

On a booted machine the program is copied to /run/bootfabric/bin/bootfabric;
elsewhere keep the new file where it is.")]
    Upgrade(UpgradeArgs),
}

/// How long an upgraded node may take until it serves again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
struct UpgradeArgs {
    /// Skip unless this file has replaced the node's program
    #[arg(long)]
    if_replaced: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, clap::Args)]
struct RebootArgs {
    /// Reboot without firmware, like `node kexec`
    #[arg(long)]
    kexec: bool,
    #[command(flatten)]
    options: KexecArgs,
}

#[derive(Debug, clap::Args)]
struct KexecArgs {
    /// Boot another image [default: the running one]
    #[arg(long, value_name = "NAME")]
    image: Option<String>,
    /// Only load the kernel; `systemctl kexec` starts it
    #[arg(long)]
    load: bool,
    /// Reboot at once, without a shutdown
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl KexecArgs {
    fn restart(&self, how: Restart) -> anyhow::Result<()> {
        if self.force { restart_at_once(how) } else { restart(how, Inhibitors::Respect) }
    }
}

pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    match args.command {
        Command::Reboot(args) if args.kexec => kexec(&args.options),
        Command::Reboot(RebootArgs { options, .. }) => {
            ensure!(options.image.is_none() && !options.load, "--image and --load need --kexec");
            options.restart(Restart::Firmware)
        }
        Command::Kexec(args) => kexec(&args),
        Command::Upgrade(args) => upgrade(&args.node, args.if_replaced),
    }
}

fn kexec(args: &KexecArgs) -> anyhow::Result<()> {
    let request = Request::NextBoot { image: args.image.clone() };
    let next: NextBoot = args.node.ask(&request, Some(TIMEOUT))?;
    next.load(&args.node.state)
        .context("`bootfabric node reboot` reboots the machine through its firmware instead")?;
    let NextBoot { name, version, generation, .. } = &next;
    let newest = if next.runs { ", which is running already" } else { "" };
    print_line(&format!("loaded {name} {version} (generation {generation}){newest}"))?;
    print_line(&format!("  arguments {}", next.line))?;
    if args.load { Ok(()) } else { args.restart(Restart::Kexec) }
}

fn upgrade(args: &NodeArgs, if_replaced: bool) -> anyhow::Result<()> {
    if if_replaced && !is_served(&socket_path(&args.state))? {
        return Ok(());
    }
    let node = served_by(&socket_path(&args.state))?;
    let exe = PathBuf::from(format!("/proc/{node}/exe"));
    let running = std::fs::read_link(&exe).context("cannot find the node's program")?;
    let own = std::env::current_exe().context("cannot find this program's own file")?;
    if if_replaced && running != deleted(&own) {
        return Ok(());
    }
    // After a failed upgrade the file counts as deleted, although it is back in its place.
    if running != Path::new(PROGRAM) && running != deleted(Path::new(PROGRAM)) {
        return switch(args, node, &exe, &own, || ());
    }
    // The node's service starts `PROGRAM`, so replace that file, and keep the old one for a rollback.
    let program = Path::new(PROGRAM);
    let next = program.with_extension("new");
    let old = program.with_extension("old");
    std::fs::copy(&own, &next).with_context(|| format!("cannot make {}", next.display()))?;
    let _ = std::fs::remove_file(&old);
    std::fs::hard_link(program, &old).with_context(|| format!("cannot make {}", old.display()))?;
    std::fs::rename(&next, program).with_context(|| format!("cannot replace {PROGRAM}"))?;
    // The service must not restart with a program that does not work.
    let restore = || match std::fs::rename(Path::new(PROGRAM).with_extension("old"), PROGRAM) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            eprintln!("cannot restore {PROGRAM}: {error}");
        }
        _ => {}
    };
    let switched = switch(args, node, &exe, program, restore);
    if switched.is_err() && !is_same_file(&exe, program) {
        restore();
    }
    let _ = std::fs::remove_file(&old);
    switched
}

/// Serves in place of the process `node` until it has executed `program`. `exe` is the link to what it runs.
///
/// If the node's process fails to take over again, this calls `failed`, and serves until another process takes over.
fn switch(args: &NodeArgs, node: i32, exe: &Path, program: &Path, failed: fn()) -> anyhow::Result<()> {
    eprintln!("Upgrading process {node}. This waits for its running downloads.");
    let events = Events::new();
    let mut records = events.subscribe();
    std::thread::spawn(move || {
        loop {
            match records.blocking_recv() {
                Ok(record) if matches!(record.event, Event::HandoverFailed { .. }) => {
                    failed();
                    leave_to_systemd(node);
                    eprintln!(
                        "The node's process failed with the new program. This command serves in its place until its \
                         service restarts; without a service, interrupt this command and start the node again."
                    );
                    break;
                }
                Err(RecvError::Closed) => break,
                _ => {}
            }
        }
    });
    let start = Start::Successor { state: args.state.clone(), then: Some(program.to_owned()) };
    // As the reload command of a service, this process continues the node's journal.
    run_node(start, events, super::log::is_journal()).context("the node is not upgraded")?;
    // The node answers as soon as it has taken over again.
    ask_node::<Status>(&args.state, &Request::STATUS, Some(RESTART_TIMEOUT))
        .context("the node did not start again: see its log")?;
    let now = served_by(&socket_path(&args.state))?;
    let shown = program.display();
    ensure!(now == node, "process {now} serves now instead of {node}: see the node's log");
    ensure!(
        is_same_file(exe, program),
        "the node could not execute {shown}, and goes on with its old program"
    );
    print_line(&format!("process {node} now runs {shown}"))
}

/// Exits if this is the reload command of a service whose main process `node` has ended.
/// systemd restarts a service only after its reload command has exited.
fn leave_to_systemd(node: i32) {
    if !std::env::var("MAINPID").is_ok_and(|main| main == node.to_string()) {
        return;
    }
    // The node closes its sockets a moment before it ends.
    let deadline = Instant::now() + RESTART_TIMEOUT;
    while Instant::now() < deadline {
        if std::fs::read_link(format!("/proc/{node}/exe")).is_err() {
            eprintln!("The node's process failed with the new program. systemd starts the service again.");
            std::process::exit(super::FAILED.into());
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Returns the name that `/proc/PID/exe` shows after the file at `path` was removed or replaced (proc(5)).
fn deleted(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(" (deleted)");
    name.into()
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let id = |path| std::fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    id(one).is_some_and(|one| Some(one) == id(other))
}
