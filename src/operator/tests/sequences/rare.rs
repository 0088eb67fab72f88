//! Fixed sequences that the search reaches only among hundreds of thousands.

use std::rc::Rc;

use bootfabric_operator::plan::Harm;
use rollout::ALL;

use crate::draw::{Beginning, Past};
use crate::files::Files;
use crate::judge::{self, Fault};
use crate::steps::{ANN, CI, Command, Link, Step};
use crate::table::Shared;
use crate::world::World;

/// Plays `past` and `steps` in an open fabric, and forgets which situations they have reached.
fn world_after(past: Past, steps: &[Step]) -> World {
    let beginning = Beginning { is_private: false, refuses_strangers: true, past };
    let mut world = World::new(Rc::new(Shared::new()), beginning.is_private);
    for step in beginning.steps().iter().chain(steps) {
        world.step(step).unwrap();
    }
    world.reached.clear();
    world
}

#[test]
fn status_reports_machines_whose_version_the_other_side_has_used_and_removed() {
    let steps = [
        Step::Run(ANN, Command::Back(ALL.into()), &[]),
        Step::Link(ANN, Link::CutOff),
        Step::Run(ANN, Command::Release { version: "2".into(), for_all: false }, &[]),
        Step::Run(ANN, Command::Remove("2".into()), &[]),
        Step::Run(CI, Command::Start { version: "2".into(), group: "a", all_off: false }, &[]),
    ];
    let mut world = world_after(Past::Finished, &steps);

    world.step(&Step::Link(ANN, Link::Connected)).unwrap();

    let answer = judge::ask(&world.shared, &world.cluster, "a1", None);
    assert_eq!(answer.faults, [Fault::Replaced("2".into())].into());
    assert!(world.reached.contains("status reports a machine"));
}

/// The machines lack `node@1` before and after the change. First it is the goal of their rollout, and then its start.
#[test]
fn a_change_is_refused_if_machines_would_start_with_a_version_that_is_already_lost() {
    let steps = [
        Step::Wait(5),
        Step::Run(ANN, Command::Start { version: "1".into(), group: "a", all_off: false }, &[]),
        Step::Run(ANN, Command::Remove("1".into()), &[Harm::Unbootable]),
    ];
    let mut world = world_after(Past::Open, &steps);
    let without_a = Files { groups: ["b"].into(), ..Files::complete(true, false) };

    world.step(&Step::Run(ANN, Command::Set(without_a), &[])).unwrap();

    assert!(world.reached.contains("a harm is refused"));
}

#[test]
fn keeping_a_lost_rollout_is_refused_if_its_machines_could_not_start() {
    let steps = [
        Step::Link(ANN, Link::CutOff),
        Step::Run(ANN, Command::Back(ALL.into()), &[]),
        Step::Run(ANN, Command::Remove("1".into()), &[Harm::Unbootable]),
        Step::Run(CI, Command::Start { version: "2".into(), group: ALL, all_off: true }, &[]),
        Step::Link(ANN, Link::Connected),
    ];
    let mut world = world_after(Past::Open, &steps);

    world.step(&Step::Run(ANN, Command::Settle { keeps_lost: true }, &[])).unwrap();

    assert!(world.reached.contains("a reboot into nothing is refused"));
}
