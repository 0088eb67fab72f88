//! The time that the core is given: it has no clock.

use std::ops::{Add, Sub};
use std::time::Duration;

/// A moment, in microseconds since an arbitrary start that all moments of one core share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Time(pub u64);

impl Time {
    /// Returns the moment `micros` microseconds later.
    #[must_use]
    pub const fn after(self, micros: u64) -> Self {
        Self(self.0.saturating_add(micros))
    }

    /// Returns the microseconds from `earlier` to `self`; zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl From<Duration> for Time {
    /// Returns the moment `elapsed` after the start.
    fn from(elapsed: Duration) -> Self {
        Self(micros(elapsed))
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        self.after(micros(time))
    }
}

impl Sub for Time {
    type Output = Duration;

    /// Returns the time since `earlier`; zero if `earlier` is later.
    fn sub(self, earlier: Self) -> Duration {
        Duration::from_micros(self.since(earlier))
    }
}

/// A millisecond on the clocks of tests.
#[cfg(test)]
pub(crate) const MS: u64 = 1_000;
/// Microseconds in a second.
pub(crate) const SECOND: u64 = 1_000_000;

pub(crate) fn micros(time: Duration) -> u64 {
    time.as_secs().saturating_mul(SECOND).saturating_add(time.subsec_micros().into())
}

/// Divides `time`, and rounds down to the resolution of [`Time`].
pub(crate) fn divide(time: Duration, divisor: u64) -> Duration {
    Duration::from_micros(micros(time) / divisor)
}

/// Returns how long `amount` takes at `rate` per second; `None` if the rate is 0.
pub(crate) fn time_for(amount: u64, rate: u64) -> Option<Duration> {
    amount.saturating_mul(SECOND).checked_div(rate).map(Duration::from_micros)
}

/// Returns the amount that `rate` per second gives in `time`.
pub(crate) fn amount_in(time: Duration, rate: u64) -> u64 {
    rate.saturating_mul(micros(time)) / SECOND
}

/// Returns the rate per second of an `amount` that took `time`.
pub(crate) fn rate_of(amount: u64, time: Duration) -> u64 {
    amount.saturating_mul(SECOND) / micros(time).max(1)
}
