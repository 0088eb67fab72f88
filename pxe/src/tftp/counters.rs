//! Counters of the TFTP service.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::report::Report;
use crate::service_event::Outcome;

/// The live counters: those of requests and transfers, and the number of pings.
#[derive(Debug, Default)]
pub struct TftpCounters(pub(super) Mutex<TftpStats>, AtomicU64);

/// The counters at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TftpStats {
    /// Read and write requests received, repeated ones included.
    pub requests: u64,
    /// Requests that repeat an unanswered one.
    pub repeated: u64,
    /// Requests left unanswered because of a bound on transfers.
    pub over_bound: u64,
    /// Datagrams on the listening port that are not requests.
    pub malformed: u64,
    /// Transfers under way now.
    pub active: u64,
    /// Transfers completed.
    pub complete: u64,
    /// Size probes: ended by the client after the OACK.
    pub probes: u64,
    /// Transfers that the client aborted.
    pub client_left: u64,
    /// Requests refused.
    pub refused: u64,
    /// Transfers that failed on this node.
    pub failed: u64,
    /// Payload bytes acknowledged.
    pub bytes: u64,
}

impl TftpCounters {
    pub(super) fn finished(&self, report: &Report) {
        let mut stats = self.0.lock();
        match report.outcome {
            Outcome::Complete => stats.complete += 1,
            Outcome::Probe => stats.probes += 1,
            Outcome::ClientLeft(_) => stats.client_left += 1,
            Outcome::Refused(_) => stats.refused += 1,
            Outcome::Failed(_) => stats.failed += 1,
        }
        stats.bytes += report.bytes;
    }

    pub(super) fn pinged(&self) {
        self.1.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how many [pings](crate::ping) of neighbours have arrived.
    #[must_use]
    pub fn pings(&self) -> u64 {
        self.1.load(Ordering::Relaxed)
    }

    /// Reads the counters of requests and transfers.
    #[must_use]
    pub fn snapshot(&self) -> TftpStats {
        *self.0.lock()
    }
}
