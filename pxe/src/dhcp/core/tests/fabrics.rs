//! Nodes of fabrics that are no members, and the end of yielding.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::bench::{Bench, Done, MAC, config, drain, member, select};
use super::site::{SITE, auto, offer_to, see};
use crate::dhcp::config::{Config, Mode};
use crate::dhcp::core::{Arrival, Core};
use crate::dhcp::event::Stage;
use crate::dhcp::fixtures::{self, DISCOVER, REQUEST};
use crate::dhcp::packet::Packet;
use crate::dhcp::probe::{self, FabricId};

const SECOND: Duration = Duration::from_secs(1);
const OWN: FabricId = [1; 8];
const OTHER: FabricId = [2; 8];
const NON_MEMBER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 7);
const GIVEN: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);

/// Lets time pass, and returns the probes that the node sends.
fn run(bench: &mut Bench, seconds: u32) -> Vec<Packet> {
    let sent = (0..seconds).flat_map(|_| bench.wait(SECOND).sent);
    sent.map(|(packet, ..)| packet).filter(|packet| probe::sender(packet).is_some()).collect()
}

fn started() -> Bench {
    let (mut bench, _) = auto();
    run(&mut bench, 10);
    bench
}

fn choose(bench: &mut Bench, client: u8, server: Ipv4Addr) -> Done {
    bench.choose_other([2, 0, 0, 0, 4, client], server)
}

/// Five clients choose `server` within a minute.
fn choose_for_a_minute(bench: &mut Bench, server: Ipv4Addr) {
    for client in 0..5 {
        choose(bench, client, server);
        run(bench, 12);
    }
}

fn receive_probe(bench: &mut Bench, fabric: FabricId, server: Ipv4Addr) -> Done {
    let probe = probe::discover([2, 0, 0, 0, 9, 9], 1, fabric, server);
    bench.core.handle_packet(bench.now, &probe, Arrival::broadcast());
    drain(&mut bench.core)
}

/// A node that has yielded to a server which answered its probe.
fn yielded() -> Bench {
    let (mut bench, probe) = auto();
    see(&mut bench, &offer_to(&probe, GIVEN));
    bench
}

#[test]
fn offers_and_acks_name_their_fabric_behind_the_end_of_the_servers_name() {
    let mut bench = Bench::new(Config { fabric: OTHER, ..config(1) });
    let offer = bench.broadcast(fixtures::bios_ipxe(DISCOVER, MAC));
    let ack = bench.broadcast(select(fixtures::plain(REQUEST, MAC), offer.reply().yiaddr));
    for (done, name) in [(offer, &b"10.0.0.1\0"[..]), (ack, b"\0")] {
        assert_eq!(probe::marked_fabric(done.reply()), Some(OTHER));
        assert!(done.bytes()[44..].starts_with(name));
    }
}

#[test]
fn nobody_yields_to_a_node_whose_reply_was_seen() {
    // A node of this fabric that is no member is revoked, or a clone.
    for (fabric, listed) in [(OTHER, vec![NON_MEMBER]), (OWN, vec![])] {
        let mut bench = started();
        let mut non_member = Bench::new(Config { fabric, ..config(7) });
        for _ in 0..20 {
            see(&mut bench, non_member.broadcast(fixtures::plain(DISCOVER, MAC)).bytes());
            choose_for_a_minute(&mut bench, NON_MEMBER);
        }
        assert_eq!(bench.core.acting(), Mode::Full);
        assert_eq!(bench.core.other_fabrics(bench.now), listed);
    }
}

/// The other fabric's replies have no mark. One node answers probes; each probes before an offer, every five minutes.
#[test]
fn nobody_yields_to_a_node_of_which_only_probes_and_clients_are_seen() {
    let mut bench = started();
    for minute in 1..20 {
        receive_probe(&mut bench, OTHER, Ipv4Addr::new(10, 0, 0, 8));
        choose_for_a_minute(&mut bench, NON_MEMBER);
        if minute % 5 == 0 {
            assert_eq!(bench.core.acting(), Mode::Full);
            receive_probe(&mut bench, OTHER, NON_MEMBER);
        }
    }
    let mut bench = started();
    receive_probe(&mut bench, OWN, NON_MEMBER);
    choose_for_a_minute(&mut bench, NON_MEMBER);
    assert_eq!(bench.core.acting(), Mode::Full, "a revoked member");
}

#[test]
fn a_node_in_mode_full_probes_before_an_offer_beside_another_fabric() {
    let mut bench = Bench::new(Config { fabric: OWN, ..config(1) });
    receive_probe(&mut bench, OTHER, NON_MEMBER);
    assert!(probe::sender(bench.broadcast(fixtures::plain(DISCOVER, MAC)).reply()).is_some());
    assert!(!bench.wait(SECOND).reply().yiaddr.is_unspecified());
}

#[test]
fn a_server_that_ignores_probes_is_found_beside_another_fabric_too() {
    let mut bench = started();
    for _ in 0..7 {
        receive_probe(&mut bench, OTHER, NON_MEMBER);
        choose_for_a_minute(&mut bench, SITE);
    }
    assert_eq!(bench.core.state(bench.now).yielded_to, Some(SITE));
}

#[test]
fn another_fabric_is_listed_while_it_answers_and_for_some_minutes() {
    let mut bench = Bench::new(Config { fabric: OWN, ..config(1) });
    assert_eq!(receive_probe(&mut bench, OTHER, NON_MEMBER).stages(), [Stage::OtherFabric]);
    for _ in 0..900 {
        for probe in run(&mut bench, 1) {
            see(&mut bench, &probe::answer(&probe, NON_MEMBER, OTHER));
        }
        assert_eq!(bench.core.other_fabrics(bench.now), [NON_MEMBER]);
    }
    run(&mut bench, 200);
    assert!(bench.core.other_fabrics(bench.now).is_empty() && !bench.core.is_link_shared());
    assert!(run(&mut bench, 900).is_empty(), "mode full sends no probes otherwise");
}

#[test]
fn a_node_gives_addresses_again_when_the_server_proves_to_be_a_node() {
    let mut bench = started();
    choose_for_a_minute(&mut bench, NON_MEMBER);
    run(&mut bench, 3600);
    assert_eq!(bench.core.acting(), Mode::Proxy, "silence proves nothing");
    assert!(receive_probe(&mut bench, OTHER, NON_MEMBER).stages().contains(&Stage::Resumed));
    run(&mut bench, 1);
    bench.lease(|kind| fixtures::plain(kind, MAC));

    let mut bench = yielded();
    receive_probe(&mut bench, OTHER, SITE);
    run(&mut bench, 3600);
    assert_eq!(bench.core.acting(), Mode::Proxy, "no node answers a probe with an address");
}

#[test]
fn a_check_ends_the_yielding_only_if_the_server_is_silent() {
    let mut bench = yielded();
    bench.core.check_site_server(bench.now);
    let probes = run(&mut bench, 3);
    assert!(bench.broadcast(fixtures::plain(DISCOVER, MAC)).is_silent(), "it is a proxy meanwhile");
    see(&mut bench, &offer_to(&probes[0], GIVEN));
    assert!(run(&mut bench, 600).is_empty());
    assert_eq!(bench.core.acting(), Mode::Proxy);

    bench.core.check_site_server(bench.now);
    choose(&mut bench, 1, SITE);
    run(&mut bench, 600);
    assert_eq!(bench.core.acting(), Mode::Proxy, "a client has chosen it");

    bench.core.check_site_server(bench.now);
    assert!(run(&mut bench, 29).len() >= 3, "a probe may be lost");
    run(&mut bench, 3);
    assert_eq!(bench.core.state(bench.now).yielded_to, None);
    bench.lease(|kind| fixtures::plain(kind, MAC));
}

#[test]
fn one_client_is_enough_to_yield_again_to_a_known_server() {
    let mut bench = started();
    choose_for_a_minute(&mut bench, SITE);
    bench.core.check_site_server(bench.now);
    run(&mut bench, 31);
    assert_eq!(bench.core.acting(), Mode::Full);
    choose(&mut bench, 9, SITE);
    assert_eq!(bench.core.acting(), Mode::Proxy);
}

#[test]
fn a_check_does_nothing_to_a_node_that_has_not_yielded() {
    let mut core = Core::new(Config { mode: Mode::Proxy, ..config(1) }, member(1)).unwrap();
    core.check_site_server(crate::dhcp::time::Time::ZERO);
    assert_eq!(drain(&mut core).deadline, None);
}
