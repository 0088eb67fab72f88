//! Damaged chunks of this node, and of its neighbours.

use super::*;
use crate::exchange::core::damage::MAX_PAUSES;

fn holds_all(world: &mut World, from: u8) {
    says(world, from, Message::Bitfield { blob: blob(0), have: Bitfield::full(100) });
}

#[test]
fn a_damaged_peer_is_paused_and_banned_only_if_it_goes_on() {
    let mut world = fetching(1);
    holds_all(&mut world, 0);
    for round in 0..=MAX_PAUSES {
        assert!(world.bans.is_empty() && !world.requests.is_empty(), "round {round}");
        while !world.requests.is_empty() {
            world.step(Step::Ends(8));
        }
        world.step(Step::Passes(60_000_000));
    }
    assert!(world.bans[&peer(0)].proof.is_some());
}

#[test]
fn a_seeder_withdraws_a_damaged_chunk_and_stops_governing() {
    let mut world = World::new();
    world.core.seed(world.now, &grid(0, 100), &Bitfield::full(100));
    for number in 0..3 {
        world.step(Step::Up(number));
        says(&mut world, number, Message::Interested { blob: blob(0) });
    }
    assert!(world.core.blobs[&blob(0)].governor.governing());
    let mut damaged = Bitfield::empty(100);
    damaged.insert(7);
    world.core.lose(world.now, blob(0), &damaged);
    let outputs = world.settle();
    let rest = Message::Bitfield { blob: blob(0), have: damaged.complement() };
    for message in [rest, Message::Open { blob: blob(0) }] {
        assert!(outputs.contains(&Output::Send { to: peer(0), message }), "{outputs:?}");
    }
    assert!(!world.core.complete(&blob(0)));
    assert_eq!(world.core.deadline(), None);
}

#[test]
fn a_stalled_fetch_asks_a_peer_that_has_denied_a_run_what_it_holds() {
    let mut world = fetching(1);
    holds_all(&mut world, 0);
    world.step(Step::Ends(0));
    while !world.requests.is_empty() {
        world.step(Step::Ends(7));
    }
    world.now = world.now.after(3_000_000);
    world.core.tick(world.now);
    let question = Output::Send { to: peer(0), message: Message::Interested { blob: blob(0) } };
    assert!(world.settle().contains(&question));
    holds_all(&mut world, 0);
    world.finish(peer(0), blob(0));
}
