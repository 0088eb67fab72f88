//! How the parts of the configuration decide about health. The simulation covers the other rules.

use std::collections::BTreeSet;

use super::*;
use crate::baseline::part;
use crate::plan::example;
use crate::{FabricState, Part, ProgramStage, Reports};

const TIMEOUT: Duration = Duration::from_secs(600);

/// The only machine of a rollout. All its tasks succeed at once.
struct Machine {
    rollout: Rollout,
    upgrade: Upgrade,
    runs: &'static str,
    now: Duration,
    /// Whether its drain never ends.
    is_busy: bool,
    /// Whether its node reaches another one.
    has_peers: bool,
    /// The tasks that it has begun.
    tasks: Vec<Task>,
}

impl Machine {
    fn new(soak: u32) -> Self {
        let upgrade = Upgrade::new(PersistedState::default(), Duration::ZERO);
        Self {
            rollout: Rollout { soak, ..example(1) },
            upgrade,
            runs: "6",
            now: Duration::ZERO,
            is_busy: false,
            has_peers: true,
            tasks: Vec::new(),
        }
    }

    /// Lets the machine work until it waits or reboots, and returns its state.
    fn sees(&mut self, broken: Option<&[Part]>) -> State {
        let mac = self.rollout.machines[0];
        let online = BTreeSet::from([mac]);
        let known = FabricState { rollouts: &[&self.rollout], reports: &Reports::new(), online: &online };
        let seen = Observation {
            mac,
            runs: self.runs,
            progress: Some(Progress::new(&self.rollout, false, known)),
            rollouts: known.rollouts,
            has_target: true,
            has_peers: self.has_peers,
            last_copy: None,
            broken,
            applied: None,
        };
        let mut next = self.upgrade.poll(self.now, &seen, None);
        while let Next::Run(task) = next {
            let ends_process = matches!(task, Task::Reboot(_) | Task::HandOver | Task::HandBack);
            let goes_on = ends_process || self.is_busy && task == Task::Drain;
            self.tasks.push(task);
            if goes_on {
                break;
            }
            next = self.upgrade.poll(self.now, &seen, Some(Ok(())));
        }
        self.upgrade.memory().step.state
    }

    /// Takes the turn while `broken` does not work, and boots the new version.
    fn reboot(&mut self, broken: &[Part]) {
        assert!(self.sees(Some(broken)).is_trial());
        self.upgrade = Upgrade::new(self.upgrade.memory().after_kexec(), self.now);
        self.runs = "7";
    }

    /// Returns a machine whose node has begun to hand over, in a rollout with a drain and a resume command.
    fn handing_over() -> Self {
        let mut machine = Self::new(0);
        machine.rollout.program =
            Some(ProgramStage::Handover { is_back: false, reboots_all: false, health: String::new() });
        machine.rollout.drain = "drain".into();
        machine.rollout.resume = "resume".into();
        assert_eq!(machine.sees(Some(&[])), State::Starting);
        assert_eq!(machine.tasks.last(), Some(&Task::HandOver));
        machine
    }

    /// Continues in another process, with the program of `version`.
    fn restart_as(&mut self, version: &'static str) {
        self.upgrade = Upgrade::new(self.upgrade.memory().clone(), self.now);
        self.runs = version;
    }
}

#[test]
fn a_machine_is_healthy_when_all_that_worked_before_works_again() {
    let old = part("mount /old", true);
    let mut machine = Machine::new(0);
    machine.reboot(std::slice::from_ref(&old));
    assert_eq!(machine.sees(None), State::Checking);
    assert_eq!(machine.sees(Some(&[part("mount /data", false)])), State::Checking);
    assert_eq!(machine.sees(Some(&[part("mount /data", true)])), State::Checking);
    assert_eq!(machine.sees(Some(&[old])), State::Healthy);
}

#[test]
fn a_version_that_breaks_a_part_fails_after_the_patience() {
    let broken = [part("mount /data", true)];
    let mut machine = Machine::new(0);
    machine.reboot(&[]);
    assert_eq!(machine.sees(Some(&broken)), State::Checking);
    machine.now += TIMEOUT;
    assert_eq!(machine.sees(Some(&broken)), State::Failed);
    assert_eq!(
        machine.upgrade.memory().why,
        "not healthy after 600 s: mount /data worked before, and failed"
    );
}

#[test]
fn in_the_soak_time_a_restart_is_no_failure_and_an_alarm_lasts_until_the_cure() {
    let failed = [part("unit db.service", true)];
    let mut machine = Machine::new(60);
    machine.reboot(&[]);
    assert_eq!(machine.sees(Some(&[])), State::Healthy);
    assert_eq!(machine.sees(None), State::Healthy);
    assert_eq!(machine.sees(Some(&[part("unit db.service", false)])), State::Healthy);
    assert_eq!(machine.sees(Some(&failed)), State::Failed);
    assert!(machine.upgrade.memory().step.alarm.is_some());
    machine.rollout.resumed += 1;
    assert_eq!(machine.sees(Some(&failed)), State::Failed);
    assert_eq!(machine.sees(Some(&[])), State::Healthy);
}

#[test]
fn a_turn_waits_for_parts_that_start_but_not_for_ever() {
    let starting = [part("mount /data", false)];
    let mut machine = Machine::new(0);
    assert_eq!(machine.sees(None), State::Staged);
    assert_eq!(machine.sees(Some(&starting)), State::Staged);
    machine.now += TIMEOUT;
    machine.reboot(&starting);
    assert_eq!(machine.sees(Some(&starting)), State::Healthy);
}

#[test]
fn without_a_baseline_only_the_checks_decide() {
    let mut machine = Machine::new(0);
    // As 0.2.0 passes it on.
    let step = Step { rollout: 7, state: State::Starting, ..Step::default() };
    machine.upgrade = Upgrade::new(PersistedState::after_boot(step, String::new(), None), Duration::ZERO);
    machine.runs = "7";
    assert_eq!(machine.sees(Some(&[part("mount /data", true)])), State::Healthy);
}

#[test]
fn a_node_that_keeps_restarting_in_its_drain_says_so_until_the_drain_ends() {
    let mut machine = Machine { is_busy: true, ..Machine::new(0) };
    machine.rollout.drain = "sleep 1000".into();
    for restarts in 0..6 {
        assert_eq!(machine.sees(Some(&[])), State::Draining);
        assert_eq!(machine.upgrade.memory().why == KEEPS_RESTARTING, restarts >= MOST_DRAINS);
        machine.upgrade = Upgrade::new(machine.upgrade.memory().clone(), machine.now);
    }
    machine.is_busy = false;
    assert!(machine.sees(Some(&[])).is_trial());
    assert_eq!(machine.upgrade.memory().why, "");
}

#[test]
fn a_handover_neither_drains_nor_reboots() {
    let mut machine = Machine::handing_over();
    machine.restart_as("7");
    assert_eq!(machine.sees(Some(&[])), State::Healthy);
    assert!(
        !machine.tasks.iter().any(|task| matches!(task, Task::Drain | Task::Reboot(_))),
        "{:?}",
        machine.tasks
    );
}

#[test]
fn a_program_that_crashes_in_its_handover_is_not_tried_again() {
    let mut machine = Machine::handing_over();
    machine.restart_as("6");
    assert_eq!(machine.sees(Some(&[])), State::Returned);
    assert_eq!(machine.tasks.iter().filter(|task| **task == Task::HandOver).count(), 1);
}

#[test]
fn a_node_that_finds_no_peer_with_the_new_program_hands_back() {
    let mut machine = Machine::handing_over();
    machine.restart_as("7");
    machine.has_peers = false;
    assert_eq!(machine.sees(Some(&[])), State::Checking);
    machine.now += TIMEOUT;
    assert_eq!(machine.sees(Some(&[])), State::Failed);
    assert_eq!(machine.tasks.last(), Some(&Task::HandBack));
    machine.restart_as("6");
    assert_eq!(machine.sees(Some(&[])), State::Returned);
    assert_eq!(machine.upgrade.memory().why, "not healthy after 600 s: its node reaches no other node");
}
