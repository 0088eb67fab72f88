//! Machines that become sick, and recover.

use testkit::site::{COMMON, Machine, PLENTY_MIB, Sickness};

use super::commands::release_next;
use super::victim;
use crate::network::storm::world::{SPARE, World};

/// At most one worker in this many is sick, so that each rack keeps healthy ones.
const SICK_PART: usize = 6;
/// Free memory that has room for boot blobs, but not for the root of the spare image.
const SCARCE_MIB: u64 = 30;

/// Makes a healthy worker sick.
pub(super) fn strike(world: &mut World, sickness: Sickness) -> anyhow::Result<bool> {
    if SICK_PART * world.workers_that(|machine| machine.sickness.is_some()).len() >= world.workers.len() {
        return Ok(false);
    }
    // The clone of a machine with a fixed address would get no address in another rack.
    let fixed = world.workers_that(|machine| world.site.home.has_fixed_address(&machine.name));
    // The VPN takes a part of the first rack's pool.
    let fits = |machine: &Machine| match sickness {
        Sickness::SameMac => !fixed.contains(&machine.name),
        Sickness::Vpn => machine.rack == 0,
        _ => true,
    };
    let Some(name) = victim(world, |machine| machine.is_healthy() && fits(machine)) else { return Ok(false) };
    world.note(format!("{name} becomes sick: {sickness:?}"));
    world.site.make_sick(&name, sickness)?;
    Ok(true)
}

pub(super) fn with_operator(world: &mut World, sickness: Sickness) -> anyhow::Result<bool> {
    Ok(world.site.home.is_here() && strike(world, sickness)?)
}

/// Takes a machine's room away, and releases a version that it cannot store.
pub(super) fn lack_room(world: &mut World, sickness: Sickness) -> anyhow::Result<bool> {
    if !with_operator(world, sickness)? {
        return Ok(false);
    }
    release_next(world, COMMON)?;
    Ok(true)
}

pub(super) fn damage(world: &mut World) -> anyhow::Result<bool> {
    let offset = world.dice.below(1 << 20) as u64;
    strike(world, Sickness::Damaged(offset))
}

/// Members do not vouch for the clone, so the operator admits it. In a private fabric it would count as no machine.
pub(super) fn same_mac(world: &mut World) -> anyhow::Result<bool> {
    Ok(!world.site.home.is_private() && with_operator(world, Sickness::SameMac)?)
}

pub(super) fn revoke(world: &mut World) -> anyhow::Result<bool> {
    with_operator(world, Sickness::Revoked)
}

/// Jobs take the memory of all healthy machines until the next boots are checked. Meanwhile only the operator has a new spare image.
pub(super) fn scarce_memory(world: &mut World) -> anyhow::Result<bool> {
    if !busy_workers(world).is_empty() || !world.site.home.is_here() {
        return Ok(false);
    }
    start_jobs(world)?;
    Ok(true)
}

/// Gives jobs to the machines that have booted while memory is scarce. Otherwise they would keep every image.
pub(in crate::network::storm) fn keep_memory_scarce(world: &mut World) -> anyhow::Result<()> {
    let is_scarce = !busy_workers(world).is_empty();
    if is_scarce && world.site.home.is_here() { start_jobs(world) } else { Ok(()) }
}

/// Frees the memory again.
pub(in crate::network::storm) fn end_jobs(world: &mut World) -> anyhow::Result<()> {
    let names = busy_workers(world);
    if !names.is_empty() {
        world.note("jobs end, and free the memory");
    }
    names.iter().try_for_each(|name| world.site.machine(name).set_free_memory(PLENTY_MIB))
}

fn busy_workers(world: &World) -> Vec<String> {
    world.workers_that(|machine| machine.free_mib == SCARCE_MIB)
}

/// Fills the memory of all healthy workers, and releases a version that only the operator's computer has room for.
fn start_jobs(world: &mut World) -> anyhow::Result<()> {
    world.note("jobs take most of the memory of all healthy machines");
    for name in world.workers_that(Machine::is_healthy) {
        world.site.machine(&name).set_free_memory(SCARCE_MIB)?;
    }
    // A node that returns has all the neighbours that it wants, and dials no newcomer.
    world.note("the operator restarts `up`");
    world.site.home.stop()?;
    world.site.operator_arrives()?;
    release_next(world, SPARE)
}

pub(super) fn heal(world: &mut World) -> anyhow::Result<bool> {
    let names = world.workers_that(|machine| match machine.sickness {
        None | Some(Sickness::Damaged(_)) => false,
        Some(Sickness::Revoked) => world.site.home.is_here(),
        Some(_) => true,
    });
    if names.is_empty() {
        return Ok(false);
    }
    let name = world.dice.pick(&names);
    world.note(format!("the cause of the sickness of {name} ends"));
    world.site.heal(&name)?;
    Ok(true)
}
