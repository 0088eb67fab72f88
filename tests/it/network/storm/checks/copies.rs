//! No image in use loses its last copy, and each gets its keepers back.

use anyhow::ensure;

use crate::network::storm::world::World;
use testkit::eventually;
use testkit::site::DEADLINE;
use testkit::site::{Machine, PLENTY_MIB, Sickness, Version};

/// The nodes that keep an image beside the machines that run it.
const KEEPERS: usize = 2;

pub(super) fn check(world: &mut World) -> anyhow::Result<()> {
    world.watch_copies()?;
    for version in world.site.home.in_use() {
        eventually(&format!("{version} has its keepers"), DEADLINE, || has_keepers(world, &version))?;
    }
    world.watch_copies()
}

fn has_keepers(world: &World, version: &Version) -> anyhow::Result<()> {
    if !world.can_get(version) {
        return Ok(());
    }
    let site = &world.site;
    let built = &site.home.built[version];
    let runs = |machine: &Machine| machine.version().as_ref() == Some(version);
    let keeps = |machine: &Machine| match (machine.agent(), machine.sickness) {
        (Err(_), _) | (_, Some(Sickness::Revoked)) => false,
        // Nobody knows of damage before a node has fetched that chunk.
        (Ok(agent), Some(Sickness::Damaged(_))) => built.has_root_in(&agent.store()),
        (Ok(agent), _) => built.is_whole_in(&agent.store()),
    };
    let keepers = site.names(|machine| !runs(machine) && keeps(machine));
    let able = site.names(|machine| !runs(machine) && machine.is_healthy() && machine.free_mib == PLENTY_MIB);
    ensure!(
        keepers.len() + usize::from(site.home.is_here()) >= KEEPERS.min(able.len()),
        "only the machines {keepers:?} keep it, although {} have room",
        able.len()
    );
    Ok(())
}
