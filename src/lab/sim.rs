//! The results of `bootfabric lab sim` as a table, as JSON and as a plot. [`fabric::exchange::sim`] does the
//! simulation.

use std::time::Duration;

use fabric::exchange::sim::{Outcome, Scenario};
use model::text::Table;
use model::units::human_bytes;
use serde::Serialize;

use crate::plot::{Mark, Plot, Series, Style};

/// Percentages of the nodes whose times are shown.
const PERCENTS: [u32; 8] = [1, 10, 25, 50, 75, 90, 99, 100];
/// Maximum number of points in a curve.
const POINTS: usize = 240;

/// The figures of one run.
#[derive(Debug, Clone, Serialize)]
pub struct Figures {
    /// Fetching nodes.
    pub nodes: u32,
    /// Neighbours of a node.
    pub degree: u32,
    /// Bytes of the blob.
    pub size: u64,
    /// Bytes per second of a link.
    pub rate: u64,
    /// Racks.
    pub racks: u32,
    /// The seed.
    pub seed: u64,
    /// Seconds that one copy takes over the slowest link or uplink: size divided by bandwidth.
    pub bound: f64,
    /// The shortest time that any swarm can achieve, in seconds: `bound` plus start-up, headers, and the rounds in which
    /// the holders of a chunk double.
    pub least: f64,
    /// Nodes that finished.
    pub complete: usize,
    /// Nodes that crashed for good.
    pub lost: u32,
    /// Seconds from joining to completion of the slowest node.
    pub last: f64,
    /// `last` divided by `bound`.
    pub stretch: f64,
    /// `last` divided by `least`.
    pub over_least: f64,
    /// Percentiles of the completion time, divided by `bound`.
    pub percentiles: Vec<(u32, f64)>,
    /// Bytes that left the origin, with messages and headers.
    pub origin_bytes: u64,
    /// `origin_bytes` divided by the size of the blob.
    pub origin_copies: f64,
    /// Seconds until the origin knew that others have every chunk.
    pub first_copy: Option<f64>,
    /// Copies of the blob that each rack received from other racks.
    pub imports: Vec<f64>,
    /// Bytes that racks received from others.
    pub cross_rack_bytes: u64,
    /// The part of `cross_rack_bytes` that was messages.
    pub cross_rack_message_bytes: u64,
    /// Messages and requests, over all nodes.
    pub messages: u64,
    /// Requests.
    pub requests: u64,
    /// Requests that failed or were cancelled.
    pub failures: u64,
    /// Peers banned, over all nodes.
    pub bans: u64,
    /// Nodes that send wrong chunks.
    pub liars: u32,
    /// Wrong chunks that the `liars` sent.
    pub offences: u64,
    /// Bytes of wrong chunks and cancelled answers.
    pub wasted_bytes: u64,
    /// Events of the simulation.
    pub steps: u64,
    /// Seconds that the simulation took.
    pub wall: f64,
    /// Samples of the time in seconds, the fraction of all bytes received, and the number of complete nodes.
    pub progress: Vec<(f64, f64, u32)>,
}

impl Figures {
    /// Computes the figures of `outcome`. The simulation took `wall`.
    #[must_use]
    pub fn new(scenario: &Scenario, outcome: &Outcome, wall: Duration) -> Self {
        let bound = seconds(outcome.bound);
        let all = whole(scenario);
        let stretch = outcome.last();
        Self {
            nodes: scenario.nodes,
            degree: scenario.degree,
            size: scenario.size,
            rate: scenario.rate,
            racks: scenario.racks.count.max(1),
            seed: scenario.seed,
            bound,
            least: seconds(outcome.least),
            complete: outcome.complete(),
            lost: outcome.lost,
            last: stretch * bound,
            stretch,
            over_least: outcome.over_least(),
            percentiles: PERCENTS.map(|percent| (percent, outcome.percentile(percent))).to_vec(),
            origin_bytes: outcome.sent.first().copied().unwrap_or(0),
            origin_copies: outcome.copies(),
            first_copy: outcome.first_copy.map(|at| seconds(at.0)),
            imports: if scenario.racks.count > 1 { outcome.imports() } else { Vec::new() },
            cross_rack_bytes: outcome.imported.iter().sum(),
            cross_rack_message_bytes: outcome.message_bytes.iter().sum(),
            messages: outcome.messages,
            requests: outcome.requests,
            failures: outcome.failures,
            bans: outcome.bans,
            liars: outcome.liars,
            offences: outcome.offences,
            wasted_bytes: outcome.wasted,
            steps: outcome.steps,
            wall: wall.as_secs_f64(),
            progress: outcome
                .progress
                .iter()
                .map(|sample| (seconds(sample.at.0), ratio(sample.held, all), sample.complete))
                .collect(),
        }
    }

    /// Checks whether every honest node that did not crash is complete.
    #[must_use]
    pub fn all_done(&self) -> bool {
        self.complete + (self.lost + self.liars) as usize >= self.nodes as usize
    }

    /// Formats the figures as a table.
    #[must_use]
    pub fn table(&self) -> String {
        let mut table = Table::default();
        let mut add = |name: &str, words: String| table.row(&[&name, &words]);
        add("nodes done", self.percentiles.iter().map(|(percent, _)| format!("{percent:>6} %")).collect());
        add("time / one copy", self.percentiles.iter().map(|(_, time)| format!("{time:>8.3}")).collect());
        add("", String::new());
        add(
            "last node",
            format!(
                "{:.1} s, {:.3} times one copy, {:.3} times the least possible",
                self.last, self.stretch, self.over_least
            ),
        );
        let gone = if self.lost > 0 { format!(", {} crashed", self.lost) } else { String::new() };
        add("complete", format!("{} of {}{gone}", self.complete, self.nodes));
        let left = human_bytes(self.origin_bytes);
        add("sent by the origin", format!("{:.3} copies ({left})", self.origin_copies));
        if let Some(at) = self.first_copy {
            add("first copy sent", format!("after {at:.1} s"));
        }
        if !self.imports.is_empty() {
            let most = self.imports.iter().copied().fold(0.0, f64::max);
            let mean = self.imports.iter().sum::<f64>() / self.imports.len() as f64;
            add("received by a rack", format!("{mean:.3} copies on average, {most:.3} at most"));
            let messages = human_bytes(self.cross_rack_message_bytes);
            add(
                "between racks",
                format!("{}, of which messages {messages}", human_bytes(self.cross_rack_bytes)),
            );
        }
        let each = |count: u64| count / u64::from(self.nodes.max(1));
        add("per node", format!("{} messages, {} requests", each(self.messages), each(self.requests)));
        if self.liars > 0 {
            let wasted = human_bytes(self.wasted_bytes);
            add("liars", format!("{} nodes, {} wrong chunks, {wasted} discarded", self.liars, self.offences));
        }
        if self.failures + self.bans > 0 {
            add("failed requests", format!("{}, {} peers banned", self.failures, self.bans));
        }
        add("simulated in", format!("{:.1} s, {} steps", self.wall, self.steps));
        format!("{}; one copy takes {:.1} s\n\n{}", self.setting(), self.bound, table.lines().join("\n"))
    }

    /// Describes the scenario in one line.
    #[must_use]
    pub fn setting(&self) -> String {
        let racks = if self.racks > 1 { format!(" in {} racks", self.racks) } else { String::new() };
        let rate = self.rate.saturating_mul(8) / 1_000_000;
        format!("{} nodes{racks}, {} over links of {rate} Mbit/s", self.nodes, human_bytes(self.size))
    }

    /// Plots the completion.
    #[must_use]
    pub fn plot(&self, outcome: &Outcome, details: &str) -> Plot {
        let held = thin(self.progress.iter().map(|&(at, held, _)| (at, held)).collect());
        let mut ends: Vec<f64> = outcome.ends.iter().flatten().map(|at| seconds(at.0)).collect();
        ends.sort_by(f64::total_cmp);
        let nodes = f64::from(self.nodes.max(1));
        let done = (0_u32..).zip(&ends).map(|(before, &at)| (at, f64::from(before + 1) / nodes));
        let first = ends.first().map(|&at| (at, 0.0));
        let complete = thin([(0.0, 0.0)].into_iter().chain(first).chain(done).collect());
        let series = |name: &str, style, points| Series { name: name.to_owned(), style, points };
        let last = ends.last().map(|&at| Mark { at, name: format!("last node {at:.1} s") });
        Plot {
            title: self.setting(),
            subtitle: format!("{details}seed {}, last node {:.3} times one copy", self.seed, self.stretch),
            series: vec![
                series("bytes held by all", Style::Area, held),
                series("nodes complete", Style::Line, complete),
                series("", Style::Ideal, vec![(0.0, 0.0), (self.bound, 1.0)]),
            ],
            marks: [Mark { at: self.bound, name: format!("one copy {:.1} s", self.bound) }]
                .into_iter()
                .chain(last)
                .collect(),
        }
    }
}

/// Thins a curve to about [`POINTS`] points, the first and the last included.
pub(crate) fn thin(points: Vec<(f64, f64)>) -> Vec<(f64, f64)> {
    let step = points.len().div_ceil(POINTS).max(1);
    let last = points.len().saturating_sub(1);
    points
        .into_iter()
        .enumerate()
        .filter(|(place, _)| place % step == 0 || *place == last)
        .map(|(_, point)| point)
        .collect()
}

fn whole(scenario: &Scenario) -> u64 {
    scenario.size.saturating_mul(u64::from(scenario.nodes))
}

#[expect(clippy::cast_precision_loss, reason = "shown with three digits")]
pub(crate) fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

pub(crate) fn seconds(micros: u64) -> f64 {
    ratio(micros, 1_000_000)
}
