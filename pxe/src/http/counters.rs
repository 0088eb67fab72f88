//! Counters of the HTTP service.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

use super::downloads::Downloads;
use super::status::Status;
use crate::service_event::Outcome;

/// The live counters.
#[derive(Debug)]
pub struct HttpCounters {
    /// The counters of connections and answers.
    pub(super) stats: Mutex<HttpStats>,
    /// Content bytes sent. Not behind the lock, because every write adds to it.
    pub(super) bytes: Arc<AtomicU64>,
    downloads: Arc<Downloads>,
}

/// The counters at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HttpStats {
    /// Connections accepted.
    pub connections: u64,
    /// Connections open now.
    pub connections_open: u64,
    /// Connections closed because there were too many.
    pub connections_refused: u64,
    /// Large downloads that have a slot now.
    pub downloads: u64,
    /// Clients that wait for a slot.
    pub waiting: u64,
    /// Content bytes sent.
    pub bytes: u64,
    /// Answers sent completely.
    pub complete: u64,
    /// Answers cut short by the client.
    pub client_left: u64,
    /// Answers that failed on this node.
    pub failed: u64,
    /// Answers with status 200 or 206.
    pub ok: u64,
    /// Answers with status 304.
    pub not_modified: u64,
    /// Answers with status 404.
    pub not_found: u64,
    /// Answers with status 409: this node does not hold the bytes.
    pub not_held: u64,
    /// Answers with status 503.
    pub busy: u64,
    /// All other statuses.
    pub bad: u64,
}

impl HttpCounters {
    pub(super) fn finished(&self, status: Status, outcome: &Outcome) {
        let mut stats = self.stats.lock();
        match status {
            Status::Ok | Status::PartialContent => stats.ok += 1,
            Status::NotModified => stats.not_modified += 1,
            Status::NotFound => stats.not_found += 1,
            Status::Conflict => stats.not_held += 1,
            Status::ServiceUnavailable => stats.busy += 1,
            _ => stats.bad += 1,
        }
        match outcome {
            Outcome::Complete | Outcome::Probe | Outcome::Refused(_) => stats.complete += 1,
            Outcome::ClientLeft(_) => stats.client_left += 1,
            Outcome::Failed(_) => stats.failed += 1,
        }
    }

    /// Creates the counters of a service that has `downloads`.
    pub(super) fn new(downloads: Arc<Downloads>) -> Self {
        Self { stats: Mutex::default(), bytes: Arc::clone(downloads.sent()), downloads }
    }

    /// Reads all counters.
    #[must_use]
    pub fn snapshot(&self) -> HttpStats {
        let (downloads, waiting) = self.downloads.load();
        let stats = *self.stats.lock();
        HttpStats {
            downloads: downloads as u64,
            waiting: waiting as u64,
            bytes: self.bytes.load(Relaxed),
            ..stats
        }
    }
}
