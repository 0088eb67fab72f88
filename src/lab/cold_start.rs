//! Simulates a cold start for `bootfabric lab sim --cold-start`, and compares it with a central server of the same link rate.
//!
//! `firmware` simulates the time until each machine's agent starts on its root, and which nodes become peers. The
//! simulation of the chunk exchange (`fabric::exchange::sim`) then downloads the root from these peers.

mod firmware;
mod members;
mod server;
mod time;

use std::time::Duration;

use fabric::exchange::core::Time;
use fabric::exchange::sim::{Link, Outcome, Sample, Scenario};
use model::text::Table;
use model::units::human_bytes;
use pxe::http::download_slots::LEAST_SLOTS;
use serde::Serialize;

use self::firmware::Boots;
pub use self::members::{DIALLED_DEGREE, MAX_SWARM, Swarm};
use self::time::{micros, time};
use crate::plot::{Mark, Plot, Series, Style};
use crate::sim::{ratio, seconds, thin};

/// Bytes of content in a full TCP segment.
const SEGMENT: u64 = 1448;

/// The warning for a case that the model does not cover.
const FULL_LINKS: &str = "\nFirmware can fill these links. The model ignores that it competes with the root, so bootfabric will be slower.";

/// What a machine does before its agent starts.
#[derive(Debug, Clone, Copy)]
pub struct Machine {
    /// Microseconds from power-on until the request for the boot script.
    pub firmware: u64,
    /// Bytes per second that the firmware downloads at most.
    pub firmware_rate: u64,
    /// Bytes of kernel and first stage.
    pub boot_size: u64,
    /// Microseconds from the last of those bytes until the agent starts.
    pub kernel: u64,
}

/// A cold start whose firmware phase is simulated, and whose root is still to be fetched.
#[derive(Debug)]
pub struct MassBoot {
    /// The download of the root. Its clock starts just before the first machine joins.
    scenario: Scenario,
    /// When the clock of `scenario` starts, in microseconds since power-on.
    offset: u64,
    machine: Machine,
    boots: Boots,
}

impl MassBoot {
    /// Simulates the firmware of the nodes of `scenario`, whose blob is the root.
    #[must_use]
    pub fn new(mut scenario: Scenario, machine: Machine) -> Self {
        let boots = firmware::run(&scenario, machine);
        let offset = boots.joins.iter().min().map_or(0, |first| first.saturating_sub(1));
        scenario.joins = boots.joins.iter().map(|at| Time(at - offset)).collect();
        scenario.limit = scenario.limit.after(boots.joins.iter().max().map_or(0, |last| last - offset));
        Self { scenario, offset, machine, boots }
    }

    /// Simulates the download of the root, and calls `watch` with its progress.
    #[must_use]
    pub fn run(&self, watch: &mut dyn FnMut(&Sample)) -> Outcome {
        let Some((changes, _)) = &self.boots.swarm else { return self.scenario.run_watched(watch) };
        let links = changes.iter().map(|change| Link {
            at: Time(micros(change.at).saturating_sub(self.offset)),
            ends: change.ends.map(|machine| machine.try_into().unwrap_or(u32::MAX)),
            is_up: change.is_up,
        });
        self.scenario.run_linked(&links.collect::<Vec<_>>(), watch)
    }

    /// Computes the figures from the `outcome` of the scenario. The simulation took `wall`.
    #[must_use]
    pub fn figures(&self, outcome: &Outcome, wall: Duration) -> Figures {
        let Self { scenario, machine, boots, .. } = self;
        let mut ends: Vec<u64> = outcome.ends.iter().flatten().map(|at| at.0 + self.offset).collect();
        ends.sort();
        let last = ends.last().copied().unwrap_or(0);
        let (central_kernel, central) = self.central();
        let origin_bytes = boots.from_origin + outcome.sent.first().copied().unwrap_or(0);
        let nodes = u64::from(scenario.nodes);
        let ready = (1..).zip(&ends).map(|(count, &at)| (seconds(at), ratio(count, nodes)));
        let swarm = boots.swarm.as_ref().map(|(_, swarm)| *swarm);
        Figures {
            simulated: true,
            neighbours: if swarm.is_some() { "dialled" } else { "random" },
            swarm,
            nodes: scenario.nodes,
            rate: scenario.rate,
            size: scenario.size,
            boot_size: machine.boot_size,
            firmware_rate: machine.firmware_rate,
            firmware: seconds(machine.firmware),
            kernel: seconds(machine.kernel),
            seed: scenario.seed,
            complete: ends.len(),
            fabric: Side {
                last_kernel: seconds(boots.last_kernel),
                last: seconds(last),
                copies: ratio(origin_bytes, machine.boot_size + scenario.size),
            },
            central: Side {
                last_kernel: seconds(central_kernel),
                last: seconds(central),
                copies: f64::from(scenario.nodes),
            },
            ratio: ratio(last, central),
            wall: wall.as_secs_f64(),
            ready: thin(ready.collect()),
        }
    }

    /// Returns when the machines of a central server have their kernels, and their roots. They share its link evenly
    /// and without loss, so all finish together, unless the firmware of the last one needs longer.
    fn central(&self) -> (u64, u64) {
        let Self { scenario, machine, boots, .. } = self;
        let shared = |size: u64| time(size, content_rate(scenario)).saturating_mul(scenario.nodes.into());
        let last_alone = boots.last_request + time(machine.boot_size, machine.firmware_rate);
        let kernels = last_alone.max(machine.firmware + shared(machine.boot_size));
        (kernels, kernels.saturating_add(machine.kernel).saturating_add(shared(scenario.size)))
    }
}

/// Returns the bytes per second of a link, without headers.
fn content_rate(scenario: &Scenario) -> u64 {
    scenario.rate - scenario.rate / (SEGMENT + u64::from(scenario.headers)) * u64::from(scenario.headers)
}

/// The figures of the fabric, or of the central server.
#[derive(Debug, Clone, Serialize)]
pub struct Side {
    /// Seconds from power-on until the last machine has kernel and first stage.
    pub last_kernel: f64,
    /// Seconds from power-on until the last machine has the root.
    pub last: f64,
    /// Bytes that left the origin or the server, divided by those that one machine needs.
    pub copies: f64,
}

/// The figures of a cold start.
#[derive(Debug, Clone, Serialize)]
pub struct Figures {
    /// Always true: nothing here was measured.
    pub simulated: bool,
    /// `dialled` if the swarm was simulated, else `random`.
    pub neighbours: &'static str,
    /// The figures of the swarm, if it was simulated.
    pub swarm: Option<Swarm>,
    /// Machines.
    pub nodes: u32,
    /// Bytes per second of a link.
    pub rate: u64,
    /// Bytes of the root.
    pub size: u64,
    /// Bytes of kernel and first stage.
    pub boot_size: u64,
    /// Bytes per second that firmware downloads at most.
    pub firmware_rate: u64,
    /// Seconds from power-on until the request for the boot script.
    pub firmware: f64,
    /// Seconds from the end of the firmware's downloads until the agent starts.
    pub kernel: f64,
    /// The seed.
    pub seed: u64,
    /// Machines that got the root from the fabric.
    pub complete: usize,
    /// With the fabric.
    pub fabric: Side,
    /// With a central server.
    pub central: Side,
    /// The time of the fabric, divided by that of the central server.
    pub ratio: f64,
    /// Seconds that the simulation took.
    pub wall: f64,
    /// Samples of the time in seconds, and of the fraction of the fabric's machines that have the root.
    pub ready: Vec<(f64, f64)>,
}

impl Figures {
    /// Formats the figures as a table.
    #[must_use]
    pub fn table(&self) -> String {
        let titles = ["since power-on", "all have a kernel", "and the root", "copies from server"];
        let mut sides = Table::titled(&titles).right(&[1, 2, 3]);
        for (name, side) in [("bootfabric", &self.fabric), ("central server", &self.central)] {
            let [kernel, root] = [side.last_kernel, side.last].map(|seconds| format!("{seconds:.1} s"));
            sides.row(&[&name, &kernel, &root, &format!("{:.1}", side.copies)]);
        }
        let mut lines = vec![self.title(), self.assumptions(), String::new()];
        lines.extend(sides.lines());
        lines.push(String::new());
        lines.extend(self.totals().lines());
        let fills_links = self.firmware_rate.saturating_mul(LEAST_SLOTS as u64) > self.rate;
        lines.extend(fills_links.then(|| FULL_LINKS.to_owned()));
        lines.join("\n")
    }

    fn totals(&self) -> Table {
        let mut table = Table::default();
        let mut add = |name: &str, words: String| table.row(&[&name, &words]);
        add("time", format!("{:.3} times the central server", self.ratio));
        add("complete", format!("{} of {}", self.complete, self.nodes));
        if let Some(Swarm { fewest_peers, most_peers, most_sent }) = self.swarm {
            let sent = human_bytes(most_sent);
            add("swarm", format!("{fewest_peers} to {most_peers} peers; a node sent {sent} at most"));
        } else {
            add("swarm", "left out: neighbours are random, and all nodes know each other at once".into());
            add("", format!("(it is simulated up to {MAX_SWARM} machines, with --degree {DIALLED_DEGREE})"));
        }
        add("simulated in", format!("{:.1} s", self.wall));
        table
    }

    fn title(&self) -> String {
        let swarm = if self.swarm.is_some() { "" } else { ", without the swarm" };
        format!("Simulated cold start of {} machines at {} Mbit/s{swarm}", self.nodes, megabits(self.rate))
    }

    fn assumptions(&self) -> String {
        format!(
            "root {}, kernel and first stage {} at {} Mbit/s; firmware {} s, kernel {} s",
            human_bytes(self.size),
            human_bytes(self.boot_size),
            megabits(self.firmware_rate.min(self.rate)),
            self.firmware,
            self.kernel
        )
    }

    /// Plots the machines that have the root, on both sides.
    #[must_use]
    pub fn plot(&self) -> Plot {
        let series = |name: &str, style, ready: &[(f64, f64)]| {
            let flat = [(0.0, 0.0)].into_iter().chain(ready.first().map(|&(at, _)| (at, 0.0)));
            Series { name: name.to_owned(), style, points: flat.chain(ready.iter().copied()).collect() }
        };
        let mark = |name, side: &Side| Mark { at: side.last, name: format!("{name}: {:.0} s", side.last) };
        Plot {
            title: self.title(),
            subtitle: format!("Machines ready; {}", self.assumptions()),
            series: vec![
                series("bootfabric", Style::Area, &self.ready),
                series("central server", Style::Line, &[(self.central.last, 1.0)]),
            ],
            marks: vec![mark("bootfabric", &self.fabric), mark("server", &self.central)],
        }
    }
}

fn megabits(rate: u64) -> u64 {
    rate.saturating_mul(8) / 1_000_000
}

#[cfg(test)]
mod tests {
    use super::time::SECOND;
    use super::*;

    #[test]
    fn every_machine_gets_its_root_after_firmware_and_kernel() {
        let scenario = Scenario { degree: 4, ..Scenario::flash_crowd(40, 2_000_000, 1_000_000) };
        let machine =
            Machine { firmware: 30 * SECOND, firmware_rate: 250_000, boot_size: 500_000, kernel: SECOND };
        let cold = MassBoot::new(scenario, machine);
        let figures = cold.figures(&cold.run(&mut |_| {}), Duration::ZERO);
        assert_eq!(figures.complete, 40);
        assert!(figures.ready[0].0 >= 30.0 + 2.0 + 1.0 + 2.0, "{}", figures.table());
        assert_eq!((figures.central.last_kernel, figures.central.last), (30.0 + 20.0, 50.0 + 1.0 + 80.0));
        assert!(figures.ratio < 0.5 && figures.fabric.copies < 15.0, "{}", figures.table());
        assert!(figures.table().ends_with(FULL_LINKS));
        assert!(figures.plot().svg().contains("Simulated cold start of 40 machines"));
    }

    #[test]
    fn on_fast_links_both_sides_wait_only_for_the_firmware_of_the_last_machine() {
        for firmware_rate in [10_000_000, 62_500_000] {
            let scenario = Scenario { degree: 4, ..Scenario::flash_crowd(100, 1, 3_125_000_000) };
            let machine = Machine { firmware: 0, firmware_rate, boot_size: 24_000_000, kernel: 5 * SECOND };
            let cold = MassBoot::new(scenario, machine);
            let soonest = cold.boots.last_request + time(machine.boot_size, firmware_rate);
            assert_eq!(cold.central().0, soonest);
            let delay = cold.boots.last_kernel - soonest;
            assert!(delay < SECOND / 5, "{delay} µs at {firmware_rate} bytes a second");
        }
    }
}
