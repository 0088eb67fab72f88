//! A real radvd beside the nodes, and a switch with MLD snooping.

use anyhow::ensure;
use netlab::Host;

use super::dhclient::{self, Class};
use super::frames::Frames;
use super::switch::{Ipv6Switch, addresses, prefix};
use testkit::network::Network;
use testkit::site::DEADLINE;
use testkit::site_servers::radvd;
use testkit::{eventually, this_program};

/// Restarts the link of a host. Linux then forgets its addresses and routes, and solicits routers.
fn restart_link(host: &Host) -> anyhow::Result<()> {
    for state in ["down", "up"] {
        host.namespace().ip(&["link", "set", host.interface(), state])?;
    }
    Ok(())
}

fn wait_for_route(host: &Host, wanted: &str) -> anyhow::Result<()> {
    eventually(wanted, DEADLINE, || {
        let routes = host.namespace().ip(&["-6", "route"])?;
        ensure!(routes.contains(wanted), "it has {routes}");
        Ok(())
    })
}

#[test]
fn a_node_on_the_routers_computer_leaves_its_route_and_its_addresses_to_machines() -> anyhow::Result<()> {
    let Some(site) = Ipv6Switch::new("v6-radvd", Network::Both, "")? else { return Ok(()) };
    let origin = site.up(site.host("origin")?)?;
    let machine = site.boot_over_ipv4(this_program(), "m1", 1, &origin)?;
    site.wait_for_motd(std::slice::from_ref(&machine), "first")?;

    let router = radvd(&origin.host, "2001:db8:1::/64")?;
    eventually("the machine has an address from the router", DEADLINE, || {
        let all = addresses(&machine.host)?;
        ensure!(all.iter().any(|address| address.to_string().starts_with("2001:db8:1:")), "it has {all:?}");
        Ok(())
    })?;
    machine.process.kill()?;

    // The node answers the kernel of a machine that it has just booted.
    let client = site.host("client")?;
    dhclient::lease(&client, Class::Ipxe)?;
    wait_for_route(&client, "default via fe80:")?;
    router.kill()?;
    let default = client.namespace().ip(&["-6", "route", "show", "default"])?;
    let via = default.split_whitespace().nth(2).unwrap_or_default();
    restart_link(&client)?;
    wait_for_route(&client, &prefix().to_string())?;
    Frames::of(&site.capture)?.none(&format!("icmpv6.nd.ra.router_lifetime == 0 && ipv6.src == {via}"))
}

#[test]
fn a_switch_with_mld_snooping_learns_that_a_node_wants_solicitations() -> anyhow::Result<()> {
    let Some(site) = Ipv6Switch::new("v6-mld", Network::Ipv6, "")? else { return Ok(()) };
    let switch = site.switch.namespace();
    let bridges = switch.ip(&["-brief", "link", "show", "type", "bridge"])?;
    let bridge = bridges.split_whitespace().next().unwrap_or_default();
    switch.ip(&["link", "set", "dev", bridge, "type", "bridge", "mcast_snooping", "1"])?;
    let _node = site.up(site.host("origin")?)?;
    eventually("the switch knows the group of all routers", DEADLINE, || {
        let groups = String::from_utf8(switch.command("bridge").args(["mdb", "show"]).output()?.stdout)?;
        ensure!(groups.contains("grp ff02::2 "), "it knows {groups}");
        Ok(())
    })
}
