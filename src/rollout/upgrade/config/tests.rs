//! What the simulation leaves out: the problems of a configuration, and a reboot that does not bring the change.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::upgrade::{Reboot, Task, Upgrade};
use crate::waves::example;
use crate::{FabricState, Reports};

/// The only machine of some waves. All its tasks succeed.
struct Machine {
    waves: Rollout,
    upgrade: Upgrade,
    now: Duration,
}

impl Machine {
    /// Takes the turn of a machine whose system is as `before`.
    fn in_its_turn(before: &Applied) -> Self {
        let upgrade = Upgrade::new(PersistedState::default(), Duration::ZERO);
        let mut machine = Self { waves: example(1), upgrade, now: Duration::ZERO };
        machine.sees(before);
        assert_eq!(machine.upgrade.memory().candidate(), machine.waves.target_candidate());
        machine
    }

    /// Lets the machine work until it waits or reboots.
    fn sees(&mut self, applied: &Applied) -> Next {
        let mac = self.waves.machines[0];
        let online = BTreeSet::from([mac]);
        let known = FabricState { rollouts: &[&self.waves], reports: &Reports::new(), online: &online };
        let seen = Observation {
            mac,
            runs: "",
            progress: Some(Progress::new(&self.waves, false, known)),
            rollouts: known.rollouts,
            has_target: false,
            has_peers: true,
            last_copy: None,
            broken: Some(&[]),
            applied: Some(applied),
        };
        let mut next = self.upgrade.poll(self.now, &seen, None);
        while matches!(&next, Next::Run(task) if !matches!(task, Task::Reboot(_))) {
            next = self.upgrade.poll(self.now, &seen, Some(Ok(())));
        }
        next
    }

    fn state(&self) -> State {
        self.upgrade.memory().step.state
    }
}

fn active(problems: &[&str]) -> Applied {
    Applied { problems: problems.iter().map(|problem| (*problem).to_owned()).collect(), ..Applied::default() }
}

fn changed(problems: &[&str]) -> Applied {
    Applied {
        candidate: example(1).target_candidate().map(|candidate| candidate.settings),
        ..active(problems)
    }
}

#[test]
fn only_a_problem_that_the_machine_did_not_have_before_takes_it_back() {
    let old = "mount /data: retrying: no route";
    let mut machine = Machine::in_its_turn(&active(&[old]));
    machine.sees(&changed(&["mount /data: retrying: timeout"]));
    assert_eq!(machine.state(), State::Healthy);

    let mut machine = Machine::in_its_turn(&active(&[old]));
    let broken = changed(&[old, "new.service has failed: see the journal"]);
    let Next::Sleep(end) = machine.sees(&broken) else { panic!("it has no deadline") };
    assert_eq!(machine.upgrade.memory().why, "new.service has failed: see the journal");
    machine.now = end;
    machine.sees(&broken);
    assert_eq!((machine.state(), machine.upgrade.memory().candidate()), (State::Failed, None));
    machine.sees(&Applied { waits_for: Some("restart old.service".into()), ..active(&[old]) });
    assert_eq!(machine.state(), State::Failed, "it is in service before its units run");
    machine.sees(&active(&[old]));
    assert_eq!(machine.state(), State::Returned);
    assert!(machine.upgrade.memory().why.contains("new.service has failed"));
}

#[test]
fn a_reboot_that_was_needed_before_is_not_that_of_the_turn() {
    let mut machine = Machine::in_its_turn(&Applied { pending_reboot: Some(1), ..active(&[]) });
    machine.sees(&Applied { pending_reboot: Some(1), ..changed(&[]) });
    assert_eq!(machine.state(), State::Healthy);
}

#[test]
fn a_machine_reboots_once_and_fails_if_that_does_not_bring_the_change() {
    let needs_reboot = Applied { pending_reboot: Some(2), ..changed(&[]) };
    let mut machine = Machine::in_its_turn(&Applied { pending_reboot: Some(1), ..active(&[]) });
    assert_eq!(machine.sees(&needs_reboot), Next::Run(Task::Reboot(Reboot::Kexec)));
    machine.upgrade = Upgrade::new(machine.upgrade.memory().after_kexec(), machine.now);
    let Next::Sleep(end) = machine.sees(&needs_reboot) else { panic!("it has no deadline") };
    machine.now = end;
    machine.sees(&needs_reboot);
    assert_eq!(machine.state(), State::Failed);
    assert!(machine.upgrade.memory().why.ends_with("its reboot has not brought the whole change"));
}

#[test]
fn a_machine_in_service_that_undoes_the_change_stops_the_waves() {
    let mut machine = Machine::in_its_turn(&active(&[]));
    machine.sees(&changed(&[]));
    machine.sees(&Applied { trial: TrialState::Undone, ..changed(&[]) });
    assert!(machine.upgrade.memory().step.alarm.is_some());
}

#[test]
fn the_saved_memory_has_the_field_names_of_earlier_releases() {
    let memory = PersistedState::default().with_candidate(example(1).target_candidate());
    let saved = serde_json::to_value(&memory).unwrap();
    assert_eq!(saved["config"]["proposal"]["settings"][0], 7);
    assert_eq!(serde_json::from_value::<PersistedState>(saved).unwrap(), memory);
}
