//! Cables that are pulled, or plugged in wrongly, requests of users, and a site's server that fails.

use anyhow::{Context, ensure};

use crate::network::storm::world::{FIRST_RACKS, World};
use testkit::eventually;
use testkit::site::DEADLINE;
use testkit::site::Machine;

/// Cuts a rack off from the router.
pub(super) fn partition(world: &mut World) -> anyhow::Result<bool> {
    let rack = world.dice.below(FIRST_RACKS);
    if !world.cut_off.insert(rack) {
        return Ok(false);
    }
    world.note(format!("rack {rack} is cut off"));
    world.site.racks.set_uplink(rack, false)?;
    Ok(true)
}

pub(super) fn reconnect(world: &mut World) -> anyhow::Result<bool> {
    let Some(rack) = world.cut_off.pop_first() else { return Ok(false) };
    world.note(format!("rack {rack} is connected again"));
    world.site.racks.set_uplink(rack, true)?;
    Ok(true)
}

/// Joins rack 0 to another fabric until `status` names that. No check could say meanwhile what a machine must boot.
pub(super) fn wrong_cable(world: &mut World) -> anyhow::Result<bool> {
    let names = world.workers_that(|machine| machine.rack == 0 && machine.is_healthy());
    let Some(name) = names.first() else { return Ok(false) };
    world.note("a cable joins rack 0 to another fabric");
    world.site.join_other_fabric()?;
    eventually(&format!("status on {name} names the other fabric"), DEADLINE, || {
        ensure!(world.site.machines[name].status()?.shows("other-fabric"), "it does not");
        Ok(())
    })?;
    world.note("the cable is pulled");
    world.site.leave_other_fabric()?;
    Ok(true)
}

/// Sets a machine's NIC down and takes its addresses, as a vendor's script does. Its node must restore them.
pub(super) fn nic_down(world: &mut World) -> anyhow::Result<bool> {
    let Some(name) = super::victim(world, Machine::is_healthy) else { return Ok(false) };
    world.note(format!("the NIC of {name} is set down"));
    let host = world.site.machines[&name].host()?.clone();
    let settings = || -> anyhow::Result<[String; 2]> {
        // The storm's first stage sets its route without that flag.
        let routes = host.namespace().ip(&["-4", "route"])?.replace("onlink ", "");
        Ok([host.namespace().ip(&["-4", "-brief", "address"])?, routes])
    };
    let before = settings()?;
    host.namespace().ip(&["link", "set", host.interface(), "down"])?;
    host.namespace().ip(&["-4", "address", "flush", "dev", host.interface()])?;
    eventually(&format!("{name} has its network again"), DEADLINE, || {
        ensure!(settings()? == before, "{:?} is not {before:?}", settings()?);
        Ok(())
    })?;
    Ok(true)
}

/// A user on a running machine asks a neighbour for a boot script. No node may take that for a boot.
pub(super) fn user_request(world: &mut World) -> anyhow::Result<bool> {
    let Some(name) = super::victim(world, Machine::is_healthy) else { return Ok(false) };
    let rack = world.site.machines[&name].rack;
    let neighbours =
        world.workers_that(|machine| machine.rack == rack && machine.name != name && machine.is_healthy());
    let Some(neighbour) = neighbours.first().filter(|_| world.site.racks.network.has_ipv4()) else {
        return Ok(false);
    };
    world.note(format!("a user on {name} requests the boot script of {neighbour}"));
    let address = world.site.machines[neighbour].address().context("it has no address")?;
    let port = world.site.home.http_port.unwrap_or(80);
    // A neighbour that is cut off may not know the port yet. The check `status` judges the effect.
    if let Err(error) = world.site.machines[&name].get(&format!("http://{address}:{port}/boot.ipxe")) {
        world.note(format!("{error:#}"));
    }
    Ok(true)
}

/// Stops the DHCP server of the guest rack for a while. If the operator is here, `dhcp = "site"` is in force meanwhile.
pub(super) fn site_outage(world: &mut World) -> anyhow::Result<bool> {
    if !world.site.racks.network.has_ipv4() {
        return Ok(false);
    }
    let is_listed = world.site.home.is_here();
    if is_listed {
        world.note("the operator leaves the addresses of the guest rack to the site");
        world.site.list_guest_subnet(true)?;
    }
    world.note("the site's DHCP server fails, and returns");
    world.site.interrupt_site_server()?;
    if is_listed {
        world.site.list_guest_subnet(false)?;
    }
    Ok(true)
}
