//! Measures a virtual machine from power-on to an SSH login, beside the same Debian with `live-boot`.
//!
//! One emulated BIOS machine with two processors boots the lab's Debian, until a command runs over SSH. The other side
//! has the same kernel and root, and `live-boot` fetches its squashfs from nginx, behind dnsmasq. The server's link is
//! shaped. dnsmasq answers iPXE's router solicitation as a node does; without that answer, iPXE waits 13 s longer.
//!
//! The large root has a file of 920 MB that no boot reads, and is packed with `--fast`. At the first boot of an image,
//! no machine has published yet which chunks a boot reads. Phases below a quarter of a second get no row.
//!
//! The emulated processors bound most steps. In the phase `release` the agent hashes the first stage, to serve it
//! without a download. With the large root, init shares the processors with the download of the rest.
//!
//! `cargo bench --bench login` runs both scenarios, or the one named after `--`: `small` or `large`. Needs root, QEMU,
//! dnsmasq, nginx and `tests/assets.sh`. Environment:
//!
//! | variable | meaning |
//! |---|---|
//! | `RUNS` | boots, whose median counts; 3 by default. The first boot of the image is listed apart |
//! | `ALONE` | if set, `live-boot` does not run |
//! | `BOOTFABRIC_PROGRAM` | another program than that of this build |
//! | `NETLAB_KEEP` | a directory for consoles and events |

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a benchmark stops at any error")]

#[path = "../boot_server.rs"]
mod boot_server;
mod fabric_side;
#[path = "../large_root.rs"]
mod large_root;
mod live_boot;
mod room;
#[path = "../table.rs"]
mod table;

use std::collections::BTreeMap;
use std::path::PathBuf;

use assets::{Assets, RootKind};
use fabric_side::{Boot, FabricSide};
use image::Effort;
use live_boot::LiveBoot;
use table::{figure, figure_of, median};
use testkit::cluster::assets;

/// A root, and the links that it travels over.
struct Scenario {
    name: &'static str,
    /// Megabytes that are added to the lab's Debian.
    filler: u64,
    effort: Effort,
    mbit: u64,
    /// Most boots of `live-boot`. One is enough where the link sets its time.
    peer_runs: usize,
}

const SCENARIOS: [Scenario; 2] = [
    Scenario { name: "large", filler: 920, effort: Effort::Fast, mbit: 100, peer_runs: 1 },
    Scenario { name: "small", filler: 0, effort: Effort::Full, mbit: 1000, peer_runs: usize::MAX },
];

/// Seconds from which a phase of the first stage gets a row.
const LONG_PHASE: f64 = 0.25;

/// The results of a scenario.
struct Results {
    title: String,
    /// The boot before which no boot set was known.
    first: Boot,
    ours: Vec<Boot>,
    theirs: Vec<f64>,
}

fn main() -> anyhow::Result<()> {
    // `cargo bench` adds `--bench`.
    let names: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with("--")).collect();
    let program = std::env::var_os("BOOTFABRIC_PROGRAM");
    let program = program.map_or_else(|| env!("CARGO_BIN_EXE_bootfabric").into(), PathBuf::from);
    let assets = Assets::find(&program)?;
    let mut all = Vec::new();
    for scenario in &SCENARIOS {
        if names.is_empty() || names.iter().any(|name| name == scenario.name) {
            all.push(measure(&assets, scenario)?);
        }
    }
    print_logins(&all);
    print_steps(&all);
    Ok(())
}

/// Boots both sides in turn.
fn measure(assets: &Assets, scenario: &Scenario) -> anyhow::Result<Results> {
    let runs = std::env::var("RUNS").map_or(Ok(3_usize), |text| text.parse())?;
    let tree = tempfile::tempdir()?;
    large_root::unpack(&assets.root(RootKind::Debian)?, tree.path(), scenario.filler)?;
    let fabric = FabricSide::start(assets, tree.path(), scenario)?;
    let live_boot = match std::env::var_os("ALONE") {
        Some(_) => None,
        None => Some(LiveBoot::start(tree.path(), scenario)?),
    };
    let title = format!("{} MB at {} Mbit/s", fabric.root_bytes / 1_000_000, scenario.mbit);
    let first = fabric.boot(0)?;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for number in 1..=runs {
        ours.push(fabric.boot(number)?);
        if let Some(live_boot) = &live_boot
            && number <= scenario.peer_runs
        {
            theirs.push(live_boot.boot(number)?);
        }
    }
    Ok(Results { title, first, ours, theirs })
}

fn print_logins(all: &[Results]) {
    table::header(&[
        "seconds until the login",
        "bootfabric, after an earlier boot",
        "`live-boot`",
        "ratio",
        "first boot of the image",
    ]);
    for results in all {
        let ours = figure_of(&results.ours, 1, |boot| boot.login);
        let first = figure(&[results.first.login], 1);
        if results.theirs.is_empty() {
            table::row(&results.title, &[ours, String::new(), String::new(), first]);
            continue;
        }
        let pairs = results.ours.iter().zip(results.theirs.iter().cycle());
        let ratios: Vec<f64> = pairs.map(|(ours, theirs)| ours.login / theirs).collect();
        table::row(&results.title, &[ours, figure(&results.theirs, 1), figure(&ratios, 2), first]);
    }
}

/// Prints where bootfabric's time goes.
fn print_steps(all: &[Results]) {
    let mut columns = vec!["seconds"];
    columns.extend(all.iter().map(|results| results.title.as_str()));
    table::header(&columns);
    let row = |name: &str, get: &dyn Fn(&Boot) -> f64| {
        let cells: Vec<String> = all.iter().map(|results| figure_of(&results.ours, 1, get)).collect();
        table::row(name, &cells);
    };
    row("firmware, downloads and kernel", &|boot| boot.first_stage);
    row("first stage", &|boot| boot.init - boot.first_stage);
    for phase in long_phases(all) {
        row(&format!("… phase `{phase}`"), &|boot| boot.seconds_of(&phase));
    }
    row("init until the login", &|boot| boot.login - boot.init);
}

/// Returns the phases that are long in any scenario, in the order of the boot.
fn long_phases(all: &[Results]) -> Vec<String> {
    let mut long = BTreeMap::new();
    for results in all {
        for (position, (phase, _)) in results.first.phases.iter().enumerate() {
            let seconds: Vec<f64> = results.ours.iter().map(|boot| boot.seconds_of(phase)).collect();
            if median(&seconds) >= LONG_PHASE {
                long.insert(position, phase.clone());
            }
        }
    }
    long.into_values().collect()
}
