//! Machines get an address of their own, the chosen version and its whole root, if a healthy computer has that.

use crate::network::storm::actions::{end_jobs, keep_memory_scarce};
use crate::network::storm::world::{FIRST_RACKS, World};
use testkit::eventually;
use testkit::site::DEADLINE;
use testkit::site::Machine;

/// Machines that try a rack with a sick node. Among 13 nodes, that one is the first server of some in four checks of five.
const VISITORS: usize = 20;
/// Further boots of a machine whose root one computer has. Among 50 nodes, that one is no neighbour in a boot of three.
const LONE_BOOTS: usize = 6;

/// The machines that were powered on during the faults finish their boots.
pub(super) fn begun(world: &mut World) -> anyhow::Result<()> {
    eventually("all machines have booted", DEADLINE, || {
        let booting = world.workers_that(|machine| machine.is_on() && !machine.is_running());
        for name in &booting {
            end_hopeless_boot(world, name)?;
        }
        let mut machines = booting.iter().map(|name| &world.site.machines[name]);
        machines.try_for_each(|machine| if machine.is_on() { machine.check_booted() } else { Ok(()) })
    })?;
    for name in world.workers_that(Machine::is_on) {
        world.site.check_address(&world.site.machines[&name])?;
    }
    keep_memory_scarce(world)
}

/// Powers a machine off if no healthy computer has its root. Reboots it if that root is of a version out of use.
fn end_hopeless_boot(world: &mut World, name: &str) -> anyhow::Result<()> {
    let chosen = world.site.home.chosen(name);
    let version = world.site.machines[name].version().unwrap_or_else(|| chosen.clone());
    if !world.site.home.in_use().contains(&version) {
        world.note(format!("{name} reboots, because {version} went out of use during its boot"));
        world.site.power_off(&[name])?;
        world.site.power_on(&[name])?;
    } else if !world.can_get(&version) {
        world.note(format!("{name} is powered off, because no healthy computer has {version}"));
        world.site.power_off(&[name])?;
    }
    Ok(())
}

/// A bare machine of each kind boots at its first attempt, and so do many beside each sick node.
pub(super) fn bare(world: &mut World) -> anyhow::Result<()> {
    let mut names = Vec::new();
    for name in world.bare.clone() {
        let version = world.site.home.chosen(&name);
        if world.can_get(&version) {
            names.push(name);
        } else {
            world.note(format!("{name} stays off, because no healthy computer has {version}"));
        }
    }
    let result = world.site.boot(&names);
    world.watch_copies()?;
    world.site.power_off(&names)?;
    world.watch_copies()?;
    result?;
    for name in &names {
        boot_from_lone_holder(world, name)?;
    }
    end_jobs(world)?;

    let drawn = world.dice.below(FIRST_RACKS);
    for rack in 0..world.site.racks.switches.len() {
        let sick = world.site.names(|machine| machine.rack == rack && machine.sickness.is_some());
        let healthy = world.site.names(|machine| machine.rack == rack && machine.is_healthy());
        // A rack that has only sick nodes boots as well as they can.
        if (rack == drawn && sick.is_empty()) || (!sick.is_empty() && !healthy.is_empty()) {
            world.site.visit(rack, VISITORS)?;
        }
    }
    Ok(())
}

/// Boots a machine again and again while only one computer has its root. Each boot has a new key, and so other neighbours.
fn boot_from_lone_holder(world: &mut World, name: &str) -> anyhow::Result<()> {
    for _ in 0..LONE_BOOTS {
        let version = world.site.home.chosen(name);
        let holders = world.site.holders(&version).len() + usize::from(world.site.home.is_here());
        if holders != 1 || !world.can_get(&version) {
            break;
        }
        world.note(format!("{name} boots {version}, which one computer has"));
        world.site.boot(&[name])?;
        world.site.power_off(&[name])?;
        world.watch_copies()?;
    }
    Ok(())
}
