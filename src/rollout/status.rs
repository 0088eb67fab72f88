//! Computes what `rollout status` reports. The field names are a stable interface.
//!
//! A *step* is a machine's report of its progress. A *staged* machine has the new version downloaded, and waits for its turn.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::progress::MachineProgress;
use crate::step::LAST_ROUND;
use crate::upgrade::Trouble;
use crate::{Action, Mac, Progress, Rollout, Scope, State};

/// Maximum number of waiting machines whose reason the status shows; each takes time to compute.
const MAX_EXPLAINED: usize = 20;
/// Maximum time that a machine needs to boot, in seconds.
const MAX_BOOT_SECONDS: u64 = 600;

/// How long a machine watches a change after its last step. A unit may act late, and neighbours need 20 s to report a firewall.
pub const WATCH: Duration = Duration::from_secs(60);

/// A rollout with all its machines.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RolloutStatus {
    /// What it is about.
    #[serde(rename = "group")]
    pub scope: Scope,
    /// What the operator signed.
    pub rollout: Rollout,
    /// The machines, in the order of the rollout's list.
    pub machines: Vec<RolloutMachine>,
    /// Whether a member has paused it. An operator's pause is part of the rollout itself.
    #[serde(default)]
    pub held_by_member: bool,
    /// Whether machines are left, and none of them can continue without an operator.
    #[serde(default)]
    pub blocked: bool,
    /// Whether the rollout waits, because two operators have changed it without knowing of each other.
    #[serde(default)]
    pub in_conflict: bool,
    /// The longest `health-timeout` of the configuration, in seconds; 0 if it sets none.
    #[serde(default)]
    pub health_timeout: u32,
}

/// A machine in a rollout.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RolloutMachine {
    /// The machine's MAC address.
    pub mac: String,
    /// The machine's name; empty if unknown.
    pub name: String,
    /// How far it is.
    pub state: State,
    /// How often the machine has deferred its turn because it was busy.
    pub round: u16,
    /// Why its last drain was busy; may be empty.
    #[serde(default)]
    pub busy_reason: String,
    /// Whether its node answers.
    pub online: bool,
    /// Whether an operator skipped it, or a newer rollout has taken it over.
    pub skipped: bool,
    /// Why it waits or failed; may be empty.
    pub why: String,
    /// The kind of that reason, where a rule depends on it.
    #[serde(default)]
    pub trouble: Option<Trouble>,
    /// Seconds since its last step.
    pub seconds: u64,
    /// Seconds since it last answered, while it is offline; `None` if that is not known.
    #[serde(default)]
    pub silent_seconds: Option<u64>,
    /// Whether the rollout lists the machine but does not wait for it, because an operator has marked it as off or in repair.
    #[serde(default)]
    pub excused: bool,
    /// Whether `state` is that of an earlier rollout, which still has the machine down.
    #[serde(default)]
    pub earlier: bool,
    /// Whether it runs the new version and is in service, but fails its health check. Its state is then `failed`.
    #[serde(default)]
    pub unhealthy: bool,
    /// How much of the new version it has reported while it downloads; otherwise 0. At 100 it compares the versions.
    #[serde(default)]
    pub downloaded_percent: u8,
    /// Whether it is ready, and only waits for its turn. That may take any time.
    #[serde(default)]
    pub queued: bool,
}

/// What a machine's replicated state says besides its step.
#[derive(Debug, Clone, Default)]
pub struct Details {
    /// The machine's name.
    pub name: String,
    /// The failure that the machine reports about a rollout.
    pub why: String,
    /// The kind of the failure in `why`.
    pub trouble: Option<Trouble>,
    /// Seconds since the machine last answered, if it is offline and that is known.
    pub silent_seconds: Option<u64>,
    /// Whether an operator has marked the machine as off.
    pub is_off: bool,
    /// Whether an operator has marked it as in repair.
    pub is_in_repair: bool,
    /// Why the machine's last drain was busy.
    pub busy: String,
    /// The age of the state in seconds.
    pub seconds: u64,
    /// How much of a rollout's version the machine has downloaded, in percent.
    pub downloaded: u8,
}

/// The result of `rollout status`. With several rollouts, the most severe verdict counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RolloutVerdict {
    /// No machine has anything left to do.
    Done,
    /// Machines continue by themselves.
    Running,
    /// An operator has to act.
    NeedsAttention,
}

impl RolloutMachine {
    /// Whether the machine is out of service because of a rollout.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.state.is_down() && !self.unhealthy
    }

    /// Describes its state, with the progress of its download.
    #[must_use]
    pub fn activity(&self) -> String {
        match self.downloaded_percent {
            0 => self.state.to_string(),
            100 => "preparing the new version".to_owned(),
            percent => format!("{}, {percent} %", self.state),
        }
    }

    /// Whether it is down only because its resume command fails.
    #[must_use]
    pub fn cannot_resume(&self) -> bool {
        self.is_down() && self.trouble == Some(Trouble::ResumeFails)
    }
}

impl RolloutStatus {
    /// Describes the rollout of `scope`, with why machines wait and whether it is blocked.
    #[must_use]
    pub fn new(scope: Scope, progress: &Progress<'_>, details: impl Fn(&Mac) -> Details) -> Self {
        let rollout = progress.rollout.clone();
        let machines = rollout.machines.iter().zip(&progress.machines);
        let machines = machines.map(|(mac, standing)| describe(mac, standing, details(mac))).collect();
        let mut status =
            Self { scope, rollout, machines, held_by_member: progress.is_held, ..Self::default() };
        let is_staged = |(_, machine): &(usize, &MachineProgress)| {
            machine.step.state == State::Staged && !machine.is_skipped
        };
        let mut staged: Vec<_> = progress.machines.iter().enumerate().filter(is_staged).collect();
        staged.sort_by_key(|(number, machine)| (machine.step.round, *number));
        let mut has_turn = false;
        // Whether no machine has reported a step within the rollout's timeout.
        let is_still =
            status.machines.iter().all(|machine| machine.seconds > u64::from(status.rollout.patience));
        staged.retain(|(_, standing)| standing.is_online);
        let mut explained: Vec<_> = staged.iter().copied().take(MAX_EXPLAINED).collect();
        // A group may continue while those before it wait.
        for limit in &status.rollout.limits {
            let is_in_group = |number: usize| {
                status.rollout.machines.get(number).is_some_and(|mac| limit.machines.contains(mac))
            };
            explained.extend(staged.iter().find(|(number, _)| is_in_group(*number)));
        }
        explained.sort_by_key(|(number, _)| *number);
        explained.dedup_by_key(|(number, _)| *number);
        for (number, standing) in explained {
            let reason = progress.wait_reason(number, standing.step.round);
            has_turn |= reason.is_none();
            let Some(machine) = status.machines.get_mut(number) else { continue };
            // A machine may have come back with a program that does not take its turn.
            machine.queued = machine.why.is_empty() && (reason.is_some() || !is_still);
            machine.why = match reason {
                _ if machine.trouble == Some(Trouble::LastCopy) => format!("because {}", machine.why),
                _ if !machine.why.is_empty() => format!("for its download: {}", machine.why),
                Some(reason) => reason.to_string(),
                None if machine.round > 0 => "to try again".to_owned(),
                None => "for a moment".to_owned(),
            };
        }
        // A staged machine that is silent may be back in a moment.
        let works = |machine: &RolloutMachine| {
            status.is_pending(machine)
                && (machine.state != State::Staged || !machine.online)
                && !status.is_stuck(machine)
        };
        let is_moving = has_turn || status.machines.iter().any(works);
        let is_left = |machine: &RolloutMachine| status.is_pending(machine) || status.is_stuck(machine);
        status.blocked = !is_moving && status.machines.iter().any(is_left);
        status
    }

    /// Describes the state of a machine in the words of this kind of rollout.
    #[must_use]
    pub fn activity(&self, machine: &RolloutMachine) -> String {
        if self.rollout.hands_over() && machine.state == State::Starting {
            return "starting the new program".to_owned();
        }
        let Some(waves) = self.rollout.as_waves() else { return machine.activity() };
        match machine.state {
            State::Starting => "booting".to_owned(),
            State::Checking if self.healthy() < self.rollout.canary as usize => {
                format!("applying and checking (a canary watches a change for {} s)", WATCH.as_secs())
            }
            State::Checking => "applying and checking".to_owned(),
            State::Returned if machine.trouble == Some(Trouble::DrainFailed) => {
                "FAILED, unchanged".to_owned()
            }
            State::Returned => format!("FAILED, back on configuration {}", waves.generations.base),
            _ => machine.activity(),
        }
    }

    /// Whether the rollout still waits for a machine.
    #[must_use]
    pub fn is_pending(&self, machine: &RolloutMachine) -> bool {
        let is_over = match self.rollout.action {
            Action::Finished => !machine.state.is_down(),
            Action::Go | Action::Hold => {
                self.rollout.is_proven_by(machine.state) || machine.state == State::Unable
            }
        };
        !machine.skipped && !machine.excused && !is_over
    }

    /// Whether a machine is down, or may go down before it receives a rollout that replaces this one.
    #[must_use]
    pub fn may_take_down(&self, machine: &RolloutMachine) -> bool {
        let may_start = machine.state != State::Returned && (!machine.online || !self.blocked);
        self.is_pending(machine) && !machine.state.is_done() && (machine.is_down() || may_start)
    }

    /// Whether a machine needs an operator.
    #[must_use]
    pub fn is_stuck(&self, machine: &RolloutMachine) -> bool {
        let timeout = u64::from(self.rollout.patience);
        match machine.state {
            State::Unable => !machine.skipped && !machine.excused && self.rollout.action != Action::Finished,
            _ if !self.is_pending(machine) => false,
            State::Returned => true,
            State::Failed if machine.cannot_resume() => true,
            State::Checking
                if self.rollout.is_reboot()
                    && !machine.why.is_empty()
                    && machine.trouble != Some(Trouble::CheckFails) =>
            {
                true
            }
            State::Draining if machine.trouble == Some(Trouble::KeepsRestarting) => true,
            // With an external reboot, the workload manager may wait for the jobs.
            State::Draining | State::Restarting if machine.online => {
                machine.seconds > u64::from(self.rollout.drain_seconds()) + timeout + MAX_BOOT_SECONDS
            }
            // The machine may drain first, and then prove that it is healthy.
            _ if machine.is_down() => {
                machine.seconds > 2 * timeout + u64::from(self.health_timeout) + MAX_BOOT_SECONDS
            }
            State::Staged if machine.queued => false,
            State::Waiting | State::Staged if !machine.why.is_empty() && machine.seconds > timeout => true,
            // A cable may be out for a moment.
            _ => {
                machine.unhealthy
                    || !machine.online && machine.silent_seconds.is_none_or(|seconds| seconds > timeout)
            }
        }
    }

    /// Returns how many machines run the new version and are healthy.
    #[must_use]
    pub fn healthy(&self) -> usize {
        self.machines.iter().filter(|machine| machine.state.is_done()).count()
    }

    /// Whether it is done and finished. A reboot need not be finished, because it has no old version to retire.
    /// Neither does a rollback to the active configuration need `rollout finish`.
    #[must_use]
    pub fn is_over(&self) -> bool {
        let needs_finish = !self.rollout.keeps_version() || self.rollout.target_candidate().is_some();
        (self.rollout.action == Action::Finished || !needs_finish) && self.verdict() == RolloutVerdict::Done
    }

    /// Judges the rollout as a whole.
    #[must_use]
    pub fn verdict(&self) -> RolloutVerdict {
        if self.in_conflict {
            return RolloutVerdict::NeedsAttention;
        }
        let pending = || self.machines.iter().filter(|machine| self.is_pending(machine));
        if pending().next().is_none() {
            let is_stuck = self.machines.iter().any(|machine| self.is_stuck(machine));
            return if is_stuck { RolloutVerdict::NeedsAttention } else { RolloutVerdict::Done };
        }
        let needs_attention = self.blocked
            || self.rollout.action == Action::Hold
            || self.held_by_member
            || pending().any(|machine| machine.unhealthy)
            || pending().filter(|machine| self.is_stuck(machine)).count() >= self.rollout.max_down as usize;
        if needs_attention { RolloutVerdict::NeedsAttention } else { RolloutVerdict::Running }
    }
}

fn describe(mac: &Mac, standing: &MachineProgress, details: Details) -> RolloutMachine {
    let MachineProgress { step, down_elsewhere, has_left, is_skipped, is_online, has_reported } = *standing;
    let earlier = down_elsewhere.filter(|_| !has_left);
    let is_downloading = has_reported && step.state == State::Waiting;
    let [a, b, c, d, e, f] = mac;
    let state = if has_left { State::Unable } else { earlier.unwrap_or(step.state) };
    let has_reason = has_reported || earlier.is_some();
    // A machine that was switched off in the middle of its turn, or after a failure, may have shown a fault of the version.
    let is_away = !is_online && matches!(state, State::Waiting | State::Staged) && step.alarm.is_none();
    // A reboot and a way back give a marked machine its turn, if it runs.
    let has_failed = matches!(state, State::Returned | State::Failed | State::Unable) || step.alarm.is_some();
    RolloutMachine {
        mac: format!("{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x}"),
        name: details.name,
        state,
        round: if step.round == LAST_ROUND { 0 } else { step.round },
        busy_reason: if has_reported { details.busy } else { String::new() },
        online: is_online,
        skipped: is_skipped || has_left,
        why: if has_reason { details.why } else { String::new() },
        trouble: details.trouble.filter(|_| has_reason),
        silent_seconds: details.silent_seconds,
        excused: details.is_in_repair && (is_away || has_failed) || details.is_off && is_away,
        seconds: details.seconds,
        earlier: earlier.is_some(),
        unhealthy: step.alarm.is_some(),
        downloaded_percent: if is_downloading { details.downloaded } else { 0 },
        queued: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FabricState;
    use crate::State::*;
    use crate::plan::example;
    use crate::progress::reports;

    fn verdict(rollout: &Rollout, states: &[State]) -> RolloutVerdict {
        let online = rollout.machines.iter().copied().collect();
        let known = FabricState { rollouts: &[], reports: &reports(rollout, states), online: &online };
        RolloutStatus::new("all".into(), &Progress::new(rollout, false, known), |_| Details::default())
            .verdict()
    }

    #[test]
    fn a_rollout_runs_only_while_some_machine_can_continue() {
        let rollout = example(3);
        assert_eq!(verdict(&rollout, &[Healthy, Returned, Staged]), RolloutVerdict::Running);
        assert_eq!(
            verdict(&rollout, &[Returned, Staged, Staged]),
            RolloutVerdict::NeedsAttention,
            "the canary"
        );
        assert_eq!(verdict(&rollout, &[Healthy, Returned, Healthy]), RolloutVerdict::NeedsAttention);
        assert_eq!(verdict(&rollout, &[Healthy, Unable, Healthy]), RolloutVerdict::NeedsAttention);
        assert_eq!(verdict(&rollout, &[Healthy; 3]), RolloutVerdict::Done);
    }

    #[test]
    fn a_last_machine_gets_its_turn_and_its_time_unless_a_mark_excuses_it() {
        use RolloutVerdict::{Done, NeedsAttention, Running};
        let rollout = example(2);
        let timeout = u64::from(rollout.patience);
        for (state, silent_seconds, mark, expected) in [
            (Staged, Some(6), "", Running),
            (Staged, Some(timeout + 1), "", NeedsAttention),
            (Staged, Some(6), "off", Done),
            (Staged, None, "repair", Running),
            (Restarting, Some(6), "repair", Running),
            (Returned, None, "repair", Done),
            (Returned, Some(6), "off", NeedsAttention),
        ] {
            let online =
                rollout.machines.iter().copied().take(if silent_seconds.is_some() { 1 } else { 2 }).collect();
            let known = FabricState {
                rollouts: &[],
                reports: &reports(&rollout, &[Healthy, state]),
                online: &online,
            };
            let details = |_: &Mac| Details {
                silent_seconds,
                is_off: mark == "off",
                is_in_repair: mark == "repair",
                ..Details::default()
            };
            let status = RolloutStatus::new("all".into(), &Progress::new(&rollout, false, known), details);
            assert_eq!(status.verdict(), expected, "{state:?}, {silent_seconds:?}, {mark}");
        }
    }

    #[test]
    fn a_long_wait_for_a_turn_needs_nobody_unless_the_turn_is_not_taken() {
        let rollout = example(6);
        // The first machine has just taken a step, or none has.
        let verdict = |first: State, seconds: u64| {
            let reports = reports(&rollout, &[first, Staged, Staged, Staged, Staged, Staged]);
            let known =
                FabricState { rollouts: &[], reports: &reports, online: &reports.keys().copied().collect() };
            let details = |mac: &Mac| Details {
                seconds: if mac[5] == 0 { seconds } else { 3600 },
                ..Details::default()
            };
            RolloutStatus::new("all".into(), &Progress::new(&rollout, false, known), details).verdict()
        };
        assert_eq!(verdict(Draining, 5), RolloutVerdict::Running);
        assert_eq!(verdict(Healthy, 5), RolloutVerdict::Running);
        assert_eq!(verdict(Healthy, 3600), RolloutVerdict::NeedsAttention);
    }

    #[test]
    fn a_machine_is_stuck_after_its_checks_could_have_ended_or_if_its_node_keeps_restarting() {
        let mut status = RolloutStatus { rollout: example(1), ..RolloutStatus::default() };
        let checking =
            RolloutMachine { state: Checking, online: true, seconds: 3600, ..RolloutMachine::default() };
        assert!(status.is_stuck(&checking));
        status.health_timeout = 3600;
        assert!(!status.is_stuck(&checking));
        let draining = RolloutMachine { state: Draining, seconds: 1, ..checking };
        assert!(!status.is_stuck(&draining));
        assert!(status.is_stuck(&RolloutMachine { trouble: Some(Trouble::KeepsRestarting), ..draining }));
    }

    #[test]
    fn silence_needs_a_person_only_after_the_timeout() {
        let status = RolloutStatus { rollout: example(1), ..RolloutStatus::default() };
        let is_stuck = |silent_seconds| {
            status.is_stuck(&RolloutMachine { state: Staged, silent_seconds, ..RolloutMachine::default() })
        };
        let timeout = u64::from(status.rollout.patience);
        assert_eq!(
            [Some(6), Some(timeout), Some(timeout + 1), None].map(is_stuck),
            [false, false, true, true]
        );
    }

    #[test]
    fn only_a_download_for_this_rollout_shows_its_progress() {
        let rollout = example(4);
        let reports = reports(&rollout, &[Waiting, Waiting, Staged]);
        let known =
            FabricState { rollouts: &[], reports: &reports, online: &reports.keys().copied().collect() };
        let details =
            |mac: &Mac| Details { downloaded: if mac[5] == 1 { 100 } else { 40 }, ..Details::default() };
        let status = RolloutStatus::new("all".into(), &Progress::new(&rollout, false, known), details);
        let shown: Vec<String> = status.machines.iter().map(RolloutMachine::activity).collect();
        assert_eq!(shown, ["downloading, 40 %", "preparing the new version", "waiting", "downloading"]);
    }

    #[test]
    fn the_soak_time_and_machines_that_are_down_count_as_running() {
        let soaking = Rollout { soak: 60, ..example(2) };
        assert_eq!(verdict(&soaking, &[Settled, Healthy]), RolloutVerdict::Running);
        assert_eq!(verdict(&soaking, &[Settled, Settled]), RolloutVerdict::Done);
        let finished = Rollout { action: Action::Finished, ..example(2) };
        assert_eq!(verdict(&finished, &[Checking, Staged]), RolloutVerdict::Running);
        assert_eq!(verdict(&finished, &[Healthy, Staged]), RolloutVerdict::Done);
    }
}
