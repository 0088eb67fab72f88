//! A reserved address that another client had: replaced machines, and machines with two NICs.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::bench::{Bench, Done, MAC, config, drain, member, select};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{ClientMatch, Config, Network, Reservation, Subnet};
use crate::dhcp::core::{Core, Node};
use crate::dhcp::fixtures::{Build, DISCOVER, REQUEST, plain, uefi_pxe};
use crate::dhcp::lease::{Holder, LeaseRecord, LeaseState};
use crate::dhcp::packet::{MessageType, OptionCode};

const FIXED: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 11);
const OLD: [u8; 6] = [2, 0, 0, 0, 1, 1];
const RELAY: Ipv4Addr = Ipv4Addr::new(10, 5, 0, 1);
const IN_RACK: Ipv4Addr = Ipv4Addr::new(10, 5, 0, 11);

fn reserving(node: u8, mac: [u8; 6], address: Ipv4Addr) -> Config {
    let mut config = config(node);
    config.subnets.push(Subnet { routers: vec![RELAY], ..Subnet::whole(Network::new(RELAY, 24).unwrap()) });
    config.reservations.push(Reservation::of_address(ClientKey::ethernet(mac), address));
    config
}

/// The record in which the node of the old machine claims its address.
fn claim(address: Ipv4Addr) -> LeaseRecord {
    LeaseRecord {
        holder: Holder::Client(ClientKey::ethernet(OLD)),
        address,
        state: LeaseState::Member,
        counter: 50,
        since: 50,
        author: member(9),
        remaining_ms: 60_000,
    }
}

/// Sends a DISCOVER, lets `user` answer the probe with this number, and returns the offer.
pub(super) fn offer(bench: &mut Bench, discover: Build, user: Option<([u8; 6], usize)>) -> Done {
    let mut done = bench.broadcast(discover);
    let mut probes = 0;
    for _ in 0..10 {
        if !done.is_silent() {
            return done;
        }
        probes += done.asked.iter().filter(|address| **address == FIXED).count();
        if let Some((mac, _)) = user.filter(|(_, number)| probes == *number) {
            bench.core.address_taken(bench.now, FIXED, Some(ClientKey::ethernet(mac)));
        }
        done = bench.wait(Duration::from_millis(50));
    }
    panic!("no offer within half a second");
}

/// A node that has given the old machine a lease of an hour, and now has the new one in its configuration.
fn replaced() -> Bench {
    let mut bench = Bench::new(reserving(1, OLD, FIXED));
    assert_eq!(bench.lease(|kind| plain(kind, OLD)), FIXED);
    bench.core.configure(bench.now, reserving(1, MAC, FIXED)).unwrap();
    bench
}

#[test]
fn a_replacement_gets_its_address_at_the_first_offer_and_keeps_it_at_every_node() {
    let mut bench = Bench::new(reserving(1, OLD, FIXED));
    let mut other = Bench { core: Core::new(reserving(2, MAC, FIXED), member(2)).unwrap(), now: bench.now };
    let mut tell = |done: &Done| {
        other.core.observe_reply(other.now, done.bytes()).unwrap();
        other.merge(&done.records);
    };
    tell(&bench.broadcast(select(plain(REQUEST, OLD), FIXED)));
    bench.merge(&[claim(FIXED)]);
    bench.core.configure(bench.now, reserving(1, MAC, FIXED)).unwrap();

    let offered = offer(&mut bench, uefi_pxe(DISCOVER, MAC), None);
    assert_eq!(offered.reply().yiaddr, FIXED);
    tell(&offered);
    let acked = bench.broadcast(select(uefi_pxe(REQUEST, MAC), FIXED));
    assert_eq!(acked.reply().message_type, MessageType::Ack);
    tell(&acked);

    for node in [&mut bench, &mut other] {
        let renewed = node.unicast(plain(REQUEST, MAC).ciaddr(FIXED), FIXED);
        assert_eq!(renewed.reply().message_type, MessageType::Ack);
        let returned = node.unicast(plain(REQUEST, OLD).ciaddr(FIXED), FIXED);
        assert_eq!(returned.reply().message_type, MessageType::Nak);
        assert_eq!(offer(node, plain(DISCOVER, MAC).xid(7), None).reply().yiaddr, FIXED);
    }
}

#[test]
fn a_host_that_answers_any_probe_keeps_the_address_until_it_is_off() {
    // A bond may answer with the address of another port.
    for user in [(OLD, 1), (OLD, 3), ([2, 0, 0, 0, 1, 2], 2)] {
        let mut bench = replaced();
        assert_ne!(offer(&mut bench, uefi_pxe(DISCOVER, MAC), Some(user)).reply().yiaddr, FIXED);
        bench.wait(Duration::from_secs(2));
        assert_eq!(offer(&mut bench, uefi_pxe(DISCOVER, MAC), None).reply().yiaddr, FIXED);
    }
}

#[test]
fn a_live_holder_that_only_a_record_names_keeps_the_address_too() {
    let mut bench = Bench::new(reserving(1, MAC, FIXED));
    bench.merge(&[claim(FIXED)]);
    assert_ne!(offer(&mut bench, uefi_pxe(DISCOVER, MAC), Some((OLD, 1))).reply().yiaddr, FIXED);
}

#[test]
fn behind_a_relay_the_address_is_free_when_the_old_machines_node_has_left() {
    let mut bench = Bench::new(reserving(1, OLD, IN_RACK));
    let acked = bench.unicast(select(plain(REQUEST, OLD), IN_RACK).giaddr(RELAY), RELAY);
    assert_eq!(acked.reply().yiaddr, IN_RACK);
    bench.core.set_nodes(bench.now, [Node { id: member(9), address: Some(IN_RACK), answers: false }]);
    bench.merge(&[claim(IN_RACK)]);
    bench.core.configure(bench.now, reserving(1, MAC, IN_RACK)).unwrap();
    let offered =
        |bench: &mut Bench| bench.unicast(uefi_pxe(DISCOVER, MAC).giaddr(RELAY), RELAY).reply().yiaddr;
    assert_ne!(offered(&mut bench), IN_RACK);
    bench.core.set_nodes(bench.now, []);
    drain(&mut bench.core);
    assert_eq!(offered(&mut bench), IN_RACK);
}

#[test]
fn of_two_cards_with_one_address_firmware_takes_it_over_but_a_system_that_asks_on_both_does_not() {
    let id = [255, 0, 0, 0, 9, 1, 2, 3];
    for (client, takes_over) in [(uefi_pxe as fn(u8, [u8; 6]) -> Build, true), (Build::new, false)] {
        let mut config = config(1);
        config.reservations.push(Reservation::of_address(ClientMatch::Id(id.to_vec()), FIXED));
        let mut bench = Bench::new(config);
        let on = |kind, mac| client(kind, mac).option(OptionCode::ClientIdentifier, &id);
        assert_eq!(bench.lease(|kind| on(kind, OLD)), FIXED);
        assert_eq!(offer(&mut bench, on(DISCOVER, MAC), None).reply().yiaddr == FIXED, takes_over);
        bench.wait(Duration::from_secs(11));
        assert_eq!(offer(&mut bench, on(DISCOVER, MAC), None).reply().yiaddr, FIXED);
    }
}
