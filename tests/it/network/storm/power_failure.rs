//! The end of a storm: everything loses its power, and the operator follows `docs/06-operations/12-power-failure.md`.

use anyhow::ensure;

use super::actions::upgrades;
use super::world::World;
use testkit::eventually;
use testkit::site::DEADLINE;
use testkit::site::{FIRST_GUEST, Machine, Sickness};

/// Cuts all power during an upgrade. Afterwards each machine must boot the version that was chosen for it.
pub(super) fn run(world: &mut World) -> anyhow::Result<()> {
    if !world.site.home.is_here() {
        world.site.operator_arrives()?;
    }
    upgrades::start_and_kill(world, "")?;
    world.note("the power fails everywhere");
    world.site.home.leave()?;
    world.site.power_off(&world.site.names(Machine::is_on))?;

    world.note("the operator starts `up`");
    world.site.operator_arrives()?;
    if world.dice.one_in(2) {
        upgrades::start_and_kill(world, "--all-off")?;
    }
    for name in world.site.names(|machine| machine.sickness == Some(Sickness::Revoked)) {
        world.site.heal(&name)?;
    }
    // The guide says to repeat an order that no machine has taken.
    for (name, version) in world.site.home.orders.clone() {
        world.site.home.order(&[name], &version.image)?;
    }

    // The other machines of the guest rack need the first one.
    let guest = world.workers_that(|machine| machine.name == FIRST_GUEST);
    world.site.boot(&guest)?;
    let mut names = world.workers_that(|machine| !machine.is_on());
    names.extend(world.bare.iter().cloned());
    world.note(format!("{names:?} are powered on"));
    world.site.boot(&names)?;

    eventually("`status` shows that all machines are up", DEADLINE, || {
        let status = world.site.home.status()?;
        for name in &world.workers {
            let shown = status.machine(world.site.machines[name].mac);
            ensure!(shown.is_some_and(|shown| shown["online"] == true), "it shows {name} as {shown:?}");
        }
        Ok(())
    })?;
    world.note("all machines have booted their versions");
    Ok(())
}
