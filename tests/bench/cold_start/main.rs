//! Measures a cold start: machines that are powered on together, until each can start init, and has the whole root.
//!
//! `cargo bench --bench cold_start`. Needs root, dnsmasq, nginx and `tests/assets.sh`. Each machine is a namespace that
//! behaves as iPXE does ([`firmware`]). It then runs the real agent ([`swarm`]), or downloads the root from a central
//! server ([`central`]). No kernel starts: a pause stands for it. Its default of 0 favours the fabric, which pays that
//! time in each generation of servers, while the central server pays it once. Environment variables:
//!
//! | variable | meaning |
//! |---|---|
//! | `SIDE` | `fabric` or `central`: only that side |
//! | `RUNS` | runs of the fabric, whose median counts; 3 by default. The central server is measured once |
//! | `MACHINES`, `MBIT` | number of machines and rate of each link; 16 and 50 by default |
//! | `RACKS` | routed racks with uplinks of 4:1, among which the machines are divided; none by default |
//! | `PLATFORM` | `efi`: the loader lets a machine keep its kernel as well as its first stage; `pcbios` by default |
//! | `KERNEL_SECONDS` | the pause between the last byte of the first stage and its start, on both sides |
//! | `ROOT_MB` | megabytes of a file that no boot reads, which is added to the lab's Debian |
//! | `LAZY` | `no`: init waits for the whole root; `first`: no [boot set](boot_set) is known yet |
//! | `PLOT` | file for the plot, as SVG |
//! | `FABRIC` | an operator's directory whose image is booted, instead of the lab's Debian |
//! | `BOOTFABRIC_PROGRAM` | another program than that of this build |
//! | `KEEP` | a directory for logs, events, and the timeline of each machine |
//!
//! The boot set is made up: 82 runs of 200 kB, as if a machine had booted the image before. The ratios are those of the
//! fabric's run with the median time for the whole root. A machine serves others only when it has its kernel and first
//! stage, and under BIOS it must download the kernel a second time.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a benchmark stops at any error")]
#![allow(clippy::cast_precision_loss, reason = "figures have three digits")]

#[path = "../boot_server.rs"]
mod boot_server;
mod boot_set;
mod central;
mod field;
mod firmware;
#[path = "../large_root.rs"]
mod large_root;
#[path = "../measure.rs"]
#[allow(dead_code, reason = "what only other benchmarks take")]
mod measure;
mod racks;
mod swarm;
#[path = "../table.rs"]
#[allow(dead_code, reason = "what only other benchmarks take")]
mod table;

use std::path::{Path, PathBuf};
use std::process::Command;

use assets::{Assets, RootKind};
use fabric::id::ObjectId;
use fabric::trust::Release;
use field::{Run, Setup};
use image::versions;
use lab::plot::{Mark, Plot, Series, Style};
use operator::home::Home;
use operator::publish::Fabric;
use table::figure_of;
use testkit::cluster::assets;

fn main() -> anyhow::Result<()> {
    let number =
        |name: &str, usual| std::env::var(name).map_or(usual, |text| text.parse::<usize>().expect(name));
    let path = |name: &str| std::env::var_os(name).map(PathBuf::from);
    let side = std::env::var("SIDE").unwrap_or_default();
    anyhow::ensure!(matches!(side.as_str(), "" | "fabric" | "central"), "SIDE is `fabric` or `central`");
    let lazy = std::env::var("LAZY").unwrap_or_default();
    anyhow::ensure!(matches!(lazy.as_str(), "" | "no" | "first"), "LAZY is `no` or `first`");
    let program = path("BOOTFABRIC_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_bootfabric").into());
    let files = tempfile::tempdir()?;
    let home = files.path().join("home");
    match path("FABRIC") {
        Some(given) => Home::at(Some(&given))?.copy_to(&home)?,
        None if number("ROOT_MB", 0) > 0 => {
            build_larger(&Assets::find(&program)?, &home, number("ROOT_MB", 0) as u64)?;
        }
        None => Assets::find(&program)?.home(RootKind::Debian, &home)?,
    }
    let (release_id, release) = release(&home)?;
    let setup = Setup {
        machines: number("MACHINES", 16),
        racks: number("RACKS", 0),
        rate_bit: number("MBIT", 50) as u64 * 1_000_000,
        kernel: std::time::Duration::from_secs(number("KERNEL_SECONDS", 0) as u64),
        release,
        release_id,
        keep: path("KEEP"),
        is_lazy: lazy != "no",
        has_boot_set: lazy.is_empty(),
        program,
        home,
    };
    let megabytes = |bytes: u64| bytes as f64 / 1e6;
    let Release { kernel, first_stage, root, .. } = &setup.release;
    let title = format!("Cold start of {} machines at {} Mbit/s", setup.machines, setup.rate_bit / 1_000_000);
    let sizes = format!(
        "kernel {:.1} MB, first stage {:.1} MB, root {:.1} MB; kernel starts in {} s",
        megabytes(kernel.size),
        megabytes(first_stage.size),
        megabytes(root.size),
        setup.kernel.as_secs()
    );
    table::header(&[&title, "kernel", "first stage", "root"]);
    let blobs = [kernel, first_stage, root];
    table::row("MB to download", &blobs.map(|blob| format!("{:.1}", megabytes(blob.size))));
    let mut columns =
        vec!["seconds until the last machine has", "its kernel", "enough for init", "the whole root"];
    columns.push("copies out of the first node");
    if setup.racks > 0 {
        columns.push("copies into a rack");
    }
    table::header(&columns);
    let mut sides = Vec::new();
    if side != "central" {
        let runs = (0..number("RUNS", 3).max(1)).map(|_| swarm::run(&setup)).collect();
        sides.push(("bootfabric", Style::Area, report("bootfabric", runs)));
    }
    if side != "fabric" {
        let name = "dnsmasq and nginx";
        sides.push((name, Style::Line, report(name, vec![central::run(&setup)])));
    }
    if let [(.., ours), (.., theirs)] = sides.as_slice() {
        let ratio = |get: fn(&Run) -> f64| format!("{:.2}", get(ours) / get(theirs));
        table::row("ratio", &[ratio(|run| run.last_kernel), ratio(|run| run.last_init), ratio(Run::last)]);
    }
    if let Some(file) = path("PLOT") {
        let subtitle = format!("Machines with the whole root, measured: {sizes}");
        std::fs::write(file, plot(title, subtitle, &sides).svg())?;
    }
    Ok(())
}

/// Builds the lab's Debian with a file of `megabytes` that no compression changes.
fn build_larger(assets: &Assets, home: &Path, megabytes: u64) -> anyhow::Result<()> {
    let root = tempfile::tempdir()?;
    large_root::unpack(&assets.root(RootKind::Debian)?, root.path(), megabytes)?;
    anyhow::ensure!(
        Command::new(assets.program()).args(["init", "--fabric"]).arg(home).output()?.status.success()
    );
    assets.build(RootKind::Debian, root.path(), home, &["--version", "1", "--fast"])
}

/// Returns the released image of the operator's directory `home`.
fn release(home: &Path) -> anyhow::Result<(ObjectId, Release)> {
    let home = Home::at(Some(home))?;
    let versions = versions::list(&Fabric::of(home.store()?, home.trust_root()?)?)?;
    let released = versions
        .into_iter()
        .find(|version| version.released)
        .and_then(|version| Some((version.id, version.release?)));
    released.ok_or_else(|| anyhow::anyhow!("the directory has no released image"))
}

/// Prints the row of one side, and returns its median run.
fn report(name: &str, mut runs: Vec<Run>) -> Run {
    let mut cells = vec![
        figure_of(&runs, 0, |run| run.last_kernel),
        figure_of(&runs, 0, |run| run.last_init),
        figure_of(&runs, 0, Run::last),
        figure_of(&runs, 1, |run| run.copies),
    ];
    if runs.iter().any(|run| run.imports > 0.0) {
        cells.push(figure_of(&runs, 1, |run| run.imports));
    }
    table::row(name, &cells);
    runs.sort_by(|one, other| one.last().total_cmp(&other.last()));
    runs.swap_remove((runs.len() - 1) / 2)
}

fn plot(title: String, subtitle: String, sides: &[(&str, Style, Run)]) -> Plot {
    let series = |(name, style, run): &(&str, Style, Run)| {
        let part = |machines: usize| machines as f64 / run.ready.len() as f64;
        let steps = run.ready.iter().enumerate().flat_map(|(n, &at)| [(at, part(n)), (at, part(n + 1))]);
        Series {
            name: (*name).to_owned(),
            style: *style,
            points: [(0.0, 0.0)].into_iter().chain(steps).collect(),
        }
    };
    let mark = |(.., run): &(&str, Style, Run)| Mark { at: run.last(), name: format!("{:.0} s", run.last()) };
    Plot {
        title,
        subtitle,
        series: sides.iter().map(series).collect(),
        marks: sides.iter().map(mark).collect(),
    }
}
