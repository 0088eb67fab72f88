//! Settings that change while the server runs.

use std::net::Ipv4Addr;

use super::bench::{Bench, MAC, config};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{ClientMatch, Config, MachineId, Network, Overrides, Reservation, Subnet};
use crate::dhcp::core::LeasedClient;
use crate::dhcp::fixtures::{self, Build, DISCOVER, REQUEST};
use crate::dhcp::packet::{MessageType, OptionCode};
use crate::dhcp::time::Time;

const OTHER: [u8; 6] = [2, 0, 0, 0, 4, 4];

fn reserved(mac: [u8; 6], address: Ipv4Addr) -> Config {
    Config { reservations: vec![Reservation::of_address(ClientKey::ethernet(mac), address)], ..config(1) }
}

#[test]
fn a_client_loses_an_address_that_is_reserved_for_another() {
    let mut bench = Bench::full();
    let address = bench.lease(|kind| fixtures::plain(kind, MAC));
    bench.core.configure(bench.now, reserved(OTHER, address)).unwrap();
    let renewal = fixtures::plain(REQUEST, MAC).ciaddr(address);
    assert_eq!(bench.broadcast(renewal).reply().message_type, MessageType::Nak);
    assert_ne!(bench.lease(|kind| fixtures::plain(kind, MAC)), address);
    assert_eq!(bench.lease(|kind| fixtures::plain(kind, OTHER)), address);
}

#[test]
fn a_contradictory_configuration_changes_nothing() {
    let mut bench = Bench::full();
    let address = bench.lease(|kind| fixtures::plain(kind, MAC));
    assert!(bench.core.configure(bench.now, reserved(OTHER, Ipv4Addr::new(192, 0, 2, 1))).is_err());
    assert_eq!(bench.lease(|kind| fixtures::plain(kind, MAC)), address);
}

#[test]
fn new_pools_and_subnets_are_used_at_once() {
    let mut bench = Bench::full();
    let old = bench.lease(|kind| fixtures::plain(kind, MAC));
    let far = Subnet {
        relays: vec![Ipv4Addr::new(192, 0, 2, 1)],
        ..Subnet::whole(Network::new(Ipv4Addr::new(10, 5, 0, 0), 24).unwrap())
    };
    let relayed = || fixtures::plain(DISCOVER, OTHER).giaddr(Ipv4Addr::new(192, 0, 2, 1));
    assert!(bench.broadcast(relayed()).sent.is_empty());
    let mut changed = config(1);
    changed.subnets[0].ranges = vec![(Ipv4Addr::new(10, 0, 0, 200), Ipv4Addr::new(10, 0, 0, 201))];
    changed.subnets.push(far);
    bench.core.configure(bench.now, changed).unwrap();
    assert_eq!(bench.broadcast(relayed()).reply().yiaddr.octets()[..3], [10, 5, 0]);
    // Leases stay; new clients get an address of the new pool.
    let renewal = fixtures::plain(REQUEST, MAC).ciaddr(old);
    assert_eq!(bench.broadcast(renewal).reply().yiaddr, old);
    let new = bench.lease(|kind| fixtures::plain(kind, [2, 0, 0, 0, 4, 5]));
    assert!(new.octets()[3] >= 200, "{new}");
}

#[test]
fn a_machine_identified_by_its_uuid_is_recognised_when_its_system_sends_none() {
    let id: MachineId = "00112233-4455-6677-8899-aabbccddeeff".parse().unwrap();
    let address = Ipv4Addr::new(10, 0, 0, 77);
    let by_uuid = Reservation {
        client: ClientMatch::Machine(id),
        address: Some(address),
        name: Some("n1".into()),
        overrides: Overrides::default(),
    };
    let config = Config { reservations: vec![by_uuid], ..config(1) };
    let mut bench = Bench::new(config.clone());
    let option = [&[0][..], &id.swapped().0].concat();
    let firmware = |kind| {
        Build::new(kind, MAC)
            .option(OptionCode::ClientSystemArchitecture, &[0, 7])
            .option(OptionCode::ClientMachineIdentifier, &option)
    };
    assert_eq!(bench.lease(firmware), address);
    // A new configuration does not make the node forget the machine.
    bench.core.configure(bench.now, config).unwrap();
    let done = bench.broadcast(fixtures::plain(DISCOVER, MAC));
    let offer = done.reply();
    assert_eq!((offer.yiaddr, offer.option(OptionCode::Hostname)), (address, Some(&b"n1"[..])));
    let known = LeasedClient { key: ClientKey::ethernet(MAC), name: Some("n1".into()) };
    assert_eq!(bench.core.client_at(bench.now, address), Some(known));
    assert_eq!(bench.core.client_at(Time::ZERO, Ipv4Addr::new(10, 0, 0, 78)), None);
    assert_ne!(bench.lease(|kind| fixtures::plain(kind, OTHER)), address);
}
