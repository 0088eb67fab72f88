//! Polls a condition until it is true or a deadline passes.

use std::time::{Duration, Instant};

use crate::{Error, Result};

/// Interval between two checks of a condition.
const POLL: Duration = Duration::from_millis(25);

/// Result of one check of a condition.
#[derive(Debug)]
pub enum Progress<T> {
    /// The condition is true.
    Done(T),
    /// Not yet. The text describes the state, for the error after a timeout.
    Pending(String),
    /// The condition cannot become true any more. The text gives the reason.
    Hopeless(String),
}

/// Waits until `check` returns `Some`.
///
/// # Errors
/// [`Error::Timeout`], which names `what`.
pub fn wait_until<T>(what: &str, within: Duration, mut check: impl FnMut() -> Option<T>) -> Result<T> {
    wait_progress(what, within, || {
        Ok(check().map_or_else(|| Progress::Pending("it did not happen".into()), Progress::Done))
    })
}

/// As [`wait_until`], for conditions that describe their state or know that they cannot become true.
///
/// # Errors
/// [`Error::Timeout`] with the last state, [`Error::Hopeless`], or the error of `check`.
pub fn wait_progress<T>(
    what: &str,
    within: Duration,
    mut check: impl FnMut() -> Result<Progress<T>>,
) -> Result<T> {
    let deadline = Instant::now() + within;
    loop {
        match check()? {
            Progress::Done(value) => return Ok(value),
            Progress::Hopeless(state) => return Err(Error::Hopeless { what: what.into(), state }),
            Progress::Pending(state) if Instant::now() >= deadline => {
                return Err(Error::Timeout { what: what.into(), within, state });
            }
            Progress::Pending(_) => {
                let left = deadline.saturating_duration_since(Instant::now());
                std::thread::sleep(left.min(POLL));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn checks_until_it_is_true() {
        let mut checks = 0;
        let found = wait_until("the third check", Duration::from_secs(60), || {
            checks += 1;
            (checks == 3).then_some(checks)
        });
        assert_eq!(found.unwrap(), 3);
    }

    #[test]
    fn a_timeout_names_condition_and_state() {
        let error =
            wait_progress::<()>("the link", Duration::ZERO, || Ok(Progress::Pending("it is down".into())));
        let text = error.unwrap_err().to_string();
        assert!(text.contains("the link") && text.contains("it is down"), "{text}");
    }

    #[test]
    fn hopeless_waits_end_at_once() {
        let error = wait_progress::<()>("the link", Duration::from_secs(3600), || {
            Ok(Progress::Hopeless("the port is gone".into()))
        });
        assert_matches!(error.unwrap_err(), Error::Hopeless { .. });
    }
}
