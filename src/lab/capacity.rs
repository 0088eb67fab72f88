//! Checks whether a lab fits this computer: its memory, and the limits that all namespaces share.

use std::path::Path;

use anyhow::{bail, ensure};
use linux::{memory, neighbour_table};
use nix::sys::resource::{Resource, getrlimit};

use crate::topology::{MachineInstance, Topology};

/// The memory of a light machine beside its image, in MiB.
const LIGHT_MIB: u64 = 30;
/// Most entries that a light machine needs in the kernel's neighbour table: its peers, and the machines that it boots.
const NEIGHBOURS: u32 = 64;
/// The threads of a light machine on a computer with one processor. Each further processor adds one.
const THREADS: u64 = 12;

/// Checks that a lab fits, if its largest image has `image_mib`.
///
/// # Errors
/// What it needs, and how to get that.
pub fn check(topology: &Topology, image_mib: u64) -> anyhow::Result<()> {
    let machines = topology.machines();
    let memory = |machine: &MachineInstance<'_>| {
        if topology.is_light(machine.text) {
            LIGHT_MIB + image_mib
        } else {
            topology.memory_of(machine.text).into()
        }
    };
    let together = machines.iter().filter(|machine| machine.text.on).map(memory).sum::<u64>();
    let largest = machines.iter().map(memory).max().unwrap_or_default();
    let light = machines.iter().filter(|machine| topology.is_light(machine.text)).count();
    let less = if light > 0 { "a smaller image" } else { "less `memory` or `light = true`" };
    let remedy = format!(
        "use fewer machines, give them {less}, or start some later with `on = false` and `lab power on`"
    );
    require_memory(together.max(largest), &remedy)?;
    check_limits(u32::try_from(light)?)
}

/// Checks that this computer has the given amount of free memory, in MiB.
///
/// # Errors
/// Both amounts, and the `remedy`.
pub fn require_memory(needed: u64, remedy: &str) -> anyhow::Result<()> {
    let available = memory::available()? >> 20;
    ensure!(
        needed <= available,
        "the machines need {needed} MiB of memory, and this computer has {available} MiB left: {remedy}"
    );
    Ok(())
}

/// Checks the kernel's limits for this many light machines.
fn check_limits(machines: u32) -> anyhow::Result<()> {
    let processors = std::thread::available_parallelism().map_or(1, usize::from) as u64;
    let threads = u64::from(machines) * (THREADS + processors);
    let (most, _) = getrlimit(Resource::RLIMIT_NPROC)?;
    ensure!(
        threads <= most,
        "the machines need {threads} threads, and you may have {most}: raise `ulimit -u`"
    );

    let neighbours = machines * machines.min(NEIGHBOURS);
    let tables = [neighbour_table::DIRECTORY, neighbour_table::IPV6_DIRECTORY];
    let shortages =
        tables.into_iter().filter_map(|table| neighbour_table::shortage(Path::new(table), neighbours));
    let settings: Vec<String> = shortages.map(|shortage| shortage.settings).collect();
    if !settings.is_empty() {
        bail!(
            "the machines need higher limits of the kernel, which all {machines} share with this computer: use fewer, \
             or run\n  sudo sysctl -w {}",
            settings.join(" ")
        );
    }
    Ok(())
}
