//! Beside the site's DHCP server, machines keep their addresses and renew their leases.

use std::time::{Duration, SystemTime};

use anyhow::ensure;

use crate::network::storm::world::{GUEST_RACK, World};
use testkit::eventually;
use testkit::site::DEADLINE;
use testkit::site::{FIRST_GUEST, LEASE_SECONDS};

/// The pause before a second look at the leases: dnsmasq rewrites their file in place.
const SECOND_LOOK: Duration = Duration::from_secs(1);

pub(super) fn check(world: &mut World) -> anyhow::Result<()> {
    let site = &world.site;
    // No fault strikes this one, so its lease must be in force at any moment.
    let first = &site.machines[FIRST_GUEST];
    if site.check_lease(first).is_err() {
        std::thread::sleep(SECOND_LOOK);
        site.check_lease(first)?;
    }
    eventually(&format!("{FIRST_GUEST} has renewed its lease"), DEADLINE, || {
        let end = site.check_lease(first)?;
        let booted = world.first_guest_booted.duration_since(SystemTime::UNIX_EPOCH)?.as_secs();
        // Its node may confirm the lease a little after its start. A renewal is due after half of the lease.
        ensure!(end > booted + LEASE_SECONDS + LEASE_SECONDS / 3, "it has its first lease");
        Ok(())
    })?;
    // The lease of another may have ended while it stood still.
    for name in world.workers_that(|machine| machine.rack == GUEST_RACK && machine.is_running()) {
        eventually(&format!("{name} has its lease"), DEADLINE, || site.check_lease(&site.machines[&name]))?;
    }
    Ok(())
}
