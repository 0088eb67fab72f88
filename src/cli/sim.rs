//! `bootfabric lab sim`: simulates a swarm of many nodes in virtual time.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use fabric::exchange::sim::{Fault, Loss, Sample, Scenario};
use lab::cold_start::{Machine, MassBoot};
use lab::sim::Figures;
use lab::units::Mebibytes;
use model::limits::Rate;

use super::output::{print_json, print_line};
use super::time;
use super::transfer_bar::TransferBar;

/// Bytes of headers in a full segment on Ethernet: Ethernet, IPv4, TCP with timestamps.
const HEADERS: u32 = 66;
/// The options that conflict with `--cold-start`, whose models of firmware and of a central server do not support them.
const FAULTS: [&str; 12] = [
    "racks",
    "oversubscription",
    "origin_apart",
    "rack_blind",
    "spread",
    "loss",
    "resets",
    "churn",
    "leave",
    "late",
    "liars",
    "kill_origin",
];
/// The error if the simulation ends before all nodes are complete.
const UNFINISHED: &str = "some nodes did not finish within the simulated time: use fewer faults, shorter times or a larger --degree";

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Simulates a flash crowd in virtual time, with the code that runs in every node: one
node has a blob, and all others download it at the same moment. The same seed gives
the same run. docs/internals/simulator.md describes the model.

  bootfabric lab sim --nodes 10000 --plot swarm.svg
  bootfabric lab sim --nodes 999 --racks 25 --oversubscription 4
  bootfabric lab sim --nodes 200 --churn 20 --loss 0.1 --kill-origin
  bootfabric lab sim --nodes 200 --liars 5

--cold-start powers on all machines at once, and compares the time until each has
its root with that of a central server. --size is the root. The defaults of --rate
and --queue are then 10gbit and 1. Up to 1000 machines, and with the default --degree,
it also runs membership, dialling and records. Otherwise neighbours are random.

  bootfabric lab sim --cold-start --nodes 200 --size 1024 --firmware-time 90")]
pub(crate) struct Args {
    /// Nodes that download
    #[arg(long, default_value_t = 1000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    nodes: u32,
    /// Size of the blob, in MiB or like 1G
    #[arg(long, default_value_t = 64, value_name = "MIB", value_parser = size)]
    size: u64,
    /// Rate of each link
    #[arg(
        long,
        default_value = "50mbit",
        default_value_if("cold_start", "true", "10gbit"),
        value_name = "RATE"
    )]
    rate: Rate,
    /// Neighbours of each node
    #[arg(long, default_value_t = 32, value_name = "N", value_parser = clap::value_parser!(u32).range(2..=1000))]
    degree: u32,
    /// Racks, each behind one uplink
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    racks: u32,
    /// Links of a rack ÷ its uplink
    #[arg(long, default_value_t = 4, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1000))]
    oversubscription: u64,
    /// Put the origin outside all racks
    #[arg(long)]
    origin_apart: bool,
    /// Hide the racks from the nodes
    #[arg(long)]
    rack_blind: bool,
    /// Variation of the link rates
    #[arg(long, default_value_t = 0, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(0..=90))]
    spread: u32,
    /// Lost TCP segments
    #[arg(long, default_value_t = 0.0, value_name = "PERCENT", value_parser = percentage)]
    loss: f64,
    /// Broken connections
    #[arg(long, default_value_t = 0.0, value_name = "PERCENT", value_parser = percentage)]
    resets: f64,
    /// Nodes that crash and restart empty
    #[arg(long, default_value_t = 0, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(0..=100))]
    churn: u32,
    /// Time until they are back
    #[arg(long, default_value = "2s", value_name = "TIME", value_parser = time::duration)]
    down: Duration,
    /// Nodes that crash for good
    #[arg(long, default_value_t = 0, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(0..=100))]
    leave: u32,
    /// Nodes that join late
    #[arg(long, default_value_t = 0, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(0..=100))]
    late: u32,
    /// Time to detect a dead node
    #[arg(long, default_value = "1000", value_name = "MS", value_parser = time::short_duration)]
    notice: Duration,
    /// Nodes that send wrong chunks
    #[arg(long, default_value_t = 0, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(0..=90))]
    liars: u32,
    /// Time to start a node
    #[arg(long, default_value = "350", value_name = "MS", value_parser = time::short_duration)]
    start: Duration,
    /// Queueing delay of busy links
    #[arg(long, default_value = "26", default_value_if("cold_start", "true", "1"), value_name = "MS", value_parser = time::short_duration)]
    queue: Duration,
    /// Kill the origin after its first copy
    #[arg(long)]
    kill_origin: bool,
    /// Boot a whole cluster, see below
    #[arg(long, conflicts_with_all = FAULTS)]
    cold_start: bool,
    /// Time until the boot script
    #[arg(long, requires = "cold_start", default_value = "60s", value_name = "TIME", value_parser = boot_time)]
    firmware_time: u32,
    /// Download rate of firmware
    #[arg(long, requires = "cold_start", default_value = "500mbit", value_name = "RATE")]
    firmware_rate: Rate,
    /// Kernel and first stage in MiB
    #[arg(long, requires = "cold_start", default_value_t = 24, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..=4096))]
    boot_size: u64,
    /// Time until the agent starts
    #[arg(long, requires = "cold_start", default_value = "5s", value_name = "TIME", value_parser = boot_time)]
    kernel_time: u32,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Write the completion curve as SVG
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let scenario = scenario(args);
    if args.cold_start {
        return cold_start(args, scenario);
    }
    let begun = Instant::now();
    let outcome = scenario.run_watched(&mut progress(&scenario));
    let figures = Figures::new(&scenario, &outcome, begun.elapsed());
    if args.json {
        print_json(&figures)?;
    } else {
        print_line(&figures.table())?;
    }
    if let Some(file) = &args.plot {
        write_plot(file, &figures.plot(&outcome, &details(args)).svg())?;
    }
    ensure!(figures.all_done(), UNFINISHED);
    Ok(())
}

fn cold_start(args: &Args, scenario: Scenario) -> anyhow::Result<()> {
    let machine = Machine {
        firmware: u64::from(args.firmware_time) * 1_000_000,
        firmware_rate: args.firmware_rate.bytes_per_second(),
        boot_size: args.boot_size << 20,
        kernel: u64::from(args.kernel_time) * 1_000_000,
    };
    let begun = Instant::now();
    let mut watch = progress(&scenario);
    let cold = MassBoot::new(scenario, machine);
    let outcome = cold.run(&mut watch);
    drop(watch);
    let figures = cold.figures(&outcome, begun.elapsed());
    if args.json {
        print_json(&figures)?;
    } else {
        print_line(&figures.table())?;
    }
    if let Some(file) = &args.plot {
        write_plot(file, &figures.plot().svg())?;
    }
    ensure!(figures.complete == args.nodes as usize, UNFINISHED);
    Ok(())
}

/// Returns a function that shows samples on a progress bar, until it is dropped.
fn progress(scenario: &Scenario) -> impl FnMut(&Sample) + use<> {
    let bar = TransferBar::new("simulating", scenario.size.saturating_mul(u64::from(scenario.nodes)));
    move |sample| bar.set(sample.held)
}

fn write_plot(file: &Path, svg: &str) -> anyhow::Result<()> {
    operator::home::secret_files::refuse_as_output(file)?;
    std::fs::write(file, svg).with_context(|| format!("cannot write the plot to {}", file.display()))
}

fn scenario(args: &Args) -> Scenario {
    let crowd = Scenario::flash_crowd(args.nodes, args.size << 20, args.rate.bytes_per_second());
    let mut scenario = Scenario {
        degree: args.degree,
        seed: args.seed,
        spread: args.spread,
        headers: HEADERS,
        loss: Loss { segments: per_million(args.loss), resets: per_million(args.resets) },
        notice: micros(args.notice),
        start: micros(args.start),
        queue: micros(args.queue),
        ..crowd
    };
    if args.racks > 1 {
        scenario = scenario.in_racks(args.racks, args.oversubscription);
        if !args.rack_blind {
            scenario = scenario.with_dialled_rack_mates();
        }
        scenario.racks.known = !args.rack_blind;
        scenario.racks.origin_apart = args.origin_apart;
    }
    if args.churn > 0 {
        scenario = scenario.with_churn(args.churn, Some(micros(args.down)));
    }
    if args.leave > 0 {
        scenario = scenario.with_churn(args.leave, None);
    }
    if args.late > 0 {
        scenario = scenario.with_latecomers(args.late);
    }
    if args.liars > 0 {
        scenario = scenario.with_liars(args.liars);
    }
    if args.kill_origin {
        scenario.faults.push(Fault::OriginDiesAfterFirstCopy);
    }
    scenario
}

/// Returns the options that make the run harder, for the subtitle of the plot.
fn details(args: &Args) -> String {
    let racks = (args.racks > 1).then(|| {
        let known = if args.rack_blind { ", unknown to the nodes" } else { "" };
        format!("uplinks {}:1{known}", args.oversubscription)
    });
    let percent = |value: f64, what: &str| (value > 0.0).then(|| format!("{value} % {what}"));
    let parts = [
        Some(format!("degree {}", args.degree)),
        racks,
        percent(f64::from(args.spread), "spread of links"),
        percent(args.loss, "lost segments"),
        percent(args.resets, "broken answers"),
        percent(f64::from(args.churn), "crash and return"),
        percent(f64::from(args.leave), "leave"),
        percent(f64::from(args.late), "come late"),
        percent(f64::from(args.liars), "lie"),
        args.kill_origin.then(|| "the origin dies after its first copy".to_owned()),
    ];
    parts.into_iter().flatten().map(|part| part + ", ").collect()
}

fn percentage(text: &str) -> Result<f64, String> {
    text.trim_end_matches('%')
        .parse()
        .ok()
        .filter(|value| (0.0..=100.0).contains(value))
        .ok_or_else(|| "a number from 0 to 100 is expected".into())
}

/// Parses the time of a phase of the boot, and returns seconds.
fn boot_time(text: &str) -> Result<u32, String> {
    time::seconds_in(text, 0..=u16::MAX.into())
}

/// Converts a time to the simulation's microseconds.
fn micros(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}

/// Parses a size in MiB, or with a unit as in a topology file.
fn size(text: &str) -> Result<u64, String> {
    let size = text.parse().ok().or_else(|| Some(text.parse::<Mebibytes>().ok()?.0.into()));
    size.filter(|size| (1..=65_536).contains(size)).ok_or_else(|| "a size from 1M to 64G is expected".into())
}

/// Converts per cent to parts per million.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "from 0 to a million")]
fn per_million(percent: f64) -> u32 {
    (percent * 10_000.0).round() as u32
}
