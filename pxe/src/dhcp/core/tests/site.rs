//! Other DHCP servers, other fabrics, and addresses in foreign use.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use super::bench::{Bench, Done, MAC, SERVER, config, drain, member, select};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Config, Mode, Reservation};
use crate::dhcp::core::site::REPORT_AGAIN;
use crate::dhcp::core::{LISTEN_TIME, TAKEN_HOLD};
use crate::dhcp::event::Stage;
use crate::dhcp::fixtures::{self, Build, DISCOVER, OFFER, REQUEST};
use crate::dhcp::lease::{Holder, LeaseRecord, LeaseState};
use crate::dhcp::packet::{MessageType, OptionCode, Packet};
use crate::dhcp::probe;

pub(super) const SITE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 254);
const SECOND: Duration = Duration::from_secs(1);

/// A node that has just started in mode auto, and its probe.
pub(super) fn auto() -> (Bench, Packet) {
    let config = Config { mode: Mode::Auto, fabric: [1; 8], ..config(1) };
    let mut core = crate::dhcp::core::Core::new(config, member(1)).unwrap();
    let probe = drain(&mut core).sent.remove(0).0;
    assert_eq!((probe.op, probe::sender(&probe)), (1, Some(([1; 8], SERVER))));
    (Bench { core, now: crate::dhcp::time::Time::ZERO }, probe)
}

/// The offer of the site's server to the sender of `packet`.
pub(super) fn offer_to(packet: &Packet, address: Ipv4Addr) -> Vec<u8> {
    let mac: [u8; 6] = packet.chaddr().try_into().unwrap();
    let build = Build::new(OFFER, mac).field(0, &[2]).field(16, &address.octets());
    build.xid(packet.xid).address(OptionCode::ServerIdentifier, SITE).end()
}

pub(super) fn see(bench: &mut Bench, bytes: &[u8]) -> Done {
    bench.core.observe_reply(bench.now, bytes).unwrap();
    drain(&mut bench.core)
}

#[test]
fn a_node_yields_to_a_server_that_answers_its_probe_before_it_gives_an_address() {
    let (mut bench, probe) = auto();
    assert!(bench.broadcast(fixtures::plain(DISCOVER, MAC)).is_silent(), "deferred");
    assert!(bench.broadcast(fixtures::uefi_pxe(DISCOVER, [2, 0, 0, 0, 4, 4])).is_silent(), "deferred");
    let done = see(&mut bench, &offer_to(&probe, Ipv4Addr::new(10, 0, 0, 9)));
    assert_eq!(done.stages(), [Stage::OtherServer, Stage::Yielded]);
    assert_eq!(bench.core.acting(), Mode::Proxy);
    let done = bench.wait(LISTEN_TIME);
    assert!(done.reply().yiaddr.is_unspecified(), "the boot client gets a file and no address");
    assert!(bench.broadcast(fixtures::plain(DISCOVER, MAC)).is_silent());
}

#[test]
fn only_a_node_that_gives_addresses_advises_to_stop_another_server() {
    let advises = |bench: &mut Bench| {
        let offer = fixtures::plain(OFFER, MAC).field(0, &[2]).field(16, &[10, 0, 0, 9]);
        let done = see(bench, &offer.address(OptionCode::ServerIdentifier, SITE).end());
        assert_eq!(done.stages(), [Stage::OtherServer]);
        done.events[0].reason.as_ref().unwrap().contains("stop it")
    };
    assert!(advises(&mut Bench::full()));

    let (mut yielded, probe) = auto();
    see(&mut yielded, &offer_to(&probe, Ipv4Addr::new(10, 0, 0, 9)));
    yielded.wait(REPORT_AGAIN);
    assert!(!advises(&mut yielded));
}

#[test]
fn without_another_server_deferred_requests_are_answered_after_half_a_second() {
    let (mut bench, _) = auto();
    assert!(bench.broadcast(fixtures::plain(DISCOVER, MAC)).is_silent());
    let asked_again = bench.wait(Duration::from_millis(300));
    assert!(probe::sender(asked_again.reply()).is_some(), "a second probe");
    assert!(!bench.wait(Duration::from_millis(200)).reply().yiaddr.is_unspecified());
    assert!(LISTEN_TIME < SECOND);
    bench.lease(|kind| fixtures::plain(kind, MAC));
}

#[test]
fn a_deferred_request_that_another_node_answered_is_dropped() {
    // The reply may be read before the request.
    for seen_first in [true, false] {
        let (mut bench, _) = auto();
        bench.core.set_members(bench.now, [1, 2].map(member));
        let node = Holder::Client(ClientKey::ethernet([2, 0, 0, 0, 8, 2]));
        let address = Ipv4Addr::new(10, 0, 0, 2);
        let record = LeaseRecord {
            holder: node,
            address,
            state: LeaseState::Member,
            counter: 9,
            since: 9,
            author: member(2),
            remaining_ms: 60_000,
        };
        bench.merge(&[record]);
        let offer = fixtures::plain(OFFER, MAC).field(0, &[2]).field(16, &[10, 0, 0, 188]);
        let offer = offer.address(OptionCode::ServerIdentifier, address).end();
        if seen_first {
            see(&mut bench, &offer);
        }
        assert!(bench.broadcast(fixtures::plain(DISCOVER, MAC)).is_silent());
        if !seen_first {
            see(&mut bench, &offer);
        }
        let sent = bench.wait(LISTEN_TIME).sent;
        assert!(sent.iter().all(|(packet, ..)| probe::sender(packet).is_some()), "{sent:?}");
    }
}

#[test]
fn a_node_probes_and_yields_to_a_server_that_appears_later() {
    let (mut bench, _) = auto();
    bench.wait(10 * SECOND);
    bench.wait(10 * SECOND);
    bench.lease(|kind| fixtures::plain(kind, MAC));
    // A client takes its offer, and all hosts of the link receive the REQUEST.
    let done = bench.choose_other([2, 0, 0, 0, 4, 4], SITE);
    assert_eq!(done.stages(), [Stage::OtherServer]);
    let probe = done.reply().clone();
    assert_eq!(bench.core.acting(), Mode::Full, "a REQUEST alone proves nothing");
    see(&mut bench, &offer_to(&probe, Ipv4Addr::new(10, 0, 0, 9)));
    assert_eq!(bench.core.acting(), Mode::Proxy);
    let renews = bench.unicast(fixtures::plain(REQUEST, MAC).ciaddr(Ipv4Addr::new(10, 0, 0, 150)), SITE);
    assert!(renews.is_silent(), "a proxy renews no lease");
}

/// dnsmasq answers a probe only after it has checked whether the address is free, which takes three seconds.
#[test]
fn a_client_gets_the_address_that_it_was_offered_before_the_node_yielded() {
    let (mut bench, probe) = auto();
    bench.wait(SECOND);
    let offer = bench.broadcast(fixtures::uefi_pxe(DISCOVER, MAC)).reply().clone();
    assert!(!offer.yiaddr.is_unspecified());
    see(&mut bench, &offer_to(&probe, Ipv4Addr::new(10, 0, 0, 9)));
    assert_eq!(bench.core.acting(), Mode::Proxy);
    for _ in 0..2 {
        let ack = bench.broadcast(select(fixtures::uefi_pxe(REQUEST, MAC), offer.yiaddr)).reply().clone();
        assert_eq!((ack.message_type, ack.yiaddr), (MessageType::Ack, offer.yiaddr));
    }
    assert!(bench.broadcast(fixtures::uefi_pxe(DISCOVER, MAC)).reply().yiaddr.is_unspecified());
}

#[test]
fn a_slow_server_may_answer_an_earlier_probe() {
    let (mut bench, _) = auto();
    bench.wait(SECOND);
    bench.wait(10 * SECOND);
    let foreign =
        offer_to(&Packet::parse(&fixtures::plain(DISCOVER, MAC).end()).unwrap(), Ipv4Addr::new(10, 0, 0, 9));
    let first = see(&mut bench, &foreign).reply().clone();
    assert!(probe::sender(&first).is_some(), "a probe, because a server was seen");
    bench.wait(3 * SECOND);
    assert!(probe::sender(see(&mut bench, &foreign).reply()).is_some(), "another probe");
    see(&mut bench, &offer_to(&first, Ipv4Addr::new(10, 0, 0, 9)));
    assert_eq!(bench.core.acting(), Mode::Proxy);
}

#[test]
fn a_node_yields_to_a_server_that_answers_no_probe_if_several_clients_choose_it() {
    let (mut bench, _) = auto();
    bench.wait(10 * SECOND);
    for n in 0..4 {
        assert_eq!(bench.core.acting(), Mode::Full);
        bench.choose_other([2, 0, 0, 0, 4, n], SITE);
        bench.wait(11 * SECOND);
    }
    assert_eq!(bench.core.acting(), Mode::Proxy);
}

#[test]
fn a_node_does_not_yield_to_nodes_of_its_fabric() {
    let (mut one, probe_of_one) = auto();
    let config = Config { mode: Mode::Auto, fabric: [1; 8], ..config(2) };
    let mut other = crate::dhcp::core::Core::new(config, member(2)).unwrap();
    let probe_of_other = drain(&mut other).sent.remove(0).2;
    one.core.handle_packet(one.now, &probe_of_other, crate::dhcp::core::Arrival::broadcast());
    assert!(drain(&mut one.core).is_silent());
    one.wait(10 * SECOND);
    // Its OFFER is seen before it is known as a node.
    let offer = Build::new(OFFER, MAC).field(0, &[2]).field(16, &[10, 0, 0, 150]);
    see(&mut one, &offer.address(OptionCode::ServerIdentifier, Ipv4Addr::new(10, 0, 0, 2)).end());
    one.wait(60 * SECOND);
    assert_eq!(one.core.acting(), Mode::Full);
    assert_eq!(probe_of_one.chaddr().len(), 6);
}

#[test]
fn a_node_outside_of_the_links_subnet_is_a_proxy() {
    let server = Ipv4Addr::new(192, 168, 1, 5);
    let bench = Bench::new(Config { mode: Mode::Auto, server, ..config(1) });
    assert_eq!(bench.core.acting(), Mode::Proxy);
}

#[test]
fn two_fabrics_on_one_link_detect_each_other() {
    let (mut one, probe) = auto();
    let two = Ipv4Addr::new(10, 0, 0, 77);
    let mut other = Bench::new(Config { fabric: [2; 8], server: two, answer_unknown: false, ..config(7) });
    other.core.handle_packet(other.now, &probe_bytes(&probe), crate::dhcp::core::Arrival::broadcast());
    let done = drain(&mut other.core);
    assert_eq!(done.stages(), [Stage::OtherFabric]);
    assert_eq!(done.to(), SocketAddrV4::new(Ipv4Addr::BROADCAST, 68));
    let seen = see(&mut one, done.bytes());
    assert_eq!((seen.stages(), seen.events[0].address), (vec![Stage::OtherFabric], Some(two)));
    assert_eq!(one.core.acting(), Mode::Full, "it is not the site's server");
    // A client that neither knows.
    one.wait(LISTEN_TIME);
    assert!(other.broadcast(fixtures::plain(DISCOVER, MAC)).is_silent());
    one.lease(|kind| fixtures::plain(kind, MAC));
    // A client of the other fabric that remembers its address is not refused here.
    let remembers = fixtures::plain(REQUEST, [2, 0, 0, 0, 4, 4])
        .address(OptionCode::RequestedIpAddress, Ipv4Addr::new(10, 9, 9, 9));
    assert!(one.broadcast(remembers).is_silent());
}

#[test]
fn a_fabric_that_ignores_unknown_clients_answers_known_ones() {
    let mut config = Config { answer_unknown: false, ..config(1) };
    let address = Ipv4Addr::new(10, 0, 0, 40);
    config.reservations.push(Reservation::of_address(ClientKey::ethernet(MAC), address));
    let mut bench = Bench::new(config);
    assert_eq!(bench.lease(|kind| fixtures::plain(kind, MAC)), address);
    assert!(bench.broadcast(fixtures::plain(DISCOVER, [2, 0, 0, 0, 4, 4])).is_silent());
    assert_eq!(bench.core.counters.ignored_unknown, 1);
}

fn probe_bytes(probe: &Packet) -> Vec<u8> {
    let (fabric, server) = probe::sender(probe).unwrap();
    probe::discover(probe.chaddr().try_into().unwrap(), probe.xid, fabric, server)
}

fn sweeping() -> Bench {
    let mut core = crate::dhcp::core::Core::new(Config { sweep: true, ..config(1) }, member(1)).unwrap();
    drain(&mut core);
    Bench { core, now: crate::dhcp::time::Time::ZERO }
}

#[test]
fn the_nodes_together_probe_each_address_once() {
    let mut asked = Vec::new();
    for n in 1..=3 {
        let mut core = crate::dhcp::core::Core::new(Config { sweep: true, ..config(n) }, member(n)).unwrap();
        core.set_members(crate::dhcp::time::Time::ZERO, (1..=3).map(member));
        drain(&mut core);
        let mut bench = Bench { core, now: crate::dhcp::time::Time::ZERO };
        for _ in 0..125 {
            asked.extend(bench.wait(SECOND).asked);
        }
    }
    asked.sort_unstable();
    let expected: Vec<_> = (100..200).map(|last| Ipv4Addr::new(10, 0, 0, last)).collect();
    assert_eq!(asked, expected);
}

#[test]
fn an_address_in_foreign_use_is_probed_again_and_free_if_nobody_answers() {
    let mut bench = sweeping();
    let used = Ipv4Addr::new(10, 0, 0, 150);
    bench.core.address_taken(bench.now, used, Some(ClientKey::ethernet([9; 6])));
    let done = drain(&mut bench.core);
    assert_eq!((done.stages(), done.records[0].holder), (vec![Stage::Foreign], Holder::Foreign(used)));
    bench.core.address_taken(bench.now, used, Some(ClientKey::ethernet([9; 6])));
    assert!(drain(&mut bench.core).records.is_empty(), "reported once");
    let mut again = 0;
    for _ in 0..TAKEN_HOLD.as_secs() - 1 {
        again += bench.wait(SECOND).asked.iter().filter(|&&address| address == used).count();
    }
    assert!(again >= 1, "probed again");
    bench.wait(2 * SECOND);
    let wish = fixtures::plain(DISCOVER, MAC).address(OptionCode::RequestedIpAddress, used);
    assert_eq!(bench.broadcast(wish).reply().yiaddr, used);
}

#[test]
fn an_offered_address_is_withdrawn_if_a_host_answers_the_arp_probe() {
    let mut bench = sweeping();
    let done = bench.broadcast(fixtures::plain(DISCOVER, MAC));
    let address = done.reply().yiaddr;
    assert_eq!(done.asked, [address]);
    bench.core.address_taken(bench.now, address, Some(ClientKey::ethernet([9; 6])));
    drain(&mut bench.core);
    let refused = bench.broadcast(select(fixtures::plain(REQUEST, MAC), address));
    assert_eq!(refused.reply().message_type, MessageType::Nak);
    assert_ne!(bench.lease(|kind| fixtures::plain(kind, MAC)), address);
}

#[test]
fn firmware_is_not_offered_an_address_whose_host_answers_the_probe() {
    let mut bench = sweeping();
    let first = bench.broadcast(fixtures::uefi_pxe(DISCOVER, MAC));
    let (true, &[used]) = (first.is_silent(), first.asked.as_slice()) else {
        panic!("no probe before the offer")
    };
    bench.core.address_taken(bench.now, used, Some(ClientKey::ethernet([9; 6])));
    let mut later = (0..10).map(|_| bench.wait(Duration::from_millis(5))).filter(|done| !done.is_silent());
    let offered = later.next().expect("an offer before that of a standby").reply().yiaddr;
    assert_ne!(offered, used);
    let answer = bench.broadcast(select(fixtures::uefi_pxe(REQUEST, MAC), offered));
    assert_eq!(answer.reply().message_type, MessageType::Ack);
    assert_eq!(bench.core.state(bench.now).counters.standby_answers, 0);
}

#[test]
fn an_arp_packet_ends_no_lease() {
    let mut bench = sweeping();
    let address = bench.lease(|kind| fixtures::plain(kind, MAC));
    for by in [MAC, [9; 6]] {
        bench.core.address_taken(bench.now, address, Some(ClientKey::ethernet(by)));
    }
    let renewed = bench.unicast(fixtures::plain(REQUEST, MAC).ciaddr(address), address);
    assert_eq!(renewed.reply().message_type, MessageType::Ack);
}

#[test]
fn arp_probes_beside_offers_are_limited() {
    let mut config = config(1);
    config.subnets[0].ranges = vec![(Ipv4Addr::new(10, 0, 0, 2), Ipv4Addr::new(10, 0, 0, 253))];
    config.sweep = true;
    let mut core = crate::dhcp::core::Core::new(config, member(1)).unwrap();
    drain(&mut core);
    let mut bench = Bench { core, now: crate::dhcp::time::Time::ZERO };
    let asked: usize = (0..1000_u32)
        .map(|n| {
            bench
                .broadcast(fixtures::plain(DISCOVER, [2, 0, 0, 1, n.to_be_bytes()[2], n.to_be_bytes()[3]]))
                .asked
                .len()
        })
        .sum();
    assert_eq!(asked, 200);
}

#[test]
fn later_sweeps_wake_the_node_rarely_and_still_probe_each_address() {
    let mut bench = sweeping();
    let run = |bench: &mut Bench, seconds: u64| {
        let end = bench.now + Duration::from_secs(seconds);
        let mut wakes = 0;
        let mut asked = BTreeSet::new();
        while let Some(at) = bench.core.deadline().filter(|at| *at <= end) {
            asked.extend(bench.wait(at.since(bench.now)).asked);
            wakes += 1;
        }
        (wakes, asked.len())
    };
    run(&mut bench, 10);
    let (wakes, asked) = run(&mut bench, 300);
    assert!(wakes <= 20 && asked == 100, "{wakes} wake-ups for {asked} addresses");

    // A new pool does not wait for the end of the pause.
    let mut config = Config { sweep: true, ..config(1) };
    config.subnets[0].ranges = vec![(Ipv4Addr::new(10, 0, 0, 10), Ipv4Addr::new(10, 0, 0, 59))];
    bench.core.configure(bench.now, config).unwrap();
    assert_eq!(run(&mut bench, 1).1, 42, "two at once, then forty a second");
}
