//! The table of all that a storm does. A new command or fault is one more row.

mod commands;
mod network;
mod power;
mod removals;
mod rollouts;
mod sicknesses;
mod team;
pub(super) mod upgrades;
mod visitors;
mod waves;

pub(super) use sicknesses::{end_jobs, keep_memory_scarce};

use testkit::site::{FIRST_GUEST, Machine, Sickness};

use super::world::World;

pub(super) struct Action {
    pub(super) name: &'static str,
    /// How often it is drawn, compared with the others.
    pub(super) weight: usize,
    /// Does it, and notes that in the history. Returns false, having changed nothing, if it is not possible now.
    pub(super) run: fn(&mut World) -> anyhow::Result<bool>,
}

const fn row(name: &'static str, weight: usize, run: fn(&mut World) -> anyhow::Result<bool>) -> Action {
    Action { name, weight, run }
}

pub(super) const ACTIONS: &[Action] = &[
    row("release", 4, commands::release),
    row("roll-back", 1, commands::roll_back),
    row("rollout", 3, rollouts::roll_out),
    row("upgrade", 2, upgrades::interrupt),
    row("release-all", 1, rollouts::release_for_all),
    row("mark", 1, rollouts::mark),
    row("second-build", 2, team::second_build),
    row("same-moment", 2, team::same_moment),
    row("try-version", 1, commands::try_version),
    row("assign", 1, commands::assign),
    row("undo", 1, commands::undo),
    row("order", 2, commands::order_or_cancel),
    row("http-port", 1, commands::move_port),
    row("harmful-change", 1, commands::harmful_change),
    row("waves", 2, waves::send),
    row("archive", 2, commands::archive),
    row("remove", 3, removals::remove),
    row("keep", 1, removals::keep),
    row("leave", 3, commands::leave),
    row("return", 8, commands::come_back),
    row("die", 3, power::die),
    row("reboot", 3, power::reboot),
    row("power-on", 3, power::power_on),
    row("rack-off", 1, power::rack_off),
    row("new-rack", 1, power::new_rack),
    row("pause", 2, power::pause),
    row("continue", 1, power::resume),
    row("partition", 2, network::partition),
    row("reconnect", 2, network::reconnect),
    row("wrong-cable", 1, network::wrong_cable),
    row("card-down", 2, network::nic_down),
    row("user-request", 2, network::user_request),
    row("site-outage", 2, network::site_outage),
    row("visitors", 1, visitors::fill_pool),
    row("store-full", 2, |world| sicknesses::lack_room(world, Sickness::FullStore)),
    row("no-memory", 2, |world| sicknesses::lack_room(world, Sickness::NoMemory)),
    row("scarce-memory", 2, sicknesses::scarce_memory),
    row("damage", 2, sicknesses::damage),
    row("slow", 1, |world| sicknesses::strike(world, Sickness::Slow)),
    row("firewall", 2, |world| sicknesses::with_operator(world, Sickness::Firewall)),
    row("vpn", 1, |world| sicknesses::strike(world, Sickness::Vpn)),
    row("port-taken", 2, |world| sicknesses::with_operator(world, Sickness::PortTaken)),
    row("same-mac", 1, sicknesses::same_mac),
    row("same-key", 1, |world| sicknesses::strike(world, Sickness::SameKey)),
    row("revoke", 3, sicknesses::revoke),
    row("heal", 5, sicknesses::heal),
];

/// Draws a worker that is as `wanted`. Every other time it holds a rare image: few do, and they matter most.
fn victim(world: &mut World, wanted: impl Fn(&Machine) -> bool) -> Option<String> {
    let mut names = world.workers_that(|machine| wanted(machine) && machine.name != FIRST_GUEST);
    if world.dice.one_in(2) {
        let common = world.site.home.common();
        let mut holders = Vec::new();
        for version in world.site.home.in_use().iter().filter(|version| **version != common) {
            holders.extend(world.site.holders(version).iter().map(|machine| machine.name.clone()));
        }
        holders.retain(|name| names.contains(name));
        if !holders.is_empty() {
            names = holders;
        }
    }
    (!names.is_empty()).then(|| world.dice.pick(&names))
}
