//! Machines that die, boot or stand still.

use testkit::site::{FIRST_GUEST, Machine};

use super::victim;
use crate::network::storm::world::{RACKS, World};

/// Most machines that one action strikes, unless it strikes a rack.
const MOST: usize = 4;

/// Draws up to [`MOST`] workers that are as `wanted`.
fn victims(world: &mut World, wanted: impl Fn(&Machine) -> bool) -> Vec<String> {
    let mut names = Vec::new();
    for _ in 0..=world.dice.below(MOST) {
        let next = victim(world, |machine| wanted(machine) && !names.contains(&machine.name));
        names.extend(next);
    }
    names
}

pub(super) fn die(world: &mut World) -> anyhow::Result<bool> {
    let names = victims(world, Machine::is_on);
    world.note(format!("{names:?} die"));
    world.site.power_off(&names)?;
    Ok(true)
}

pub(super) fn reboot(world: &mut World) -> anyhow::Result<bool> {
    let names = victims(world, Machine::is_on);
    cycle(world, &names)?;
    Ok(true)
}

/// Cuts the power of machines, and powers on those that are not revoked.
pub(super) fn cycle(world: &mut World, names: &[String]) -> anyhow::Result<()> {
    world.note(format!("{names:?} reboot"));
    world.site.power_off(names)?;
    world
        .site
        .power_on(&world.workers_that(|machine| names.contains(&machine.name) && machine.can_power_on()))
}

pub(super) fn power_on(world: &mut World) -> anyhow::Result<bool> {
    let names = world.workers_that(Machine::can_power_on);
    if names.is_empty() {
        return Ok(false);
    }
    world.note(format!("{names:?} are powered on"));
    world.site.power_on(&names)?;
    Ok(true)
}

/// A rack loses its power, unless a quarter of the machines is off or boots already.
pub(super) fn rack_off(world: &mut World) -> anyhow::Result<bool> {
    if 4 * world.workers_that(|machine| !machine.is_running()).len() >= world.workers.len() {
        return Ok(false);
    }
    let Some(name) = victim(world, Machine::is_on) else { return Ok(false) };
    let rack = world.site.machines[&name].rack;
    world.note(format!("rack {rack} loses its power"));
    world.site.power_off(&world.site.names(|machine| machine.rack == rack && machine.name != FIRST_GUEST))?;
    Ok(true)
}

pub(super) fn new_rack(world: &mut World) -> anyhow::Result<bool> {
    let is_new = |rack: &usize| world.workers_that(|machine| machine.rack == *rack).is_empty();
    let Some(rack) = (0..RACKS).find(is_new) else { return Ok(false) };
    world.open_racks(&[rack])?;
    Ok(true)
}

pub(super) fn pause(world: &mut World) -> anyhow::Result<bool> {
    let names = victims(world, Machine::is_healthy);
    world.note(format!("{names:?} stand still"));
    for name in names {
        world.site.machine(&name).set_paused(true)?;
    }
    Ok(true)
}

pub(super) fn resume(world: &mut World) -> anyhow::Result<bool> {
    let names = world.workers_that(|machine| machine.is_paused);
    if names.is_empty() {
        return Ok(false);
    }
    world.note(format!("{names:?} continue"));
    for name in names {
        world.site.machine(&name).set_paused(false)?;
    }
    Ok(true)
}
