//! Measures what a large site costs its operator and its machines, at two sizes and beside the last release.
//!
//! The site is that of `tests/kit/large_site.rs`. One of its machines runs the real agent, and [`others`]
//! writes the states of the rest. `steps.txt` has the commands and routes.
//!
//! The site is a private fabric with shuffled names, racks, BMCs, rails, variables, a secret, and a
//! `slurm.conf` template that lists all machines. The changed line is the text of a file on every compute
//! node, and starts no trial. CPU time and memory include child processes. The node's share of a command lasts until
//! the node is idle again. Bytes are Ethernet frames. Memory is the highest sum of resident memory.
//!
//! The bystander is the real machine while it waits for the last turn of a rollout. The other states change
//! at three boots a second, with four steps for each boot.
//! The last release refuses the full site, so the last table has a site without rails and the newer
//! fields. The last release is a build for tests.
//!
//! `cargo bench --bench site` needs root, squashfs-tools and `/bin/busybox`. Environment:
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `MACHINES` | machines of the larger site; the smaller one has 20, and 100 for the figures of a machine | 10000 |
//! | `SEED` | decides the names and their order; judge a change with another one than you have tuned to | 1 |
//! | `WINDOW` | seconds for which the bystander is measured | 15 |
//! | `BOOTFABRIC_PROGRAM` | another program to measure | |
//! | `BOOTFABRIC_RELEASED` | the program to compare with, as `tests/released/build.sh` prints it | no second table |

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a benchmark stops at any error")]

#[path = "../booted.rs"]
mod booted;
mod cluster;
#[path = "../cost.rs"]
#[allow(dead_code, reason = "what only other benchmarks take")]
mod cost;
#[path = "../measure.rs"]
#[allow(dead_code, reason = "what only other benchmarks take")]
mod measure;
mod others;
mod probe;
mod steps;
#[path = "../table.rs"]
#[allow(dead_code, reason = "what only other benchmarks take")]
mod table;

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use testkit::large_site as site;
use testkit::parts;

use crate::booted::{program, setting};
use crate::cluster::{Cluster, FILES};
use crate::cost::Cost;
use crate::others::Others;
use crate::probe::Probe;
use crate::site::{Fields, Site};

/// One figure of a run.
struct Figure {
    name: String,
    value: f64,
    decimals: usize,
}

/// The figures of a run, in the order of its steps.
#[derive(Default)]
struct Figures(Vec<Figure>);

impl Figures {
    fn add(&mut self, name: &str, value: f64, decimals: usize) {
        eprintln!("  {name}: {value:.decimals$}");
        self.0.push(Figure { name: name.to_owned(), value, decimals });
    }

    /// Runs a command of the operator, and adds its cost.
    fn command(&mut self, name: &str, cluster: &Cluster, arguments: &str) -> anyhow::Result<()> {
        let cost = Cost::of(&mut cluster.command(arguments))?;
        self.add(&format!("`{name}`, CPU seconds"), cost.cpu, 2);
        self.add("… peak MB", cost.megabytes, 0);
        Ok(())
    }

    /// Prints a table with the figures of `base`, these, and their ratios.
    fn print_beside(&self, base: &Self, header: [&str; 3]) {
        table::header(&[&header[..], &["ratio"]].concat());
        for (base, Figure { name, value, decimals }) in base.0.iter().zip(&self.0) {
            let ratio = format!("{:.2}", value / base.value);
            table::row(name, &[format!("{:.decimals$}", base.value), format!("{value:.decimals$}"), ratio]);
        }
    }
}

fn main() -> anyhow::Result<()> {
    let large = usize::try_from(setting("MACHINES", 10_000))?;
    ensure!(large >= 100, "MACHINES must be at least 100");
    let program = program();
    let of_few = all_steps(&program, 20)?;
    steps::print(&of_few, &all_steps(&program, large)?, [20, large]);

    let of_small = of_machine(&program, 100, Fields::All)?;
    let header = ["all fields", "100 machines", &format!("{large} machines")];
    of_machine(&program, large, Fields::All)?.print_beside(&of_small, header);

    if let Some(released) = std::env::var_os("BOOTFABRIC_RELEASED") {
        let of_released = of_machine(&fs::canonicalize(released)?, large, Fields::Fewer)?;
        let header = [&format!("fewer fields, {large} machines"), "the last release", "this program"];
        of_machine(&program, large, Fields::Fewer)?.print_beside(&of_released, header);
    }
    Ok(())
}

fn site(machines: usize, fields: Fields) -> Site {
    Site::from_seed(machines, fields, setting("SEED", 1))
}

/// Measures all commands and routes on a site with all fields.
fn all_steps(program: &Path, machines: usize) -> anyhow::Result<Vec<steps::Step>> {
    eprintln!("all commands with {machines} machines");
    let cluster = Cluster::start(program, site(machines, Fields::All))?;
    fs::write(cluster.path("list.csv"), cluster.site.list())?;
    fs::write(cluster.path("tool.ipxe"), "#!ipxe\n")?;
    steps::run(&cluster)
}

/// Measures what a changed line and a rollout cost a machine.
fn of_machine(program: &Path, machines: usize, fields: Fields) -> anyhow::Result<Figures> {
    eprintln!("a machine among {machines}, with {}", program.display());
    let mut figures = Figures::default();
    let cluster = Cluster::start(program, site(machines, fields))?;
    change_line(&cluster, &mut figures)?;
    watch_rollout(&cluster, &mut figures)?;
    Ok(figures)
}

/// Sets a configuration with one changed line, and measures the command and the machine.
fn change_line(cluster: &Cluster, figures: &mut Figures) -> anyhow::Result<()> {
    cluster.write_site("changed");
    let probe = Probe::start(&cluster.machine)?;
    figures.command("config set", cluster, &format!("config set --yes {FILES}"))?;
    cluster.wait_for_note("changed")?;
    let used = probe.finish();
    figures.add("a machine for that changed line, CPU seconds", used.cpu, 2);
    figures.add("… kB received", used.received / 1e3, 0);
    figures.add("… peak MB", used.megabytes, 0);
    Ok(())
}

/// Measures the machine while it waits for its turn, which is the last of a rollout.
fn watch_rollout(cluster: &Cluster, figures: &mut Figures) -> anyhow::Result<()> {
    let mut others = Others::join(cluster)?;
    let probe = Probe::start(&cluster.machine)?;
    others.reboot_for(Duration::from_secs(setting("WINDOW", 15)))?;
    let used = probe.finish();
    others.check_arrival(cluster)?;
    figures.add("a bystander during a rollout, % of a core", 100.0 * used.cpu / used.seconds, 1);
    Ok(())
}
