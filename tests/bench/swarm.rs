//! Benchmarks of the real program: swarms in namespaces with shaped links, and pairs on the loopback interface.
//!
//! `cargo bench --bench swarm` runs all scenarios, or those whose names contain a word given after `--`. Environment:
//!
//! | variable | meaning |
//! |---|---|
//! | `RUNS` | the number of runs (default 3 for `crowd-16`, `crowd-32` and the last three scenarios, else 1; medians are printed) |
//! | `BOOTFABRIC_PROGRAM` | another program to measure |
//! | `KEEP` | a directory for logs and events |
//! | `WIRE` | if set, the bytes of each link are logged to `KEEP`; that takes CPU time from the nodes |
//! | `MIB` | another size for the file of a crowd |
//! | `ALONE` | if set, udpcast and libtorrent do not run |
//! | `PERF` | events for `perf stat` to count in the nodes of a crowd, such as `raw_syscalls:sys_enter` |
//! | `PAIR_GIB` | the size of the file in `pair` (default 1; three times as much disk is needed) |
//!
//! Needs root and the programs of `tests/setup.sh bench`; `gigabit-4` also 5 GiB in `/dev/shm`, `stages-8` also
//! `tests/assets.sh`. Only figures of the same run are comparable.
//!
//! | scenario | content |
//! |---|---|
//! | `crowd-16`, `crowd-32`, `crowd-64` | one seeder and 16, 32 or 64 fetching nodes that start at once, shaped links, beside udpcast |
//! | `crowd-16-slow` | 16 nodes on the links of `crowd-32`, to tell the cost of a slow link from that of a crowd |
//! | `gigabit-4` | four nodes fetch 1 GiB at 1 Gbit/s, beside libtorrent |
//! | `single` | one seeder and one fetching node, a shaped link |
//! | `late-16` | the second half of the nodes starts when a link could have carried half of the file, beside udpcast |
//! | `straggler-16` | one link has a quarter of the rate, beside udpcast |
//! | `loss-16` | each host loses 1 % of the frames that arrive, beside udpcast |
//! | `kill-16` | the seeder is killed when the others hold every chunk |
//! | `both-16` | the second half starts late, and the seeder is killed |
//! | `stages-8` | eight agents of first stages start at once and fetch boot blobs and root, compared with `fetch` of as many bytes |
//! | `tls` | chunks over plain HTTP and over TLS, as between members |
//! | `pair` | one seeder and one fetching node on loopback, compared with nginx + curl + b3sum |
//!
//! The links of `crowd-32`, `crowd-64` and `loss-16` are so slow that two cores stay a third idle.
//!
//! Each node's time counts from its own start. CPU time is that of the whole computer, including the switch and its
//! token buckets. A slow link makes a byte more expensive, because the kernel sends it in smaller pieces. Requests and
//! messages are counted as the TCP segments with data on the connections that are open at the end, so several that
//! leave together count as one. Messages include the handshakes with all neighbours. Memory is the highest sample of
//! `RssAnon`.
//!
//! `late-16`, `straggler-16` and `loss-16` compare each receiver's file with the original, for both programs. udpcast
//! sends to all at the rate of the slowest link. With `--retries-until-drop` it sends at the full rate, drops the slow
//! receiver, and sends the file to that receiver afterwards. With `--fec` it adds packets from which receivers restore
//! lost ones.
//!
//! In `loss-16`, nftables drops frames at random, and the table has the share that it counted. Segmentation offload is
//! off, so that one drop is one frame for both programs.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a benchmark stops at any error")]

mod arena;
mod counts;
mod crowd;
mod crowd_tables;
mod loss;
mod measure;
mod pair;
mod rivals;
mod stages;
mod table;
mod udpcast;
mod wire;

use arena::{Case, Crowd};
use rivals::Rival;
use testkit::cluster;
use udpcast::Tuning;

const MIB: u64 = 1024 * 1024;
const MBIT: u64 = 1_000_000;

const UDPCAST: Rival = Rival::Udpcast(Tuning::Plain);

fn main() {
    // `cargo bench` adds `--bench`; the other arguments are names.
    let names: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with("--")).collect();
    let wanted = |name: &str| names.is_empty() || names.iter().any(|word| name.contains(word.as_str()));
    let chosen_runs: Option<usize> = std::env::var("RUNS").ok().and_then(|text| text.parse().ok());
    let runs = chosen_runs.unwrap_or(3);
    let alone = std::env::var_os("ALONE").is_some();
    let chosen_mib: Option<u64> = std::env::var("MIB").ok().and_then(|text| text.parse().ok());
    let crowd = |nodes, mbit, mib, case| Crowd {
        nodes,
        rate_bit: mbit * MBIT,
        size: chosen_mib.unwrap_or(mib) * MIB,
        case,
    };
    let crowds: [(&str, Crowd, &[Rival], usize); _] = [
        ("crowd-16", crowd(16, 50, 64, Case::AtOnce), &[UDPCAST], 3),
        ("crowd-16-slow", crowd(16, 6, 16, Case::AtOnce), &[], 1),
        ("crowd-32", crowd(32, 6, 16, Case::AtOnce), &[UDPCAST], 3),
        ("crowd-64", crowd(64, 3, 12, Case::AtOnce), &[UDPCAST], 1),
        ("gigabit-4", crowd(4, 1000, 1024, Case::AtOnce), &[Rival::Libtorrent], 1),
        ("single", crowd(1, 50, 64, Case::AtOnce), &[], 1),
        ("late-16", crowd(16, 50, 64, Case::HalfLate), &[UDPCAST], 1),
        ("straggler-16", crowd(16, 50, 64, Case::OneSlow), &[UDPCAST, Rival::Udpcast(Tuning::DropSlow)], 1),
        ("loss-16", crowd(16, 12, 32, Case::Lossy), &[UDPCAST, Rival::Udpcast(Tuning::Fec)], 1),
        ("kill-16", crowd(16, 50, 64, Case::SeederKilled), &[], 1),
        ("both-16", crowd(16, 50, 64, Case::HalfLateAndSeederKilled), &[], 1),
    ];
    let mut results = Vec::new();
    for (name, crowd, rivals, usual_runs) in crowds {
        if wanted(name) {
            let rivals = if alone { &[] } else { rivals };
            results.push(crowd::measure(crowd, rivals, chosen_runs.unwrap_or(usual_runs)));
        }
    }
    crowd_tables::print(&results);
    if wanted("stages-8") {
        stages::report(8, 50 * MBIT, 64 * MIB, runs);
    }
    if wanted("tls") {
        wire::report(1024 * MIB, runs);
    }
    if wanted("pair") {
        let gib = std::env::var("PAIR_GIB").ok().and_then(|text| text.parse().ok()).unwrap_or(1);
        pair::report(gib * 1024 * MIB, runs);
    }
}
