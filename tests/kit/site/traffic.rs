//! Measures what the machines receive.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};

use super::Site;

/// The time over which traffic is measured.
const WINDOW: Duration = Duration::from_secs(20);
/// Bytes per second that the median machine may receive: the budget of a node at rest.
const MEDIAN_RATE: u64 = 1_000;
/// Bytes per second that any healthy machine may receive. One may just be exchanging its table with a new neighbour.
const HIGHEST_RATE: u64 = 5_000;

/// Fails if the healthy machines receive more than at rest. Returns the figures.
pub fn check_traffic(site: &Site) -> anyhow::Result<String> {
    let machines: Vec<_> = site.machines.values().filter(|machine| machine.is_healthy()).collect();
    let began = Instant::now();
    let before =
        machines.iter().map(|machine| machine.agent()?.received()).collect::<anyhow::Result<Vec<_>>>()?;
    std::thread::sleep(WINDOW);
    let mut rates = Vec::new();
    for (machine, before) in machines.iter().zip(before) {
        rates.push(((machine.agent()?.received()? - before) / began.elapsed().as_secs(), &machine.name));
    }
    rates.sort();
    let Some(&(highest, name)) = rates.last() else { bail!("no machine is healthy") };
    let (median, _) = rates[rates.len() / 2];
    let figures =
        format!("the median of {} machines receives {median} B/s, and {name} {highest} B/s", rates.len());
    ensure!(median <= MEDIAN_RATE && highest <= HIGHEST_RATE, figures);
    Ok(figures)
}
