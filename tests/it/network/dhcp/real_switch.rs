//! `up` on a port that spanning tree blocks, and beside a router with proxy ARP.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use netlab::Host;
use netlab::pcap::DhcpKind;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, recvfrom, sendto, setsockopt,
    socket, sockopt,
};
use nix::sys::time::TimeVal;

use super::{SITE_OF_ITS_OWN, start_dnsmasq};
use testkit::TIMEOUT;
use testkit::link::*;

/// The address of the operator's computer in the site's network.
const IN_SITE: Ipv4Addr = Ipv4Addr::new(192, 168, 7, 5);

fn make_home(link: &Link) -> anyhow::Result<PathBuf> {
    Ok(link.operator_with_image("--subnet 172.21.4.0/23 --pool 172.21.4.10-172.21.5.200")?.path("home"))
}

/// Makes the switch block each port that comes up from now on, for twice this many seconds.
fn start_spanning_tree(link: &Link, forward_delay: u32) -> anyhow::Result<()> {
    let delay = (100 * forward_delay).to_string();
    let words = ["link", "set", "br0", "type", "bridge", "forward_delay", &delay, "stp_state", "1"];
    link.switch.namespace().ip(&words)?;
    Ok(())
}

#[test]
fn a_home_router_that_is_plugged_in_for_a_while_ends_no_boots() -> anyhow::Result<()> {
    let Some(link) = Link::new("home-router")? else { return Ok(()) };
    let operator = link.operator_with_image("")?;
    let _origin = operator.up(&link, "origin", 1)?;
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    farm.lease(&BTreeSet::from([1]))?;

    let router = start_dnsmasq(&link, SITE_OF_ITS_OWN)?;
    testkit::eventually("the node notices the router", TIMEOUT, || {
        farm.send(2, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT).ok()?;
        let offer = farm.within(RETRY).find(|offer| offer.yiaddr.octets()[0] == 192)?;
        farm.request(2, Offer { address: offer.yiaddr, server: offer.server_id()? }).ok()?;
        operator.shown("status").contains("192.168.7.1").then_some(())
    })?;
    router.namespace().ip(&["link", "set", router.interface(), "down"])?;

    let leases = farm.lease(&BTreeSet::from([3]))?;
    assert_eq!(leases[&3].0.address.octets()[..2], [10, 77]);
    Ok(())
}

/// Lets a computer of the site and firmware ask all the time, until the node offers a boot file from its address in the site.
fn check_is_a_good_guest(clients: &Host, node: &Host) -> anyhow::Result<()> {
    let farm = Farm::new(clients)?;
    let end = Instant::now() + TIMEOUT;
    let mut is_proxy = false;
    while !is_proxy {
        ensure!(Instant::now() < end, "the node offers no boot file: {:?}", node.events().all());
        farm.discover(1)?;
        farm.send(2, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT)?;
        for offer in farm.within(Duration::from_millis(300)) {
            ensure!(offer.yiaddr.octets()[0] != 172, "an address of the fabric: {offer:?}");
            is_proxy |= offer.server_id() == Some(IN_SITE);
        }
    }
    let addresses = node.namespace().ip(&["-4", "address", "show", "dev", node.interface()])?;
    ensure!(!addresses.contains("172.21."), "{addresses}");
    let mut fetch = clients.command("busybox");
    let page = fetch.args(["wget", "-qO-", &format!("http://{IN_SITE}/boot.ipxe")]).output()?;
    ensure!(page.stdout.starts_with(b"#!ipxe"), "{page:?}");
    Ok(())
}

#[test]
fn up_behind_spanning_tree_offers_no_address_and_returns_to_the_sites_network() -> anyhow::Result<()> {
    let Some(link) = Link::new("blocked")? else { return Ok(()) };
    let home = make_home(&link)?;
    start_dnsmasq(&link, SITE_OF_ITS_OWN)?;
    let clients = link.host("clients", "192.168.7.99/24")?;
    start_spanning_tree(&link, 5)?;
    let node = link.host("node", &format!("{IN_SITE}/24"))?;
    let process = link.up(&node, &home, &[])?;
    check_is_a_good_guest(&clients, &node).with_context(|| process.describe())
}

#[test]
fn a_node_whose_cable_is_moved_into_the_sites_network_offers_no_address_there() -> anyhow::Result<()> {
    let Some(link) = Link::new("replugged")? else { return Ok(()) };
    let node = link.host("node", &format!("{IN_SITE}/24"))?;
    let process = link.up(&node, &make_home(&link)?, &[])?;
    node.events().wait_for_name("node-started", TIMEOUT).with_context(|| process.describe())?;
    let clients = link.host("clients", "192.168.7.99/24")?;
    let farm = Farm::new(&clients)?;
    farm.send(9, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT)?;
    let first = farm.next(Instant::now() + TIMEOUT).context("no offer on the empty switch")?;
    assert_eq!(first.yiaddr.octets()[..2], [172, 21]);
    drop(farm);

    node.port().down()?;
    start_dnsmasq(&link, SITE_OF_ITS_OWN)?;
    start_spanning_tree(&link, 3)?;
    node.port().up()?;
    check_is_a_good_guest(&clients, &node).with_context(|| process.describe())
}

/// Answers every ARP probe as a router with proxy ARP does, until `is_done`. Linux itself leaves probes unanswered.
fn answer_all_probes(router: &Host, is_done: impl Fn() -> bool) -> anyhow::Result<()> {
    let open =
        || socket(AddressFamily::Packet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll);
    let socket = router.run_in(open)??;
    setsockopt(&socket, sockopt::ReceiveTimeout, &TimeVal::new(0, 50_000))?;
    let mut probe = [0; 28];
    while !is_done() {
        if let Ok((_, Some(sender))) = recvfrom::<LinkAddr>(socket.as_raw_fd(), &mut probe)
            && probe[..8] == [0, 1, 8, 0, 6, 4, 0, 1]
            && probe[14..18] == [0; 4]
        {
            let answer = [&probe[..7], &[2], &router.mac().0, &probe[24..28], &probe[8..18]].concat();
            sendto(socket.as_raw_fd(), &answer, &sender, MsgFlags::empty())?;
        }
    }
    Ok(())
}

#[test]
fn beside_proxy_arp_a_node_names_the_router_and_grants_its_first_offers() -> anyhow::Result<()> {
    let Some(link) = Link::new("proxy-arp")? else { return Ok(()) };
    let home = make_home(&link)?;
    let router = link.bare_host("router")?;
    let name = router.mac().to_string();
    let check = || {
        let host = link.bare_host("node")?;
        let process = link.up(&host, &home, &[])?;
        let node = Node::started(host, process)?;
        node.process.wait_for_log(&format!("{name} answers ARP for every address"), TIMEOUT)?;
        link.operator("node.own")?.wait_for_text("status", &["proxy ARP", &name])?;
        Farm::new(&link.host("clients", "172.21.5.254/23")?)?.lease(&(1..=8).collect::<BTreeSet<_>>())?;
        ensure!(link.count(DhcpKind::Nak)? == 0, "an offer was withdrawn");
        ensure!(status(&node)?["dhcp"]["pool_held"] == 9, "{}", status(&node)?["leases"]);
        Ok(())
    };
    std::thread::scope(|scope| {
        let checking = scope.spawn(check);
        answer_all_probes(&router, || checking.is_finished())?;
        checking.join().unwrap()
    })
}
