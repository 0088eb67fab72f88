//! How the parts of the configuration decide about health. The simulation covers the other rules.

use std::collections::BTreeSet;

use super::*;
use crate::baseline::part;
use crate::plan::example;
use crate::{Knowledge, Part, Reports};

const PATIENCE: Duration = Duration::from_secs(600);

/// The only machine of a rollout. All its tasks succeed at once.
struct Machine {
    rollout: Rollout,
    upgrade: Upgrade,
    runs: &'static str,
    now: Duration,
    /// Whether its drain never ends.
    is_busy: bool,
}

impl Machine {
    fn new(soak: u32) -> Self {
        let upgrade = Upgrade::new(Memory::default(), Duration::ZERO);
        Self {
            rollout: Rollout { soak, ..example(1) },
            upgrade,
            runs: "6",
            now: Duration::ZERO,
            is_busy: false,
        }
    }

    /// Lets the machine work until it waits or reboots, and returns its state.
    fn sees(&mut self, broken: Option<&[Part]>) -> State {
        let mac = self.rollout.machines[0];
        let online = BTreeSet::from([mac]);
        let known = Knowledge { rollouts: &[&self.rollout], reports: &Reports::new(), online: &online };
        let seen = Observation {
            mac,
            runs: self.runs,
            progress: Some(Progress::new(&self.rollout, false, known)),
            rollouts: known.rollouts,
            has_target: true,
            has_peers: true,
            last_copy: None,
            broken,
            applied: None,
        };
        let mut next = self.upgrade.poll(self.now, &seen, None);
        let ends = |task: &Task| !(matches!(task, Task::Reboot(_)) || self.is_busy && *task == Task::Drain);
        while matches!(&next, Next::Run(task) if ends(task)) {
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
    machine.now += PATIENCE;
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
    machine.now += PATIENCE;
    machine.reboot(&starting);
    assert_eq!(machine.sees(Some(&starting)), State::Healthy);
}

#[test]
fn without_a_baseline_only_the_checks_decide() {
    let mut machine = Machine::new(0);
    // As 0.2.0 passes it on.
    let step = Step { rollout: 7, state: State::Starting, ..Step::default() };
    machine.upgrade = Upgrade::new(Memory::after_boot(step, String::new(), None), Duration::ZERO);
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
