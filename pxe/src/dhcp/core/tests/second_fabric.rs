//! A fabric that starts on the link of another one.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use super::bench::{Bench, Done, MAC, config, drain, member};
use super::site::{offer_to, see};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Config, Mode, Reservation};
use crate::dhcp::core::{Arrival, Core};
use crate::dhcp::event::DEFERS_TO_FABRIC;
use crate::dhcp::fixtures::{self, DISCOVER};
use crate::dhcp::probe;
use crate::dhcp::time::Time;

const SECOND: Duration = Duration::from_secs(1);
const OTHER_NODE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 7);
const OTHER_FABRIC: [u8; 8] = [2; 8];
const UNLISTED: [u8; 6] = [2, 0, 0, 0, 4, 4];

/// An operator's computer with the default of `strangers`. The configuration lists [`MAC`].
fn operator() -> Config {
    let reservations = vec![Reservation::of_address(ClientKey::ethernet(MAC), Ipv4Addr::new(10, 0, 0, 40))];
    Config { fabric: [1; 8], defers_to_fabrics: true, is_operator: true, reservations, ..config(1) }
}

fn detect_other_fabric(bench: &mut Bench) -> Done {
    let probe = probe::discover([2, 0, 0, 0, 9, 9], 1, OTHER_FABRIC, OTHER_NODE);
    bench.core.handle_packet(bench.now, &probe, Arrival::broadcast());
    drain(&mut bench.core)
}

fn answers(bench: &mut Bench, mac: [u8; 6]) -> bool {
    let mut sent = bench.broadcast(fixtures::bios_ipxe(DISCOVER, mac)).sent;
    sent.extend(bench.wait(SECOND).sent);
    sent.iter().any(|(packet, ..)| packet.chaddr() == mac)
}

#[test]
fn a_new_fabric_finds_the_other_in_each_mode_and_answers_only_listed_machines() {
    for mode in [Mode::Auto, Mode::Full, Mode::Proxy] {
        let mut core = Core::new(Config { mode, ..operator() }, member(1)).unwrap();
        let probe = drain(&mut core);
        let mut bench = Bench { core, now: Time::ZERO };
        let done = see(&mut bench, &probe::answer(probe.reply(), OTHER_NODE, OTHER_FABRIC));
        assert_eq!(done.events[0].reason.as_deref(), Some(DEFERS_TO_FABRIC));
        assert!(answers(&mut bench, MAC), "{mode:?}");
        bench.core.set_machines(BTreeSet::from([ClientKey::ethernet(MAC)]));
        assert!(!answers(&mut bench, UNLISTED), "{mode:?}");
    }
}

#[test]
fn the_probe_for_other_fabrics_reports_no_server() {
    let mut core = Core::new(Config { mode: Mode::Proxy, ..operator() }, member(1)).unwrap();
    let probe = drain(&mut core);
    let mut bench = Bench { core, now: Time::ZERO };
    assert_eq!(see(&mut bench, &offer_to(probe.reply(), Ipv4Addr::new(10, 0, 0, 9))).stages(), []);
}

#[test]
fn a_request_that_waits_at_the_start_is_left_to_the_other_fabric() {
    let mut bench = Bench::new(Config { mode: Mode::Auto, ..operator() });
    assert!(bench.broadcast(fixtures::bios_ipxe(DISCOVER, UNLISTED)).is_silent());
    detect_other_fabric(&mut bench);
    assert!(bench.wait(SECOND).sent.iter().all(|(packet, ..)| packet.chaddr() != UNLISTED));
}

#[test]
fn the_configuration_or_the_absence_of_the_other_fabric_ends_the_restriction() {
    let mut bench = Bench::new(operator());
    detect_other_fabric(&mut bench);
    bench.core.configure(bench.now, Config { defers_to_fabrics: false, ..operator() }).unwrap();
    assert!(answers(&mut bench, UNLISTED));

    let mut bench = Bench::new(operator());
    detect_other_fabric(&mut bench);
    bench.wait(200 * SECOND);
    assert!(answers(&mut bench, UNLISTED));
}

#[test]
fn a_fabric_that_has_booted_a_machine_goes_on() {
    let mut bench = Bench::new(operator());
    bench.lease(|kind| fixtures::bios_ipxe(kind, MAC));
    bench.wait(10 * SECOND);
    detect_other_fabric(&mut bench);
    assert!(answers(&mut bench, UNLISTED));

    // The operator's node restarts, and hears the other fabric before it knows its own machines.
    let mut bench = Bench::new(operator());
    detect_other_fabric(&mut bench);
    bench.core.set_machines(BTreeSet::from([ClientKey::ethernet([2, 0, 0, 0, 4, 5])]));
    assert!(answers(&mut bench, UNLISTED));
}

#[test]
fn a_listed_machine_of_the_new_fabric_defers_too() {
    for (own, age, defers) in [(MAC, 60, true), (MAC, 600, false), ([2, 0, 0, 0, 4, 5], 0, false)] {
        let mut bench =
            Bench::new(Config { own: ClientKey::ethernet(own), is_operator: false, ..operator() });
        bench.wait(age * SECOND);
        detect_other_fabric(&mut bench);
        assert_eq!(answers(&mut bench, UNLISTED), !defers, "{own:?} after {age} s");
    }
}
