//! Pauses the download of a kernel or first stage while earlier clients fill the link.
//!
//! The [window](super::window) says how many clients get data at once.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Queue;
use super::slots::{CHECK, Priority};

/// Unsent bytes of a paced download that the socket may hold. A full buffer would hide the rate, and outlast a pause.
pub(in crate::http) const UNSENT: u32 = 128 * 1024;

/// Tells one download when to send, by its place in the queue. A download that has lost that place is not paused.
#[derive(Debug)]
pub(in crate::http) struct Pace {
    queue: Arc<Queue>,
    priority: Priority,
    next_check: Instant,
}

impl Pace {
    pub(super) fn new(queue: Arc<Queue>, priority: Priority) -> Self {
        Self { queue, priority, next_check: Instant::now() }
    }

    /// Waits while enough earlier clients fill the link. The caller must hold nothing that other downloads need.
    pub(in crate::http) async fn wait(&mut self) {
        let began = Instant::now();
        if began < self.next_check {
            return;
        }
        while self.must_pause(began.elapsed()) {
            sleep(CHECK).await;
        }
        self.next_check = Instant::now() + CHECK;
    }

    /// Counts `bytes` that the download has sent.
    pub(in crate::http) fn count(&self, bytes: u64) {
        self.queue.sent_paced.fetch_add(bytes, Ordering::Relaxed);
    }

    fn must_pause(&self, paused: Duration) -> bool {
        self.queue.advance();
        self.queue.state.lock().must_pause(self.priority, paused)
    }
}
