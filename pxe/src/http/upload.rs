//! The upload limit of a node: one [`RateLimit`] for all its services.
//!
//! A sender books its bytes in portions, called *steps*, and sleeps until each is due. `RateLimit` only computes the times.
//! Cancel safety: a wait that is dropped refunds the bytes that it booked.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::rate::RateLimit;

/// Largest step: about what one socket buffer takes.
const MAX_STEP: u64 = 64 * 1024;
/// Smallest step: below it each packet would wait for its turn.
const MIN_STEP: u64 = 4 * 1024;
/// Steps per second, within the bounds above. Few, because each needs a timer; but enough that each of a hundred
/// connections under a low limit gets a step before its client times out.
const STEPS_PER_SECOND: u64 = 50;
/// Largest step while no limit applies, after which a sender asks again.
const FREE_STEP: usize = 2048 * 1024;

/// A limit on the upload rate of this node, shared by its services.
pub struct UploadLimit {
    /// Returns the bytes per second that apply now.
    current: Box<dyn Fn() -> Option<u64> + Send + Sync>,
    rate: Mutex<RateLimit>,
    /// One queue per client. Only the first sender in each books bytes, so that clients share the limit evenly, however
    /// many connections they have.
    queues: Mutex<HashMap<IpAddr, Arc<tokio::sync::Mutex<()>>>>,
}

impl fmt::Debug for UploadLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UploadLimit").field("rate", &self.rate).finish_non_exhaustive()
    }
}

impl UploadLimit {
    /// Creates a limit of `bytes_per_second`, at least 1.
    #[must_use]
    pub fn new(bytes_per_second: u64) -> Self {
        Self::varying(move || Some(bytes_per_second))
    }

    /// Creates a limit that changes. `current` returns its bytes per second, or `None` while there is no limit.
    /// It is called before each step of each sender, and must not block.
    #[must_use]
    pub fn varying(current: impl Fn() -> Option<u64> + Send + Sync + 'static) -> Self {
        Self { current: Box::new(current), rate: Mutex::new(RateLimit::new(1)), queues: Mutex::default() }
    }

    /// Returns the limit that applies now.
    #[must_use]
    pub fn bytes_per_second(&self) -> Option<u64> {
        (self.current)()
    }

    /// Waits until some of the `left` bytes may be sent to `client`, and returns how many.
    pub async fn turn(&self, client: IpAddr, left: usize) -> usize {
        let Some(bytes_per_second) = (self.current)() else { return left.min(FREE_STEP) };
        let bytes = left.min(usize::try_from(step(bytes_per_second)).unwrap_or(usize::MAX));
        if bytes == 0 {
            return 0;
        }
        let queue = self.queue(client);
        let _first = queue.lock().await;
        let now = Instant::now();
        let at = {
            let mut rate = self.rate.lock();
            rate.set(bytes_per_second);
            rate.book(bytes as u64, now)
        };
        if at > now {
            let mut booked = RefundGuard { limit: self, bytes: bytes as u64 };
            tokio::time::sleep_until(at.into()).await;
            booked.bytes = 0;
        }
        bytes
    }

    fn queue(&self, client: IpAddr) -> Arc<tokio::sync::Mutex<()>> {
        let mut queues = self.queues.lock();
        queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        Arc::clone(queues.entry(client).or_default())
    }
}

/// Returns the bytes of one step at this rate.
fn step(bytes_per_second: u64) -> u64 {
    (bytes_per_second / STEPS_PER_SECOND).clamp(MIN_STEP, MAX_STEP)
}

/// Refunds the bytes that a sender has booked if its wait is cancelled.
struct RefundGuard<'a> {
    limit: &'a UploadLimit,
    bytes: u64,
}

impl Drop for RefundGuard<'_> {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.limit.rate.lock().give_back(self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    #[tokio::test]
    async fn a_client_that_leaves_while_it_waits_gives_its_turn_back() {
        let limit = UploadLimit::new(1_000_000);
        limit.rate.lock().set(1_000_000);
        let booked = || limit.rate.lock().book(0, Instant::now());
        limit.rate.lock().book(10_000_000, Instant::now());
        let before = booked();
        for _ in 0..100 {
            let mut turn = Box::pin(limit.turn(CLIENT, 1_000_000));
            assert!(turn.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            assert!(booked() > before);
        }
        assert_eq!(booked(), before);
    }

    #[tokio::test]
    async fn a_varying_limit_costs_nothing_while_it_is_off() {
        let current = Arc::new(Mutex::new(None));
        let read = Arc::clone(&current);
        let limit = UploadLimit::varying(move || *read.lock());
        let turn =
            || Box::pin(limit.turn(CLIENT, 1 << 20)).as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert_eq!(turn(), Poll::Ready(1 << 20));
        assert!(limit.queues.lock().is_empty());
        *current.lock() = Some(1);
        assert_eq!(turn(), Poll::Pending);
        *current.lock() = Some(u64::MAX);
        assert_eq!(limit.turn(CLIENT, 1 << 20).await as u64, MAX_STEP);
        *current.lock() = None;
        assert_eq!(turn(), Poll::Ready(1 << 20));
    }

    #[tokio::test]
    async fn steps_are_bounded_and_never_more_than_is_left() {
        for (rate, step) in [(1, MIN_STEP), (400_000, 8_000), (u64::MAX, MAX_STEP)] {
            let limit = UploadLimit::new(rate);
            assert_eq!(super::step(rate), step);
            assert_eq!(limit.turn(CLIENT, 0).await, 0);
        }
        assert_eq!(UploadLimit::new(u64::MAX).turn(CLIENT, 10).await, 10);
    }
}
