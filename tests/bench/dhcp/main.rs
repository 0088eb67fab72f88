//! Measures DHCP under load: one node, Kea and dnsmasq in turn with `perfdhcp`, then five nodes that replicate.
//!
//! `cargo bench --bench dhcp` runs all scenarios; arguments after `--` select those whose names contain one of them.
//! `BOOTFABRIC_PROGRAM` is the path of another build. Needs root, perfdhcp, Kea and dnsmasq. Compare only figures of the same run.
//!
//! | scenario | measures |
//! |---|---|
//! | `ceiling` | the limit of perfdhcp: a server that only turns requests into replies |
//! | `rate` | best rate of whole exchanges with less than 1 % lost, 5,000 clients, by broadcast; CPU of the server |
//! | `shared` | the same, beside a program that leaves the server about a tenth of its processor: perfdhcp is far from its limit then |
//! | `latency` | mean time to OFFER and ACK at about 500 exchanges a second |
//! | `five` | five nodes at a rate that leaves the cores a third idle: OFFERs per DISCOVER, addresses given twice, lost exchanges |
//! | `killed` | five nodes, of which one is killed after its offer: retries of each client |
//!
//! perfdhcp needs more than one core, and may send less than the rate that is set. So all rates are counted: exchanges
//! that ended with an ACK, divided by the time. The benchmark raises the rate in steps of 4 s. It stops when 1 % of the
//! exchanges are lost, or when the rate no longer rises. In the second case perfdhcp was the limit, and the table says
//! "or more". A single delay ends the climb, so a rate can move by several steps between runs.
//!
//! The five nodes share one pool. Under load, an address counts as given to two clients if both got an ACK for it at
//! any time of the run, even if the first had moved to another address.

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
#[path = "../table.rs"]
#[allow(dead_code, reason = "what only other benchmarks take")]
mod table;

use load::{Tally, perfdhcp};
use servers::{Server, Testbed};
use storm::storm;

/// The servers, in the order of the columns.
const SERVERS: [Server; 3] = [Server::Ours, Server::Kea, Server::Dnsmasq];
/// Exchanges a second that perfdhcp is asked for, until the server loses 1 % or perfdhcp sends no more than before.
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
    let field = Testbed::new();
    table::header(&["", "bootfabric", "Kea, leases in memory", "dnsmasq, with a lease file"]);
    if wanted("rate") {
        let all = SERVERS.map(|kind| best("rate", &field, &field.start(kind)));
        table::row("most exchanges a second", &all.map(Best::text));
    }
    if wanted("shared") {
        let all = SERVERS.map(|kind| {
            let server = field.start(kind);
            let _hog = server.crowd();
            best("shared", &field, &server)
        });
        table::row("the same on a core with a busy program", &all.map(Best::text));
        table::row("share of that core that the server used", &all.map(Best::cores_text));
    }
    if wanted("latency") {
        let runs = SERVERS.map(|kind| {
            let _server = field.start(kind);
            perfdhcp(&field.client, 500, 5000, 10)
        });
        table::row(
            "a light load: exchanges begun a second",
            &runs.map(|run| format!("{:.0}", run.sent_rate())),
        );
        table::row("milliseconds to the OFFER", &runs.map(|run| format!("{:.2}", run.offer_ms)));
        table::row("milliseconds to the ACK", &runs.map(|run| format!("{:.2}", run.ack_ms)));
        table::row("exchanges lost", &runs.map(|run| format!("{:.1} %", run.lost() * 100.0)));
    }
    table::header(&["case", "measured"]);
    if wanted("ceiling") {
        let rate = best("ceiling", &field, &field.start(Server::Reflector)).rate;
        table::row("perfdhcp with a server that only reflects", &[format!("{rate:.0} exchanges a second")]);
    }
    if wanted("five") {
        five();
    }
    if wanted("killed") {
        killed();
    }
}

/// The step of the ladder with the most completed exchanges, among those that lost few.
#[derive(Clone, Copy, Default)]
struct Best {
    /// Completed exchanges a second; 0 if even the first step lost too many.
    rate: f64,
    /// CPU seconds a second of the server at that step.
    cores: f64,
    /// Whether a step lost too many. Otherwise perfdhcp was the limit.
    is_servers_limit: bool,
}

impl Best {
    fn text(self) -> String {
        let Self { rate, .. } = self;
        if rate == 0.0 {
            format!("below {}", LADDER[0])
        } else if self.is_servers_limit {
            format!("{rate:.0}")
        } else {
            format!("{rate:.0} or more")
        }
    }

    fn cores_text(self) -> String {
        if self.rate == 0.0 { String::new() } else { format!("{:.0} %", self.cores * 100.0) }
    }
}

/// Climbs the ladder with `server`.
fn best(scenario: &str, field: &Testbed, server: &servers::Running) -> Best {
    let mut best = Best::default();
    for asked in LADDER {
        let before = server.cpu();
        let run = perfdhcp(&field.client, asked, 5000, PERIOD);
        let cpu = server.cpu() - before;
        let each = cpu / run.done().max(1.0) * 1e6;
        eprintln!("  {scenario} {} asked for {asked}: {run}, {each:.0} µs CPU each", server.name());
        if run.lost() >= LOST {
            best.is_servers_limit = true;
            break;
        }
        if run.done_rate() <= best.rate {
            break;
        }
        best.rate = run.done_rate();
        best.cores = cpu / f64::from(PERIOD);
    }
    best
}

fn five() {
    let field = Testbed::new();
    let nodes = field.start_nodes(5);
    let capture = field.capture();
    let busy = measure::BusyTime::start();
    let run = perfdhcp(&field.client, STORM_RATE, 5000, 8);
    let busy = busy.finish().percent;
    let tally = Tally::of(&capture, run.sent());
    table::row("five nodes", &[format!("{run}; {tally}; {busy:.0} % of the cores busy")]);
    drop(nodes);
}

/// A rate at which no processor is the limit.
const STORM_RATE: u32 = 500;
const STORM_CLIENTS: usize = 3000;

fn killed() {
    let field = Testbed::new();
    let nodes = field.start_nodes(5);
    let result = storm(&field.client, STORM_CLIENTS, STORM_RATE, STORM_CLIENTS / 3, |server| {
        nodes[usize::from(server.octets()[3]) - 1].kill();
    });
    table::row("five nodes; the one that answers is killed", &[result.to_string()]);
}
