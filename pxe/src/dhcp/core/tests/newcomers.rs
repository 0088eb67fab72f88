//! A DHCP server that appears where the nodes have leased addresses.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::bench::{Bench, MAC, config, drain, member};
use super::site::{SITE, auto, offer_to, see};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Config, Mode};
use crate::dhcp::core::{Arrival, Core};
use crate::dhcp::fixtures::{self, DISCOVER, REQUEST};
use crate::dhcp::lease::{Holder, LeaseRecord, LeaseState};
use crate::dhcp::packet::{OptionCode, Packet};
use crate::dhcp::probe;
use crate::dhcp::time::Time;

const SECOND: Duration = Duration::from_secs(1);
const OTHER_SUBNET: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 100);
const SAME_SUBNET: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);

/// A node that has booted a machine, and the probe of its start.
fn serving() -> (Bench, Packet) {
    let (mut bench, probe) = auto();
    bench.wait(SECOND);
    bench.lease(|kind| fixtures::plain(kind, MAC));
    (bench, probe)
}

/// Lets a phone take `address` from [`SITE`], which also answers each probe that this causes.
fn serve_phone(bench: &mut Bench, phone: u8, address: Ipv4Addr) {
    let mac = [2, 0, 0, 0, 4, phone];
    let mut sent = bench.wait(10 * SECOND).sent;
    sent.extend(bench.broadcast(fixtures::plain(DISCOVER, mac)).sent);
    let request = fixtures::plain(REQUEST, mac).address(OptionCode::ServerIdentifier, SITE);
    sent.extend(bench.broadcast(request.address(OptionCode::RequestedIpAddress, address)).sent);
    for (packet, ..) in sent.iter().filter(|(packet, ..)| probe::sender(packet).is_some()) {
        see(bench, &offer_to(packet, address));
    }
}

/// Lets firmware ask for a minute. If there is a `server`, it answers probes with that address, but not the firmware.
fn gets_address(bench: &mut Bench, server: Option<Ipv4Addr>) -> bool {
    for _ in 0..30 {
        let mut sent = bench.broadcast(fixtures::uefi_pxe(DISCOVER, MAC)).sent;
        sent.extend(bench.wait(2 * SECOND).sent);
        for (packet, ..) in sent {
            if !packet.yiaddr.is_unspecified() {
                return true;
            }
            if let Some(address) = server.filter(|_| probe::sender(&packet).is_some()) {
                see(bench, &offer_to(&packet, address));
            }
        }
    }
    false
}

#[test]
fn a_home_router_is_reported_and_ends_no_boot() {
    let (mut bench, _) = serving();
    for phone in 0..40 {
        serve_phone(&mut bench, phone, OTHER_SUBNET);
        assert_eq!(bench.core.acting(), Mode::Full);
    }
    assert_eq!(bench.core.site_state(bench.now).rival, Some(SITE));
    assert!(gets_address(&mut bench, Some(OTHER_SUBNET)));
}

#[test]
fn a_server_of_the_same_subnet_ends_the_boots_only_while_it_is_there() {
    let (mut bench, _) = serving();
    serve_phone(&mut bench, 1, SAME_SUBNET);
    assert!(bench.core.site_state(bench.now).is_newcomer);
    assert!(!gets_address(&mut bench, Some(SAME_SUBNET)));
    assert!(gets_address(&mut bench, None));
}

#[test]
fn a_server_that_answers_the_probe_of_the_start_wins_even_after_the_first_lease() {
    for address in [OTHER_SUBNET, SAME_SUBNET] {
        let (mut bench, probe) = serving();
        see(&mut bench, &offer_to(&probe, address));
        assert!(!gets_address(&mut bench, Some(address)));
    }
}

#[test]
fn the_server_of_a_site_keeps_its_clients_while_it_is_down() {
    for address in [OTHER_SUBNET, SAME_SUBNET] {
        let (mut bench, _) = auto();
        bench.wait(SECOND);
        serve_phone(&mut bench, 1, address);
        assert_eq!(bench.core.acting(), Mode::Proxy);
        assert!(!gets_address(&mut bench, None));
    }
}

#[test]
fn a_node_that_has_started_beside_a_home_router_serves_its_fabric_when_that_is_gone() {
    let (mut bench, probe) = auto();
    see(&mut bench, &offer_to(&probe, OTHER_SUBNET));
    bench.merge(&[LeaseRecord {
        holder: Holder::Client(ClientKey::ethernet([2, 0, 0, 0, 8, 2])),
        address: Ipv4Addr::new(10, 0, 0, 2),
        state: LeaseState::Member,
        counter: 9,
        since: 9,
        author: member(2),
        remaining_ms: 60_000,
    }]);
    assert!(!gets_address(&mut bench, Some(OTHER_SUBNET)));
    assert!(gets_address(&mut bench, None));
}

#[test]
fn a_node_that_starts_later_learns_that_the_server_is_a_newcomer() {
    let (mut old, _) = serving();
    serve_phone(&mut old, 1, SAME_SUBNET);
    let mut core = Core::new(Config { mode: Mode::Auto, fabric: [1; 8], ..config(2) }, member(2)).unwrap();
    let probe = drain(&mut core);
    let mut new = Bench { core, now: Time::ZERO };
    see(&mut new, &offer_to(probe.reply(), SAME_SUBNET));
    old.core.handle_packet(old.now, probe.bytes(), Arrival::broadcast());
    see(&mut new, drain(&mut old.core).bytes());
    assert!(gets_address(&mut new, None));
}
