//! Fixed sequences that the search reaches only among hundreds of thousands.

use std::rc::Rc;

use bootfabric_operator::plan::Harm;
use rollout::ALL;

use crate::draw::{Beginning, Past};
use crate::files::{Dhcp, Files, Init};
use crate::judge::{self, Fault};
use crate::steps::{ANN, CI, Command, Link, Step};
use crate::table::Shared;
use crate::world::World;

/// Plays `past` and `steps` in a default fabric, and forgets which situations they have reached.
fn world_after(past: Past, steps: &[Step]) -> World {
    let beginning = Beginning { is_private: false, refuses_strangers: true, has_site_server: false, past };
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
        Step::Run(ANN, Command::Release { version: "1".into(), for_all: false }, &[]),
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
fn a_takeover_is_refused_if_the_pool_was_too_small_already() {
    let small = Files { pool: Some(4), ..Files::complete(true, false) };
    let mut world = world_after(Past::Finished, &[]);
    world.has_site_server = true;
    world.step(&Step::Run(ANN, Command::Set(small.clone()), &[])).unwrap();

    world.step(&Step::Run(ANN, Command::Set(Files { dhcp: Some(Dhcp::Fabric), ..small }), &[])).unwrap();

    assert!(world.reached.contains("a harm is refused"));
}

/// Without a node, the computer knows only the machines of the active files.
#[test]
fn a_new_machine_is_refused_if_the_pool_is_full() {
    let all = Files { pool: Some(4), ..Files::complete(true, false) };
    let four = Files { machines: &all.machines - &["b2"].into(), ..all.clone() };
    let mut world = world_after(
        Past::Finished,
        &[Step::Run(ANN, Command::Set(four), &[]), Step::Link(ANN, Link::NoNode)],
    );

    world.step(&Step::Run(ANN, Command::Set(all), &[])).unwrap();

    assert!(world.reached.contains("a harm is refused"));
}

#[test]
fn a_machine_that_has_left_does_not_hide_a_shutdown() {
    let all = Files::complete(true, false);
    let four = Files { machines: &all.machines - &["b2"].into(), ..all };
    let steps = [Step::Run(ANN, Command::Shutdown, &[]), Step::Run(ANN, Command::Set(four.clone()), &[])];
    let mut world = world_after(Past::Finished, &steps);

    world
        .step(&Step::Run(ANN, Command::Set(Files { init: Some(("a", Init::Missing)), ..four }), &[]))
        .unwrap();

    assert!(world.reached.contains("a harm is refused after a shutdown"));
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
