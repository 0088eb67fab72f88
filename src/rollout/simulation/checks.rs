//! The invariants of the rollout simulation, checked after each decision, after each event, and when all machines are idle.
//!
//! Machines and nodes are indexes, such as `me`. A *step* is a machine's report of its progress in a rollout.

use std::collections::BTreeSet;
use std::time::Duration;

use super::machine::{CHECK_SECONDS, View};
use super::world::{World, mac};
use crate::status::{RolloutMachine, RolloutStatus, RolloutVerdict};
use crate::upgrade::{FIRST_PAUSE, LONGEST_PAUSE, Next, Reboot, SOAK_PAUSE, Task};
use crate::{Action, Kind, Rollout, State, Step, Waves};

/// Cases that at least one seed must reach, so that the simulations cannot pass by doing nothing.
///
/// A case that fewer than one seed in a hundred reaches belongs in [`scenarios`](super::scenarios) instead.
pub(super) const NOTABLE: [&str; 11] = [
    "a boot after `back`",
    "a busy machine",
    "a complete rollout",
    "a complete way back",
    "a failure during the soak time",
    "a resume for a replaced rollout",
    "a settled machine",
    "a soft reboot",
    "an early finish",
    "several machines down",
    "two groups down at once",
];

impl World {
    /// Checks a version that `node` gives to a machine, or loads for its own.
    pub(super) fn check_version(&mut self, node: usize, version: &str) {
        let abandoned = self.abandoned[..self.views[node].signed].last().unwrap();
        assert!(!abandoned.contains(version), "node {node} chooses the abandoned version {version}");
        if !abandoned.is_empty() {
            self.reached.insert("a boot after `back`");
        }
    }

    /// Notes a health check that succeeded. During the soak time they must follow each other closely.
    pub(super) fn note_check(&mut self, me: usize) {
        let now = self.now;
        let state = self.machines[me].written.step.state;
        let last = self.machines[me].node_mut().unwrap().checked.replace(now);
        let longest = SOAK_PAUSE + Duration::from_secs(2 * CHECK_SECONDS);
        assert!(
            state != State::Healthy || last.is_none_or(|last| now - last <= longest),
            "m{me} was not checked"
        );
    }

    /// Checks what a machine's `Upgrade` has decided. Its step was `before`; `is_new` says whether `next` begins now.
    pub(super) fn check_decision(&mut self, me: usize, before: Step, next: &Next, is_new: bool) {
        let now = self.now;
        let step = self.machines[me].written.step;
        let rollout = self.known_by(me).unwrap().clone();
        if let Next::Sleep(until) = next {
            assert!(*until > now, "m{me} wakes at once");
        }
        if before.rollout != step.rollout {
            self.machines[me].node_mut().unwrap().busy = None;
        } else if before.state == State::Healthy && step.state == State::Settled {
            assert_eq!(self.machines[me].node().unwrap().checked, Some(now), "m{me} settles without a check");
            self.reached.insert("a settled machine");
        } else if before.state == State::Healthy && step.alarm.is_some() {
            self.reached.insert("a failure during the soak time");
        } else if before.state == State::Draining && step.round > before.round {
            assert!(!self.machines[me].written.has_failure, "m{me} reports being busy as a failure");
            self.reached.insert("a busy machine");
        }
        let (Next::Run(task), true) = (next, is_new) else { return };
        match task {
            Task::Drain => {
                self.check_allowed(me, &rollout);
                let node = self.machines[me].node().unwrap();
                if let Some((since, times)) = node.busy.filter(|_| node.resumed == rollout.resumed) {
                    let pause = (FIRST_PAUSE * 2_u32.pow(times.min(10) - 1)).min(LONGEST_PAUSE);
                    assert!(now >= since + pause, "m{me} was busy {times} times, and hardly pauses");
                }
            }
            Task::Load(version) => self.check_version(me, version),
            Task::Reboot(how) if step.state != State::Failed => {
                if let Kind::Config { .. } = rollout.kind {
                    // During a pause, a machine that has a part of its configuration completes it.
                    let is_skipped =
                        rollout.number_of(mac(me)).is_some_and(|place| rollout.is_skipped(place));
                    assert!(!is_skipped, "m{me} reboots although it is skipped");
                } else {
                    self.check_allowed(me, &rollout);
                }
                assert!(self.machines[me].is_empty, "m{me} reboots without a drain");
                assert_eq!(*how != Reboot::Firmware, step.state == State::Starting);
            }
            Task::Reboot(how) => assert_ne!(*how, Reboot::Soft, "m{me} rolls back under the same kernel"),
            Task::LoadSoft => {
                assert!(
                    rollout.soft && rollout.kind != crate::Kind::Back,
                    "m{me} prepares a soft reboot in {rollout:?}"
                );
                self.check_version(me, &rollout.to);
                self.reached.insert("a soft reboot");
            }
            Task::Resume(by) if by.id != rollout.id => {
                self.reached.insert("a resume for a replaced rollout");
            }
            _ => {}
        }
    }

    /// Checks that nothing that a machine knows forbids it to go down.
    pub(super) fn check_allowed(&self, me: usize, rollout: &Rollout) {
        let is_skipped = |node| rollout.number_of(mac(node)).is_none_or(|number| rollout.is_skipped(number));
        assert!(
            rollout.action == Action::Go && !is_skipped(me),
            "m{me} goes down against the operator's will"
        );
        for (other, record) in self.views[me].records.iter().enumerate() {
            let has_alarm = record.step.rollout == rollout.id && record.step.alarm.is_some();
            assert!(!has_alarm || is_skipped(other), "m{me} goes down although m{other} is unhealthy");
        }
    }

    /// Checks the limit of machines that are down, and the status.
    pub(super) fn check_step(&mut self) {
        if !std::mem::take(&mut self.has_changed) {
            return;
        }
        let mut down = 0;
        let mut limit = 0;
        for me in (0..self.machines.len()).filter(|me| !self.is_excused(*me)) {
            if let Some(id) = self.machines[me].drained_by {
                down += 1;
                limit = limit.max(self.signed.iter().find(|rollout| rollout.id == id).unwrap().max_down);
            }
        }
        assert!(down <= limit, "{down} machines are down, and {limit} may be");
        if down > 1 {
            self.reached.insert("several machines down");
        }
        self.check_groups();
        self.check_status(&self.current_status());
    }

    /// Checks the limit of each group, by the most lenient of the rollouts that have its machines down.
    fn check_groups(&mut self) {
        let mut drained = Vec::new();
        for me in (0..self.machines.len()).filter(|me| !self.is_excused(*me)) {
            let id = self.machines[me].drained_by;
            drained.extend(self.signed.iter().find(|rollout| Some(rollout.id) == id).map(|by| (mac(me), by)));
        }
        let mut busy_roles = BTreeSet::new();
        for (number, limit) in drained.iter().flat_map(|(_, by)| by.limits.iter().enumerate()) {
            let down: Vec<_> = drained.iter().filter(|(mac, _)| limit.machines.contains(mac)).collect();
            let allowed = |by: &Rollout| by.limits.get(number).map_or(by.max_down, |limit| limit.max_down);
            let most = down.iter().map(|(_, by)| allowed(by)).max().unwrap_or(0);
            assert!(down.len() <= most as usize, "{} machines of {} are down", down.len(), limit.group);
            busy_roles.extend((number < 2 && !down.is_empty()).then_some(number));
        }
        if busy_roles.len() == 2 {
            self.reached.insert("two groups down at once");
        }
    }

    /// Whether a drained machine is exempt from the limit of machines that are down.
    ///
    /// The operator exempts it by `skip`, or by `finish` and a rollout without it. Losing its step exempts it too.
    fn is_excused(&self, me: usize) -> bool {
        if self.machines[me].has_lost_step {
            return true;
        }
        let Some(id) = self.machines[me].drained_by else { return false };
        let mut is_finished = false;
        self.signed.iter().skip_while(|rollout| rollout.id != id).any(|rollout| {
            is_finished |= rollout.action == Action::Finished;
            rollout.number_of(mac(me)).map_or(is_finished, |number| rollout.is_skipped(number))
        })
    }

    /// Returns the status on a node that knows each machine's last record.
    fn current_status(&self) -> RolloutStatus {
        let mut view = View::default();
        for (me, machine) in self.machines.iter().enumerate() {
            view.records[me] = machine.written;
            view.online |= u32::from(self.is_up(me)) << me;
        }
        self.status(&view).unwrap()
    }

    fn check_status(&self, status: &RolloutStatus) {
        for (me, machine) in self.machines.iter().enumerate() {
            let shown = status.rollout.number_of(mac(me)).map(|number| &status.machines[number]);
            if machine.drained_by.is_some() && !self.is_excused(me) {
                assert!(shown.is_some_and(RolloutMachine::is_down), "m{me} is drained: {status:?}");
                assert_ne!(status.verdict(), RolloutVerdict::Done, "m{me} is drained");
            }
            let has_ended = status.rollout.as_waves().is_some_and(Waves::has_ended);
            let is_healthy = shown.is_some_and(|shown| shown.state.is_done() && shown.online);
            if is_healthy && !machine.has_lost_step && !has_ended {
                let is_true = machine.runs == status.rollout.to && machine.drained_by.is_none();
                assert!(
                    is_true,
                    "m{me} runs {}, drained by {:?}: {status:?}",
                    machine.runs, machine.drained_by
                );
            }
        }
    }

    /// Checks the cluster when all machines are up, know everything, and have nothing to do.
    pub(super) fn check_rest(&mut self) {
        let status = self.current_status();
        for (me, machine) in self.machines.iter().enumerate() {
            assert!(machine.drained_by.is_none() || machine.has_lost_step, "m{me} stays drained");
            assert!(machine.node().is_some_and(|node| node.next == Next::Idle), "m{me} is not idle");
        }
        let has_failed = |machine: &RolloutMachine| {
            !machine.skipped && matches!(machine.state, State::Failed | State::Returned | State::Unable)
        };
        match status.verdict() {
            RolloutVerdict::Running => panic!("nothing happens in a rollout that seems to run: {status:?}"),
            RolloutVerdict::NeedsAttention => assert!(
                status.rollout.action == Action::Hold || status.machines.iter().any(has_failed),
                "the rollout stops without a reason: {status:?}"
            ),
            RolloutVerdict::Done if status.healthy() == self.machines.len() => {
                self.reached.insert(if status.rollout.is_back() {
                    "a complete way back"
                } else {
                    "a complete rollout"
                });
            }
            RolloutVerdict::Done => {}
        }
    }
}
