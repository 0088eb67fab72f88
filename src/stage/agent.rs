//! Runs the agent as a child process, and starts it again when it dies.
//!
//! Owns the process and its pipes: PID 1 writes commands to its standard input and reads events from its standard
//! output. [`crate::agent_view`] interprets the events.
//!
//! The agent's log goes to [`LOG`], because it would disturb the progress line on the console; the last lines are shown
//! if the agent dies. Argument zero starts with `@`, so that systemd does not kill the agent when it stops the
//! processes of the initramfs.

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use model::agent_command::AgentCommand;
use model::paths::CONFIG;
use model::text::Printable;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::lines::LineBuffer;
use crate::phase::Retry;
use crate::reap::Exit;

/// The agent's log.
pub(crate) const LOG: &str = "/run/bootfabric/agent.log";

/// This program, even if its file was deleted.
const PROGRAM: &str = "/proc/self/exe";

/// Pauses before the agent is started again.
const RESTART: Retry = Retry { first: Duration::from_secs(1), most: Duration::from_secs(30) };

/// Uptime after which the restart backoff is reset.
const STABLE_UPTIME: Duration = Duration::from_secs(60);

/// Bytes that are read from the agent at a time.
const READ: usize = 16 << 10;

/// Most reads per pass of the event loop: an agent that writes without end must not keep PID 1 from its other duties.
const MAX_READS: usize = 64;

/// Largest [`LOG`] that is kept when the agent starts again.
const MAX_LOG: u64 = 1 << 20;

/// Number of lines of [`LOG`] that are shown if the agent dies.
const LAST_LINES: usize = 3;

/// The agent, running or not.
#[derive(Default)]
pub(crate) struct Agent {
    running: Option<Running>,
    /// Number of deaths in a row.
    deaths: u32,
    /// When to start it again; `None` if it runs or is not wanted.
    due: Option<Duration>,
    /// Whether PID 1 has detached it: if it dies it is not started again.
    detached: bool,
    /// Whether PID 1 has asked the agent to exit.
    ending: bool,
}

struct Running {
    pid: Pid,
    stdin: ChildStdin,
    stdout: ChildStdout,
    lines: LineBuffer,
    since: Duration,
    /// Whether PID 1 has asked the agent to enter the new root.
    entering: bool,
}

impl Agent {
    /// Whether the agent is running.
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether a restart is due.
    pub(crate) fn is_due(&self, now: Duration) -> bool {
        self.due.is_some_and(|due| now >= due)
    }

    /// Stops supervising the agent: it is no longer restarted when it dies.
    pub(crate) fn detach(&mut self) {
        self.due = None;
        self.detached = true;
    }

    /// Starts the agent.
    pub(crate) fn start(&mut self, now: Duration) -> anyhow::Result<()> {
        self.running =
            Some(spawn(now).inspect_err(|_| self.plan_restart(now)).context("cannot start the agent")?);
        self.due = None;
        Ok(())
    }

    /// Waits up to `timeout` for output from the agent.
    pub(crate) fn wait(&self, timeout: Duration) {
        let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
        // An interrupted wait is only a shorter one.
        let _ = match &self.running {
            Some(running) => poll(&mut [PollFd::new(running.stdout.as_fd(), PollFlags::POLLIN)], timeout),
            None => poll(&mut [], timeout),
        };
    }

    /// Returns the lines that the agent has written since the last call.
    pub(crate) fn read(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        let Some(running) = &mut self.running else { return lines };
        let mut buffer = [0; READ];
        for _ in 0..MAX_READS {
            match running.stdout.read(&mut buffer) {
                Ok(0) => {
                    // The agent has closed its output. Without events, the agent is of no use.
                    self.kill();
                    break;
                }
                Ok(count) => lines.extend(running.lines.push(buffer.get(..count).unwrap_or(&[]))),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => break,
            }
        }
        lines
    }

    /// Tells the agent to change its root to `root`. Sent only once, because the path means something else afterwards.
    pub(crate) fn enter(&mut self, root: &str) -> anyhow::Result<()> {
        let running = self.running()?;
        if !running.entering {
            running.send(AgentCommand::Enter(root))?;
            running.entering = true;
        }
        Ok(())
    }

    /// Tells the agent to apply the configuration to the system below `root`.
    pub(crate) fn configure(&mut self, root: &str) -> anyhow::Result<()> {
        self.running()?.send(AgentCommand::Configure(root))
    }

    /// Asks the agent for the size of the arriving root.
    pub(crate) fn list_root(&mut self) -> anyhow::Result<()> {
        self.running()?.send(AgentCommand::ListRoot)
    }

    /// Tells the agent to unpack the arriving root into the empty directory `target`.
    pub(crate) fn fill(&mut self, target: &str) -> anyhow::Result<()> {
        self.running()?.send(AgentCommand::Fill(target))
    }

    /// Tells the agent to delete the root's blob. Safe to repeat.
    pub(crate) fn drop_root(&mut self) -> anyhow::Result<()> {
        self.running()?.send(AgentCommand::DropRoot)
    }

    /// Tells the agent to keep a share of the root's blob, and delete the rest once peers have it. Safe to repeat.
    pub(crate) fn share_root(&mut self) -> anyhow::Result<()> {
        self.running()?.send(AgentCommand::ShareRoot)
    }

    /// Kills the agent. It is restarted like any agent that died.
    pub(crate) fn kill(&self) {
        if let Some(running) = &self.running {
            // The agent may have ended already.
            let _ = kill(running.pid, Signal::SIGKILL);
        }
    }

    /// Asks the agent to exit (SIGTERM). It is not restarted automatically.
    pub(crate) fn end(&mut self) {
        self.due = None;
        if let Some(running) = &self.running {
            self.ending = true;
            // The agent may have ended already.
            let _ = kill(running.pid, Signal::SIGTERM);
        }
    }

    /// Handles the exit of a child. If the agent died unexpectedly, returns a description.
    pub(crate) fn ended(&mut self, exit: &Exit, now: Duration) -> Option<String> {
        let running = self.running.take_if(|running| running.pid == exit.pid)?;
        if std::mem::take(&mut self.ending) {
            return None;
        }
        if now.saturating_sub(running.since) >= STABLE_UPTIME {
            self.deaths = 0;
        }
        if !self.detached {
            self.plan_restart(now);
        }
        let log = last_lines(Path::new(LOG));
        Some(if log.is_empty() {
            format!("ended ({exit})")
        } else {
            format!("ended ({exit}); the end of its log: {log}")
        })
    }

    fn running(&mut self) -> anyhow::Result<&mut Running> {
        self.running.as_mut().context("the agent is not running")
    }

    fn plan_restart(&mut self, now: Duration) {
        self.deaths = self.deaths.saturating_add(1);
        self.due = Some(now + RESTART.delay(self.deaths));
    }
}

impl Running {
    fn send(&mut self, command: AgentCommand<'_>) -> anyhow::Result<()> {
        self.stdin.write_all(format!("{command}\n").as_bytes()).context("cannot send a command to the agent")
    }
}

fn spawn(now: Duration) -> std::io::Result<Running> {
    let log = OpenOptions::new().append(true).create(true).open(LOG)?;
    if log.metadata()?.len() > MAX_LOG {
        log.set_len(0)?;
    }
    let mut child = Command::new(PROGRAM)
        .arg0("@bootfabric")
        .args(["agent", "--first-stage", CONFIG])
        .env_clear()
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(log)
        .spawn()?;
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap_or(i32::MAX));
    let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
        return Err(ErrorKind::BrokenPipe.into());
    };
    let flags = OFlag::from_bits_retain(fcntl(stdout.as_fd(), FcntlArg::F_GETFL)?);
    fcntl(stdout.as_fd(), FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    // No `wait` for `child`: `reap` handles all children.
    Ok(Running { pid, stdin, stdout, lines: LineBuffer::default(), since: now, entering: false })
}

/// Returns the last lines of a log on one line.
fn last_lines(path: &Path) -> String {
    /// Bytes that are read from the end.
    const TAIL: u64 = 2048;
    let read = || -> std::io::Result<Vec<u8>> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL)))?;
        let mut tail = Vec::new();
        file.take(TAIL).read_to_end(&mut tail)?;
        Ok(tail)
    };
    let tail = read().unwrap_or_default();
    let text = Printable::lines(&String::from_utf8_lossy(&tail)).to_string();
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    lines.get(lines.len().saturating_sub(LAST_LINES)..).unwrap_or(&[]).join(" | ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_log_is_one_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert_eq!(last_lines(file.path()), "");
        std::fs::write(file.path(), format!("{}\n\none\n \x1b[1mtwo\nthree\n", "x".repeat(5000))).unwrap();
        assert_eq!(last_lines(file.path()), "one | [1mtwo | three");
        assert_eq!(last_lines(Path::new("/nonexistent")), "");
    }
}
