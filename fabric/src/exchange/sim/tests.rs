//! The `simulation` tier: limits on ratios of virtual time. The same seeds give the same figures everywhere.
//!
//! Stretch values include payload, HTTP headers and messages, but not TCP/IP headers (another 4.6 % on a real link).

use super::{Fault, Link, Scenario};
use crate::exchange::core::Time;

const S: u64 = 64 << 20;
/// 50 and 25 Mbit/s.
const B50: u64 = 6_250_000;
const B25: u64 = 3_125_000;

#[test]
fn a_single_node_fetches_at_link_speed() {
    let stretch = Scenario::flash_crowd(1, S, B50).run().stretch(1..=1);
    assert!(stretch <= 1.03, "{stretch:.3}");
}

#[test]
fn a_flash_crowd_finishes_in_about_the_time_of_one_copy() {
    for (nodes, rate, bar) in [(16, B50, 1.06), (32, B25, 1.1)] {
        for seed in 1..=2 {
            let outcome = Scenario { seed, ..Scenario::flash_crowd(nodes, S, rate) }.run();
            let stretch = outcome.stretch(1..=nodes);
            let copies = outcome.copies();
            assert!(stretch <= bar, "{nodes} nodes, seed {seed}: stretch {stretch:.3}");
            assert!(copies <= 1.06, "{nodes} nodes, seed {seed}: {copies:.3} copies left the origin");
            assert_eq!((outcome.failures, outcome.bans), (0, 0));
        }
    }
}

#[test]
fn a_byte_costs_as_much_in_a_large_crowd_on_slow_links_as_in_a_small_one() {
    let per_mib = |nodes: u32, rate| {
        let crowd = Scenario { degree: 32, queue: 26_000, ..Scenario::flash_crowd(nodes, S, rate) };
        let outcome = crowd.run();
        assert!(outcome.stretch(1..=nodes) <= 1.15, "{nodes} nodes: {:.3}", outcome.stretch(1..=nodes));
        let mib = f64::from(nodes) * (S >> 20) as f64;
        (outcome.requests as f64 / mib, outcome.messages as f64 / mib)
    };
    let (requests, messages) = per_mib(16, B50);
    for (nodes, rate) in [(32, B25), (64, B25 / 2)] {
        let (more_requests, more_messages) = per_mib(nodes, rate);
        assert!(more_requests <= 1.2 * requests, "{nodes} nodes: {more_requests:.1} against {requests:.1}");
        assert!(more_messages <= 1.7 * messages, "{nodes} nodes: {more_messages:.1} against {messages:.1}");
    }
}

/// On fast links the same number of cells takes a hundredth of the time, so no delay may be fixed.
#[test]
fn a_crowd_on_fast_links_finishes_in_about_the_time_of_one_copy() {
    for (size, gbit) in [(8 * S, 10), (16 * S, 25)] {
        let scenario = Scenario { control: 500, ..Scenario::flash_crowd(16, size, gbit * 125_000_000) };
        let outcome = scenario.run();
        let stretch = outcome.stretch(1..=16);
        let copies = outcome.copies();
        assert!(stretch <= 1.12 && copies <= 1.06, "{gbit} Gbit/s: stretch {stretch:.3}, {copies:.3} copies");
    }
}

#[test]
fn a_faster_link_needs_fewer_requests() {
    let requests = |rate| Scenario::flash_crowd(8, S, rate).run().requests;
    let slow = requests(B50);
    let fast = requests(20 * B50);
    assert!(fast * 3 < slow * 2, "{fast} requests at 1 Gbit/s, {slow} at 50 Mbit/s");
}

#[test]
fn on_fast_links_the_origin_may_die_and_a_liar_is_found() {
    let mut scenario = Scenario::flash_crowd(16, 8 * S, 1_250_000_000);
    scenario.faults.push(Fault::OriginDiesAfterFirstCopy);
    let outcome = scenario.run();
    assert!(outcome.first_copy.is_some() && outcome.complete() == 16);
    scenario.faults = vec![Fault::Lies { node: 16 }];
    let outcome = scenario.run();
    assert_eq!((outcome.complete(), outcome.bans), (15, 15));
}

#[test]
fn latecomers_do_not_slow_down_those_before_them() {
    let mut scenario = Scenario::flash_crowd(16, S, B50);
    let half = Time(scenario.bound() / 2);
    scenario.joins = (0..16).map(|node| if node < 8 { Time(0) } else { half }).collect();
    let outcome = scenario.run();
    let first = outcome.stretch(1..=8);
    let late = outcome.stretch(9..=16);
    assert!(first <= 1.08 && late <= 1.08, "first half {first:.3}, late half {late:.3}");
}

#[test]
fn the_origin_may_die_after_its_first_copy() {
    let mut scenario = Scenario::flash_crowd(16, S, B50);
    scenario.faults.push(Fault::OriginDiesAfterFirstCopy);
    let outcome = scenario.run();
    assert!(outcome.first_copy.is_some(), "the origin never noticed that its neighbours hold a copy");
    let stretch = outcome.stretch(1..=16);
    let copies = outcome.copies();
    assert!(stretch <= 1.2 && copies <= 1.06, "stretch {stretch:.3}, {copies:.3} copies");
}

#[test]
fn a_liar_barely_slows_down_honest_nodes() {
    let mut scenario = Scenario::flash_crowd(20, S, B50);
    scenario.faults.push(Fault::Lies { node: 20 });
    let outcome = scenario.run();
    let stretch = outcome.stretch(1..=19);
    assert!(stretch <= 1.15, "{stretch:.3}");
    assert_eq!(outcome.bans, 19, "each honest node must ban the liar exactly once");
    assert!(outcome.failures <= 19, "{} offences were needed", outcome.failures);
}

#[test]
fn dead_nodes_do_not_delay_others() {
    let mut scenario = Scenario::flash_crowd(16, S, B50);
    for (node, part) in [(16, 2), (15, 3)] {
        scenario.faults.push(Fault::Dies { node, at: Time(scenario.bound() / part) });
    }
    let stretch = scenario.run().stretch(1..=14);
    assert!(stretch <= 1.1, "{stretch:.3}");
}

#[test]
fn a_mesh_of_few_neighbours_finishes() {
    let outcome = Scenario { degree: 16, ..Scenario::flash_crowd(100, S / 4, B50) }.run();
    let stretch = outcome.stretch(1..=100);
    assert!(stretch <= 1.4, "{stretch:.3}");
}

#[test]
fn chunks_travel_only_over_the_given_links() {
    let scenario = Scenario::flash_crowd(3, S / 16, B50);
    let half = Time(scenario.bound() / 2);
    let late = Time(3 * scenario.bound());
    let links =
        [(Time(0), [0, 1], true), (Time(0), [1, 2], true), (half, [2, 1], false), (late, [3, 1], true)];
    let links = links.map(|(at, ends, is_up)| Link { at, ends, is_up });
    let ends = scenario.run_linked(&links, &mut |_| {}).ends;
    assert!(ends[0].is_some_and(|end| end < late) && ends[1].is_none() && ends[2] > Some(late), "{ends:?}");
}

#[test]
fn the_same_seed_gives_the_same_outcome() {
    let scenario = Scenario { degree: 8, ..Scenario::flash_crowd(30, S / 16, B50) };
    assert_eq!(scenario.run(), scenario.run());
}

#[test]
fn five_per_cent_of_liars_cost_one_chunk_per_offence_and_at_most_a_tenth_more_time() {
    let honest = Scenario { degree: 16, ..Scenario::flash_crowd(60, S / 2, B50) };
    let before = honest.run();
    let outcome = honest.clone().with_liars(5).run();
    assert_eq!((outcome.liars, outcome.complete()), (3, 57));
    let without = before.last();
    let with = outcome.last();
    assert!(with <= 1.1 * without, "{with:.3} with liars, {without:.3} without");
    // A node bans a liar after the first wrong chunk.
    assert!(outcome.offences > 0);
    assert_eq!((outcome.offences, outcome.failures), (outcome.bans, outcome.bans));
}

/// Each node has more neighbours than partners, so it must replace those that fail.
#[test]
fn a_hundred_nodes_replace_partners_that_lie_or_die() {
    let healthy = Scenario { degree: 32, ..Scenario::flash_crowd(100, S / 2, B50) };
    let before = healthy.run().last();
    let outcome = healthy.clone().with_liars(5).with_churn(10, None).run();
    assert!(outcome.liars == 5 && outcome.complete() >= 85, "{} have finished", outcome.complete());
    assert!(outcome.last() <= 1.15 * before, "{:.3} with faults, {before:.3} without", outcome.last());
}

#[test]
fn each_rack_imports_about_one_copy_if_all_its_nodes_are_neighbours() {
    let scenario = Scenario { degree: 36, ..Scenario::flash_crowd(99, S / 4, B50) }.in_racks(5, 4);
    // So small a blob makes the last node's time vary by a tenth between seeds.
    let mut times = 0.0;
    for seed in 1..=4 {
        let outcome = Scenario { seed, ..scenario.clone() }.with_all_rack_mates().run();
        let imports = outcome.imports();
        let most = imports.iter().copied().fold(0.0, f64::max);
        let mean = imports.iter().sum::<f64>() / 5.0;
        assert!(mean <= 1.0 && most <= 1.1, "seed {seed}: {mean:.3} copies on average, {most:.3} at most");
        times += outcome.last();
    }
    assert!(times / 4.0 <= 1.4, "{:.3}", times / 4.0);
}

/// A small cluster whose only seeder is an operator's computer. In this case the seeder stops governing early.
#[test]
fn racks_share_what_they_import_from_an_origin_outside() {
    let mut scenario = Scenario::flash_crowd(6, S / 4, B50).in_racks(2, 4).with_all_rack_mates();
    scenario.racks.origin_apart = true;
    for seed in 1..=5 {
        let outcome = Scenario { seed, ..scenario.clone() }.run();
        let imports = outcome.imports();
        assert!(imports.iter().all(|&copies| copies <= 1.2), "{imports:.3?}");
        let last = outcome.last();
        assert!(last <= 2.3, "{last:.3}");
    }
}

/// The lab's example `two-racks`, with machines whose inputs wait up to `longest_wait` microseconds for a processor.
/// Nodes 4 to 6 are in the second rack.
fn busy_racks(longest_wait: u64, seed: u64) -> Scenario {
    let faults = (1..=6).map(|node| Fault::Busy { node, longest_wait }).collect();
    let racks = Scenario::flash_crowd(6, S, 2 * B50).in_racks(2, 4);
    Scenario { faults, seed, limit: Time(3_600_000_000), ..racks }
}

#[test]
fn a_rack_of_busy_nodes_imports_about_one_copy() {
    for longest_wait in [400_000, 1_000_000] {
        for seed in 1..=2 {
            let outcome = busy_racks(longest_wait, seed).run();
            let copies = outcome.imports()[1];
            assert_eq!(outcome.complete(), 6);
            assert!(copies <= 1.2, "waits of {longest_wait} µs, seed {seed}: {copies:.3} copies");
        }
    }
}

#[test]
fn a_busy_node_that_starts_late_fetches_from_its_rack() {
    let mut scenario = busy_racks(1_000_000, 1);
    scenario.joins = [0, 0, 0, 0, 20, 40].map(|second| Time(second * 1_000_000)).into();
    let outcome = scenario.run();
    let copies = outcome.imports()[1];
    assert_eq!(outcome.complete(), 6);
    assert!(copies <= 1.2, "{copies:.3} copies");
}

#[test]
fn a_busy_rack_replaces_an_importer_that_dies_or_lies() {
    let healthy = busy_racks(400_000, 1);
    let stretch = |fault, notice| {
        let mut scenario = Scenario { notice, ..healthy.clone() };
        scenario.faults.push(fault);
        scenario.run().stretch(4..=5)
    };
    // Two busy nodes are slower than three, even if they know from the start that the third is gone.
    let alone = stretch(Fault::Dies { node: 6, at: Time(1) }, 0);
    for fault in [Fault::Dies { node: 6, at: Time(10_000_000) }, Fault::Lies { node: 6 }] {
        // Nobody reports the death.
        let with = stretch(fault, healthy.limit.0);
        assert!(with <= 1.6 * alone, "{fault:?}: {with:.3}, and {alone:.3} without that node");
    }
}

/// Uses parameters measured on shaped links: see `docs/internals/simulator.md`.
#[test]
fn the_model_predicts_sixteen_real_nodes() {
    // The median of five runs: docs/internals/simulator.md.
    const REAL: f64 = 1.16;
    let crowd = Scenario::flash_crowd(16, S, B50);
    let stretch = Scenario { headers: 66, start: 350_000, queue: 26_000, ..crowd }.run().last();
    assert!((stretch / REAL - 1.0).abs() <= 0.05, "{stretch:.3}, and {REAL:.3} in reality");
}
