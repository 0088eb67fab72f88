//! Phones and laptops that take every address that a rack's pool has for them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::ensure;
use netlab::pcap::DhcpKind;

use crate::network::storm::world::{PLAIN, World};
use testkit::link::{Farm, Offer};
use testkit::site::Machine;

/// Visitors that ask at the same moment. In all they are more than a pool has addresses.
const AT_ONCE: usize = 32;
/// How long they wait for the next answer: longer than the last standby waits.
const SILENCE: Duration = Duration::from_millis(1500);

/// Fills the pool of a listed machine's rack, and boots that machine. Then the visitors release their addresses.
pub(super) fn fill_pool(world: &mut World) -> anyhow::Result<bool> {
    let rack = world.site.machines[PLAIN].rack;
    // A machine that is not listed may find no address meanwhile, and a sick node may miss the visitors' leases.
    let workers = world.workers_that(|machine| machine.rack == rack && machine.is_on());
    let is_calm = workers.iter().map(|name| &world.site.machines[name]).all(Machine::is_healthy);
    let can_boot = world.cut_off.is_empty() && world.can_get(&world.site.home.chosen(PLAIN));
    if workers.is_empty() || !is_calm || !can_boot || !world.site.racks.network.has_ipv4() {
        return Ok(false);
    }
    let host = world.site.lab.host("visitors", &world.site.racks.switches[rack])?;
    let farm = Farm::new(&host)?;
    let mut leases = BTreeMap::new();
    let visitors: Vec<u8> = (0..=u8::MAX).collect();
    for group in visitors.chunks(AT_ONCE) {
        leases.append(&mut lease(&farm, group)?);
    }
    world.note(format!("{} visitors fill the pool of rack {rack}, and {PLAIN} boots", leases.len()));
    ensure!(!leases.is_empty() && leases.len() < visitors.len(), "the pool is not full");
    world.site.boot(&[PLAIN])?;

    let mut used: BTreeSet<_> = world.site.machines.values().filter_map(Machine::address).collect();
    for (visitor, Offer { address, server }) in leases {
        ensure!(used.insert(address), "{address} has two holders");
        farm.send(visitor, DhcpKind::Release.into(), address, &[&[54, 4][..], &server.octets()].concat())?;
    }
    world.site.power_off(&[PLAIN])?;
    host.delete()?;
    Ok(true)
}

/// Lets each visitor ask once, and take its first offer. Returns the leases.
fn lease(farm: &Farm, visitors: &[u8]) -> anyhow::Result<BTreeMap<u8, Offer>> {
    for &visitor in visitors {
        farm.discover(visitor)?;
    }
    let mut requested = BTreeSet::new();
    let mut leases = BTreeMap::new();
    while leases.len() < visitors.len()
        && let Some(answer) = farm.within(SILENCE).next()
    {
        let visitor = visitors.iter().copied().find(|visitor| u32::from(*visitor) == answer.xid);
        let (Some(visitor), Some(server)) = (visitor, answer.server_id()) else { continue };
        let offer = Offer { address: answer.yiaddr, server };
        match answer.kind {
            DhcpKind::Offer if offer.address != Ipv4Addr::UNSPECIFIED && requested.insert(visitor) => {
                farm.request(visitor, offer)?;
            }
            DhcpKind::Ack => {
                leases.insert(visitor, offer);
            }
            _ => {}
        }
    }
    Ok(leases)
}
