//! One fault at a time, with the harness of the storm: machines still boot, `status` names the node, and it recovers.

mod canary;
mod clones;
mod copies;
mod health;
mod marks;
mod network;
mod port;
mod reboots;
mod stores;

use anyhow::{Context, ensure};

use testkit::eventually;
use testkit::site::DEADLINE;
use testkit::site::{Goal, Site, Status};

/// The machines that try a rack of four nodes. Each node is the first server of some of them in 99 runs of 100.
const VISITORS: usize = 16;

/// Runs `status` on the operator's computer, or on the last healthy machine while that is away.
fn status(site: &Site) -> anyhow::Result<Status> {
    if site.home.is_here() {
        return site.home.status();
    }
    site.machines.values().rfind(|machine| machine.is_healthy()).context("no machine is healthy")?.status()
}

/// Waits until `status` shows exactly these faults for a machine.
fn wait_for_faults(site: &Site, name: &str, kinds: &[&str]) -> anyhow::Result<()> {
    let mac = site.machines[name].mac;
    eventually(&format!("{name} has the faults {kinds:?}"), DEADLINE, || {
        let status = status(site)?;
        let shown = status.machine(mac).context("it is not listed")?;
        ensure!(status.faults(mac) == kinds, "it is shown as {shown}");
        Ok(())
    })
}

/// Waits until a node says that it has stepped back.
fn wait_until_it_steps_back(site: &Site, name: &str) -> anyhow::Result<()> {
    eventually(&format!("{name} steps back"), DEADLINE, || {
        ensure!(site.machines[name].status()?.0["serves_boot"] == false, "it serves");
        Ok(())
    })
}

/// Waits until a machine has no fault, and has given a new machine its address and its kernel.
fn wait_for_recovery(site: &mut Site, name: &str) -> anyhow::Result<()> {
    wait_for_faults(site, name, &[])?;
    let address = site.machines[name].address();
    let rack = site.machines[name].rack;
    eventually(&format!("{name} boots a machine"), DEADLINE, || {
        let visitor = format!("new{}", site.machines.len());
        site.add(&visitor, rack, Goal::Kernel)?;
        site.boot(&[&visitor])?;
        let progress = site.machines[&visitor].progress();
        site.power_off(&[&visitor])?;
        let server = progress.lease.map(|lease| lease.server);
        ensure!(server == address && progress.source == address, "other nodes do");
        Ok(())
    })
}
