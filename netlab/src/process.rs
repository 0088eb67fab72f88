//! A child process of the lab: starts it, signals it, waits for it and reads its log.
//!
//! Signals go to its process group, and only until it has been reaped: they can never reach a later process with the
//! same id.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use parking_lot::Mutex;

use crate::wait::{Progress, wait_progress};
use crate::{Error, Result, tool};

/// Timeout for the end of a process after SIGKILL.
/// It ends at once unless the kernel holds it in a call that cannot be interrupted.
pub(crate) const KILL_WAIT: Duration = Duration::from_secs(10);

/// Lines and bytes at the end of a log that error messages show.
const TAIL_LINES: usize = 15;
const TAIL_BYTES: u64 = 16 * 1024;

/// A program that runs or has ended. Clones are handles to the same one. Dropping the lab kills it.
#[derive(Clone)]
pub struct Process(Arc<Inner>);

struct Inner {
    name: String,
    pid: u32,
    log: PathBuf,
    child: Mutex<Child>,
}

impl Process {
    /// Starts a command with both output streams in the file `log`.
    pub(crate) fn spawn_logged(name: &str, command: &mut Command, log: &Path) -> Result<Process> {
        let file = File::create(log).map_err(Error::file("create", log))?;
        let also = file.try_clone().map_err(Error::file("open", log))?;
        Process::spawn(name, command.stdin(Stdio::null()).stdout(file).stderr(also), log)
    }

    /// Starts a command whose streams are set already; its messages go to `log`.
    pub(crate) fn spawn(name: &str, command: &mut Command, log: &Path) -> Result<Process> {
        tracing::debug!(name, command = tool::show(command), "start");
        // A separate process group keeps Ctrl-C from the child, so that the lab can end its processes in order.
        let child = command
            .process_group(0)
            .spawn()
            .map_err(|source| Error::Start { command: tool::show(command), source })?;
        let inner = Inner { name: name.into(), pid: child.id(), log: log.into(), child: Mutex::new(child) };
        Ok(Process(Arc::new(inner)))
    }

    /// Returns its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns its process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.0.pid
    }

    /// Returns the file with its output.
    #[must_use]
    pub fn log_path(&self) -> &Path {
        &self.0.log
    }

    /// Returns its exit status, or `None` while it runs.
    ///
    /// # Errors
    /// When the system call fails.
    pub fn exit_status(&self) -> Result<Option<ExitStatus>> {
        self.0.child.lock().try_wait().map_err(Error::system(format!("get the state of {}", self.name())))
    }

    /// Checks whether it is running.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.exit_status().is_ok_and(|status| status.is_none())
    }

    /// Sends SIGTERM and does not wait. Does nothing when it has ended.
    ///
    /// # Errors
    /// When the signal cannot be sent.
    pub fn terminate(&self) -> Result<()> {
        self.signal(Signal::SIGTERM)
    }

    /// Sends a signal to its process group. Does nothing when it has ended.
    ///
    /// # Errors
    /// When the signal cannot be sent.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let mut child = self.0.child.lock();
        // The lock keeps others from reaping the child before the signal is sent.
        if child.try_wait().map_err(Error::system(format!("get the state of {}", self.name())))?.is_some() {
            return Ok(());
        }
        let group = Pid::from_raw(self.0.pid.cast_signed());
        match killpg(group, signal) {
            Ok(()) | Err(Errno::ESRCH) => Ok(()),
            Err(errno) => Err(Error::system(format!("send {signal} to {}", self.name()))(errno.into())),
        }
    }

    /// Sends SIGKILL and waits until its whole process group has ended, so that its sockets and locks are free.
    ///
    /// # Errors
    /// When it cannot be killed.
    pub fn kill(&self) -> Result<ExitStatus> {
        if let Some(status) = self.exit_status()? {
            return Ok(status);
        }
        self.signal(Signal::SIGKILL)?;
        let status = self.wait(KILL_WAIT)?;
        wait_progress(&format!("the children of {} to end", self.name()), KILL_WAIT, || {
            let left = running_in_group(self.pid())?;
            Ok(if left.is_empty() {
                Progress::Done(status)
            } else {
                Progress::Pending(format!("alive: {left:?}"))
            })
        })
    }

    /// Waits until it has ended.
    ///
    /// # Errors
    /// [`Error::Timeout`] with the end of its log.
    pub fn wait(&self, within: Duration) -> Result<ExitStatus> {
        wait_progress(&format!("{} to end", self.name()), within, || {
            Ok(self.exit_status()?.map_or_else(|| Progress::Pending(self.describe()), Progress::Done))
        })
    }

    /// Waits until its log contains `text`.
    ///
    /// # Errors
    /// [`Error::Timeout`], or [`Error::Hopeless`] if it exits first, both with the end of the log.
    pub fn wait_for_log(&self, text: &str, within: Duration) -> Result<()> {
        wait_progress(&format!("{text:?} in the log of {}", self.name()), within, || {
            let running = self.is_running();
            let log = fs::read(self.log_path()).map_err(Error::file("read", self.log_path()))?;
            Ok(if String::from_utf8_lossy(&log).contains(text) {
                Progress::Done(())
            } else if running {
                Progress::Pending(self.describe())
            } else {
                Progress::Hopeless(self.describe())
            })
        })
    }

    /// Returns the last lines of its log.
    #[must_use]
    pub fn log_tail(&self) -> String {
        tail(self.log_path())
    }

    /// Describes its state and shows the end of its log, for error messages.
    #[must_use]
    pub fn describe(&self) -> String {
        let state = match self.exit_status() {
            Ok(None) => "it is running".to_owned(),
            Ok(Some(status)) => format!("it ended ({status})"),
            Err(error) => error.to_string(),
        };
        format!("{state}; the end of {}:\n{}", self.log_path().display(), self.log_tail())
    }
}

/// Returns the ids of a group's processes that can still hold files. A zombie without further threads holds none.
fn running_in_group(group: u32) -> Result<Vec<u32>> {
    let is_running = |pid: &u32| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // After the name: `state` is field 3 of proc_pid_stat(5), `pgrp` field 5, and `num_threads` field 20.
        let fields: Vec<_> = stat.rsplit_once(") ").map_or("", |(_, rest)| rest).split(' ').collect();
        let field = |number: usize| fields.get(number - 3).copied().unwrap_or_default();
        field(5).parse() == Ok(group) && !(field(3) == "Z" && field(20) == "1")
    };
    let entries = fs::read_dir("/proc").map_err(Error::file("list", Path::new("/proc")))?;
    Ok(entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(is_running)
        .collect())
}

/// Returns the last lines of a file.
pub(crate) fn tail(path: &Path) -> String {
    let read = || -> std::io::Result<Vec<u8>> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
        let mut bytes = Vec::new();
        file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    read().map_or_else(|error| format!("({error})"), |bytes| last_lines(&String::from_utf8_lossy(&bytes)))
}

/// Returns the last lines of a text, indented.
pub(crate) fn last_lines(text: &str) -> String {
    let mut lines: Vec<_> = text.lines().rev().take(TAIL_LINES).map(|line| format!("  {line}")).collect();
    lines.reverse();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn start(script: &str) -> (tempfile::TempDir, Process) {
        let directory = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        let process = Process::spawn_logged("it", &mut command, &directory.path().join("log")).unwrap();
        (directory, process)
    }

    #[test]
    fn output_and_status() {
        let (_directory, process) = start("echo out; echo err >&2; exit 7");
        assert_eq!(process.wait(LONG).unwrap().code(), Some(7));
        assert_eq!(process.log_tail(), "  out\n  err");
        assert!(!process.is_running());
        process.terminate().unwrap();
    }

    #[test]
    fn kill_returns_when_the_whole_group_has_ended() {
        // The kernel frees the child's memory before its files, so the child holds the lock longer than the shell lives.
        let locked = tempfile::NamedTempFile::new().unwrap();
        let child = "dd if=/dev/zero bs=200M count=1 | { head -c 1 >/dev/null; echo filled; sleep 1000; }";
        // It is a race, which a kill that waits only for the shell loses about once in seven rounds.
        for _ in 0..30 {
            let (_directory, process) =
                start(&format!("exec 9<{}; flock 9; {child}", locked.path().display()));
            process.wait_for_log("filled", LONG).unwrap();
            assert!(locked.as_file().try_lock().is_err());
            assert!(!process.kill().unwrap().success());
            locked.as_file().try_lock().unwrap();
            locked.as_file().unlock().unwrap();
        }
    }

    #[test]
    fn waiting_for_a_dead_process_ends_at_once() {
        let (_directory, process) = start("echo the end");
        let error = process.wait_for_log("never", LONG).unwrap_err();
        assert_matches!(&error, Error::Hopeless { state, .. } if state.contains("the end"));
    }
}
