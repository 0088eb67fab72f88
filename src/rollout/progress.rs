//! What one node knows about the machines of a rollout, and which version it gives to a machine that boots.
//!
//! The input is each machine's *step*: its latest report of its state in a rollout. *Down* means out of service.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use crate::{Mac, Reports, Rollout, State, Step};

/// What a node knows about the fabric. Any of it may be out of date.
#[derive(Debug, Clone, Copy)]
pub struct FabricState<'a> {
    /// The latest rollout of each group, sorted by the names of the groups.
    pub rollouts: &'a [&'a Rollout],
    /// The machines' steps.
    pub reports: &'a Reports,
    /// The machines whose nodes answer, this one included.
    pub online: &'a BTreeSet<Mac>,
}

impl FabricState<'_> {
    /// Returns the sort key of a rollout. Its index breaks ties, because two operators may use the same number.
    pub(crate) fn precedence(&self, rollout: &Rollout) -> (u32, Option<usize>) {
        (rollout.number, self.rollouts.iter().position(|other| other.id == rollout.id))
    }

    /// Compares two rollouts that list the same machine. The machine follows the greater one.
    pub(crate) fn compare(&self, one: &Rollout, other: &Rollout) -> Ordering {
        one.outranks(other)
            .cmp(&other.outranks(one))
            .then_with(|| self.precedence(one).cmp(&self.precedence(other)))
    }
}

/// A rollout with the standing of each of its machines.
#[derive(Debug)]
pub struct Progress<'a> {
    pub(crate) rollout: &'a Rollout,
    /// Whether a member has paused the rollout, or it is in conflict.
    pub(crate) is_held: bool,
    /// One for each machine, in the order of the list.
    pub(crate) machines: Vec<MachineProgress>,
}

/// One machine in one rollout.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MachineProgress {
    /// The machine's step in this rollout; `Waiting` if it has not reported any.
    pub(crate) step: Step,
    pub(crate) has_reported: bool,
    /// The machine's state in another rollout that has it down.
    pub(crate) down_elsewhere: Option<State>,
    /// Whether a newer rollout of another group has taken it over.
    pub(crate) has_left: bool,
    pub(crate) is_skipped: bool,
    pub(crate) is_online: bool,
}

impl<'a> Progress<'a> {
    /// Collects what is known about the machines of `rollout`. `is_held` says whether it waits for a person.
    #[must_use]
    pub fn new(rollout: &'a Rollout, is_held: bool, known: FabricState<'_>) -> Self {
        let is_newer = |id| {
            let mut others = known.rollouts.iter().filter(|other| other.id == id && id != rollout.id);
            others.any(|other| known.compare(other, rollout).is_gt())
        };
        let standing = |(number, mac)| {
            let report = known.reports.get(mac).copied().unwrap_or_default();
            let has_reported = report.step.rollout == rollout.id;
            let step = match report.step {
                _ if !has_reported => Step { rollout: rollout.id, ..Step::default() },
                step if step.state.is_done() && !report.is_confirmed => step.with(State::Waiting),
                step => step,
            };
            MachineProgress {
                step,
                has_reported,
                down_elsewhere: (!has_reported && report.step.is_down()).then_some(report.step.state),
                has_left: is_newer(report.step.rollout),
                is_skipped: rollout.is_skipped(number),
                is_online: known.online.contains(mac),
            }
        };
        Self { rollout, is_held, machines: rollout.machines.iter().enumerate().map(standing).collect() }
    }

    /// Whether the canaries have shown that the new version works, and no machine in service contradicts them.
    pub(crate) fn is_proven(&self) -> bool {
        let proofs = self.machines.iter().filter(|machine| self.rollout.is_proven_by(machine.step.state));
        proofs.count() >= self.machines.len().min(self.rollout.canary as usize) && !self.has_alarm()
    }

    /// Whether a machine in service has failed its health check or its handover, and no operator has skipped it.
    pub(crate) fn has_alarm(&self) -> bool {
        // Many nodes may hand over at once, so the limit of machines that are down would not stop the others.
        let has_failed = |step: Step| {
            step.alarm.is_some() || self.rollout.is_program_handover() && step.state == State::Returned
        };
        self.machines.iter().any(|machine| has_failed(machine.step) && !machine.is_skipped)
    }
}

impl Rollout {
    /// Whether a machine in this state has proven the new version: it is healthy, and its soak time is over.
    #[must_use]
    pub fn is_proven_by(&self, state: State) -> bool {
        state == State::Settled || state == State::Healthy && self.soak == 0
    }

    /// Returns the version that a machine boots now. `mac` is `None` if the machine is not known. `from_firmware` says
    /// whether its firmware has just asked for an address.
    #[must_use]
    pub fn version_for(&self, mac: Option<Mac>, from_firmware: bool, reports: &Reports) -> &str {
        self.version_if(mac, from_firmware, reports, || self.is_proven(reports))
    }

    /// As [`Self::version_for`], for callers that remember the result of [`Self::is_proven`], which reads all steps.
    pub fn version_if(
        &self,
        mac: Option<Mac>,
        from_firmware: bool,
        reports: &Reports,
        is_proven: impl FnOnce() -> bool,
    ) -> &str {
        let step = mac.and_then(|mac| reports.get(&mac)).map_or_default(|report| report.step);
        let step = if from_firmware { step.after_firmware() } else { step };
        let is_new = match step.state {
            _ if step.rollout != self.id => !step.is_down() && is_proven(),
            State::Restarting | State::Starting | State::Checking | State::Healthy | State::Settled => true,
            State::Failed | State::Returned | State::Unable => false,
            // The machine is down anyway, so it needs no turn.
            State::Waiting | State::Staged | State::Draining => is_proven(),
        };
        if is_new { &self.to } else { self.safe_version() }
    }

    /// Whether the canaries have shown that the new version works, and no machine in service contradicts them.
    #[must_use]
    pub fn is_proven(&self, reports: &Reports) -> bool {
        let known = FabricState { rollouts: &[], reports, online: &BTreeSet::new() };
        Progress::new(self, false, known).is_proven()
    }
}

/// Returns confirmed reports of the first machines of `rollout`.
#[cfg(test)]
pub(crate) fn reports(rollout: &Rollout, states: &[State]) -> Reports {
    let report = |&state| crate::Report {
        step: Step { rollout: rollout.id, state, ..Step::default() },
        is_confirmed: true,
    };
    rollout.machines.iter().copied().zip(states.iter().map(report)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Action;
    use crate::State::*;
    use crate::plan::example;

    /// Returns the version that `rollout` gives to a machine, if the machines are in these states of the example.
    fn boots(rollout: &Rollout, states: &[State], machine: usize) -> String {
        let mac = rollout.machines.get(machine).copied();
        rollout.version_for(mac, false, &reports(&example(4), states)).to_owned()
    }

    #[test]
    fn a_machine_boots_the_new_version_only_when_that_is_safe() {
        let rollout = example(4);
        assert_eq!(boots(&rollout, &[Starting, Staged], 0), "7");
        assert_eq!(boots(&rollout, &[Starting, Staged], 1), "6", "the canary has not proven it");
        assert_eq!(boots(&rollout, &[Healthy, Staged], 1), "7", "it is down anyway");
        assert_eq!(boots(&rollout, &[Healthy, Staged], 9), "7", "a new machine");
        assert_eq!(boots(&rollout, &[Healthy, Failed, Returned], 1), "6");
        assert_eq!(boots(&rollout, &[Healthy, Failed, Returned], 2), "6");
        assert_eq!(boots(&Rollout { id: 8, ..example(4) }, &[Healthy], 0), "6", "another rollout's step");
        assert_eq!(boots(&Rollout { action: Action::Finished, ..example(4) }, &[Healthy, Returned], 1), "7");
        let soaking = Rollout { soak: 60, ..example(4) };
        assert_eq!(boots(&soaking, &[Healthy, Staged], 1), "6");
        assert_eq!(boots(&soaking, &[Settled, Staged], 1), "7");
    }

    #[test]
    fn a_way_back_waits_for_machines_that_have_rebooted_since_the_rollout() {
        let back = Rollout { kind: crate::Kind::Back, canary: 0, ..example(2) };
        let reboot = Rollout { id: 8, number: 2, kind: crate::Kind::Reboot { boots: vec![1] }, ..example(2) };
        let reports = reports(&reboot, &[Healthy; 2]);
        for (action, has_left) in [(Action::Go, false), (Action::Finished, true)] {
            let back = Rollout { action, ..back.clone() };
            let known =
                FabricState { rollouts: &[&reboot, &back], reports: &reports, online: &BTreeSet::new() };
            assert_eq!(Progress::new(&back, false, known).machines[0].has_left, has_left);
            assert_eq!(reboot.outranks(&back), has_left);
        }
    }

    #[test]
    fn only_a_machine_itself_can_prove_a_version() {
        let rollout = example(2);
        let mut forged = reports(&rollout, &[Healthy, Staged]);
        forged.values_mut().for_each(|report| report.is_confirmed = false);
        assert_eq!(rollout.version_for(Some(rollout.machines[1]), false, &forged), "6");
    }
}
