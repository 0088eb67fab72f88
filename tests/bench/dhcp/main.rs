//! Measures DHCP under load: one node, Kea and dnsmasq in turn with `perfdhcp`, then five nodes that replicate.
//!
//! `cargo bench --bench dhcp` runs all scenarios; arguments after `--` select those whose names contain one of them.
//! `BOOTFABRIC_PROGRAM` is the path of another build. Needs root, perfdhcp, Kea and dnsmasq. Compare only figures of the same run.
//!
//! | scenario | measures |
//! |---|---|
//! | `ceiling` | the limit of perfdhcp: a server that only turns requests into replies |
//! | `rate` | best rate of whole exchanges with less than 1 % lost, 5,000 clients, by broadcast; CPU of the server |
//! | `shared` | the same, with a tenth of a processor for the server: perfdhcp is far from its limit then |
//! | `latency` | mean time to OFFER and ACK at 500 exchanges per second |
//! | `five` | five nodes at half of the rate that one reached: OFFERs per DISCOVER, addresses given twice, lost exchanges |
//! | `killed` | five nodes, of which one is killed after its offer: retries of each client |

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a benchmark stops where it cannot go on"
)]

mod load;
#[path = "../measure.rs"]
#[allow(dead_code, reason = "shared with the other benchmark")]
mod measure;
mod reflect;
mod servers;
mod storm;

use load::{Run, Tally, perfdhcp};
use servers::{Field, Server};
use storm::storm;

/// Rates in exchanges per second, tried until one loses 1 % or more.
const LADDER: [u32; 16] =
    [100, 250, 500, 750, 1000, 1500, 2000, 3000, 4000, 6000, 8000, 9000, 10_000, 12_000, 14_000, 18_000];
/// Duration of each rate in seconds.
const PERIOD: u32 = 4;
/// Share of exchanges that may be lost.
const LOST: f64 = 0.01;

fn main() {
    // `cargo bench` adds `--bench`; the other arguments are names.
    let words: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with("--")).collect();
    if let [word, address] = words.as_slice()
        && word == "reflect"
    {
        reflect::serve(address.parse().unwrap());
    }
    let wanted = |name: &str| words.is_empty() || words.iter().any(|word| name.contains(word.as_str()));
    let field = Field::new();
    if wanted("ceiling") {
        let server = field.start(Server::Reflector);
        best("ceiling", &field, &server);
    }
    let mut ours = None;
    if wanted("rate") || wanted("five") {
        for kind in [Server::Ours, Server::Kea, Server::Dnsmasq] {
            let server = field.start(kind);
            let rate = best("rate", &field, &server);
            ours = ours.or(Some(rate));
        }
    }
    if wanted("shared") {
        let rates = [Server::Ours, Server::Kea, Server::Dnsmasq].map(|kind| {
            let server = field.start(kind);
            let _hog = server.crowd();
            best("shared", &field, &server)
        });
        println!("shared     ours / Kea = {:.2}", f64::from(rates[0]) / f64::from(rates[1]));
    }
    if wanted("latency") {
        for kind in [Server::Ours, Server::Kea, Server::Dnsmasq] {
            let server = field.start(kind);
            let run = perfdhcp(&field.client, 500, 5000, 10);
            println!("latency    {:<10} {run}", server.name());
        }
    }
    if wanted("killed") {
        killed();
    }
    if wanted("five") {
        five(ours.unwrap_or(1000) / 2);
    }
}

/// Finds the best rate of `server`; 0 if it has none.
fn best(scenario: &str, field: &Field, server: &servers::Running) -> u32 {
    let mut best: Option<(u32, Run, f64)> = None;
    for rate in LADDER {
        let before = server.cpu();
        let run = perfdhcp(&field.client, rate, 5000, PERIOD);
        let cpu = (server.cpu() - before) / run.done().max(1.0) * 1e6;
        eprintln!("  {scenario} {} at {rate}: {run}, {cpu:.0} µs CPU each", server.name());
        if run.lost() >= LOST {
            break;
        }
        best = Some((rate, run, cpu));
    }
    match best {
        Some((rate, run, cpu)) => {
            println!("{scenario:<10} {:<10} {rate} per second: {run}, {cpu:.0} µs CPU each", server.name());
            rate
        }
        None => 0,
    }
}

fn five(rate: u32) {
    let field = Field::new();
    let nodes = field.start_nodes(5);
    let capture = field.capture();
    let run = perfdhcp(&field.client, rate, 5000, 8);
    let tally = Tally::of(&capture, run.sent());
    println!("five       5 nodes    {rate} per second: {run}; {tally}");
    drop(nodes);
}

/// A rate at which no processor is the limit.
const STORM_RATE: u32 = 500;
const STORM_CLIENTS: usize = 3000;
/// Number of runs, each with new nodes.
const STORMS: u32 = 3;

fn killed() {
    for _ in 0..STORMS {
        let field = Field::new();
        let nodes = field.start_nodes(5);
        let result = storm(&field.client, STORM_CLIENTS, STORM_RATE, STORM_CLIENTS / 3, |server| {
            nodes[usize::from(server.octets()[3]) - 1].kill();
        });
        println!("killed     5 nodes    {STORM_RATE} per second: {result}");
    }
}
