//! Process 1 of a light machine. It does what the first stage does for the node, and then what the lab needs of an init.
//!
//! | module | owns |
//! |---|---|
//! | `mounts` | the files that the machine sees |
//! | `confine` | what its programs may do |
//! | `root` | the image's root |
//! | `shell` | the commands of `lab exec` |
//!
//! One thread waits for the node's events, for commands and for signals. As with BusyBox's init, SIGTERM reboots the machine,
//! and SIGUSR1 and SIGUSR2 switch it off.

mod confine;
mod mounts;
mod root;
mod shell;

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use model::agent_command::AgentCommand;
use model::event::{Event, Record};
use model::node_options::NodeConfig;
use model::paths::{CONFIG, PROGRAM, STATE};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use serde_json::json;

use self::mounts::{SYSROOT, Uptime};
use self::shell::Shell;

/// Files in [`Setup::directory`]: the pipe for commands, and the machine's `/proc/meminfo`.
pub(super) const COMMANDS: &str = "commands";
pub(super) const MEMINFO: &str = "meminfo";
/// The file of events in the machine, named as the port of an emulated one.
pub(super) const EVENTS: &str = "/dev/ttyS1";
/// The event with which a machine asks the lab for a power cycle.
pub(crate) const RESET: &str = "reset";
/// Timeout of each `poll`, in milliseconds. The machine's `/proc/uptime` is updated after each.
const TICK: u16 = 1000;
/// The pause before a node that has failed starts again, as in its unit.
const RESTART_PAUSE: Duration = Duration::from_secs(2);
/// How long the node may take to end at a shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// What process 1 gets from the lab. Paths are those of the lab.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) directory: PathBuf,
    pub(super) events: PathBuf,
    pub(super) console: PathBuf,
    pub(super) program: PathBuf,
    pub(super) roots: PathBuf,
    pub(super) key: Option<PathBuf>,
    pub(super) memory_mib: u64,
    pub(super) configures_first: bool,
    pub(super) line: String,
    pub(super) node: NodeConfig,
}

/// The file of the machine's events. Its node appends to it too.
struct Events(File);

impl Events {
    fn write_line(&self, line: &str) -> anyhow::Result<()> {
        (&self.0).write_all(format!("{}\n", line.trim_end()).as_bytes()).context("cannot write an event")
    }

    fn write(&self, event: &impl Serialize) -> anyhow::Result<()> {
        self.write_line(&serde_json::to_string(event)?)
    }
}

/// The node's process.
struct Agent {
    pid: Pid,
    commands: ChildStdin,
    events: BufReader<ChildStdout>,
}

struct Init {
    events: Events,
    console: File,
    agent: Agent,
    shell: Shell,
    signals: SignalFd,
    uptime: Uptime,
    /// The signal that has begun a shutdown, and when.
    shutdown: Option<(Signal, Instant)>,
    /// Whether the first stage is over, so that the node is a service.
    has_booted: bool,
}

/// Runs the machine that the `file` describes, until it switches itself off.
///
/// # Errors
/// If this is no process 1, if the machine cannot be made, or if its node ends for good.
pub fn run(file: &Path) -> anyhow::Result<()> {
    anyhow::ensure!(std::process::id() == 1, "only a lab runs this command");
    let setup: Setup = serde_json::from_slice(&std::fs::read(file)?)?;
    let mut init = Init::start(&setup)?;
    init.phase("release")?;
    let blob = init.wait_for(|event| match event {
        Event::BlobComplete { role, blob, .. } if role == "root" => Some(blob),
        _ => None,
    })?;
    init.phase("mount")?;
    root::mount(&blob)?;
    if setup.configures_first {
        init.phase("configure")?;
        init.command(AgentCommand::Configure(SYSROOT))?;
        init.wait_for(|event| matches!(event, Event::Configured { .. }).then_some(()))?;
    }
    mounts::share_with_root()?;
    init.command(AgentCommand::Enter(SYSROOT))?;
    init.wait_for(|event| matches!(event, Event::Entered { .. }).then_some(()))?;
    nix::unistd::chroot(SYSROOT).and_then(|()| nix::unistd::chdir("/")).context("cannot enter the root")?;
    writeln!(init.console, "the system is configured; a light machine starts no init")?;
    init.events.write(&Event::HandedOver { init: String::new() })?;
    init.has_booted = true;
    init.wait_for(|_| None)
}

impl Init {
    fn start(setup: &Setup) -> anyhow::Result<Self> {
        let append = |path: &Path| {
            File::options().append(true).open(path).with_context(|| format!("cannot open {}", path.display()))
        };
        let events = Events(append(&setup.events)?);
        let console = append(&setup.console)?;
        let shell = Shell::open(&setup.directory.join(COMMANDS))?;
        let uptime = mounts::enter(setup)?;
        nix::unistd::sethostname(&setup.node.name).context("cannot set the host name")?;
        setup.node.write(Path::new(CONFIG))?;
        confine::children()?;

        let handled = SigSet::from_iter([Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGUSR1, Signal::SIGUSR2]);
        handled.thread_block()?;
        let signals = SignalFd::with_flags(&handled, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
        let mut command = confine::command(PROGRAM);
        command.args(["agent", "--first-stage", CONFIG]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(console.try_clone()?);
        let mut child = command.spawn().context("cannot start the node")?;
        let agent = Agent {
            pid: Pid::from_raw(child.id().cast_signed()),
            commands: child.stdin.take().context("the node has no input")?,
            events: BufReader::new(child.stdout.take().context("the node has no output")?),
        };
        Ok(Self { events, console, agent, shell, signals, uptime, shutdown: None, has_booted: false })
    }

    fn phase(&self, name: &str) -> anyhow::Result<()> {
        self.events.write(&Event::PhaseStarted { phase: name.to_owned() })
    }

    fn command(&mut self, command: AgentCommand<'_>) -> anyhow::Result<()> {
        self.agent.commands.write_all(format!("{command}\n").as_bytes()).context("the node takes no commands")
    }

    /// Does the duties of process 1 until the node writes an event that `wanted` accepts.
    fn wait_for<T>(&mut self, wanted: impl Fn(Event) -> Option<T>) -> anyhow::Result<T> {
        // The node closes its output when it has entered the root.
        let mut is_open = true;
        loop {
            let has_line = !self.agent.events.buffer().is_empty() || self.turn(is_open)?;
            if !has_line {
                continue;
            }
            let mut line = String::new();
            is_open = self.agent.events.read_line(&mut line)? > 0;
            let Ok(Record { event, .. }) = line.parse() else { continue };
            self.events.write_line(&line)?;
            if matches!(event, Event::ReleaseVerified { .. }) {
                self.phase("root")?;
            }
            if let Some(found) = wanted(event) {
                return Ok(found);
            }
        }
    }

    /// Waits for one tick at most, and handles commands and signals. Returns whether the node has written something.
    fn turn(&mut self, reads_agent: bool) -> anyhow::Result<bool> {
        let mut sources = vec![self.signals.as_fd(), self.shell.as_fd()];
        sources.extend(reads_agent.then(|| self.agent.events.get_ref().as_fd()));
        let mut waits: Vec<_> =
            sources.into_iter().map(|source| PollFd::new(source, PollFlags::POLLIN)).collect();
        // An interrupted wait is only a shorter one.
        let _ = poll(&mut waits, TICK);
        let has_written = waits.get(2).and_then(PollFd::any) == Some(true);
        self.uptime.update()?;
        while let Some(signal) = self.signals.read_signal()? {
            match Signal::try_from(signal.ssi_signo.cast_signed())? {
                Signal::SIGCHLD => self.reap()?,
                signal => {
                    self.shutdown.get_or_insert((signal, Instant::now()));
                    kill(self.agent.pid, Signal::SIGTERM)?;
                }
            }
        }
        self.shell.start_commands(&self.events, self.shutdown.is_some())?;
        if self.shutdown.is_some_and(|(_, began)| began.elapsed() > STOP_TIMEOUT) {
            kill(self.agent.pid, Signal::SIGKILL)?;
        }
        Ok(has_written)
    }

    fn reap(&mut self) -> anyhow::Result<()> {
        let mut agent_status = None;
        loop {
            let (pid, status) = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, status)) => (pid, status),
                // As a shell reports it.
                Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, 128 + signal as i32),
                _ => break,
            };
            if pid == self.agent.pid {
                agent_status = Some(status);
            }
            self.shell.finish(pid, status, &self.events)?;
        }
        match agent_status {
            None => Ok(()),
            Some(status) if status != 0 && self.has_booted && self.shutdown.is_none() => self.restart(status),
            Some(status) => self.end(status),
        }
    }

    /// Starts the node again, which has failed with this `status`.
    fn restart(&mut self, status: i32) -> anyhow::Result<()> {
        writeln!(self.console, "the node has ended with status {status}, and starts again")?;
        std::thread::sleep(RESTART_PAUSE);
        let mut command = confine::command(PROGRAM);
        command.args(["agent", "--take-over", STATE]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(self.console.try_clone()?);
        let child = command.spawn().context("cannot start the node")?;
        self.agent.pid = Pid::from_raw(child.id().cast_signed());
        Ok(())
    }

    /// Switches the machine off or requests its reboot, after its node has exited with `status`. Never returns `Ok`.
    fn end(&mut self, status: i32) -> anyhow::Result<()> {
        self.shell.finish_all(&self.events)?;
        match self.shutdown {
            None => {
                writeln!(
                    self.console,
                    "the node has ended with status {status}, so the machine switches itself off"
                )?;
                bail!("the node has ended with status {status}")
            }
            Some((Signal::SIGTERM, _)) => {
                self.events.write(&json!({"event": RESET}))?;
                loop {
                    std::thread::park();
                }
            }
            Some(_) => std::process::exit(0),
        }
    }
}
