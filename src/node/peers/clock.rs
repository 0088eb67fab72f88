//! Finds out whether this computer's clock is far from those of most other nodes. [`rules`] judges.
//!
//! The node asks the members that follow it in the ring of ids. They are a random sample, so its traffic does not grow with
//! the fabric. They are also the same each time: to reach a new one, the kernel would broadcast, and wake every node.
//! The node never sets the clock.
//!
//! [`Clock`] reads `phase` and `members`. It alone writes its part of `faults`.

mod rules;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use fabric::id::NodeId;
use machine::http::Get;
use operator::publish::now;
use pxe::files::ServedFile;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::poll::next_poll;
use crate::serve::route::CLOCK;
use crate::subjects::{Fault, FaultOutput, Member, Phase, Reader};
use crate::supervisor::{OnFailure, Stops, Task};

/// Most nodes that are asked in one comparison. Their majority is nearly always that of the fabric.
const MAX_ASKED: usize = 30;
/// Timeout of a request. It bounds the error of an answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Longest answer in bytes, including the HTTP header.
const MAX_ANSWER: u64 = 1024;
/// The pause between two comparisons doubles between these. It is short after a change, because more may follow.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(600);

/// Reads clocks, in seconds since 1970.
#[async_trait]
pub(crate) trait Clocks: Send + Sync {
    /// Returns the time of this computer.
    fn own(&self) -> Option<u64>;

    /// Asks the HTTP service of a node for its time.
    async fn of(&self, node: SocketAddr) -> Option<u64>;
}

/// The real clocks.
pub(crate) struct SystemClocks;

#[async_trait]
impl Clocks for SystemClocks {
    fn own(&self) -> Option<u64> {
        now()
    }

    async fn of(&self, node: SocketAddr) -> Option<u64> {
        let stream = TcpStream::connect(node).await.ok()?;
        let answer = Get::new(node, &format!("/{CLOCK}"), MAX_ANSWER).send(stream).await.ok()??;
        answer.trim().parse().ok()
    }
}

pub(crate) struct Clock {
    pub(crate) node: NodeId,
    pub(crate) phase: Reader<Phase>,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) clocks: Box<dyn Clocks>,
    pub(crate) clock_fault: FaultOutput,
}

impl Task for Clock {
    const NAME: &'static str = "clock";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        self.phase.until(|phase| *phase == Phase::Running).await;
        let mut pause = FIRST_PAUSE;
        let mut known = None;
        loop {
            let was_set = self.sleep_unless_set(pause).await;
            // A node that is alone has nothing to compare, and the first members must not wait for the longest pause.
            if known.is_none() {
                self.members.until(|members| !members.is_empty()).await;
            }
            known = self.compare(known).await;
            let has_changed = self.clock_fault.set(known.map(|seconds| Fault::Clock { seconds }));
            pause = if was_set || has_changed { FIRST_PAUSE } else { LONGEST_PAUSE.min(pause * 2) };
        }
    }
}

impl Clock {
    /// Returns the seconds by which this clock is ahead of most others, if that is far. `known` is the last result.
    async fn compare(&self, known: Option<i64>) -> Option<i64> {
        let mut others = Vec::new();
        for Member { info } in self.members.get().iter() {
            others.push((info.node, info.dial_address(info.http_port)));
        }
        others.sort_by_key(|(node, _)| (*node < self.node, *node));
        let mut leads = Vec::new();
        for (_, other) in others.into_iter().take(MAX_ASKED) {
            leads.extend(timeout(TIMEOUT, self.lead_over(other)).await.ok().flatten());
            if rules::is_enough(&leads, known) {
                break;
            }
        }
        rules::judge(&leads, known)
    }

    /// Returns the seconds by which this clock is ahead of that of a node.
    async fn lead_over(&self, node: SocketAddr) -> Option<i64> {
        let other = self.clocks.of(node).await?;
        self.clocks.own()?.checked_signed_diff(other)
    }

    /// Sleeps for `pause`. Returns true, and earlier, if the clock is set meanwhile.
    async fn sleep_unless_set(&self, pause: Duration) -> bool {
        let began = Instant::now();
        let then = self.clocks.own().unwrap_or(0);
        while began.elapsed() < pause {
            next_poll().await;
            let expected = then + began.elapsed().as_secs();
            if self.clocks.own().unwrap_or(0).abs_diff(expected) > rules::TOLERANCE {
                return true;
            }
        }
        false
    }
}

/// Answers another node's request for the time.
pub(crate) fn answer() -> ServedFile {
    ServedFile::memory("text/plain", format!("{}\n", now().unwrap_or(0)))
}
