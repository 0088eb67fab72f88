//! Formats the progress of a download: percentage, amount, rate.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::time::Duration;

/// Time over which the rate is measured: long enough to be steady, short enough to show that a peer died.
const SPAN: Duration = Duration::from_secs(5);

/// Most samples that are kept for the rate. A further one within [`SPAN`] replaces the last.
const MAX_SAMPLES: usize = 64;

/// Width of the bar: with all figures the line fits a screen of 80 columns.
const BAR: usize = 10;

/// The progress of work on a known number of bytes.
#[derive(Debug, Default)]
pub(crate) struct ProgressMeter {
    samples: VecDeque<(Duration, u64)>,
    total: u64,
}

impl ProgressMeter {
    /// Adds a sample: the completed and total bytes at `now`.
    pub(crate) fn update(&mut self, now: Duration, bytes: u64, total: u64) {
        if self.samples.back().is_some_and(|&(_, last)| bytes < last) {
            // The download started again.
            self.samples.clear();
        }
        if self.samples.len() >= MAX_SAMPLES {
            self.samples.pop_back();
        }
        self.samples.push_back((now, bytes));
        while self.samples.get(1).is_some_and(|&(at, _)| now.saturating_sub(at) >= SPAN) {
            self.samples.pop_front();
        }
        self.total = total;
    }

    /// Returns the bytes that are still to come.
    pub(crate) fn left(&self) -> u64 {
        self.total.saturating_sub(self.samples.back().map_or(0, |&(_, bytes)| bytes))
    }

    /// Returns bytes per second; `None` before there are two samples.
    fn rate(&self) -> Option<f64> {
        let &(from, first) = self.samples.front()?;
        let &(to, last) = self.samples.back()?;
        let span = to.checked_sub(from).filter(|span| !span.is_zero())?;
        Some(last.saturating_sub(first) as f64 / span.as_secs_f64())
    }

    /// Formats the progress: `[####------]  41 %  23.1/56.0 MiB  12.3 MiB/s`
    pub(crate) fn text(&self) -> String {
        let bytes = self.samples.back().map_or(0, |&(_, bytes)| bytes);
        let done = part(bytes, self.total, BAR as u64) as usize;
        let percent = part(bytes, self.total, 100);
        let mut text =
            format!("[{}{}] {percent:3} %", "#".repeat(done), "-".repeat(BAR.saturating_sub(done)));
        // Writing to a `String` cannot fail.
        let _ = write!(text, "  {:.1}/{:.1} MiB", mebibytes(bytes), mebibytes(self.total));
        if let Some(rate) = self.rate() {
            let _ = write!(text, "  {:.1} MiB/s", rate / f64::from(1 << 20));
        }
        text
    }
}

/// Scales `bytes` of `total` to a number from 0 to `full`.
fn part(bytes: u64, total: u64, full: u64) -> u64 {
    match total {
        0 => 0,
        _ => {
            u64::try_from(u128::from(bytes.min(total)) * u128::from(full) / u128::from(total)).unwrap_or(full)
        }
    }
}

/// Converts bytes to MiB.
pub(crate) fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn share_amount_and_rate_are_shown() {
        let mut progress = ProgressMeter::default();
        progress.update(Duration::from_secs(10), 0, 100 * MIB);
        assert_eq!(progress.text(), "[----------]   0 %  0.0/100.0 MiB");
        progress.update(Duration::from_secs(12), 50 * MIB, 100 * MIB);
        assert_eq!(progress.text(), "[#####-----]  50 %  50.0/100.0 MiB  25.0 MiB/s");
    }

    #[test]
    fn the_rate_is_that_of_the_last_seconds() {
        let mut progress = ProgressMeter::default();
        for second in 0..20 {
            progress.update(Duration::from_secs(second), second.min(10) * MIB, 100 * MIB);
        }
        assert!(progress.text().contains(" 0.0 MiB/s"), "{}", progress.text());
    }

    #[test]
    fn a_download_that_starts_again_has_no_negative_rate() {
        let mut progress = ProgressMeter::default();
        progress.update(Duration::from_secs(1), 90, 100);
        progress.update(Duration::from_secs(2), 10, 100);
        assert_eq!(progress.rate(), None);
    }

    proptest! {
        #[test]
        fn any_figures_give_a_short_line(figures in proptest::collection::vec((0_u64..90_000, any::<u64>(), any::<u64>()), 0..200)) {
            let mut progress = ProgressMeter::default();
            for (millis, bytes, total) in figures {
                progress.update(Duration::from_millis(millis), bytes, total);
                prop_assert!(progress.text().chars().count() < 200);
                prop_assert!(progress.samples.len() <= MAX_SAMPLES);
                prop_assert!(progress.rate().is_none_or(|rate| rate >= 0.0));
            }
        }
    }
}
