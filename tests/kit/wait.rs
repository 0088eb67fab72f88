//! Waits for a condition, with a timeout.

use std::time::{Duration, Instant};

use anyhow::Context;

/// Timeout of a step on one switch.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two checks is this part of the time waited so far, because a check takes CPU time from the nodes.
const PAUSE_DIVISOR: u32 = 20;
const SHORTEST_PAUSE: Duration = Duration::from_millis(25);
const LONGEST_PAUSE: Duration = Duration::from_secs(3);

/// The result of one check: an `Option`, or a `Result` whose error says what is still wrong.
pub trait Check {
    type Value;

    fn into_result(self) -> anyhow::Result<Self::Value>;
}

impl<T> Check for Option<T> {
    type Value = T;

    fn into_result(self) -> anyhow::Result<T> {
        self.context("it did not happen")
    }
}

impl<T> Check for anyhow::Result<T> {
    type Value = T;

    fn into_result(self) -> Self {
        self
    }
}

/// Repeats `check` until it succeeds. After the `timeout` it returns the last error.
pub fn eventually<C: Check>(
    what: &str,
    timeout: Duration,
    mut check: impl FnMut() -> C,
) -> anyhow::Result<C::Value> {
    let began = Instant::now();
    loop {
        let result = check().into_result();
        let waited = began.elapsed();
        if result.is_ok() || waited >= timeout {
            return result.with_context(|| format!("waited {timeout:?} until {what}"));
        }
        let pause = (waited / PAUSE_DIVISOR).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
        std::thread::sleep(pause.min(timeout - waited));
    }
}
