//! Finds how many machines a node should send to at once: as few as fill its link.
//!
//! The *window* is the number of paced downloads, those of boot scripts, that may send at once.
//!
//! One download fills a slow link, and the first machine serves others while the second one still loads. Slow
//! firmware on a fast link needs many. The window doubles while that raises the rate of all bytes sent, and halves while
//! that does not lower it. A stalled client lowers the rate, so the window widens past it. A link that has shown itself
//! to be fast keeps a wide window, because other traffic blurs the measurements. On such a link the window quadruples
//! while each download is as fast as before.
//!
//! A *trial* changes the window for one measurement and compares the rates. A *rest* is the time between two trials.
//! This module does no I/O: its input is the time and two byte counters.

use std::time::{Duration, Instant};

/// Time in which a rate is measured: several times the queue of a slow link.
const INTERVAL: Duration = Duration::from_millis(250);
/// Lets the window widen after this time, before the interval ends, if the link has sent `QUICK_BYTES` by then.
const QUICK: Duration = Duration::from_millis(40);
/// Exceeds what a queue holds, so these bytes show the rate of the link.
const QUICK_BYTES: u128 = 2_500_000;
/// Time between two trials while the rate stays the same.
const REST: Duration = Duration::from_secs(2);
/// Time between two trials with a window of one. A trial binds a client to this node, while others may become free.
const LONG_REST: Duration = Duration::from_secs(20);
/// A measurement of this length had no clients for some time, and does not count.
const GAP: Duration = Duration::from_millis(750);
/// Time without a measurement after which the next clients start with a window of one.
const FORGET: Duration = Duration::from_secs(10);
/// Gives the window one download, without a trial, for each multiple of this rate in bytes per second (100 Mbit/s).
const FAST: u128 = 12_500_000;

/// Bytes that a service has sent, in total or per second.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sent {
    /// In all answers, those to other nodes included.
    pub all: u128,
    /// In paced downloads.
    pub paced: u128,
}

/// The number of downloads that may send.
#[derive(Debug)]
pub(super) struct Window {
    width: usize,
    max: usize,
    /// The beginning of the current measurement, and the bytes sent until then.
    since: Option<(Instant, Sent)>,
    step: Step,
    /// The highest rate so far.
    peak: u128,
    /// The latest rate of all answers but the paced downloads.
    others: u128,
}

/// What the current measurement is for. Rates are bytes per second.
#[derive(Debug, Clone, Copy)]
enum Step {
    /// Nothing is known about the link.
    Start,
    /// The window tries more downloads than `width`, with which the link had `rate`.
    Wider { width: usize, rate: Sent },
    /// The window tries fewer downloads than `width`, with which the link had `rate`.
    Narrower { width: usize, rate: Sent },
    /// The link was full at `rate`.
    Rest { until: Instant, rate: Sent },
}

impl Window {
    /// Creates a window of one download, which grows to `max` at most.
    pub(super) fn new(max: usize) -> Self {
        Self { width: 1, max, since: None, step: Step::Start, peak: 0, others: 0 }
    }

    pub(super) fn width(&self) -> usize {
        self.width
    }

    /// Whether other answers, such as those to nodes that fetch a root, take more than half of the link.
    pub(super) fn is_shared(&self) -> bool {
        self.peak > 0 && self.others > self.peak / 2
    }

    /// Takes the bytes `sent` in total until `now`, and the number of `clients` that download or wait.
    /// Call it more often than [`INTERVAL`] while there are clients, and before one is added.
    pub(super) fn update(&mut self, now: Instant, sent: Sent, clients: usize) {
        let (began, before) = *self.since.get_or_insert((now, sent));
        let elapsed = now.saturating_duration_since(began);
        if elapsed >= FORGET {
            *self = Self::new(self.max);
        } else if elapsed >= INTERVAL {
            let rate = |after: u128, before| after.saturating_sub(before) * 1000 / elapsed.as_millis();
            let rate = Sent { all: rate(sent.all, before.all), paced: rate(sent.paced, before.paced) };
            self.others = rate.all.saturating_sub(rate.paced);
            if elapsed >= GAP {
                self.step = Step::Start;
            } else {
                self.measured(now, rate, clients);
                self.widen_for(self.peak);
            }
        } else {
            let bytes = sent.all.saturating_sub(before.all);
            if elapsed >= QUICK && bytes >= QUICK_BYTES {
                self.widen_for(bytes * 1000 / elapsed.as_millis());
            }
            return;
        }
        self.since = Some((now, sent));
    }

    /// Widens the window to what a link that carries `rate` bytes per second justifies without a trial.
    fn widen_for(&mut self, rate: u128) {
        self.width = usize::try_from(rate / FAST).unwrap_or(usize::MAX).clamp(self.width, self.max);
    }

    /// Judges the current step by the rates of the interval that has just ended, and chooses the next step and width.
    fn measured(&mut self, now: Instant, measured: Sent, clients: usize) {
        let rest = |width, rate| Step::Rest { until: now + if width > 1 { REST } else { LONG_REST }, rate };
        // The rate is known if it is above half of the earlier peak, and exceeds that peak by no more than noise (a sixth).
        let is_known =
            measured.paced > 0 && (self.peak / 2 + 1..=self.peak + measured.all / 6).contains(&measured.all);
        self.peak = self.peak.max(measured.all);
        match self.step {
            // More downloads gained nothing: try half of the earlier width, or rest if that width was one.
            Step::Wider { width, rate } if !is_gain((width, rate), (self.width, measured)) => {
                self.width = width.div_ceil(2);
                self.step = if width > 1 { Step::Narrower { width, rate } } else { rest(1, rate) };
            }
            // The link has had this rate before, so the gain may be the end of a hiccup: measure again.
            Step::Wider { width, .. } if is_known => {
                self.step = Step::Narrower { width: self.width, rate: measured };
                self.width = width;
            }
            Step::Narrower { width, rate } => {
                // Return to the earlier width if the rate fell by more than noise (an eighth).
                if measured.all + rate.all / 8 < rate.all {
                    self.width = width;
                }
                self.step = rest(self.width, rate);
            }
            // The rest ends early if the rate of the paced downloads falls to half.
            Step::Rest { until, rate } if now < until && measured.paced > rate.paced / 2 => {}
            // Clients are waiting: try a wider window.
            _ if self.width < clients.min(self.max) => {
                let factor = if self.is_far_from_full(measured) { 4 } else { 2 };
                self.step = Step::Wider { width: self.width, rate: measured };
                self.width = (factor * self.width).min(clients).min(self.max);
            }
            _ => self.step = Step::Start,
        }
    }

    /// Whether the link is fast, and the wider window has not slowed down the single downloads by more than noise.
    fn is_far_from_full(&self, measured: Sent) -> bool {
        let Step::Wider { width, rate } = self.step else { return false };
        let expected = rate.paced * self.width as u128 / width as u128;
        expected >= FAST && measured.paced + expected / 8 >= expected
    }
}

/// Whether a wider window has paid off. Each argument is a width with the rates measured at that width.
/// Each added download must bring half the rate of an earlier one, and the total must rise by more than noise (a sixth).
fn is_gain((few, before): (usize, Sent), (many, after): (usize, Sent)) -> bool {
    let expected = before.paced * many.saturating_sub(few) as u128 / few as u128;
    before.paced == 0 || after.all >= before.all + (expected / 2).max(before.all / 6)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A window with twenty clients.
    struct Link {
        window: Window,
        now: Instant,
        sent: Sent,
        /// Bytes to other nodes in each interval.
        background: u128,
    }

    impl Link {
        fn new() -> Self {
            let mut link =
                Self { window: Window::new(8), now: Instant::now(), sent: Sent::default(), background: 0 };
            link.window.update(link.now, link.sent, 0);
            link
        }

        /// Sends `bytes(width)` in each of some `intervals`, and returns their widths.
        fn run(&mut self, intervals: usize, bytes: impl Fn(u64) -> u64) -> Vec<usize> {
            let interval = |_| {
                let width = self.window.width();
                let paced = u128::from(bytes(width as u64));
                self.sent =
                    Sent { all: self.sent.all + paced + self.background, paced: self.sent.paced + paced };
                self.now += INTERVAL;
                self.window.update(self.now, self.sent, 20);
                width
            };
            (0..intervals).map(interval).collect()
        }
    }

    #[test]
    fn a_link_that_one_download_fills_has_one_except_in_trials() {
        let widths = Link::new().run(100, |_| 1000).into_iter().enumerate();
        assert_eq!(widths.filter(|(_, width)| *width > 1).collect::<Vec<_>>(), [(1, 2), (82, 2)]);
    }

    #[test]
    fn slow_clients_get_all_slots_within_a_second_and_keep_them() {
        let widths = Link::new().run(100, |width| width * 1000);
        assert_eq!(widths[..3], [1, 2, 4]);
        assert!(widths[3..].iter().all(|width| *width == 8), "{widths:?}");
    }

    #[test]
    fn slow_clients_on_a_fast_link_quadruple_the_window() {
        let mut link = Link { window: Window::new(20), ..Link::new() };
        link.window.update(link.now, link.sent, 0);
        assert_eq!(link.run(4, |width| width * 2_000_000), [1, 2, 8, 20]);
    }

    #[test]
    fn the_window_follows_the_clients_in_both_directions() {
        let mut link = Link::new();
        for needed in [4, 1, 2, 1] {
            let widths = link.run(60, |width| 1200 * width.min(needed) / needed).split_off(30);
            let exact = widths.iter().filter(|width| **width as u64 == needed).count();
            assert!(exact >= 22, "{needed}: {widths:?}");
        }
    }

    #[test]
    fn stalled_clients_do_not_block_the_next() {
        let mut link = Link::new();
        link.run(3, |_| 1000);
        assert_eq!(link.run(3, |width| if width > 3 { 1000 } else { 0 }), [1, 2, 4]);
    }

    #[test]
    fn a_hiccup_does_not_widen_the_window() {
        let mut link = Link::new();
        link.run(3, |_| 1000);
        link.run(1, |_| 100);
        assert_eq!(link.run(4, |_| 1000), [2, 1, 1, 1]);
    }

    #[test]
    fn traffic_to_other_nodes_does_not_hide_a_gain() {
        let widths = Link { background: 3000, ..Link::new() }.run(30, |width| width * 1000);
        assert!(widths[3..].iter().all(|width| *width == 8), "{widths:?}");
    }

    #[test]
    fn noise_of_other_traffic_is_no_gain() {
        let mut link = Link { background: 5000, ..Link::new() };
        assert_eq!(link.run(4, |width| width * 300), [1, 2, 1, 1]);
    }

    #[test]
    fn a_fast_link_keeps_all_slots() {
        let widths = Link { background: 60_000_000, ..Link::new() }.run(100, |_| 1000);
        assert!(widths[1..].iter().all(|width| *width == 8), "{widths:?}");
    }

    #[test]
    fn a_fast_link_widens_the_window_before_the_first_interval_ends() {
        for (bytes, expected) in [(2_000_000, 1), (3_125_000, 5), (100_000_000, 8)] {
            let mut link = Link::new();
            link.window.update(link.now + Duration::from_millis(50), Sent { all: bytes, paced: bytes }, 20);
            assert_eq!(link.window.width(), expected);
        }
    }

    #[test]
    fn the_next_crowd_starts_with_one() {
        let mut link = Link::new();
        link.run(10, |width| width * 1000);
        link.window.update(link.now + FORGET, link.sent, 0);
        assert_eq!(link.window.width(), 1);
    }
}
