//! Traffic and memory return to those of rest, and no node has failed.

use anyhow::{bail, ensure};

use crate::network::storm::world::World;
use testkit::eventually;
use testkit::site::DEADLINE;
use testkit::site::{Site, check_traffic};

/// The budget of a node at rest in bytes.
const MEMORY: u64 = 25_000_000;

pub(super) fn check(world: &mut World) -> anyhow::Result<()> {
    no_node_has_failed(&world.site)?;
    let figures = eventually("the nodes rest", DEADLINE, || {
        measure(&world.site).inspect_err(|error| world.note(format!("no rest yet: {error:#}")))
    })?;
    world.note(figures);
    Ok(())
}

fn measure(site: &Site) -> anyhow::Result<String> {
    let traffic = check_traffic(site)?;
    Ok(format!("{traffic}; {}", memory(site)?))
}

fn no_node_has_failed(site: &Site) -> anyhow::Result<()> {
    let agents = site
        .machines
        .values()
        .filter_map(|machine| machine.agent().ok())
        .map(|agent| agent.0.process().clone());
    for process in agents.chain(site.home.node().map(|(_, process)| process.clone())) {
        ensure!(process.is_running(), "a node has ended: {}", process.describe());
    }
    if let Some(event) = site.lab.timeline().events().iter().find(|event| event.is("task-failed")) {
        bail!("a task has failed on {}: {}", event.node, event.value);
    }
    Ok(())
}

fn memory(site: &Site) -> anyhow::Result<String> {
    let mut most = (0, "");
    for machine in site.machines.values().filter(|machine| machine.is_running()) {
        most = most.max((machine.agent()?.used_memory()?, &machine.name));
    }
    let (bytes, name) = most;
    let figures = format!("{name} uses the most memory, {} MB", bytes / 1_000_000);
    ensure!(bytes <= MEMORY, figures);
    Ok(figures)
}
