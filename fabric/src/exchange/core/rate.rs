//! Measures how fast bytes arrive, while requests are under way.

use std::time::Duration;

use super::time::{Time, rate_of, time_for};

/// Shortest sample: a shorter one measures bursts rather than the link.
const SAMPLE: Duration = Duration::from_millis(20);

/// Bytes per second over the time in which a peer, or any peer, has requests.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rate {
    per_second: Option<u64>,
    since: Time,
    bytes: u64,
}

impl Rate {
    /// Starts a new sample: the first request after a pause was made.
    pub(crate) fn resumed(&mut self, now: Time) {
        self.since = now;
        self.bytes = 0;
    }

    /// Records the arrival of `bytes`.
    pub(crate) fn received(&mut self, now: Time, bytes: u64) {
        self.bytes += bytes;
        let elapsed = now - self.since;
        if elapsed < SAMPLE && self.per_second.is_some() {
            return;
        }
        let sample = rate_of(self.bytes, elapsed);
        // Moving average with weight 1/4: it follows a change within four samples, but damps a single outlier.
        self.per_second = Some(self.per_second.map_or(sample, |old| old - old / 4 + sample / 4));
        self.since = now;
        self.bytes = 0;
    }

    /// Returns the bytes per second; `None` before the first bytes.
    pub(crate) fn per_second(&self) -> Option<u64> {
        self.per_second
    }

    /// Returns the time that `bytes` take, at `fallback` bytes per second if nothing was measured.
    pub(crate) fn time_for(&self, bytes: u64, fallback: u64) -> Duration {
        time_for(bytes, self.per_second.unwrap_or(fallback).max(1)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::core::time::SECOND;

    #[test]
    fn pauses_do_not_count() {
        let mut rate = Rate::default();
        rate.resumed(Time(0));
        for step in 1..=20 {
            rate.received(Time(step * 50_000), 50_000);
        }
        assert_eq!(rate.per_second(), Some(SECOND));
        rate.resumed(Time(90 * SECOND));
        rate.received(Time(90 * SECOND + 50_000), 50_000);
        assert_eq!(rate.per_second(), Some(SECOND));
        assert_eq!(Rate::default().time_for(500, 1000), Duration::from_millis(500));
    }
}
