//! Measures what a large site costs its operator and its machines, at two sizes and beside the last release.
//!
//! The site is that of `tests/kit/large_site.rs`. One of its machines runs the real agent, and [`others`]
//! writes the states of the rest.
//!
//! The site is a private fabric with shuffled names, racks, BMCs, rails, variables, a secret, and a
//! `slurm.conf` template that lists all machines. The changed line is the text of a file on every compute
//! node, and starts no trial. CPU time and memory include child processes, and those of a command leave out
//! the node. Bytes are Ethernet frames. Memory is the highest sum of resident memory.
//!
//! The bystander is the real machine while it waits for the last turn of a rollout. The other states change
//! at three boots a second, with four steps for each boot. `image rm` and `rollout start` run with these
//! states. The last release refuses the full site, so the second table has a site without rails and the newer
//! fields. The last release is a build for tests.
//!
//! `cargo bench --bench site` needs root, squashfs-tools and `/bin/busybox`. Environment:
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `MACHINES` | machines of the larger site; the smaller one has a tenth | 10000 |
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
use crate::cluster::{Cluster, FILES, FIRST_NOTE};
use crate::cost::Cost;
use crate::others::Others;
use crate::probe::Probe;
use crate::site::{Fields, Site};

const POLICY: &str = "name = 'ci'\nchanges = ['config']\ngroups = ['compute']\n";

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
    let small = large / 10;
    ensure!(small >= 2, "MACHINES must be at least 20");
    let program = program();
    let of_small = all_steps(&program, small)?;
    let header = ["all fields", &format!("{small} machines"), &format!("{large} machines")];
    all_steps(&program, large)?.print_beside(&of_small, header);

    if let Some(released) = std::env::var_os("BOOTFABRIC_RELEASED") {
        let of_released = compared_steps(&fs::canonicalize(released)?, large)?;
        let header = [&format!("fewer fields, {large} machines"), "the last release", "this program"];
        compared_steps(&program, large)?.print_beside(&of_released, header);
    }
    Ok(())
}

/// Measures everything on a site with all fields.
fn all_steps(program: &Path, machines: usize) -> anyhow::Result<Figures> {
    eprintln!("{machines} machines with all fields");
    let mut figures = Figures::default();
    let cluster = Cluster::start(program, Site::new(machines, Fields::All))?;
    fs::write(cluster.path("list.csv"), cluster.site.list())?;
    figures.command("config import", &cluster, "config import list.csv")?;

    cluster.write_site("changed");
    figures.command("config check", &cluster, &format!("config check {FILES}"))?;
    figures.command("config diff", &cluster, &format!("config diff {FILES}"))?;
    change_line(&cluster, &mut figures)?;
    figures.command("config undo", &cluster, "config undo --yes")?;
    cluster.wait_for_note(FIRST_NOTE)?;

    cluster.write_site("proposed");
    fs::write(cluster.path("policy.toml"), POLICY)?;
    cluster.propose("proposal")?;
    figures.command("approve --policy", &cluster, "approve --policy policy.toml proposal")?;
    cluster.wait_for_note("proposed")?;

    let _others = watch_rollout(&cluster, &mut figures)?;
    figures.command("image rm", &cluster, "image rm node@4")?;
    figures.command("rollout start", &cluster, "rollout start node@3 --restart external --yes")?;
    Ok(figures)
}

/// Measures a changed line and a rollout, on a site that the last release accepts.
fn compared_steps(program: &Path, machines: usize) -> anyhow::Result<Figures> {
    eprintln!("{machines} machines with fewer fields, and {}", program.display());
    let mut figures = Figures::default();
    let cluster = Cluster::start(program, Site::new(machines, Fields::Fewer))?;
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
fn watch_rollout(cluster: &Cluster, figures: &mut Figures) -> anyhow::Result<Others> {
    let mut others = Others::join(cluster)?;
    let probe = Probe::start(&cluster.machine)?;
    others.reboot_for(Duration::from_secs(setting("WINDOW", 15)))?;
    let used = probe.finish();
    others.check_arrival(cluster)?;
    figures.add("a bystander during a rollout, % of a core", 100.0 * used.cpu / used.seconds, 1);
    Ok(others)
}
