//! A switch port that is silent or blocked when the node probes.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::bench::{Bench, MAC, SERVER, drain};
use super::site::{SITE, auto, offer_to, see};
use crate::dhcp::bpdu::Bpdu;
use crate::dhcp::config::Mode;
use crate::dhcp::core::LISTEN_TIME;
use crate::dhcp::find_server::SERVER_TIME;
use crate::dhcp::fixtures::{Build, DISCOVER, OFFER, plain, uefi_pxe};
use crate::dhcp::packet::{OptionCode, Packet};
use crate::dhcp::probe;

const SECOND: Duration = Duration::from_secs(1);
const CLASSIC: Bpdu = Bpdu::Classic { forward_delay: Duration::from_secs(15) };
const OF_SITE: Ipv4Addr = Ipv4Addr::new(192, 168, 50, 2);
/// The wait of an offer for the answer to a probe that was sent just before it.
const MOMENT: Duration = Duration::from_millis(15);

/// A node whose interface has these addresses, on a link that has been silent for `time` except for `bpdus`.
fn silent(addresses: &[Ipv4Addr], bpdus: &[Bpdu], time: Duration) -> Bench {
    let (mut bench, _) = auto();
    bench.core.link_came_up(bench.now, addresses);
    for bpdu in bpdus {
        bench.core.bpdu_arrived(bench.now, *bpdu);
    }
    run(&mut bench, time);
    bench
}

/// Lets time pass. Returns what the node sends, and how long after the start of this call.
fn run(bench: &mut Bench, time: Duration) -> Vec<(Duration, Packet)> {
    let began = bench.now;
    let mut sent = Vec::new();
    while let Some(at) = bench.core.deadline().filter(|at| *at <= began + time) {
        let done = bench.wait(at.since(bench.now));
        sent.extend(done.sent.into_iter().map(|(packet, ..)| (bench.now.since(began), packet)));
    }
    bench.now = began + time;
    sent
}

/// Returns how long a client waits for the offer of an address. A probe must come first.
fn wait_for_offer(bench: &mut Bench, discover: Build) -> Duration {
    let at_once = bench.broadcast(discover).sent.into_iter().map(|(packet, ..)| (Duration::ZERO, packet));
    let sent: Vec<_> = at_once.chain(run(bench, 10 * SECOND)).collect();
    assert!(probe::sender(&sent[0].1).is_some(), "{sent:?}");
    sent.iter().find(|(_, packet)| !packet.yiaddr.is_unspecified()).unwrap().0
}

#[test]
fn the_first_machine_on_an_empty_switch_does_not_wait() {
    let edge_port = [Bpdu::Rapid { forwards: true }];
    for (bpdus, seconds) in [(&[][..], 3), (&[], 200), (&edge_port, 3), (&[CLASSIC], 37)] {
        let mut bench = silent(&[SERVER, OF_SITE], bpdus, seconds * SECOND);
        assert_eq!(wait_for_offer(&mut bench, uefi_pxe(DISCOVER, MAC)), MOMENT, "{bpdus:?}");
    }
}

#[test]
fn after_silence_an_unknown_computer_waits_as_long_as_at_the_start() {
    for (addresses, wait) in [(&[SERVER][..], LISTEN_TIME), (&[SERVER, OF_SITE], SERVER_TIME)] {
        let mut bench = silent(addresses, &[], 100 * SECOND);
        assert_eq!(wait_for_offer(&mut bench, plain(DISCOVER, MAC)), wait);
        bench.lease(|kind| plain(kind, [2, 0, 0, 0, 4, 4]));
    }
}

#[test]
fn after_spanning_tree_firmware_waits_too() {
    for (bpdu, seconds) in [(CLASSIC, 29), (Bpdu::Rapid { forwards: false }, 3)] {
        let mut bench = silent(&[SERVER], &[bpdu], seconds * SECOND);
        assert!(bench.core.awaits_frame(), "a BPDU proves nothing");
        assert_eq!(wait_for_offer(&mut bench, uefi_pxe(DISCOVER, MAC)), SERVER_TIME);
    }
}

#[test]
fn a_server_that_pings_for_another_client_first_has_time_for_the_probe() {
    let mut bench = silent(&[SERVER], &[CLASSIC], 29 * SECOND);
    bench.broadcast(plain(DISCOVER, MAC));
    let probe = run(&mut bench, 3 * SECOND).remove(0).1;
    let other = plain(OFFER, [2, 0, 0, 0, 4, 4]).field(0, &[2]).field(16, &[192, 168, 50, 8]);
    see(&mut bench, &other.address(OptionCode::ServerIdentifier, SITE).end());
    let mut sent = run(&mut bench, 3 * SECOND);
    let offered = Ipv4Addr::new(192, 168, 50, 9);
    see(&mut bench, &offer_to(&probe, offered));
    sent.extend(run(&mut bench, 10 * SECOND));
    assert!(sent.iter().all(|(_, packet)| packet.yiaddr.is_unspecified()), "{sent:?}");
    assert_eq!((bench.core.acting(), bench.core.site_offer().unwrap().address), (Mode::Proxy, offered));
}

#[test]
fn a_link_that_returns_is_probed_again_and_known_clients_do_not_wait() {
    let mut bench = silent(&[SERVER], &[], SECOND);
    bench.core.frame_arrived(bench.now);
    run(&mut bench, SECOND);
    bench.lease(|kind| plain(kind, MAC));
    for (mac, wait) in [(MAC, MOMENT), ([2, 0, 0, 0, 4, 4], LISTEN_TIME)] {
        bench.core.link_went_down();
        bench.core.link_came_up(bench.now, &[SERVER]);
        drain(&mut bench.core);
        assert_eq!(wait_for_offer(&mut bench, plain(DISCOVER, mac)), wait);
    }
}

#[test]
fn a_silent_link_is_probed_for_a_minute() {
    let mut bench = silent(&[SERVER], &[], SECOND);
    bench.broadcast(plain(DISCOVER, [2, 0, 0, 0, 0, 1]));
    assert!(bench.core.awaits_frame(), "that was this computer's own client");
    let probes =
        |sent: Vec<(Duration, Packet)>| sent.iter().filter(|entry| probe::sender(&entry.1).is_some()).count();
    assert_eq!(probes(run(&mut bench, 70 * SECOND)), 32);
    assert_eq!(probes(run(&mut bench, 200 * SECOND)), 0);
}
