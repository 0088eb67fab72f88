//! Which neighbours of a crowd get announcements.

use std::collections::BTreeSet;

use super::*;
use crate::exchange::core::time::{MS, SECOND};

const CHUNKS: u32 = 100;
const CROWD: u8 = 20;
const SEEDER: u8 = 99;
const PARTNERS: usize = 12;

/// Returns a node that fetches from a seeder beside [`CROWD`] others, and the neighbours that it has told to be quiet.
fn node_in_a_crowd(hint: PeerHint) -> (World, BTreeSet<NodeId>) {
    let mut world = World::new();
    world.core.fetch(world.now, &grid(0, CHUNKS), &Bitfield::empty(CHUNKS), Priority::Root);
    for number in 0..CROWD {
        world.core.peer_up(world.now, peer(number), if number == 0 { hint } else { PeerHint::default() });
        says(&mut world, peer(number), &Message::Interested { blob: blob(0) });
    }
    world.core.peer_up(world.now, peer(SEEDER), PeerHint::default());
    says(&mut world, peer(SEEDER), &Message::Bitfield { blob: blob(0), have: Bitfield::full(CHUNKS) });
    let outputs = pass(&mut world, SECOND);
    let quiet = receivers(&outputs, |message| matches!(message, Message::Quiet { .. }));
    (world, quiet)
}

fn says(world: &mut World, from: NodeId, message: &Message) -> Vec<Output> {
    world.core.message(world.now, from, message);
    world.settle()
}

fn pass(world: &mut World, time: u64) -> Vec<Output> {
    world.now = world.now.after(time);
    world.core.tick(world.now);
    world.settle()
}

/// Answers the oldest request.
fn deliver(world: &mut World) -> Vec<Output> {
    let (id, (_, blob, run)) = world.requests.pop_first().unwrap();
    world.core.stored(world.now, blob, run);
    world.core.finished(world.now, id, Ok(()));
    world.settle()
}

/// Returns the neighbours to which the node announces its next cell.
fn next_announcement(world: &mut World) -> BTreeSet<NodeId> {
    let mut outputs = deliver(world);
    outputs.extend(pass(world, 900 * MS));
    receivers(&outputs, |message| matches!(message, Message::Have { .. }))
}

fn receivers(outputs: &[Output], is_wanted: fn(&Message) -> bool) -> BTreeSet<NodeId> {
    let mut receivers = BTreeSet::new();
    for output in outputs {
        if let Output::Send { to, message } = output
            && is_wanted(message)
        {
            receivers.insert(*to);
        }
    }
    receivers
}

fn all_agree(world: &mut World) {
    for number in 0..CROWD {
        says(world, peer(number), &Message::Quiet { blob: blob(0) });
    }
}

fn is_bitfield(message: &Message) -> bool {
    matches!(message, Message::Bitfield { .. })
}

#[test]
fn a_link_is_quiet_only_if_both_ends_say_so() {
    let (mut world, quiet) = node_in_a_crowd(PeerHint::default());
    let kept = usize::from(CROWD) - quiet.len();
    assert!(kept == PARTNERS || kept == PARTNERS - 1, "the seeder may be one of the partners: {kept}");
    assert!(!quiet.contains(&peer(SEEDER)));
    assert_eq!(next_announcement(&mut world).len(), CROWD.into(), "no peer has agreed");

    all_agree(&mut world);
    let announced = next_announcement(&mut world);
    assert_eq!(announced.len(), kept);
    assert!(announced.is_disjoint(&quiet));
}

#[test]
fn a_neighbour_that_asks_again_gets_what_it_has_missed() {
    let (mut world, quiet) = node_in_a_crowd(PeerHint::default());
    all_agree(&mut world);
    next_announcement(&mut world);
    let asker = *quiet.first().unwrap();
    let outputs = says(&mut world, asker, &Message::Interested { blob: blob(0) });
    assert_eq!(receivers(&outputs, is_bitfield), [asker].into());
    assert!(next_announcement(&mut world).contains(&asker));
}

#[test]
fn a_node_that_finishes_tells_its_quiet_neighbours() {
    let (mut world, quiet) = node_in_a_crowd(PeerHint::default());
    all_agree(&mut world);
    let mut outputs = Vec::new();
    while !world.core.complete(&blob(0)) {
        outputs.extend(deliver(&mut world));
    }
    let is_full = |message: &Message| matches!(message, Message::Bitfield { have, .. } if have.is_full());
    assert_eq!(receivers(&outputs, is_full), quiet);
}

#[test]
fn a_node_that_receives_nothing_listens_to_all_again() {
    let (mut world, quiet) = node_in_a_crowd(PeerHint::default());
    all_agree(&mut world);
    world.core.peer_down(world.now, peer(SEEDER));
    let mut outputs = world.settle();
    outputs.extend(pass(&mut world, SECOND));
    assert_eq!(receivers(&outputs, |message| matches!(message, Message::Interested { .. })), quiet);
    assert_eq!(receivers(&outputs, is_bitfield), quiet);
}

#[test]
fn a_partner_that_leaves_is_replaced() {
    let (mut world, quiet) = node_in_a_crowd(PeerHint::default());
    let partner = (0..CROWD).map(peer).find(|key| !quiet.contains(key)).unwrap();
    world.core.peer_down(world.now, partner);
    deliver(&mut world);
    let outputs = pass(&mut world, SECOND);
    let asked = receivers(&outputs, |message| matches!(message, Message::Interested { .. }));
    assert!(asked.len() == 1 && asked.is_subset(&quiet), "{asked:?}");
}

#[test]
fn no_link_is_quiet_among_racks() {
    let (_, quiet) = node_in_a_crowd(PeerHint { far: true, rack: 1 });
    assert_eq!(quiet, BTreeSet::new());
}
