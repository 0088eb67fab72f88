//! Extends a node's timeouts while the node itself is overloaded.
//!
//! A node that gets no processor time reads answers late, and would blame its peers. Their refutations and new connections
//! then add to the load. So its timeouts grow with its own delays, as in Lifeguard (Dadgar, Phillips, Currey, DSN-W 2018).

use std::time::{Duration, Instant};

/// Delays up to this are those of a healthy node.
const NORMAL: Duration = Duration::from_millis(50);
/// A ping and its answer wake threads about nine times, and each may be delayed as much.
const WAKE_UPS: u32 = 10;
/// Most time that is added to a timeout.
const LONGEST_GRACE: Duration = Duration::from_secs(30);
/// Time in which the *grace*, the time added to timeouts, halves.
const HALF_LIFE: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Health {
    grace: Duration,
    since: Instant,
}

impl Health {
    pub(super) fn new(now: Instant) -> Self {
        Self { grace: Duration::ZERO, since: now }
    }

    /// Notes that the node woke up `delay` after its deadline. Returns the time to add to its timeouts.
    pub(super) fn update(&mut self, delay: Duration, now: Instant) -> Duration {
        let halvings = now.duration_since(self.since).as_secs() / HALF_LIFE.as_secs();
        if halvings > 0 {
            let millis = self.grace.as_millis() >> halvings.min(64);
            self.grace = Duration::from_millis(millis.try_into().unwrap_or(0));
            self.since = now;
        }
        let grace = delay.saturating_sub(NORMAL).saturating_mul(WAKE_UPS).min(LONGEST_GRACE);
        if grace > self.grace {
            self.grace = grace;
            self.since = now;
        }
        self.grace
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grace_follows_the_worst_recent_delay_and_is_bounded() {
        let now = Instant::now();
        let second = Duration::from_secs(1);
        let mut health = Health::new(now);
        assert_eq!(health.update(NORMAL, now), Duration::ZERO);
        assert_eq!(health.update(NORMAL + second, now), 10 * second);
        assert_eq!(health.update(Duration::ZERO, now + HALF_LIFE - second), 10 * second);
        assert_eq!(health.update(Duration::ZERO, now + HALF_LIFE), 5 * second);
        assert_eq!(health.update(3600 * second, now + HALF_LIFE), LONGEST_GRACE);
        assert_eq!(health.update(Duration::ZERO, now + 3600 * second), Duration::ZERO);
    }
}
