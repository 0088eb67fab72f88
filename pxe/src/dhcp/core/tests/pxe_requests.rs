//! Which machine boots at an address.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use super::bench::{Bench, MAC, config, select};
use super::site::SITE;
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Config, Mode};
use crate::dhcp::core::{Arrival, Core};
use crate::dhcp::fixtures::{self, DISCOVER, REQUEST};
use crate::dhcp::packet::OptionCode;
use crate::dhcp::rank::MemberId;
use crate::dhcp::time::Time;

const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);

fn boots_at(bench: &Bench, address: Ipv4Addr, neighbour: Option<[u8; 6]>) -> bool {
    let clients = bench.core.pxe_clients_at(bench.now, address, neighbour.map(ClientKey::ethernet));
    clients.iter().any(|client| client.key == ClientKey::ethernet(MAC))
}

fn proxy() -> Bench {
    Bench::new(Config { mode: Mode::Proxy, ..config(1) })
}

#[test]
fn each_node_knows_the_machine_by_its_boot_lease_even_after_a_slow_download() {
    let mut near = Bench::full();
    let address = near.broadcast(fixtures::bios_ipxe(DISCOVER, MAC)).reply().yiaddr;
    let records = near.broadcast(select(fixtures::bios_ipxe(REQUEST, MAC), address)).records;
    let mut far = Bench { core: Core::new(config(2), MemberId::new([2; 32])).unwrap(), now: Time::ZERO };
    far.merge(&records);
    for bench in [&mut near, &mut far] {
        assert!(boots_at(bench, address, None));
        assert!(!boots_at(bench, ADDRESS, None));
        bench.wait(Duration::from_secs(1200));
        assert!(boots_at(bench, address, None));
    }
}

#[test]
fn a_machine_whose_system_runs_does_not_boot() {
    for mut bench in [Bench::full(), proxy()] {
        bench.broadcast(fixtures::bios_ipxe(DISCOVER, MAC));
        assert!(boots_at(&bench, ADDRESS, Some(MAC)));
        assert!(!boots_at(&bench, ADDRESS, Some([4; 6])));
        bench.broadcast(fixtures::plain(DISCOVER, MAC));
        assert!(!boots_at(&bench, ADDRESS, Some(MAC)));
    }
    let mut bench = Bench::full();
    bench.lease(|kind| fixtures::bios_ipxe(kind, MAC));
    let address = bench.lease(|kind| fixtures::plain(kind, MAC));
    assert!(!boots_at(&bench, address, Some(MAC)));
}

#[test]
fn a_relayed_request_for_the_server_of_the_site_names_the_address() {
    let relay = Ipv4Addr::new(10, 0, 8, 1);
    let address = Ipv4Addr::new(10, 0, 8, 9);
    let request = fixtures::uefi_pxe(REQUEST, MAC).giaddr(relay).address(OptionCode::ServerIdentifier, SITE);
    let arrival = Arrival { source: SocketAddrV4::new(relay, 67), unicast: true, port: 67 };
    let mut bench = proxy();
    bench.arrive(request.address(OptionCode::RequestedIpAddress, address), arrival);
    assert!(boots_at(&bench, address, None));
    assert!(!boots_at(&bench, Ipv4Addr::new(10, 0, 8, 10), None));
    bench.wait(Duration::from_secs(3600));
    assert!(!boots_at(&bench, address, None));
}

#[test]
fn beside_the_site_a_node_that_hears_no_dhcp_relies_on_arp() {
    let mut bench = proxy();
    assert!(boots_at(&bench, ADDRESS, Some(MAC)));
    assert!(!boots_at(&Bench::full(), ADDRESS, Some(MAC)));
    bench.broadcast(fixtures::plain(DISCOVER, [4; 6]));
    assert!(!boots_at(&bench, ADDRESS, Some(MAC)));
}
