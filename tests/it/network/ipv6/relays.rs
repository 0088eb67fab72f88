//! Which node answers a client: one behind a real relay, or the standby of a dead one.

use anyhow::{Context, ensure};
use ipnet::Ipv4Net;
use netlab::{Event, Host, Process};

use super::dhclient::{self, Class};
use super::frames::Frames;
use super::switch::{Ipv6Switch, SUBNET, download, prefix};
use testkit::TIMEOUT;
use testkit::link::Node;
use testkit::network::{Network, prefix_of};
use testkit::racks::{Racks, Relay};

/// The router's addresses in the node's rack and in the clients'.
const ROUTER: [&str; 2] = ["10.61.4.1/22", "10.61.8.1/22"];

#[test]
fn machines_boot_behind_relays_with_and_without_option_79() -> anyhow::Result<()> {
    let Some(site) = Ipv6Switch::new("v6-relays", Network::Ipv6, "")? else { return Ok(()) };
    let racks = Racks::with_network(&site.lab, &ROUTER, Network::Ipv6)?;
    let capture = racks.switches[0].capture("relayed", "udp port 547")?;
    let first = site.lab.host("first", &racks.switches[1])?;
    let second = site.lab.host("second", &racks.switches[1])?;
    site.operator.set_configuration(&racks.sections())?;
    let node = site.up(site.lab.host("origin", &racks.switches[0])?)?;
    Network::Ipv6.configure(&node.host, Ipv4Net::new(node.address, SUBNET.prefix_len())?)?;

    let relay = racks.relay(Relay::Dnsmasq, &[node.address])?;
    check_boot(&node, &first)?;
    relay.kill()?;
    dhcrelay(&racks.router, &node)?;
    check_boot(&node, &second)?;

    let frames = Frames::of(&capture)?;
    let from = |host: &Host| format!("dhcpv6.peeraddr == {}", pxe::ra::link_local(host.mac().0));
    frames.some(&format!("{} && dhcpv6.option.type == 79", from(&first)))?;
    frames.none(&format!("_ws.malformed || ({} && dhcpv6.option.type == 79)", from(&second)))
}

/// Starts ISC's relay from the second rack to `node`.
fn dhcrelay(router: &Host, node: &Node) -> anyhow::Result<Process> {
    let upper = format!("{}%eth0", prefix().address(node.address));
    let mut command = router.command("dhcrelay");
    command.args(["-6", "-d", "--no-pid", "-l", "eth1", "-u", &upper]);
    let process = router.spawn("dhcrelay", &mut command)?;
    process.wait_for_log("Socket/eth1", TIMEOUT)?;
    Ok(process)
}

/// Checks that the node knows a client of the second rack by its MAC address, and gives it an address and a loader.
fn check_boot(node: &Node, client: &Host) -> anyhow::Result<()> {
    let lease = dhclient::lease(client, Class::Firmware)?;
    let rack: Ipv4Net = ROUTER[1].parse()?;
    let number = prefix_of(rack).number_of(lease.address).filter(|number| rack.contains(number));
    let number = number.with_context(|| format!("{lease:?} is of another rack"))?;
    let mac = client.mac().to_string();
    let is_ack =
        |event: &Event| event.text("stage") == Some("ack") && event.text("mac") == Some(mac.as_str());
    let ack = node.host.events().wait_for("the lease", TIMEOUT, is_ack)?;
    ensure!(ack.value["address"] == number.to_string(), "{lease:?}: {}", ack.value);
    Network::Ipv6.configure(client, Ipv4Net::new(number, rack.prefix_len())?)?;
    ensure!(download(client, &lease.url)? == "loader", "{} is not the loader", lease.url);
    Ok(())
}

#[test]
fn a_standby_answers_when_the_first_node_is_killed() -> anyhow::Result<()> {
    let Some(site) = Ipv6Switch::new("v6-standby", Network::Ipv6, "")? else { return Ok(()) };
    let client = site.host("client")?;
    let nodes = [site.up(site.host("origin")?)?, site.boot("m1", false)?];
    site.wait_for_peers(1)?;
    let loader_of = |node: &Node| format!("tftp://[{}]/snponly.efi", prefix().address(node.address));

    let before = dhclient::lease(&client, Class::Firmware)?;
    let first = nodes.iter().position(|node| loader_of(node) == before.url);
    let first = first.with_context(|| format!("{before:?} names no node"))?;
    nodes[first].process.kill()?;
    let after = dhclient::lease(&client, Class::Firmware)?;
    assert_eq!(after.address, before.address);
    assert_eq!(after.url, loader_of(&nodes[1 - first]));
    assert_eq!(download(&client, &after.url)?, "loader");
    Ok(())
}
