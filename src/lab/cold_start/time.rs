//! Times of a cold start, which are microseconds.

use std::time::Duration;

/// Microseconds in a second.
pub(super) const SECOND: u64 = 1_000_000;

pub(super) fn micros(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}

/// Returns the microseconds that `size` bytes take at `rate`.
pub(super) fn time(size: u64, rate: u64) -> u64 {
    size.saturating_mul(SECOND) / rate.max(1)
}
