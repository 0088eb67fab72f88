//! A node of the last release in a fabric that has both families, and then gives up IPv4.

use std::path::Path;

use anyhow::ensure;

use super::switch::{Ipv6Switch, configuration, prefix, script, url_at};
use crate::network::released::last_release;
use testkit::network::Network;
use testkit::site::DEADLINE;
use testkit::{eventually, this_program};

#[test]
fn a_node_of_the_last_release_serves_both_families_and_leaves_ipv4_with_the_fabric() -> anyhow::Result<()> {
    let Some(site) = Ipv6Switch::new("v6-mixed", Network::Both, "")? else { return Ok(()) };
    let origin = site.up(site.host("origin")?)?;
    let over_ipv4 = url_at(origin.address, "boot.ipxe");
    let over_ipv6 = url_at(prefix().address(origin.address), "boot.ipxe");
    let mut machines = Vec::new();
    for (number, name, program) in
        [(1, "veteran", &*last_release()?), (2, "recruit", Path::new(this_program()))]
    {
        machines.push(site.boot_over_ipv4(program, name, number, &origin)?);
    }
    site.wait_for_peers(machines.len())?;
    site.operator.set_configuration(&configuration(Network::Both, "second"))?;
    site.wait_for_motd(&machines, "second")?;

    let old = machines[0].address;
    let client = site.fixed_host("client", 3, Network::Both)?;
    for (url, peer) in [(&over_ipv4, url_at(old, "")), (&over_ipv6, url_at(prefix().address(old), ""))] {
        eventually("a script names the peer", DEADLINE, || {
            let text = script(&client, url)?;
            ensure!(text.contains(&peer), "it lacks {peer}:\n{text}");
            Ok(())
        })?;
    }

    // The command refuses until each node has reported its IPv6 address.
    eventually("the fabric gives up IPv4", DEADLINE, || {
        site.operator.set_configuration(&configuration(Network::Ipv6, "third"))
    })?;
    site.wait_for_motd(&machines, "third")
}
