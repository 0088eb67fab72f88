//! One machine's steps in the rollout of a configuration. Queue, drain, reboot and checks are those of any upgrade.
//!
//! ```text
//! draining → checking → healthy
//!             ↓    ↑↓
//!             ↓  restarting, starting     only if the change needs a reboot
//!           failed → returned             with the active configuration, and a reboot if that needs one
//! ```
//!
//! The machine records the settings that it wants in its [`PersistedState`]. The driver, the node's code that polls this
//! state machine, applies them and reports the result. *The waves* means the rollout of a configuration as a whole.

#[cfg(test)]
mod tests;

use std::ops::ControlFlow::{Break, Continue};

use serde::{Deserialize, Serialize};

use super::{
    Applied, Flow, NOT_APPLIED, Next, Observation, PersistedState, TrialState, Upgrade, turn_timeout,
};
use crate::{Candidate, Progress, Rollout, State, Waves};

/// The failure reason of a machine that has undone the change by itself.
const CUT_OFF: &str = "the change has cut it off from the other nodes";

/// The part of a machine's persisted state that concerns its configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ConfigMemory {
    /// What the machine applies in place of the active settings.
    #[serde(rename = "proposal")]
    candidate: Option<Candidate>,
    /// The reboot that was already pending before the machine's turn. It does not cause a reboot in this turn.
    pending_reboot: Option<u32>,
    /// Whether the machine has changed its settings since it booted. Keeps one change from rebooting the machine twice.
    may_reboot: bool,
    /// Whether the machine has kept its jobs in this turn. A change that needs a reboot then waits for a later reboot.
    #[serde(default)]
    is_undisturbed: bool,
}

impl<'a> Observation<'a> {
    /// Returns the waves among the latest rollouts.
    pub(super) fn waves(&self) -> impl Iterator<Item = Waves<'a>> {
        self.rollouts.iter().copied().filter_map(Rollout::as_waves)
    }
}

impl Applied {
    /// Whether the machine has undone its candidate. Undoing the active settings is no failure of the rollout.
    fn has_undone_candidate(&self) -> bool {
        self.candidate.is_some() && self.trial == TrialState::Undone
    }
}

impl PersistedState {
    /// Returns what the machine applies in place of the active settings.
    #[must_use]
    pub fn candidate(&self) -> Option<Candidate> {
        self.config.candidate
    }

    /// Returns the memory of a machine that boots with this candidate.
    #[must_use]
    pub fn with_candidate(self, candidate: Option<Candidate>) -> Self {
        Self { config: ConfigMemory { candidate, ..ConfigMemory::default() }, ..self }
    }

    /// Returns the configuration of the system, if it is the one that the machine wants.
    fn applied<'a>(&self, seen: &Observation<'a>) -> Option<&'a Applied> {
        seen.applied
            .filter(|applied| applied.candidate == self.candidate().map(|candidate| candidate.settings))
    }

    /// Returns a problem of the configuration that the machine did not have before its turn.
    pub(super) fn new_problem(&self, seen: &Observation<'_>) -> Option<String> {
        self.baseline.as_ref()?.new_problem(&self.applied(seen)?.problems).cloned()
    }

    /// Returns why the configuration is not in effect yet.
    pub(super) fn missing_step(&self, seen: &Observation<'_>) -> Option<String> {
        let Some(applied) = self.applied(seen) else { return Some(NOT_APPLIED.to_owned()) };
        if applied.has_undone_candidate() {
            Some(CUT_OFF.to_owned())
        } else if let Some(problem) = self.new_problem(seen) {
            Some(problem)
        } else if let Some(step) = &applied.waits_for {
            Some(format!("it waits for {step}"))
        } else if self.step.is_down() && self.has_new_reason_to_reboot(applied) {
            Some("its reboot has not brought the whole change".to_owned())
        } else {
            None
        }
    }

    fn has_new_reason_to_reboot(&self, applied: &Applied) -> bool {
        let ConfigMemory { pending_reboot, is_undisturbed, .. } = self.config;
        !is_undisturbed && applied.pending_reboot.is_some() && applied.pending_reboot != pending_reboot
    }

    fn must_reboot(&self, applied: &Applied) -> bool {
        self.config.may_reboot && self.has_new_reason_to_reboot(applied)
    }
}

impl Upgrade {
    /// Takes the next step in the waves of a configuration.
    pub(super) fn take_part_in_waves(
        &mut self,
        waves: Waves<'_>,
        progress: &Progress<'_>,
        seen: &Observation<'_>,
    ) -> Flow {
        use State::*;
        let rollout = waves.rollout;
        let step = self.memory.step;
        if step.state == Failed && step.is_down() {
            return self.return_to_active(rollout, Returned, seen);
        }
        if waves.has_ended() {
            return self.end_waves(rollout, seen);
        }
        let has_target = self.memory.candidate() == waves.target();
        match (step.state, rollout.number_of(seen.mac)) {
            (Returned, _) => Break(Next::Idle),
            (Draining, Some(me)) => self.go_down(progress, me, seen, Self::change_config),
            (Failed, _) if step.alarm == Some(rollout.resumed) => Break(Next::Idle),
            (Waiting | Staged | Unable, _) if has_target && rollout.is_back() => self.pass_rollback(seen),
            (Waiting | Staged | Unable | Failed, _) if has_target => self.verify(rollout, seen),
            (Waiting | Staged | Unable, Some(me)) => self.queue(progress, me, seen),
            (Restarting | Starting, _) if !self.memory.has_rebooted => self.reboot_in_turn(rollout, seen),
            (Restarting | Starting | Checking, _) if has_target => self.try_config(progress, seen),
            (Healthy | Settled, _) if has_target => self.watch(rollout, seen),
            _ => {
                let why = format!("it has rebooted, and has {} again", rollout.title(&rollout.from));
                self.enter(if step.is_down() { Failed } else { Returned }, &why)
            }
        }
    }

    /// Switches a drained machine to the configuration that the rollout targets.
    fn change_config(&mut self, rollout: &Rollout, seen: &Observation<'_>) -> Flow {
        self.memory.config.pending_reboot = seen.applied.and_then(|applied| applied.pending_reboot);
        self.memory.config.is_undisturbed = rollout.undisturbed.contains(&seen.mac);
        self.set_candidate(rollout.target_candidate());
        self.enter(State::Checking, "")
    }

    fn set_candidate(&mut self, candidate: Option<Candidate>) {
        self.memory.config.candidate = candidate;
        self.memory.config.may_reboot = true;
        // A kernel that was already loaded has the command line of the previous settings.
        self.loaded = None;
    }

    /// Waits until the change is applied and has not cut the machine off, reboots if it needs that, and checks the health.
    fn try_config(&mut self, progress: &Progress<'_>, seen: &Observation<'_>) -> Flow {
        let rollout = progress.rollout;
        let applied = self.memory.applied(seen).filter(|_| self.memory.step.state == State::Checking);
        let Some(applied) = applied else { return self.try_version(rollout, seen) };
        if applied.has_undone_candidate() {
            return self.give_up(rollout, CUT_OFF, seen);
        }
        let problem = self.memory.new_problem(seen);
        self.memory.set_reason(problem.as_deref().unwrap_or_default(), None);
        let must_reboot = self.memory.must_reboot(applied);
        // The reboot may be what mends the problem.
        if applied.waits_for.is_some() || problem.is_some() && !must_reboot {
            return self.try_version(rollout, seen);
        }
        // Only the canaries wait for delayed failures. A trial ends by itself, so it needs no deadline here.
        if applied.trial == TrialState::Unconfirmed
            || applied.trial == TrialState::Watched && !progress.is_proven()
        {
            return Break(Next::Idle);
        }
        if must_reboot { self.reboot_in_turn(rollout, seen) } else { self.try_version(rollout, seen) }
    }

    /// Reboots the machine, unless an operator has skipped it. A pause lets it complete the change that it has begun.
    fn reboot_in_turn(&mut self, rollout: &Rollout, seen: &Observation<'_>) -> Flow {
        let is_skipped = rollout.number_of(seen.mac).is_some_and(|me| rollout.is_skipped(me));
        if is_skipped && rollout.can_return() {
            self.enter(State::Failed, "an operator has skipped it before its reboot")
        } else if is_skipped {
            self.return_to_service(self.memory.step.with(State::Staged), "", seen)
        } else {
            self.restart(rollout, seen)
        }
    }

    /// During a rollback, reports `Healthy` without a turn or a check, because the machine has the active settings.
    fn pass_rollback(&mut self, seen: &Observation<'_>) -> Flow {
        if self.memory.applied(seen).is_some() { self.enter(State::Healthy, "") } else { Break(Next::Idle) }
    }

    /// Watches a machine that is back in service. If it undoes the change by itself, the waves stop.
    fn watch(&mut self, rollout: &Rollout, seen: &Observation<'_>) -> Flow {
        if self.memory.applied(seen).is_some_and(Applied::has_undone_candidate) {
            self.report(self.alarm(rollout), CUT_OFF)
        } else if self.memory.step.state == State::Healthy && rollout.soak > 0 {
            self.soak(rollout, seen)
        } else {
            Break(Next::Idle)
        }
    }

    /// Takes a machine that has failed back to the active settings, and to service. It then reports `state`.
    fn return_to_active(&mut self, waves: &Rollout, state: State, seen: &Observation<'_>) -> Flow {
        if self.memory.candidate().is_some() {
            self.set_candidate(None);
        }
        if self.await_active(waves, seen)?.is_some_and(|applied| self.memory.must_reboot(applied)) {
            return self.roll_back(waves);
        }
        let why = match self.memory.why.as_str() {
            _ if state != State::Returned => String::new(),
            "" => "it did not come up with the new configuration".to_owned(),
            why => why.to_owned(),
        };
        self.return_to_service(self.memory.step.with(state), &why, seen)
    }

    /// Waits until the system has the active settings, or the timeout expires.
    fn await_active<'a>(&self, waves: &Rollout, seen: &Observation<'a>) -> Flow<Option<&'a Applied>> {
        let applied = seen.applied.filter(|applied| applied.candidate.is_none());
        let end = self.since + turn_timeout(waves);
        if applied.is_none_or(|applied| applied.waits_for.is_some()) && self.now < end {
            return Break(Next::Sleep(end));
        }
        Continue(applied)
    }

    /// Returns a machine to service as it is, because an operator has made a configuration active for all.
    fn end_waves(&mut self, waves: &Rollout, seen: &Observation<'_>) -> Flow {
        let step = self.memory.step;
        if step.is_down() {
            self.drop_obsolete_candidate(seen);
            self.await_active(waves, seen)?;
            return self.return_to_service(step.with(State::Staged), "", seen);
        }
        if step.alarm.is_some() {
            return self.enter(State::Staged, "");
        }
        self.memory.set_reason("", None);
        self.memory.busy.clear();
        Break(Next::Idle)
    }

    /// Ends the turn in waves that another rollout has replaced. Undoes a change that has not passed its checks.
    pub(super) fn abandon_waves(&mut self, waves: &Rollout, seen: &Observation<'_>) -> Flow {
        match self.memory.step.state {
            State::Draining => self.return_to_service(self.memory.step.with(State::Staged), "", seen),
            State::Failed => self.return_to_active(waves, State::Staged, seen),
            _ => self.enter(State::Failed, "the waves were replaced"),
        }
    }

    /// Drops a candidate that no turn is going to replace. Otherwise a machine keeps it until its next turn.
    pub(super) fn drop_obsolete_candidate(&mut self, seen: &Observation<'_>) {
        let Some(own) = self.memory.candidate() else { return };
        if seen.waves().next().is_some_and(|waves| !waves.lets_keep(own, seen.mac)) {
            self.memory.config = ConfigMemory::default();
        }
    }
}
