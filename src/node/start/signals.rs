//! Waits for the signals that shut a node down gracefully: SIGTERM, SIGINT and, for `up`, SIGHUP.

use std::io;

use futures::future::OptionFuture;
use nix::libc::SIGHUP;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::subjects::Role;

pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// The terminal of `up` has closed. `None` under `nohup`, because a handler would undo that.
    hangup: Option<Signal>,
}

impl Signals {
    pub(super) fn new(role: Role) -> io::Result<Self> {
        let ends_with_terminal = role.is_operator() && !is_hangup_ignored();
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: ends_with_terminal.then(|| signal(SignalKind::hangup())).transpose()?,
        })
    }

    /// Waits for one of the signals. Cancel safe.
    pub(super) async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            Some(_) = OptionFuture::from(self.hangup.as_mut().map(Signal::recv)) => {}
        }
    }
}

/// Whether this process ignores SIGHUP (`proc_pid_status(5)`).
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 << (SIGHUP - 1) != 0)
}
