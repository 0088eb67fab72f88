//! Limits how many short responses are sent concurrently. A *turn* is the permit to send one.
//!
//! Thirty neighbours that each fetch a short run at once would share the uplink evenly: all runs arrive late, each in
//! many small bursts, and even thirty minimal congestion windows overflow the queue of a slow link. Sent one after the
//! other, the runs arrive earlier on average, in long bursts, and without packet loss.
//!
//! An answer waits [`WAIT`] for its turn at most, and holds it for [`HOLD`] at most, whatever its client does.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::slots::{Quota, QuotaGuard};

/// Answers sent concurrently. With windows of ten segments each, they more than saturate a switch port.
const AT_ONCE: usize = 8;
/// Answers to one address that have a turn or wait for one.
/// Further ones are sent without a turn, so that nobody fills the queue. A peer fetches over two or three connections.
const QUOTA: usize = AT_ONCE / 2;
/// Longest answer that takes turns (bytes): a run of a few cells, the groups of chunks in which peers fetch a blob.
/// A longer answer would keep all others waiting.
const SHORT: u64 = 256 * 1024;
/// Longest wait for a turn.
const WAIT: Duration = Duration::from_millis(500);
/// Longest time that a turn is held.
pub(super) const HOLD: Duration = Duration::from_millis(250);
/// Unsent bytes of a short answer allowed in the socket buffer. The answer counts as sent once at most this remains.
pub(super) const UNSENT: u32 = 16 * 1024;

/// The turns of a service.
#[derive(Debug)]
pub(super) struct SendQueue {
    free: Arc<Semaphore>,
    quota: Arc<Quota>,
}

/// Permission to send. Given back when dropped.
pub(super) type SendPermit = (OwnedSemaphorePermit, QuotaGuard);

impl SendQueue {
    pub(super) fn new() -> Self {
        Self { free: Arc::new(Semaphore::new(AT_ONCE)), quota: Quota::new(QUOTA) }
    }

    /// Whether an answer of `length` bytes takes turns.
    pub(super) fn applies_to(length: u64) -> bool {
        length <= SHORT
    }

    /// Waits for the turn of an answer to `client`, first come, first served; `None` if it is to be sent without one.
    pub(super) async fn next(&self, client: IpAddr) -> Option<SendPermit> {
        let guard = self.quota.take(client)?;
        let free = Arc::clone(&self.free).acquire_owned();
        let permit = tokio::time::timeout(WAIT, free).await.ok()?.ok()?;
        Some((permit, guard))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(host: usize) -> IpAddr {
        [192, 0, 2, host as u8].into()
    }

    #[tokio::test(start_paused = true)]
    async fn answers_wait_for_their_turn_but_not_for_ever() {
        let turns = SendQueue::new();
        let mut held = Vec::new();
        for host in 0..AT_ONCE {
            held.push(turns.next(client(host)).await.expect("a free turn"));
        }
        let begun = tokio::time::Instant::now();
        let (waits, ()) = tokio::join!(turns.next(client(9)), async { drop(held.pop()) });
        assert!(waits.is_some() && begun.elapsed() < WAIT);
        assert!(turns.next(client(10)).await.is_none(), "no turn is free");
        assert!(begun.elapsed() >= WAIT);
    }

    #[tokio::test(start_paused = true)]
    async fn one_address_leaves_turns_to_others() {
        let turns = SendQueue::new();
        let mut held = Vec::new();
        for _ in 0..AT_ONCE {
            held.push(turns.next(client(1)).await);
        }
        assert_eq!(held.iter().flatten().count(), QUOTA);
        let begun = tokio::time::Instant::now();
        assert!(turns.next(client(2)).await.is_some() && begun.elapsed().is_zero());
    }
}
