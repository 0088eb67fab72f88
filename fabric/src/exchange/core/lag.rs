//! Measures how late the claims of a rack arrive.
//!
//! With a *claim*, a node tells its rack that it *imports* a cell (a run of chunks): it fetches the cell from another rack.
//! Two claims *cross* if each node sends its own before the other's arrives.
//!
//! A claim takes milliseconds in an idle rack, and up to seconds among nodes that wait for a processor. Each claim for
//! a cell that this node has begun to import too is a sample. So the measurement needs no message of its own, and
//! works with nodes of all releases.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::time::{Time, divide};

/// The normal delay, caused by the queues of switch ports. The fixed times of [`imports`](super::imports) allow for it.
const USUAL: Duration = Duration::from_millis(50);
/// Longest sample. A later claim has not crossed ours: its sender has stopped waiting for this node.
/// This also bounds how long a neighbour that lies can make a rack wait.
pub(super) const LONGEST: Duration = Duration::from_secs(3);
/// Samples that the moving average follows: one lost packet must not slow down a rack.
const SAMPLES: u32 = 8;
/// Each import lowers the average by 1/N. So a lag lasts only while claims cross more than about one import in 30.
const FADING: u64 = 256;

/// The delay of claims for one blob.
#[derive(Debug, Default)]
pub(crate) struct Lag {
    /// When this node began to import each cell that no neighbour has claimed since.
    began: BTreeMap<u32, Time>,
    /// Time from such a beginning to a neighbour's claim, smoothed.
    mean: Duration,
}

impl Lag {
    /// Records that this node begins to import `cells`.
    pub(crate) fn importing(&mut self, now: Time, cells: Range<u32>) {
        self.mean -= divide(self.mean, FADING);
        self.began.extend(cells.map(|cell| (cell, now)));
    }

    /// Records that a neighbour in our rack has claimed `cells`.
    pub(crate) fn claimed(&mut self, now: Time, cells: Range<u32>) {
        let latest = cells.filter_map(|cell| self.began.remove(&cell)).max();
        if let Some(sample) = latest.map(|began| now - began).filter(|&sample| sample <= LONGEST) {
            self.mean = divide(self.mean * (SAMPLES - 1) + sample, SAMPLES.into());
        }
    }

    /// Returns the time by which claims are later than in an idle rack.
    pub(crate) fn excess(&self) -> Duration {
        self.mean.saturating_sub(USUAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the lag after 20 claims, each of which came `delay` after an import of its cell.
    fn after_claims(delay: Duration) -> Lag {
        let mut lag = Lag::default();
        for cell in 0..20 {
            lag.importing(Time(0), cell..cell + 1);
            lag.claimed(delay.into(), cell..cell + 1);
        }
        lag
    }

    #[test]
    fn only_claims_that_cross_late_count() {
        assert_eq!(after_claims(USUAL).excess(), Duration::ZERO);
        assert!((SECOND / 2..SECOND).contains(&after_claims(SECOND).excess()));
        assert_eq!(after_claims(LONGEST + Duration::from_micros(1)).excess(), Duration::ZERO);
    }

    #[test]
    fn the_lag_ends_when_imports_are_not_crossed_any_more() {
        let mut lag = after_claims(SECOND);
        for cell in 0..1000 {
            lag.importing(SECOND.into(), cell..cell + 1);
        }
        assert_eq!(lag.excess(), Duration::ZERO);
    }
}
