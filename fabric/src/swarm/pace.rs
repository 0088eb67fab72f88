//! A token bucket that limits how many messages a peer sends.

use std::time::{Duration, Instant};

/// Allows `burst` messages at once and `per_second` in the long run.
#[derive(Debug, Clone)]
pub(crate) struct TokenBucket {
    per_second: u32,
    burst: u32,
    /// When the bucket is full again.
    full_at: Option<Instant>,
}

impl TokenBucket {
    pub(crate) const fn new(per_second: u32, burst: u32) -> Self {
        Self { per_second, burst, full_at: None }
    }

    /// Takes one token; returns how long to wait until it is available.
    pub(crate) fn take(&mut self, now: Instant) -> Duration {
        let token = Duration::from_secs(1) / self.per_second.max(1);
        let full_at = self.full_at.map_or(now, |at| at.max(now)) + token;
        self.full_at = Some(full_at);
        (full_at - now).saturating_sub(token * self.burst)
    }

    /// Takes one token if it is available now.
    pub(crate) fn try_take(&mut self, now: Instant) -> bool {
        let full_at = self.full_at;
        let is_available = self.take(now).is_zero();
        if !is_available {
            self.full_at = full_at;
        }
        is_available
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_attempts_cost_nothing() {
        let now = Instant::now();
        let mut pace = TokenBucket::new(10, 3);
        assert_eq!((0..1000).filter(|_| pace.try_take(now)).count(), 3);
        assert!(pace.try_take(now + Duration::from_millis(100)));
    }

    #[test]
    fn a_burst_passes_at_once_and_the_rest_waits() {
        let mut now = Instant::now();
        let mut pace = TokenBucket::new(10, 3);
        assert!((0..3).all(|_| pace.take(now).is_zero()));
        assert_eq!(pace.take(now), Duration::from_millis(100));
        now += Duration::from_secs(10);
        assert!((0..3).all(|_| pace.take(now).is_zero()));
        assert_eq!(pace.take(now), Duration::from_millis(100));
    }
}
