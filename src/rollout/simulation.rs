//! Random rollouts with an unpredictable operator, partitions, hangs, resets, restarts of nodes, busy machines, and health
//! that comes and goes.
//!
//! Each machine runs the real [`Upgrade`](crate::upgrade::Upgrade) on its own stale knowledge, its neighbours choose its
//! version with the real rule, and the operator signs with the real commands. [`checks`] checks the invariants after
//! each event. A failure prints its seed and history; `SEED=N` runs that seed alone. [`scenarios`] has the cases that
//! few seeds reach. In the worlds of [`waves`], the operator changes the configuration instead of the version.
//!
//! A machine that boots knows only what a kexec carries, and what the nodes in its reach know. If it boots through its
//! firmware and none of them has its last step, the checks allow that it stays drained.

mod checks;
mod machine;
mod operator;
mod scenarios;
mod waves;
mod world;

use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use world::{Subject, World};

/// Much faster than musl's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs one simulation, and returns the notable things that happened in it.
fn simulate(subject: Subject, seed: u64) -> BTreeSet<&'static str> {
    let mut world = World::new(subject, seed, false);
    if catch_unwind(AssertUnwindSafe(|| world.run())).is_err() {
        eprintln!("seed {seed} fails:");
        World::new(subject, seed, true).run();
    }
    world.reached
}

/// Runs `seeds` on all processors.
fn simulate_all(subject: Subject, notable: &[&str], seeds: Range<u64>) {
    if let Ok(seed) = std::env::var("SEED") {
        return World::new(subject, seed.parse().unwrap(), true).run();
    }
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let reached: BTreeSet<_> = std::thread::scope(|scope| {
        let share = |first| seeds.clone().skip(first).step_by(threads);
        let simulate = move |seed| simulate(subject, seed);
        let run = |seeds| scope.spawn(move || Iterator::flat_map(seeds, simulate).collect::<BTreeSet<_>>());
        let running: Vec<_> = (0..threads).map(share).map(run).collect();
        running.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    let missed: Vec<_> = notable.iter().filter(|what| !reached.contains(**what)).collect();
    assert!(missed.is_empty(), "no simulation reached {missed:?}");
}

#[test]
fn ten_thousand_rollouts_do_no_harm() {
    simulate_all(Subject::Image, &checks::NOTABLE, 0..10_000);
}

#[test]
fn ten_thousand_configurations_in_waves_do_no_harm() {
    simulate_all(Subject::Configuration, &waves::NOTABLE, 0..10_000);
}

#[test]
#[ignore = "soak: takes minutes on all processors"]
fn soak_a_million_rollouts_do_no_harm() {
    simulate_all(Subject::Image, &checks::NOTABLE, 0..1_000_000);
    simulate_all(Subject::Configuration, &waves::NOTABLE, 0..500_000);
}
