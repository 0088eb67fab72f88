//! Runs the lines of `steps.txt`, and measures each with the share of the operator's node.

use std::process::Stdio;
use std::time::Duration;

use anyhow::ensure;
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

use crate::cluster::Cluster;
use crate::measure::children_cpu;
use crate::probe::wait_until_idle;
use crate::table;

const STEPS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/bench/site/steps.txt");
/// The node has finished its share if it uses less than a twentieth of this time.
const REST: Duration = Duration::from_millis(200);

/// The CPU seconds of one line.
pub(crate) struct Step {
    name: String,
    own: f64,
    of_node: f64,
}

impl Step {
    fn total(&self) -> f64 {
        self.own + self.of_node
    }

    fn cells(&self) -> String {
        format!("{:.0} + {:.0}", 1e3 * self.own, 1e3 * self.of_node)
    }
}

/// Runs all lines. Goes on after a failure, and reports all of them at the end.
pub(crate) fn run(cluster: &Cluster) -> anyhow::Result<Vec<Step>> {
    let mut steps = Vec::new();
    let mut failures = Vec::new();
    wait_until_idle(&cluster.machine)?;
    let mut of_node = rested_node(cluster)?;
    for line in std::fs::read_to_string(STEPS)?
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with(['#', '-']))
    {
        let preparation = line.strip_prefix("+ ");
        let own = children_cpu();
        let output = cluster.shell(preparation.unwrap_or(line)).stdout(Stdio::null()).output()?;
        failures.extend(
            (!output.status.success())
                .then(|| format!("{line}: {}", String::from_utf8_lossy(&output.stderr))),
        );
        let own = children_cpu() - own;
        let before = std::mem::replace(&mut of_node, rested_node(cluster)?);
        if preparation.is_none() {
            let step = Step { name: name(line).to_owned(), own, of_node: of_node - before };
            eprintln!("  {}: {} ms", step.name, step.cells());
            steps.push(step);
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(steps)
}

fn name(line: &str) -> &str {
    let end = [" >", " <", " |", " ;", " $(grep"].iter().filter_map(|mark| line.find(mark)).min();
    let command = line.split_at(end.unwrap_or(line.len())).0;
    command.split_once("bootfabric ").map_or(command, |(_, rest)| rest).trim_end_matches(" $PARTS")
}

/// Returns the CPU seconds of the operator's node when it has no more work.
fn rested_node(cluster: &Cluster) -> anyhow::Result<f64> {
    let clock = clock_getcpuclockid(Pid::from_raw(cluster.node.pid().cast_signed()))?;
    loop {
        let before = Duration::from(clock.now()?);
        std::thread::sleep(REST);
        let after = Duration::from(clock.now()?);
        if after.saturating_sub(before) < REST / 20 {
            return Ok(after.as_secs_f64());
        }
    }
}

/// Prints the steps of two sites, the worst ratio first.
pub(crate) fn print(small: &[Step], large: &[Step], sizes: [usize; 2]) {
    let [few, many] = sizes.map(|size| format!("{size} machines"));
    table::header(&["CPU milliseconds of the command + of the node", &few, &many, "ratio"]);
    let mut rows: Vec<_> =
        small.iter().zip(large).map(|(small, large)| (large.total() / small.total(), small, large)).collect();
    rows.sort_by(|one, other| other.0.total_cmp(&one.0));
    for (ratio, small, large) in rows {
        table::row(&format!("`{}`", small.name), &[small.cells(), large.cells(), format!("{ratio:.1}")]);
    }
}
