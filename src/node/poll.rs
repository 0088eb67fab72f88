//! Aligns the timers of the tasks that poll, so that they wake together.
//!
//! Each separate timer would wake an idle node three times, because tokio approaches a deadline in steps.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Differs between nodes, so they do not all wake at once.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Interval between two polls. It is the same for all tasks, because the shortest would decide how often a node wakes.
const PERIOD: Duration = Duration::from_secs(10);

/// Sleeps until the next time at which all these tasks wake.
pub(crate) async fn next_poll() {
    sleep_until(*ORIGIN + next_multiple(ORIGIN.elapsed(), PERIOD)).await;
}

fn next_multiple(elapsed: Duration, period: Duration) -> Duration {
    let passed = elapsed.as_millis().checked_div(period.as_millis()).unwrap_or(0);
    period.saturating_mul(u32::try_from(passed + 1).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_that_began_at_different_times_wake_together() {
        let next =
            |millis, seconds| next_multiple(Duration::from_millis(millis), Duration::from_secs(seconds));
        assert_eq!(next(15_001, 5), Duration::from_secs(20));
        assert_eq!(next(10_700, 10), Duration::from_secs(20));
        assert_eq!(next(20_000, 5), Duration::from_secs(25));
    }
}
