//! Address plans: two NICs with one address, and routers and name servers that are clients.

use std::net::Ipv4Addr;

use super::bench::{Bench, SERVER, config, drain, member, select};
use super::takeover::offer;
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Config, Reservation, Settings};
use crate::dhcp::core::Core;
use crate::dhcp::event::Stage;
use crate::dhcp::fixtures::{self, DISCOVER, REQUEST};
use crate::dhcp::packet::{MessageType, OptionCode};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 150);
const NICS: [[u8; 6]; 2] = [[2, 0, 0, 0, 7, 1], [2, 0, 0, 0, 7, 2]];

fn nic(mac: [u8; 6], name: &str) -> Reservation {
    Reservation { name: Some(name.into()), ..Reservation::of_address(ClientKey::ethernet(mac), ADDRESS) }
}

fn bonded() -> Config {
    Config { reservations: NICS.map(|mac| nic(mac, "n1")).into(), ..config(1) }
}

#[test]
fn the_card_that_boots_gets_the_address_of_its_machine() {
    let mut bench = Bench::new(bonded());
    for mac in NICS.into_iter().cycle().take(5) {
        let key = ClientKey::ethernet(mac);
        assert_eq!(offer(&mut bench, fixtures::uefi_pxe(DISCOVER, mac), None).reply().yiaddr, ADDRESS);
        let acked = bench.broadcast(select(fixtures::uefi_pxe(REQUEST, mac), ADDRESS));
        assert_eq!(acked.reply().message_type, MessageType::Ack);
        bench.core.address_taken(bench.now, ADDRESS, Some(key));
        assert_eq!(bench.core.client_at(bench.now, ADDRESS).map(|client| client.key), Some(key));
    }
    assert_eq!(bench.core.state(bench.now).counters.conflicts, 0);
}

#[test]
fn the_node_that_ran_on_the_other_card_is_no_conflict() {
    let own = ClientKey::ethernet(NICS[0]);
    let mut before = Core::new(Config { server: ADDRESS, own, ..bonded() }, member(2)).unwrap();
    let mut bench = Bench::new(bonded());
    bench.merge(&drain(&mut before).records);
    bench.core.address_taken(bench.now, ADDRESS, Some(own));
    let offered = offer(&mut bench, fixtures::uefi_pxe(DISCOVER, NICS[1]), None);
    assert_eq!(offered.reply().yiaddr, ADDRESS);
    let acked = bench.broadcast(select(fixtures::uefi_pxe(REQUEST, NICS[1]), ADDRESS));
    assert_eq!(acked.reply().message_type, MessageType::Ack);
    assert!(!offered.stages().contains(&Stage::Conflict) && !acked.stages().contains(&Stage::Conflict));
}

#[test]
fn two_machines_cannot_share_an_address() {
    let unnamed = NICS.map(|mac| Reservation::of_address(ClientKey::ethernet(mac), ADDRESS));
    for reservations in [[nic(NICS[0], "n1"), nic(NICS[1], "n2")], unnamed] {
        assert!(Settings::new(Config { reservations: reservations.into(), ..config(1) }).is_err());
    }
}

#[test]
fn a_router_and_name_server_gets_its_reserved_address_and_is_not_its_own_router() {
    let mut config = Config { reservations: vec![nic(NICS[0], "head")], ..config(1) };
    config.subnets[0].routers = vec![ADDRESS];
    config.subnets[0].name_servers = vec![ADDRESS, SERVER];
    let mut bench = Bench::new(config);
    assert_eq!(bench.lease(|kind| fixtures::plain(kind, NICS[0])), ADDRESS);
    let own = bench.broadcast(fixtures::plain(DISCOVER, NICS[0]));
    assert_eq!(own.reply().option(OptionCode::Router), None);
    assert_eq!(own.reply().option(OptionCode::DomainNameServer), Some(&[10, 0, 0, 150, 10, 0, 0, 1][..]));
    let asks = fixtures::plain(DISCOVER, NICS[1]).address(OptionCode::RequestedIpAddress, ADDRESS);
    let other = bench.broadcast(asks);
    assert_ne!(other.reply().yiaddr, ADDRESS);
    assert_eq!(other.reply().address_option(OptionCode::Router), Some(ADDRESS));
}
