//! Cases that few seeds reach, each as a fixed sequence of faults. The checks of the random simulations apply here too.
//!
//! A *step* is a machine's report of its progress in a rollout.

use std::time::Duration;

use super::machine::Power;
use super::world::{Defect, VERSIONS, World};
use crate::operator::Amount;
use crate::upgrade::{Next, Task};
use crate::{RestartBy, Rollout, State};

/// The machine that has the first turn.
const CANARY: usize = 0;
const NEIGHBOUR: usize = 1;
const OLD: &str = VERSIONS[0];
const NEW: &str = VERSIONS[1];
/// Long enough to drain and to reboot, if a machine does not wait.
const LONG_WAIT: Duration = Duration::from_secs(120);

/// Returns a world of two machines that have just learned of a rollout that reboots by kexec.
fn start_rollout(defect: Option<Defect>) -> World {
    let mut world = World::calm(2);
    world.defect = defect;
    let requested = Rollout {
        image: "debian".into(),
        to: NEW.into(),
        canary: 1,
        patience: 30,
        restart: RestartBy::Kexec,
        resume: "undrain".into(),
        ..Rollout::default()
    };
    world.start(Rollout { max_down: 1, ..requested }, Amount::Count(1));
    world.gossip_fully();
    world
}

/// Isolates the canary when it begins to announce `state`, and lets [`LONG_WAIT`] pass.
fn isolate_canary_at(state: State, defect: Option<Defect>) -> World {
    let mut world = start_rollout(defect);
    world.run_until(|world| {
        let next = world.machines[CANARY].node().map(|node| &node.next);
        matches!(next, Some(Next::Run(Task::Announce(step))) if step.state == state)
    });
    world.isolate(CANARY);
    let end = world.now + LONG_WAIT;
    world.run_until(|world| world.now >= end);
    assert_ne!(world.views[NEIGHBOUR].records[CANARY].step.state, state);
    world
}

/// Lets the canary kexec, and hangs the only other node that has its step before the new system starts.
fn kexec_and_lose_the_neighbour(defect: Option<Defect>) -> World {
    let mut world = start_rollout(defect);
    world.isolate(world.operator());
    world.run_until(|world| matches!(world.machines[CANARY].power, Power::Kernel(_)));
    assert!(!world.views[world.operator()].records[CANARY].step.is_down());
    world.machines[NEIGHBOUR].power = Power::Hung;
    world.isolate(NEIGHBOUR);
    world.run_until(|world| world.is_up(CANARY));
    world
}

/// Ends the faults, and checks that both machines are then in service on the new version.
fn assert_rollout_completes(world: &mut World) {
    world.come_to_rest();
    for machine in &world.machines {
        assert_eq!(machine.runs, NEW);
        assert_eq!(machine.written.step.state, State::Healthy);
        assert_eq!(machine.drained_by, None);
    }
}

#[test]
fn a_machine_does_not_drain_until_another_node_has_its_step() {
    let mut world = isolate_canary_at(State::Draining, None);
    assert_eq!(world.machines[CANARY].drained_by, None);
    assert!(world.machines[CANARY].written.has_failure, "it does not say why it waits");
    assert_rollout_completes(&mut world);
}

#[test]
fn a_machine_does_not_reboot_until_another_node_has_its_step() {
    let mut world = isolate_canary_at(State::Starting, None);
    assert!(world.is_up(CANARY));
    assert_eq!(world.machines[CANARY].runs, OLD);
    assert_rollout_completes(&mut world);
}

#[test]
fn a_machine_that_is_reset_before_another_node_has_its_step_takes_its_turn_again() {
    let mut world = isolate_canary_at(State::Draining, None);
    world.reset(CANARY);
    assert_rollout_completes(&mut world);
}

#[test]
#[should_panic(expected = "m0 is drained")]
fn the_checks_find_a_driver_that_waits_for_no_confirmation() {
    let mut world = isolate_canary_at(State::Draining, Some(Defect::AssumesDelivery));
    world.reset(CANARY);
    world.come_to_rest();
}

#[test]
fn a_kexec_keeps_a_step_that_no_running_node_has() {
    let mut world = kexec_and_lose_the_neighbour(None);
    assert_eq!(world.machines[CANARY].written.step.state, State::Checking);
    assert_rollout_completes(&mut world);
}

#[test]
#[should_panic(expected = "m0 is drained")]
fn the_checks_find_a_kexec_that_carries_no_step() {
    kexec_and_lose_the_neighbour(Some(Defect::CarriesNoStep));
}
