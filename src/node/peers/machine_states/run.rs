//! Tracks a machine's uptime, and detects reboot loops.
//!
//! A *run* here is the time from one start of the kernel to the next. A machine remembers nothing across a reboot, so its
//! replicated state carries the count of reboots. No wall clock is used.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A reboot counts if it comes sooner than this after the one before. So the count ends after such a long run.
const SHORT_RUN: Duration = Duration::from_secs(3600);
/// From this many such reboots in a row, a machine needs a person. Fewer are usual when somebody works on it.
const MANY_REBOOTS: u8 = 3;
/// By how much the uptime that other nodes compute may differ from the true one.
const TOLERANCE: Duration = Duration::from_secs(60);

/// What a machine knows about its own run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OwnRun {
    /// Identifies this start of the kernel.
    pub(crate) boot: u32,
    pub(crate) uptime: Duration,
    /// A hash of what operators have chosen for the machine, such as its release. A reboot after a change of it is intended.
    pub(crate) choices: u16,
}

/// The last run of a machine's system. It is a part of the machine's replicated state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// [`OwnRun::boot`]; 0 if nothing is known.
    boot: u32,
    /// [`OwnRun::choices`] when the run began.
    choices: u16,
    /// Seconds from the start of the kernel until the state was written.
    seconds: u32,
    /// The reboots in a row that came after a short run.
    reboots: u8,
    /// Whether the machine has begun another boot since.
    pub(crate) has_ended: bool,
}

impl Run {
    /// Returns [`OwnRun::boot`], unless that boot has ended.
    pub(crate) fn boot(self) -> Option<u32> {
        (self.boot != 0 && !self.has_ended).then_some(self.boot)
    }

    /// Returns this run with its uptime advanced by `age`, for a state that is written so much later.
    pub(crate) fn aged(self, age: Duration) -> Self {
        match self.uptime(age) {
            Some(uptime) => Self { seconds: seconds(uptime), ..self },
            None => self,
        }
    }

    /// Returns the run that `own` describes, and counts a reboot if this run was short. `self` must be [up to date](Self::aged).
    pub(crate) fn followed_by(self, own: OwnRun) -> Self {
        let boot = own.boot.max(1);
        if boot == self.boot {
            return Self { seconds: seconds(own.uptime), has_ended: false, ..self };
        }
        let was_short =
            self.uptime(Duration::ZERO).is_some_and(|uptime| uptime.saturating_sub(own.uptime) < SHORT_RUN);
        let reboots =
            if was_short && own.choices == self.choices { self.reboots.saturating_add(1) } else { 0 };
        Self { boot, choices: own.choices, seconds: seconds(own.uptime), reboots, has_ended: false }
    }

    /// Whether this run, in a state of this `age`, still matches the boot and the uptime of `own`.
    pub(crate) fn describes(self, own: OwnRun, age: Duration) -> bool {
        !self.has_ended
            && self.boot == own.boot.max(1)
            && self.uptime(age).is_some_and(|uptime| uptime.abs_diff(own.uptime) <= TOLERANCE)
    }

    /// Returns the time since the kernel started, if the state has this `age`.
    pub(crate) fn uptime(self, age: Duration) -> Option<Duration> {
        (self.boot != 0).then(|| Duration::from_secs(self.seconds.into()).saturating_add(age))
    }

    /// Returns the number of reboots if the machine reboots again and again, else 0.
    pub(crate) fn frequent_reboots(self, age: Duration) -> u8 {
        let is_recent = self.uptime(age).is_some_and(|uptime| uptime < SHORT_RUN);
        if is_recent && self.reboots >= MANY_REBOOTS { self.reboots } else { 0 }
    }
}

fn seconds(time: Duration) -> u32 {
    time.as_secs().try_into().unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Returns the run after boots that come so many minutes apart, with these choices.
    fn after(boots: &[(u32, u16)]) -> Run {
        let mut run = Run::default();
        for (boot, (minutes, choices)) in (1..).zip(boots) {
            run = run.aged(MINUTE * *minutes).followed_by(OwnRun { boot, uptime: MINUTE, choices: *choices });
        }
        run
    }

    #[test]
    fn three_reboots_in_a_row_count_until_the_machine_has_run_for_an_hour() {
        assert_eq!(after(&[(0, 1), (10, 1), (10, 1)]).frequent_reboots(MINUTE), 0);
        let run = after(&[(0, 1), (10, 1), (10, 1), (59, 1)]);
        assert_eq!(run.frequent_reboots(MINUTE * 58), 3);
        assert_eq!(run.frequent_reboots(MINUTE * 59), 0);
    }

    #[test]
    fn a_long_run_or_an_operators_change_begins_the_count_again() {
        assert_eq!(after(&[(0, 1), (10, 1), (61, 1), (10, 1), (10, 1)]).frequent_reboots(MINUTE), 0);
        assert_eq!(after(&[(0, 1), (10, 2), (10, 1), (10, 2), (10, 2)]).frequent_reboots(MINUTE), 0);
    }

    #[test]
    fn a_restart_of_the_node_is_no_reboot() {
        let own = OwnRun { boot: 1, uptime: MINUTE * 5, choices: 9 };
        let mut run = after(&[(0, 1)]);
        for _ in 0..5 {
            run = run.followed_by(own);
        }
        assert_eq!((run.frequent_reboots(MINUTE), run.uptime(MINUTE)), (0, Some(MINUTE * 6)));
    }

    #[test]
    fn a_record_that_the_swarm_has_renewed_is_out_of_date() {
        let own = OwnRun { boot: 1, uptime: MINUTE * 3000, choices: 1 };
        assert!(after(&[(0, 1)]).describes(own, MINUTE * 2999));
        assert!(!after(&[(0, 1)]).describes(own, MINUTE));
        assert_eq!(Run::default().aged(MINUTE).uptime(MINUTE), None);
    }
}
