//! Simulations of large swarms. They take minutes, so `make soak` runs them.
//!
//! Headers, start time and queues are those measured on real shaped links; `docs/internals/simulator.md` explains the
//! limits.

use fabric::exchange::sim::{Outcome, Scenario};

const SIZE: u64 = 64 << 20;
/// 50 Mbit/s.
const RATE: u64 = 6_250_000;

fn crowd(nodes: u32) -> Scenario {
    Scenario {
        degree: 32,
        headers: 66,
        start: 350_000,
        queue: 26_000,
        ..Scenario::flash_crowd(nodes, SIZE, RATE)
    }
}

fn all_done_within(outcome: &Outcome, bar: f64) {
    let nodes = outcome.times.len();
    assert_eq!(outcome.complete(), nodes, "some nodes did not finish");
    let last = outcome.over_least();
    assert!(last <= bar, "the last of {nodes} took {last:.3} times the least possible");
}

#[test]
#[ignore = "soak: simulates for a minute or two"]
fn a_thousand_nodes() {
    all_done_within(&crowd(1_000).run(), 1.15);
}

#[test]
#[ignore = "bench: a simulated crowd of 10,000; takes up to twenty minutes and 1 GB"]
fn ten_thousand_nodes() {
    all_done_within(&crowd(10_000).run(), 1.20);
}

#[test]
#[ignore = "soak: simulates a thousand nodes twice, for up to a quarter of an hour"]
fn twenty_five_racks_of_forty_replay() {
    let scenario = crowd(999).in_racks(25, 4).with_dialled_rack_mates();
    let outcome = scenario.run();
    all_done_within(&outcome, 1.22);
    let imports = outcome.imports();
    // With headers.
    let most = imports.iter().copied().fold(0.0, f64::max);
    let mean = imports.iter().sum::<f64>() / 25.0;
    assert!(mean <= 1.1 && most <= 1.1, "{mean:.3} copies came into a rack on average, {most:.3} at most");
    assert_eq!(scenario.run(), outcome, "the same seed gave a different outcome");
}
