//! The retransmission timeout: a round-trip estimate with back-off (RFC 6298).

use std::time::Duration;

/// Timeout before the first measurement (RFC 6298 section 2.1).
const INITIAL: Duration = Duration::from_secs(1);
/// Shortest timeout, as in Linux's TCP. The 1 s of RFC 6298 would cost a boot a second for each lost window.
const MIN: Duration = Duration::from_millis(200);
/// Longest timeout: firmware gives up after about 20 s.
const MAX: Duration = Duration::from_secs(8);

/// The retransmission timeout of one transfer.
#[derive(Debug, Clone)]
pub(super) struct RetransmitTimeout {
    /// The smoothed round-trip time and its variation (SRTT and RTTVAR); `None` before the first measurement.
    smoothed: Option<(Duration, Duration)>,
    current: Duration,
    max: Duration,
}

impl RetransmitTimeout {
    /// Starts an estimate. `asked`, the client's `timeout` option, bounds it.
    pub(super) fn new(asked: Option<Duration>) -> Self {
        let max = asked.map_or(MAX, |asked| asked.min(MAX));
        Self { smoothed: None, current: INITIAL.min(max), max }
    }

    /// Returns how long to wait for an answer.
    pub(super) fn current(&self) -> Duration {
        self.current
    }

    /// Records the round trip of a block that was sent once (Karn's rule).
    pub(super) fn measured(&mut self, round_trip: Duration) {
        let (mean, deviation) = match self.smoothed {
            None => (round_trip, round_trip / 2),
            Some((mean, deviation)) => {
                ((mean * 7 + round_trip) / 8, (deviation * 3 + mean.abs_diff(round_trip)) / 4)
            }
        };
        self.smoothed = Some((mean, deviation));
        self.progressed();
    }

    /// Ends the back-off after an answer that yields no round-trip sample.
    pub(super) fn progressed(&mut self) {
        if let Some((mean, deviation)) = self.smoothed {
            self.current = (mean + deviation * 4).clamp(MIN.min(self.max), self.max);
        }
    }

    /// Doubles the timeout after a wait without an answer.
    pub(super) fn back_off(&mut self) {
        self.current = (self.current * 2).min(self.max);
    }

    /// Returns a time within which no answer can arrive.
    pub(super) fn too_soon(&self) -> Duration {
        self.smoothed.map_or(Duration::ZERO, |(mean, _)| mean / 2)
    }

    /// Returns how long an answer usually takes, for retransmitting early on a hint of loss; `None` before the first
    /// measurement.
    pub(super) fn usual(&self) -> Option<Duration> {
        self.smoothed.map(|(mean, deviation)| (mean + deviation * 4).min(self.current))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_the_measured_round_trip() {
        let mut timeout = RetransmitTimeout::new(None);
        assert_eq!(timeout.current(), INITIAL);
        timeout.measured(Duration::from_millis(1));
        assert_eq!(timeout.current(), MIN);
        assert_eq!(timeout.usual(), Some(Duration::from_millis(3)));
        for _ in 0..50 {
            timeout.measured(Duration::from_millis(400));
        }
        assert!((400..500).contains(&timeout.current().as_millis()), "{timeout:?}");
    }

    #[test]
    fn backs_off_and_recovers() {
        let mut timeout = RetransmitTimeout::new(None);
        timeout.measured(Duration::from_millis(2));
        for _ in 0..10 {
            timeout.back_off();
        }
        assert_eq!(timeout.current(), MAX);
        timeout.progressed();
        assert_eq!(timeout.current(), MIN);
    }

    #[test]
    fn never_waits_longer_than_the_client_asked() {
        let mut timeout = RetransmitTimeout::new(Some(Duration::from_secs(2)));
        for _ in 0..10 {
            timeout.back_off();
        }
        assert_eq!(timeout.current(), Duration::from_secs(2));
        timeout.measured(Duration::from_secs(100));
        assert_eq!(timeout.current(), Duration::from_secs(2));
    }
}
