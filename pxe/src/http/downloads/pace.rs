//! Pauses the downloads of boot scripts that lie outside of the [window](super::window).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Priority, Queue};

/// How often a download looks at the window: five times in each of its measurements.
const CHECK: Duration = Duration::from_millis(50);
/// Longest pause. The download then sends for a moment: a boot script leaves a peer after 10 s without data.
const LONGEST_PAUSE: Duration = Duration::from_secs(4);
/// Unsent bytes of a paced download that the socket may hold. A full buffer would hide the rate, and outlast a pause.
pub(in crate::http) const UNSENT: u32 = 128 * 1024;

/// A file of a boot script, which names it with `?part=1` or `?part=2`. Ordered by precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::http) enum Part {
    /// The machine starts after this file, so it is admitted whatever the window.
    FirstStage,
    Kernel,
}

/// A paced download that has a slot.
#[derive(Debug)]
pub(super) struct Paced {
    /// The first ones send. The number counts admissions.
    pub(super) order: (Part, u64),
    pub(super) has_paused: bool,
}

/// Tells a download when to send. It no longer pauses once it has lost its slot.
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
        while self.must_pause() && began.elapsed() < LONGEST_PAUSE {
            sleep(CHECK).await;
        }
        self.next_check = Instant::now() + CHECK;
    }

    /// Counts `bytes` that the download has sent.
    pub(in crate::http) fn count(&self, bytes: u64) {
        self.queue.sent_paced.fetch_add(bytes, Ordering::Relaxed);
    }

    fn must_pause(&self) -> bool {
        self.queue.advance();
        let mut state = self.queue.state.lock();
        let Some(own) = state.paced.get(&self.priority).map(|paced| paced.order) else { return false };
        let is_outside =
            state.paced.values().filter(|other| other.order < own).count() >= state.window.width();
        state.paced.entry(self.priority).and_modify(|paced| paced.has_paused |= is_outside);
        is_outside
    }
}
