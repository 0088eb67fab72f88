//! Decides when it is a machine's turn to go down.
//!
//! A machine's *step* is its latest report of its progress. Its *round* counts how often it has deferred its turn while busy.
//!
//! Every machine has a position: its round, then its index in the operator's list. A machine proceeds if fewer than
//! `max_down` machines ahead of it are not yet healthy. A machine that was healthy never goes down again in the same
//! rollout, and positions only move back, so stale data can only cause a wait. At most `max_down` machines are therefore
//! down, whatever the network does: if one more were, the one with the highest position would have seen `max_down`
//! unfinished machines ahead of it, and could not have proceeded.
//!
//! The same holds for the machines of each [`Limit`] by themselves. A machine proceeds if all of its groups let it.
//!
//! A machine that an earlier rollout may have down counts too, until it reports a step of this one.

use std::fmt;

use crate::progress::MachineProgress;
use crate::step::LAST_ROUND;
use crate::{Action, FabricState, Limit, Mac, Progress, Rollout, State};

/// Why a machine waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitReason {
    Held,
    Finished,
    Skipped,
    /// A machine in service has failed its health check.
    Alarm,
    /// This many machines with earlier turns are not healthy.
    Before(usize),
    /// The current wave must be healthy first.
    Wave,
    /// This many machines with later turns are down, or may be.
    Down(usize),
    /// This many machines are unreachable.
    Missing(usize),
    /// This many machines have not finished their download.
    Staging(usize),
}

/// Completes a sentence that starts with "waiting".
impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let machines = |count: &usize| format!("{count} machine{}", if *count == 1 { "" } else { "s" });
        match self {
            Self::Held => f.write_str("until the rollout is resumed"),
            Self::Finished => f.write_str("for nothing: the rollout is finished"),
            Self::Skipped => f.write_str("for its next boot: an operator skipped it"),
            Self::Alarm => f.write_str("for an operator: another machine is unhealthy"),
            Self::Before(count) => write!(f, "for {} before it", machines(count)),
            Self::Wave => f.write_str("until the machines before it are healthy"),
            Self::Down(count) => write!(f, "for {} that may be down", machines(count)),
            Self::Missing(count) => write!(f, "for {} to come back online", machines(count)),
            Self::Staging(count) => write!(f, "for {} to download the new version", machines(count)),
        }
    }
}

/// Counts of the other machines. Each is in at most one of `before`, `down` and `missing`.
///
/// `before`, `down`, `missing` and `staging` mean the same as the variants of `WaitReason` with these names.
#[derive(Default)]
struct PeerCounts {
    done: usize,
    /// The machines among `done` whose soak time is over.
    proven: usize,
    before: usize,
    down: usize,
    missing: usize,
    staging: usize,
}

/// How fast the machines of a rollout, or of one of its groups, take their turns.
#[derive(Clone, Copy)]
struct Pace {
    canary: usize,
    wave: usize,
    max_down: usize,
}

impl Pace {
    fn of(rollout: &Rollout) -> Self {
        let max_down = rollout.max_down.max(1) as usize;
        Self { canary: rollout.canary as usize, wave: rollout.wave as usize, max_down }
    }

    /// Returns the pace of a group, whose waves have the same share of its machines.
    fn of_group(rollout: &Rollout, limit: &Limit) -> Self {
        let all = Self::of(rollout);
        let wave = (all.wave * limit.machines.len()).div_ceil(rollout.machines.len().max(1));
        Self { wave, max_down: limit.max_down.max(1) as usize, ..all }
    }

    /// Returns how many machines may have started once `proven` ones have proven the new version.
    fn horizon(self, proven: usize) -> usize {
        let canary = self.canary.max(1);
        let wave = self.wave.max(self.max_down);
        match proven.checked_sub(canary) {
            None => canary,
            Some(more) => canary + wave * (1 + (more + self.max_down - 1) / wave),
        }
    }

    /// Returns why a machine waits for the `others`. Those that are unreachable count only if `counts_missing`.
    fn wait_reason(self, others: &PeerCounts, counts_missing: bool) -> Option<WaitReason> {
        let PeerCounts { done, proven, before, down, missing, .. } = *others;
        if before >= self.max_down {
            Some(WaitReason::Before(before))
        } else if done + before >= self.horizon(proven) {
            Some(WaitReason::Wave)
        } else if before + down >= self.max_down {
            Some(WaitReason::Down(down))
        } else if counts_missing && before + down + missing >= self.max_down {
            Some(WaitReason::Missing(missing))
        } else {
            None
        }
    }
}

impl FabricState<'_> {
    /// Whether `other` stays up until `me` has gone down, so that `me` can rely on its copy of a root.
    ///
    /// Two machines that may go down never rely on each other: positions only move back,
    /// so stale data makes `other` seem earlier.
    #[must_use]
    pub fn stays_longer(&self, other: Mac, me: Mac) -> bool {
        if self.reports.get(&other).is_some_and(|report| report.step.is_down()) {
            return false;
        }
        self.position(other).is_none_or(|position| Some(position) > self.position(me))
    }

    /// Returns the place of a machine among the turns of all rollouts; `None` if no rollout is going to reboot it.
    fn position(&self, mac: Mac) -> Option<impl Ord + use<>> {
        let listed = self.rollouts.iter().filter_map(|rollout| Some((*rollout, rollout.number_of(mac)?)));
        let (rollout, number) = listed.max_by(|(one, _), (other, _)| self.compare(one, other))?;
        let reported = self.reports.get(&mac).map(|report| report.step);
        let step = reported.filter(|step| step.rollout == rollout.id).unwrap_or_default();
        let is_over = step.state.is_done() || step.state == State::Returned;
        if is_over || rollout.action != Action::Go || rollout.is_skipped(number) {
            return None;
        }
        let round = if step.state == State::Unable { LAST_ROUND } else { step.round };
        Some((self.precedence(rollout), round, number))
    }
}

impl Progress<'_> {
    /// Whether all machines ahead of index `me` in this `round` are healthy, and no other machine is down.
    pub(crate) fn is_alone(&self, me: usize, round: u16) -> bool {
        let others = self.others(me, round, None);
        others.before + others.down == 0
    }

    /// Returns why machine number `me` must not reboot, even if it has begun its turn.
    pub(crate) fn veto(&self, me: usize) -> Option<WaitReason> {
        match self.rollout.action {
            Action::Finished => Some(WaitReason::Finished),
            _ if self.rollout.is_skipped(me) => Some(WaitReason::Skipped),
            Action::Hold => Some(WaitReason::Held),
            Action::Go if self.is_held => Some(WaitReason::Held),
            Action::Go => self.has_alarm().then_some(WaitReason::Alarm),
        }
    }

    /// Returns why the machine with index `me` and this `round` waits; `None` if it is its turn.
    pub(crate) fn wait_reason(&self, me: usize, round: u16) -> Option<WaitReason> {
        if let Some(veto) = self.veto(me) {
            return Some(veto);
        }
        let pace = Pace::of(self.rollout);
        let all = self.others(me, round, None);
        let is_canary = all.done + all.before < pace.canary;
        let reason = if self.rollout.limits.is_empty() {
            pace.wait_reason(&all, !is_canary)
        } else if !is_canary && all.proven < pace.canary {
            Some(WaitReason::Wave)
        } else {
            self.wait_in_groups(me, round, &all)
        };
        let is_first = is_canary && all.done == 0;
        reason.or((is_first && all.staging >= pace.max_down).then_some(WaitReason::Staging(all.staging)))
    }

    /// Returns why the limit of one of its groups keeps machine number `me` waiting. Each group has canaries of its own.
    fn wait_in_groups(&self, me: usize, round: u16, all: &PeerCounts) -> Option<WaitReason> {
        let rollout = self.rollout;
        let mac = rollout.machines.get(me)?;
        let mut limits = rollout.limits.iter().filter(|limit| limit.machines.contains(mac)).peekable();
        if limits.peek().is_none() {
            // The machine was unknown at the start, and so are its groups.
            return Pace { max_down: 1, ..Pace::of(rollout) }.wait_reason(all, true);
        }
        limits.find_map(|limit| {
            Pace::of_group(rollout, limit).wait_reason(&self.others(me, round, Some(limit)), true)
        })
    }

    /// Counts the other machines: all of them, or those of a `limit`.
    fn others(&self, me: usize, round: u16, limit: Option<&Limit>) -> PeerCounts {
        let mut others = PeerCounts::default();
        for (number, (machine, mac)) in self.machines.iter().zip(&self.rollout.machines).enumerate() {
            if number == me || limit.is_some_and(|limit| !limit.machines.contains(mac)) {
                continue;
            }
            let MachineProgress { step, has_reported, down_elsewhere, has_left, is_skipped, is_online } =
                *machine;
            let is_proven = self.rollout.is_proven_by(step.state);
            others.proven += usize::from(is_proven);
            others.done += usize::from(is_proven || step.state.is_done() && !is_skipped);
            if is_skipped {
                // A skipped machine that still drains counts as down: it is about to end its drain.
                others.down +=
                    usize::from(is_online && down_elsewhere.unwrap_or(step.state) == State::Draining);
                continue;
            }
            let its_round = if step.state == State::Unable { LAST_ROUND } else { step.round };
            let is_pending = !step.state.is_done() && !has_left;
            let may_be_down = is_pending && !has_reported && self.rollout.is_unfinished(number);
            if is_pending && (its_round, number) < (round, me) {
                others.before += 1;
            } else if step.is_down() || down_elsewhere.is_some() || may_be_down {
                others.down += 1;
            } else if !is_online {
                others.missing += 1;
            }
            others.staging += usize::from(is_pending && is_online && step.state == State::Waiting);
        }
        others
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::State::*;
    use crate::plan::example;
    use crate::progress::reports;
    use crate::{FabricState, Reports};

    /// Returns why machine `me` waits, if the machines `offline` do not answer.
    fn reason(rollout: &Rollout, reports: &Reports, offline: &[usize], me: usize) -> Option<WaitReason> {
        let mut online: BTreeSet<_> = rollout.machines.iter().copied().collect();
        online.retain(|mac| offline.iter().all(|number| rollout.machines[*number] != *mac));
        let newer = Rollout { id: 8, number: 2, ..example(0) };
        let known = FabricState { rollouts: &[rollout, &newer], reports, online: &online };
        Progress::new(rollout, false, known).wait_reason(me, 0)
    }

    #[test]
    fn a_dead_machine_holds_up_the_waves_but_not_the_canary() {
        let rollout = Rollout { max_down: 1, ..example(3) };
        let first = reports(&rollout, &[Staged, Staged]);
        assert_eq!(reason(&rollout, &first, &[], 0), Some(WaitReason::Staging(1)));
        assert_eq!(reason(&rollout, &first, &[2], 0), None);
        let second = reports(&rollout, &[Healthy, Staged]);
        assert_eq!(reason(&rollout, &second, &[2], 1), Some(WaitReason::Missing(1)));
        assert_eq!(reason(&Rollout { skipped: [2].into(), ..rollout }, &second, &[2], 1), None);
    }

    #[test]
    fn a_skipped_machine_counts_until_its_drain_has_ended() {
        let rollout = Rollout { max_down: 1, skipped: [0].into(), ..example(2) };
        let waits = |state, offline| reason(&rollout, &reports(&rollout, &[state, Staged]), offline, 1);
        assert_eq!(waits(Draining, &[]), Some(WaitReason::Down(1)));
        assert_eq!([waits(Draining, &[0]), waits(Starting, &[0]), waits(Staged, &[])], [None; 3]);
    }

    #[test]
    fn of_two_rollouts_with_one_number_that_of_the_later_group_takes_a_machine_over() {
        let first = example(1);
        let second = Rollout { id: 3, ..example(1) };
        let has_left = |rollout, follows| {
            let reports = &reports(follows, &[Staged]);
            let known = FabricState { rollouts: &[&first, &second], reports, online: &BTreeSet::new() };
            Progress::new(rollout, false, known).machines[0].has_left
        };
        assert!(has_left(&first, &second) && !has_left(&second, &first));
    }

    #[test]
    fn a_machine_of_a_newer_rollout_counts_only_while_it_is_down() {
        let rollout = Rollout { max_down: 1, ..example(2) };
        for (state, waits) in [(Staged, None), (Starting, Some(WaitReason::Down(1))), (Healthy, None)] {
            let mut known = reports(&rollout, &[Staged, Staged]);
            known.extend(reports(&Rollout { id: 8, ..example(1) }, &[state]));
            assert_eq!(reason(&rollout, &known, &[], 1), waits, "{state:?}");
        }
    }

    #[test]
    fn each_group_has_its_own_limit_and_its_own_canary() {
        let mut rollout = Rollout { max_down: 4, wave: 8, ..example(8) };
        let limit = |numbers: std::ops::Range<usize>, max_down| Limit {
            group: String::new(),
            machines: rollout.machines[numbers].iter().copied().collect(),
            max_down,
        };
        rollout.limits = vec![limit(0..5, 3), limit(5..8, 1)];
        let turns = |states: [State; 8], offline: &[usize]| -> Vec<usize> {
            let known = reports(&rollout, &states);
            let has_turn = |me: &usize| reason(&rollout, &known, offline, *me).is_none();
            (0..8).filter(|me| states[*me] == Staged).filter(has_turn).collect()
        };
        let mut states = [Staged; 8];
        assert_eq!(turns(states, &[]), [0]);
        states[0] = Healthy;
        assert_eq!(turns(states, &[]), [1, 2, 3, 5]);
        assert_eq!(turns(states, &[7]), [1, 2, 3], "one machine of the second group is down already");
        states[5] = Returned;
        assert_eq!(turns(states, &[]), [1, 2, 3], "a failure stops only its own group");
    }

    /// Starts all machines whose turn it is, and returns how many these are.
    fn start_all(rollout: &Rollout, states: &mut [State]) -> usize {
        let known = reports(rollout, states);
        let first = states.iter().position(|state| *state == Staged);
        let next = first.unwrap_or(states.len())..states.len();
        let started: Vec<_> = next.take_while(|me| reason(rollout, &known, &[], *me).is_none()).collect();
        started.iter().for_each(|me| states[*me] = Starting);
        started.len()
    }

    #[test]
    fn a_version_that_never_comes_up_touches_one_of_a_thousand_machines() {
        let rollout = Rollout { max_down: 20, wave: 100, ..example(1000) };
        let mut states = [Staged; 1000];
        assert_eq!(start_all(&rollout, &mut states), 1);
        let known = reports(&rollout, &states);
        assert!((1..1000).all(|me| reason(&rollout, &known, &[], me).is_some()));
    }

    #[test]
    fn a_thousand_machines_take_little_longer_than_the_limit_demands() {
        let rollout = Rollout { max_down: 20, wave: 100, ..example(1000) };
        let mut states = [Staged; 1000];
        let mut time = 0;
        // Each upgrade takes one time unit, so machines that start together finish together.
        while states.contains(&Staged) {
            assert!((1..=20).contains(&start_all(&rollout, &mut states)));
            states.iter_mut().filter(|state| **state == Starting).for_each(|state| *state = Healthy);
            time += 1;
        }
        assert!(f64::from(time) <= 1.1 * 1000.0 / 20.0, "{time}");
    }
}
