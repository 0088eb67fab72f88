//! Reaps child processes. PID 1 inherits every orphan.

use std::fmt;

use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// A process that ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Exit {
    /// The id of the process.
    pub(crate) pid: Pid,
    termination: Termination,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Termination {
    Status(i32),
    Signal(Signal),
}

impl Exit {
    /// Whether the process exited with status 0.
    pub(crate) fn is_success(&self) -> bool {
        self.termination == Termination::Status(0)
    }

    /// Whether a signal killed it.
    pub(crate) fn is_killed(&self) -> bool {
        matches!(self.termination, Termination::Signal(_))
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.termination {
            Termination::Status(status) => write!(f, "exit status {status}"),
            Termination::Signal(signal) => write!(f, "killed by {signal}"),
        }
    }
}

/// Most processes that are reaped at a time; the next call reaps the rest.
const MAX_AT_ONCE: usize = 256;

/// Reaps all children that have ended.
pub(crate) fn reap() -> Vec<Exit> {
    let mut exits = Vec::new();
    while exits.len() < MAX_AT_ONCE {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(pid, status)) => {
                exits.push(Exit { pid, termination: Termination::Status(status) });
            }
            Ok(WaitStatus::Signaled(pid, signal, _)) => {
                exits.push(Exit { pid, termination: Termination::Signal(signal) });
            }
            Ok(WaitStatus::StillAlive) | Err(_) => break,
            Ok(_) => {}
        }
    }
    exits
}
