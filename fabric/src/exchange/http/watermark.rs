//! Sets how many bytes must arrive before a connection's task wakes (`SO_RCVLOWAT`, socket(7)).
//!
//! On a slow link each TCP segment would wake the task: twenty times for one cell (the unit of requests), on every
//! neighbour's connection. With the rest of the answer as the low-water *mark*, the task wakes once or twice.
//! A sender may pause in the middle of an answer, so after [`TIMEOUT`] the task reads the bytes that have arrived.

use std::time::Duration;

use nix::sys::socket::setsockopt;
use tokio::net::TcpStream;
use tokio::time::Instant;

/// The highest mark in bytes: a long run is read in pieces of this size, so that it neither grows the kernel's buffer
/// nor counts as stalled.
const HIGHEST: usize = 128 * 1024;
/// Longest time that received bytes wait for the mark.
const TIMEOUT: Duration = Duration::from_millis(200);

mod option {
    #![allow(missing_docs, unreachable_pub, reason = "made by a macro of the library")]
    use nix::{libc, setsockopt_impl, sockopt_impl};
    sockopt_impl!(LowWater, SetOnly, libc::SOL_SOCKET, libc::SO_RCVLOWAT, usize);
}

/// The mark of one connection.
#[derive(Debug)]
pub(super) struct Watermark {
    mark: usize,
    /// The mark was not reached in time: there is none until bytes arrive.
    suspended: bool,
    /// The kernel does not know the option.
    unavailable: bool,
}

impl Watermark {
    pub(super) fn new() -> Self {
        Self { mark: 1, suspended: false, unavailable: false }
    }

    /// Sets the mark to `bytes`, which are still to come; 1 or less to wake at any byte.
    pub(super) fn expect(&mut self, stream: &TcpStream, bytes: usize) {
        let mark = if self.suspended { 1 } else { bytes.clamp(1, HIGHEST) };
        if mark == self.mark || self.unavailable {
            return;
        }
        match setsockopt(stream, option::LowWater, &mark) {
            Ok(()) => self.mark = mark,
            Err(_) => self.unavailable = true,
        }
    }

    /// Returns when to [lower](Self::lower) the mark if no bytes arrive before.
    pub(super) fn deadline(&self) -> Option<Instant> {
        (self.mark > 1).then(|| Instant::now() + TIMEOUT)
    }

    /// Removes the mark until bytes arrive.
    pub(super) fn lower(&mut self, stream: &TcpStream) {
        self.suspended = true;
        self.expect(stream, 1);
    }

    /// Records that bytes have arrived.
    pub(super) fn came(&mut self) {
        self.suspended = false;
    }
}
