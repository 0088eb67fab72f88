//! A seeder that has sent its first copy, and a neighbour that holds the rest.

use super::*;
use crate::exchange::core::time::MS;

const SEEDER: u8 = 0;
const MATE: u8 = 1;

/// Answers the oldest request to `from` after `millis`.
fn answer(world: &mut World, from: u8, millis: u64) {
    let (id, run) = request_of(world, peer(from)).expect("a request");
    world.requests.remove(&id);
    world.now = world.now.after(millis * MS);
    world.core.stored(world.now, blob(0), run);
    world.core.finished(world.now, id, Ok(()));
    world.settle();
}

/// Returns a node that has fetched `answers` runs from its mate, when the seeder stops governing.
fn opened_after(answers: usize) -> World {
    let mut world = fetching(2);
    says(&mut world, SEEDER, Message::Offer { blob: blob(0), runs: vec![] });
    for from in [SEEDER, MATE] {
        says(&mut world, from, Message::Bitfield { blob: blob(0), have: Bitfield::full(100) });
    }
    (0..answers).for_each(|_| answer(&mut world, MATE, 50));
    says(&mut world, SEEDER, Message::Open { blob: blob(0) });
    world
}

#[test]
fn near_the_end_the_seeder_is_not_asked_for_what_the_crowd_holds() {
    let mut world = opened_after(40);
    while !world.core.complete(&blob(0)) {
        assert_eq!(request_of(&world, peer(SEEDER)), None);
        answer(&mut world, MATE, 50);
    }
}

#[test]
fn the_seeder_is_asked_while_much_is_left() {
    assert!(request_of(&opened_after(10), peer(SEEDER)).is_some());
}

#[test]
fn the_seeder_is_asked_at_once_when_the_other_holder_fails() {
    let mut world = opened_after(40);
    while let Some((id, _)) = request_of(&world, peer(MATE)) {
        world.requests.remove(&id);
        world.core.finished(world.now, id, Err(Failure::Transport("reset".into())));
        world.settle();
    }
    assert!(request_of(&world, peer(SEEDER)).is_some());
}

#[test]
fn the_seeder_is_asked_as_soon_as_the_other_holder_is_late() {
    let mut world = opened_after(40);
    let silent_since = world.now;
    while request_of(&world, peer(SEEDER)).is_none() {
        world.now = world.core.deadline().expect("a timer");
        world.core.tick(world.now);
        world.settle();
    }
    assert!(world.now.since(silent_since) < 500 * MS, "{} µs", world.now.since(silent_since));
}
