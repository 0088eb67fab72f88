//! Benchmarks of the real program: swarms in namespaces with shaped links, and pairs on the loopback interface.
//!
//! `cargo bench --bench swarm` runs all scenarios, or those whose names contain a word given after `--`. Environment:
//! `RUNS`, the number of runs (default 3; medians are printed); `BOOTFABRIC_PROGRAM`, another program to measure; `KEEP`, a
//! directory for logs and events; `PAIR_GIB`, the size of the file in `pair` (default 1; three times as much disk is
//! needed). Needs root; `pair` also nginx, curl and b3sum, `stages-8` also `tests/assets.sh`. Only
//! figures of the same run are comparable.
//!
//! | scenario | content |
//! |---|---|
//! | `crowd-1`, `crowd-16`, `crowd-32` | one seeder and 1, 16 or 32 fetching nodes that start at once, shaped links |
//! | `late-16` | the second half of the nodes starts when the first has half of the file |
//! | `kill-16` | the seeder is killed when the others hold every chunk |
//! | `stages-8` | eight agents of first stages start at once and fetch boot blobs and root, compared with `fetch` of as many bytes |
//! | `tls` | chunks over plain HTTP and over TLS, as in a private fabric |
//! | `pair` | one seeder and one fetching node on loopback, compared with nginx + curl + b3sum |

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a benchmark stops at any error")]

#[path = "../cluster/mod.rs"]
#[allow(dead_code, unreachable_pub, reason = "what only the tests take")]
mod cluster;
mod crowd;
mod measure;
mod pair;
mod stages;
mod wire;

use crowd::{Crowd, When};

const MIB: u64 = 1024 * 1024;
const MBIT: u64 = 1_000_000;

fn main() {
    // `cargo bench` adds `--bench`; the other arguments are names.
    let names: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with("--")).collect();
    let wanted = |name: &str| names.is_empty() || names.iter().any(|word| name.contains(word.as_str()));
    let runs = std::env::var("RUNS").ok().and_then(|text| text.parse().ok()).unwrap_or(3_usize);
    let crowds = [
        ("crowd-1", Crowd { nodes: 1, rate_bit: 50 * MBIT, size: 64 * MIB, when: When::AtOnce }),
        ("crowd-16", Crowd { nodes: 16, rate_bit: 50 * MBIT, size: 64 * MIB, when: When::AtOnce }),
        ("crowd-32", Crowd { nodes: 32, rate_bit: 25 * MBIT, size: 64 * MIB, when: When::AtOnce }),
        ("late-16", Crowd { nodes: 16, rate_bit: 50 * MBIT, size: 64 * MIB, when: When::HalfLate }),
        ("kill-16", Crowd { nodes: 16, rate_bit: 50 * MBIT, size: 64 * MIB, when: When::SeederKilled }),
    ];
    for (name, crowd) in crowds.into_iter().filter(|(name, _)| wanted(name)) {
        crowd::report(name, &crowd, runs);
    }
    if wanted("stages-8") {
        stages::report("stages-8", 8, 50 * MBIT, 64 * MIB, runs);
    }
    if wanted("tls") {
        wire::report(1024 * MIB, runs);
    }
    if wanted("pair") {
        let gib = std::env::var("PAIR_GIB").ok().and_then(|text| text.parse().ok()).unwrap_or(1);
        pair::report(gib * 1024 * MIB, runs);
    }
}
