//! Which address a node serves from, depending on the addresses of its interface and on other DHCP servers.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::AsRawFd;
use std::time::Instant;

use anyhow::{Context, ensure};
use netlab::Host;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, sendto, socket};

use super::{SITE_OF_ITS_OWN, start_dnsmasq};
use testkit::TIMEOUT;
use testkit::eventually;
use testkit::link::*;

/// Runs `up` on a host with these addresses; returns the node with the address that it chose.
fn start(link: &Link, addresses: &[&str], more: &[&str]) -> anyhow::Result<Node> {
    let home = link.make_home("home", POOL)?;
    let host = link.bare_host("node")?;
    for address in addresses {
        host.add_address(address.parse()?)?;
    }
    let process = link.up(&host, &home, more)?;
    Node::started(host, process)
}

fn ip(host: &Host, arguments: &[&str]) -> anyhow::Result<String> {
    Ok(host.namespace().ip(arguments)?)
}

/// Gives addresses to several clients, and checks that the node has a route to each of them.
fn check_gives_reachable_addresses(link: &Link, node: &Node) -> anyhow::Result<()> {
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    for (lease, _) in farm.lease(&(1..=8).collect())?.values() {
        ensure!(lease.server == node.address, "{lease:?}");
        let route = ip(&node.host, &["route", "get", &lease.address.to_string()])?;
        ensure!(!route.contains(" via "), "{route}");
    }
    Ok(())
}

#[test]
fn a_node_outside_of_the_fabrics_subnet_adds_an_address_inside_until_it_exits() -> anyhow::Result<()> {
    let Some(link) = Link::new("outside")? else { return Ok(()) };
    let node = start(&link, &["192.168.7.5/24"], &[])?;
    assert_eq!(node.address.octets()[..2], [10, 77]);
    let added = node.host.events().wait_for_name("address-taken", TIMEOUT)?;
    assert!(added.text("reason").is_some_and(|reason| reason.contains("192.168.7.5/24")), "{added:?}");
    check_gives_reachable_addresses(&link, &node)?;
    node.process.terminate()?;
    node.process.wait(TIMEOUT)?;
    let left = ip(&node.host, &["-4", "address", "show", "dev", "eth0"])?;
    assert!(left.contains("192.168.7.5/24") && !left.contains(&node.address.to_string()), "{left}");
    Ok(())
}

#[test]
fn a_node_that_fails_to_start_removes_the_address_that_it_added() -> anyhow::Result<()> {
    let Some(link) = Link::new("failing")? else { return Ok(()) };
    let host = link.bare_host("node")?;
    let _other_server = host.run_in(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80)))??;
    let process = link.up(&host, &link.make_home("home", POOL)?, &[])?;
    host.events().wait_for_name("address-taken", TIMEOUT).with_context(|| process.describe())?;
    process.wait(TIMEOUT)?;
    assert_eq!(ip(&host, &["-4", "address", "show", "dev", "eth0"])?.trim(), "");
    Ok(())
}

#[test]
fn a_prefix_narrower_than_the_fabrics_reaches_all_clients() -> anyhow::Result<()> {
    let Some(link) = Link::new("narrow")? else { return Ok(()) };
    let node = start(&link, &["10.77.0.1/24"], &[])?;
    assert_eq!(node.address, Ipv4Addr::new(10, 77, 0, 1));
    check_gives_reachable_addresses(&link, &node)
}

#[test]
fn of_two_addresses_the_one_in_the_fabrics_subnet_serves() -> anyhow::Result<()> {
    let Some(link) = Link::new("second")? else { return Ok(()) };
    let node = start(&link, &["192.168.7.5/24", "10.77.0.1/22"], &[])?;
    assert_eq!(node.address, Ipv4Addr::new(10, 77, 0, 1));
    check_gives_reachable_addresses(&link, &node)
}

#[test]
fn beside_another_dhcp_server_the_address_in_its_subnet_serves_boot_files() -> anyhow::Result<()> {
    let Some(link) = Link::new("beside")? else { return Ok(()) };
    let _site = start_dnsmasq(&link, SITE_OF_ITS_OWN)?;
    let node = start(&link, &["10.77.0.1/22", "192.168.7.5/24"], &[])?;
    assert_eq!(node.address, Ipv4Addr::new(192, 168, 7, 5));
    let farm = Farm::new(&link.host("clients", "192.168.7.99/24")?)?;
    farm.send(1, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT)?;
    let deadline = Instant::now() + TIMEOUT;
    let mut servers = BTreeSet::new();
    while servers.len() < 2 {
        let offer = farm.next(deadline).with_context(|| format!("only {servers:?}"))?;
        let server = offer.server_id().context("no server")?;
        ensure!(offer.yiaddr.is_unspecified() == (server == node.address), "{offer:?}");
        servers.insert(server);
    }
    Ok(())
}

/// Sends a frame with the ACK of a DHCP server that does not exist, in the VLAN of `tag` (IEEE 802.1Q) or in none.
fn send_ack_of_other_server(host: &Host, tag: &[u8]) -> anyhow::Result<()> {
    let mut ack = packet(200, 5, Ipv4Addr::UNSPECIFIED, &[54, 4, 192, 168, 20, 1]);
    ack[0] = 2;
    ack[16..20].copy_from_slice(&[192, 168, 20, 50]);
    let length = |more: usize| u16::try_from(ack.len() + more).map(u16::to_be_bytes);
    let mut ip =
        [&[0x45, 0], &length(28)?[..], &[0, 1, 0, 0, 64, 17, 0, 0, 192, 168, 20, 1, 255, 255, 255, 255]]
            .concat();
    // Bridges with a firewall drop packets with a wrong checksum.
    let sum: u32 = ip.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
    let checksum = !u16::try_from((sum & 0xffff) + (sum >> 16))?;
    ip[10..12].copy_from_slice(&checksum.to_be_bytes());
    let udp = [&[0, 67, 0, 68], &length(8)?[..], &[0, 0]];
    let frame = [&[0xff; 6], &mac(200)[..], tag, &[8, 0], &ip, &udp.concat(), &ack].concat();
    host.run_in(|| {
        let interface = getifaddrs()?.find(|entry| {
            entry.interface_name == host.interface()
                && entry.address.is_some_and(|a| a.as_link_addr().is_some())
        });
        let address = interface.and_then(|entry| entry.address).context("no interface")?;
        let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::empty(), None)?;
        let link = address.as_link_addr().context("no link address")?;
        sendto(socket.as_raw_fd(), &frame, link, MsgFlags::empty())?;
        Ok(())
    })?
}

#[test]
fn on_a_trunk_port_the_servers_of_other_vlans_do_not_count() -> anyhow::Result<()> {
    const VLAN_20: &[u8] = &[0x81, 0, 0, 20];
    let Some(link) = Link::new("trunk")? else { return Ok(()) };
    let node = start(&link, &["10.77.0.1/22"], &[])?;
    let host = link.host("other", "10.77.3.252/22")?;
    let reported = || node.has_reached("other-server");
    send_ack_of_other_server(&host, VLAN_20)?;
    // The node reads the client's requests after the frame of the VLAN.
    Farm::new(&link.host("clients", CLIENTS)?)?.lease(&BTreeSet::from([1]))?;
    assert!(!reported(), "a server of VLAN 20");
    send_ack_of_other_server(&host, &[])?;
    eventually("the same server without a VLAN is reported", TIMEOUT, || reported().then_some(()))?;
    Ok(())
}

#[test]
fn a_node_waits_for_its_link_before_it_takes_silence_for_a_free_address() -> anyhow::Result<()> {
    let Some(link) = Link::new("slow-link")? else { return Ok(()) };
    let home = link.make_home("home", POOL)?;
    let host = link.bare_host("node")?;
    host.port().down()?;
    let process = link.up(&host, &home, &[])?;
    eventually("its warning", TIMEOUT, || process.describe().contains("has no link").then_some(()))?;
    ensure!(!ip(&host, &["-4", "address", "show", "dev", "eth0"])?.contains("inet"));
    host.port().up()?;
    let added = host.events().wait_for_name("address-taken", TIMEOUT)?;
    assert!(added.text("reason").is_some_and(|reason| !reason.contains("without a link")), "{added:?}");
    Ok(())
}
