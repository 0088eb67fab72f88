//! Several racks: the offers of a seeder, rare cells, imports.

use super::*;
use crate::exchange::core::governor::{Fetcher, Governor};
use crate::exchange::core::rng::Rng;
use crate::exchange::core::time::{MS, SECOND};
use crate::exchange::core::view::View;

const NEAR: PeerHint = PeerHint { far: false, rack: 1 };

fn far(rack: u64) -> PeerHint {
    PeerHint { far: true, rack }
}

fn cells(count: u32) -> Arc<Grid> {
    sim::grid(blob(0), vec![32 * 1024; count as usize])
}

fn has(core: &mut Core, number: u8, grid: &Grid, held: &[u32]) {
    let mut have = Bitfield::empty(grid.chunks());
    for &cell in held {
        have.insert(cell);
    }
    core.message(Time(0), peer(number), &Message::Bitfield { blob: grid.blob(), have });
}

#[test]
fn a_seeder_gives_each_rack_an_equal_part_of_its_first_copy() {
    let grid = cells(400);
    let view = View::new(&grid, false);
    // Ten neighbours are in the seeder's rack, one or two in each other rack.
    let racks = [1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 2, 3, 3, 4];
    let crowd: BTreeMap<NeighbourId, Fetcher<'_>> =
        (0..).zip(racks).map(|(neighbour, rack)| (neighbour, Fetcher { view: &view, rack })).collect();
    let mut governor = Governor::default();
    governor.start(Time(0), Bitfield::empty(grid.cells()), &mut Rng::new(1));
    let mut given = BTreeMap::<u64, usize>::new();
    for round in 1..=10 {
        for (neighbour, offered) in governor.offers(Time(round * SECOND), &crowd, &grid, None) {
            *given.entry(racks[neighbour as usize]).or_default() += offered.len();
            for cell in offered {
                governor.seen(neighbour, cell);
                governor.seen((neighbour + 1) % 14, cell);
            }
        }
    }
    let least = given.values().min().unwrap();
    let most = given.values().max().unwrap();
    assert!(given.len() == 4 && most - least <= 1, "{given:?}");
}

#[test]
fn cells_that_are_rare_in_our_rack_come_first() {
    let grid = cells(3);
    let mut core = Core::new(peer(100), 1);
    core.seed(Time(0), &grid, &Bitfield::empty(3));
    for (number, hint) in [(0, NEAR), (1, NEAR), (2, far(2)), (3, far(3)), (4, far(4))] {
        core.peer_up(Time(0), peer(number), hint);
    }
    // Four neighbours hold the first cell. Every other cell has two holders.
    for number in 2..5 {
        has(&mut core, number, &grid, &[0]);
    }
    has(&mut core, 1, &grid, &[1, 2]);
    has(&mut core, 0, &grid, &[0, 1, 2]);
    drain(&mut core);
    core.fetch(Time(0), &grid, &Bitfield::empty(3), Priority::Root);
    let asked = drain(&mut core).into_iter().find_map(|output| match output {
        Output::Request { peer: of, run, .. } if of == peer(0) => Some(run.first),
        _ => None,
    });
    assert_eq!(asked, Some(0));
}

#[test]
fn a_seeder_of_our_rack_that_has_governed_does_not_prevent_imports() {
    let grid = cells(64);
    let mut core = Core::new(peer(100), 1);
    core.seed(Time(0), &grid, &Bitfield::empty(64));
    core.peer_up(Time(0), peer(0), NEAR);
    core.peer_up(Time(0), peer(1), far(2));
    core.message(Time(0), peer(0), &Message::Offer { blob: grid.blob(), runs: Vec::new() });
    let all: Vec<u32> = (0..64).collect();
    has(&mut core, 0, &grid, &all);
    has(&mut core, 1, &grid, &all);
    core.message(Time(0), peer(0), &Message::Open { blob: grid.blob() });
    drain(&mut core);
    core.fetch(Time(0), &grid, &Bitfield::empty(64), Priority::Root);
    let asked = |output| matches!(output, Output::Request { peer: of, .. } if of == peer(1));
    assert!(drain(&mut core).into_iter().any(asked));
}

/// The seeder's offers may expire, for example because all machines are busy.
#[test]
fn a_seeder_of_another_rack_that_stops_governing_early_gives_the_rest_at_once() {
    let grid = cells(64);
    let mut core = Core::new(peer(100), 1);
    core.seed(Time(0), &grid, &Bitfield::empty(64));
    core.peer_up(Time(0), peer(1), far(2));
    core.message(Time(0), peer(1), &Message::Offer { blob: grid.blob(), runs: Vec::new() });
    has(&mut core, 1, &grid, &(0..64).collect::<Vec<_>>());
    core.fetch(Time(0), &grid, &Bitfield::empty(64), Priority::Root);
    core.message(Time(10 * MS), peer(1), &Message::Open { blob: grid.blob() });
    core.tick(Time(20 * MS));
    let asked = |output: &Output| matches!(output, Output::Request { .. });
    assert!(drain(&mut core).iter().filter(|output| asked(output)).count() > 1);
}

/// Whether `ours` cancels its import of a cell when `theirs` announces that it fetches the same cell.
fn gives_way(ours: u8, theirs: u8) -> bool {
    let grid = cells(1);
    let mut core = Core::new(peer(ours), 1);
    core.peer_up(Time(0), peer(theirs), NEAR);
    core.peer_up(Time(0), peer(100), far(2));
    core.fetch(Time(0), &grid, &Bitfield::empty(1), Priority::Root);
    core.message(Time(0), peer(theirs), &Message::Interested { blob: grid.blob() });
    has(&mut core, 100, &grid, &[0]);
    let mut now = Time(0);
    let id = loop {
        let requests = |output| match output {
            Output::Request { id, .. } => Some(id),
            _ => None,
        };
        if let Some(id) = drain(&mut core).into_iter().find_map(requests) {
            break id;
        }
        now = core.deadline().unwrap();
        assert!(now <= Time(100 * MS), "no import");
        core.tick(now);
    };
    let claim = Message::Fetching { blob: grid.blob(), runs: vec![Run { first: 0, count: 1 }] };
    core.message(now.after(30 * MS), peer(theirs), &claim);
    drain(&mut core).contains(&Output::Cancel(id))
}

#[test]
fn one_of_two_nodes_cancels_when_both_claim_the_same_cell() {
    for other in 1..20 {
        assert_ne!(gives_way(0, other), gives_way(other, 0), "nodes 0 and {other}");
    }
}
