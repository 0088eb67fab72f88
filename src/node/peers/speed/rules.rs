//! Decides when a node has its upload speed measured, and whether the measurements show that it is slow.
//!
//! A low rate alone proves nothing: the client may be slow, or all links are. So nearby nodes, the *witnesses*, compare the node
//! with other nodes. All that leaves its interface counts in its favour, because many clients or a job may share the link.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// Bytes per second from which a node is never slow. That is more than 10 Mbit/s, and boots a machine within 15 s.
pub(super) const FAST_ENOUGH: u64 = 2_000_000;
/// Bytes per second below which a node sends no content. At rest it sends an eighth of that.
const IDLE: u64 = 8_000;
/// A node is slow if another is this many times as fast. A link that has fallen by one step is ten times as slow.
const SLOWER: u64 = 6;
/// Witnesses that must agree, so that one neighbour cannot take a node out of service.
pub(super) const WITNESSES: usize = 2;
/// Seconds in a row at a low rate before a test.
const SUSPICIOUS: u32 = 3;
/// Seconds in a row without content before the node stops watching.
const QUIET: u32 = 5;
/// Pause after a test that has not found the node slow. It doubles each time, because slow clients come again.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(300);

/// What has passed the node's interface in about one second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Load {
    /// Bytes per second.
    pub(super) sent: u64,
    pub(super) received: u64,
    /// Whether the node had to wait for a processor.
    pub(super) is_starved: bool,
}

impl Load {
    /// Whether something else than the link may hold back what the node sends.
    pub(super) fn is_disturbed(self) -> bool {
        self.is_starved || self.received >= FAST_ENOUGH
    }

    /// Combines two measurements into the maximum of each field.
    pub(super) fn peak(self, other: Self) -> Self {
        Self {
            sent: self.sent.max(other.sent),
            received: self.received.max(other.received),
            is_starved: self.is_starved || other.is_starved,
        }
    }
}

/// What a witness has measured, in bytes per second. Nodes send it to each other as JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Measured {
    /// From the node that has asked.
    pub(super) asker: u64,
    /// From the fastest other node; `None` if the asker is fast enough, or no other node has answered.
    pub(super) other: Option<u64>,
}

/// Whether the rate `own` is low, and far below `other`. Both are in bytes per second.
pub(super) fn is_far_slower(own: u64, other: u64) -> bool {
    own < FAST_ENOUGH && other / SLOWER > own
}

/// The result of a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SpeedResult {
    /// The node sends only so many bytes per second.
    Slow(u64),
    Normal,
    /// The test proves nothing.
    Open,
}

/// Judges what the witnesses have measured so far, while the interface had the load `peak`.
pub(super) fn judge(measured: &[Measured], peak: Load) -> SpeedResult {
    let own = measured.iter().map(|measurement| measurement.asker).fold(peak.sent, u64::max);
    if own >= FAST_ENOUGH {
        return SpeedResult::Normal;
    }
    if peak.is_disturbed() {
        return SpeedResult::Open;
    }
    let others = measured.iter().filter_map(|measurement| measurement.other);
    let (faster, alike): (Vec<u64>, Vec<u64>) = others.partition(|other| is_far_slower(own, *other));
    if faster.len() >= WITNESSES {
        SpeedResult::Slow(own)
    } else if alike.len() >= WITNESSES && faster.is_empty() {
        SpeedResult::Normal
    } else {
        SpeedResult::Open
    }
}

/// What a node does after a second in which it has watched its interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Watch,
    Test,
    /// Wait for the next request for content.
    Rest,
}

/// Decides when a node that counts as healthy tests itself.
#[derive(Debug, Default)]
pub(super) struct SpeedWatch {
    low: u32,
    quiet: u32,
    /// The end of the last test, and the pause after it.
    tested: Option<(Instant, Duration)>,
}

impl SpeedWatch {
    pub(super) fn observe(&mut self, now: Instant, load: Load) -> Next {
        let is_low = (IDLE..FAST_ENOUGH).contains(&load.sent) && !load.is_disturbed();
        self.low = if is_low { self.low.saturating_add(1) } else { 0 };
        self.quiet = if load.sent < IDLE { self.quiet + 1 } else { 0 };
        if self.quiet >= QUIET {
            self.quiet = 0;
            return Next::Rest;
        }
        let is_due = self.tested.is_none_or(|(at, pause)| now >= at + pause);
        if self.low >= SUSPICIOUS && is_due { Next::Test } else { Next::Watch }
    }

    /// Records a test that has not found the node slow.
    pub(super) fn passed(&mut self, now: Instant) {
        let recent = self.tested.filter(|(at, pause)| now < *at + 2 * *pause);
        let pause = recent.map_or(FIRST_PAUSE, |(_, pause)| (2 * pause).min(LONGEST_PAUSE));
        self.tested = Some((now, pause));
        self.low = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MBIT: u64 = 125_000;

    fn sending(sent: u64) -> Load {
        Load { sent, ..Load::default() }
    }

    fn saw(asker: u64, other: u64) -> Measured {
        Measured { asker, other: Some(other) }
    }

    #[test]
    fn two_witnesses_must_find_another_node_far_faster() {
        let slow = saw(MBIT, 25 * MBIT);
        assert_eq!(judge(&[slow], sending(MBIT)), SpeedResult::Open);
        assert_eq!(judge(&[slow, slow], sending(MBIT)), SpeedResult::Slow(MBIT));
        let is_slow_too = saw(MBIT, MBIT);
        assert_eq!(judge(&[is_slow_too, slow], sending(MBIT)), SpeedResult::Open);
        assert_eq!(judge(&[is_slow_too, slow, slow], sending(MBIT)), SpeedResult::Slow(MBIT));
        let fast = Measured { asker: 100 * MBIT, other: None };
        assert_eq!(judge(&[slow, fast], sending(MBIT)), SpeedResult::Normal);
    }

    #[test]
    fn a_crowd_a_slow_fabric_and_a_busy_computer_make_no_node_slow() {
        let share = [saw(MBIT / 2, 25 * MBIT); 2];
        assert_eq!(judge(&share, sending(25 * MBIT)), SpeedResult::Normal);
        assert_eq!(judge(&[saw(MBIT / 2, 10 * MBIT); 2], sending(10 * MBIT)), SpeedResult::Normal);
        assert_eq!(judge(&[saw(MBIT, MBIT); 2], sending(MBIT)), SpeedResult::Normal);
        assert_eq!(judge(&share, Load { is_starved: true, ..sending(MBIT) }), SpeedResult::Open);
        assert_eq!(judge(&share, Load { received: 25 * MBIT, ..sending(MBIT) }), SpeedResult::Open);
    }

    #[test]
    fn only_a_lasting_low_rate_causes_tests_and_they_become_rare() {
        let began = Instant::now();
        let tests = |load: Load| {
            let mut suspicion = SpeedWatch::default();
            let mut seconds = Vec::new();
            for second in 1..=100 {
                let now = began + Duration::from_secs(second);
                if suspicion.observe(now, load) == Next::Test {
                    suspicion.passed(now);
                    seconds.push(second);
                }
            }
            seconds
        };
        assert_eq!(tests(sending(MBIT)), [3, 13, 33, 73]);
        for load in [sending(0), sending(25 * MBIT), Load { received: 25 * MBIT, ..sending(MBIT) }] {
            assert!(tests(load).is_empty(), "{load:?}");
        }
        let mut suspicion = SpeedWatch::default();
        let last = (0..QUIET).map(|_| suspicion.observe(began, sending(1000))).collect::<Vec<_>>().pop();
        assert_eq!(last, Some(Next::Rest));
    }
}
