//! A router that answers ARP for every address, and a host that merely has many.

use std::collections::{BTreeSet, VecDeque};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::bench::{Bench, Done, config, drain, select};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::Config;
use crate::dhcp::core::TAKEN_HOLD;
use crate::dhcp::fixtures::{DISCOVER, REQUEST, plain, uefi_pxe};
use crate::dhcp::lease::LeaseState;
use crate::dhcp::packet::MessageType;

const DEVICE: [u8; 6] = [2, 0, 0, 0, 0xee, 1];
const HOST: [u8; 6] = [2, 0, 0, 0, 0xee, 2];
const OF_HOST: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 100);

/// Answers the probes in `done`, and those that follow from the answers. The device is faster than the host.
fn answer(bench: &mut Bench, mut done: Done, device_claims: impl Fn(Ipv4Addr) -> bool) -> Done {
    let mut asked = VecDeque::from(std::mem::take(&mut done.asked));
    while let Some(address) = asked.pop_front() {
        let users = [device_claims(address).then_some(DEVICE), (address == OF_HOST).then_some(HOST)];
        for user in users.into_iter().flatten() {
            bench.core.address_taken(bench.now, address, Some(ClientKey::ethernet(user)));
        }
        let more = drain(&mut bench.core);
        asked.extend(more.asked);
        done.events.extend(more.events);
    }
    done
}

/// Runs the first round of the sweep. Returns the node, the blocked addresses, and the number of warnings.
fn swept(device_claims: impl Fn(Ipv4Addr) -> bool) -> (Bench, BTreeSet<Ipv4Addr>, usize) {
    let mut bench = Bench::new(Config { sweep: true, ..config(1) });
    let mut warnings = 0;
    for _ in 0..60 {
        let done = bench.wait(Duration::from_millis(50));
        let events = answer(&mut bench, done, &device_claims).events;
        warnings +=
            events.iter().filter(|event| event.reason.as_ref().unwrap().contains("proxy ARP")).count();
    }
    let blocked = bench.core.leases().filter(|lease| lease.state == LeaseState::Declined);
    let blocked = blocked.map(|lease| lease.address).collect();
    (bench, blocked, warnings)
}

#[test]
fn a_device_that_answers_for_every_address_is_named_and_blocks_only_its_own() {
    let (mut bench, blocked, warnings) = swept(|_| true);
    assert_eq!((blocked, warnings), ([OF_HOST].into(), 1));
    let device = Some(ClientKey::ethernet(DEVICE));
    assert_eq!(bench.core.proxy_arp(bench.now), device);
    assert_eq!(bench.core.proxy_arp(bench.now + TAKEN_HOLD), None);

    let own = Ipv4Addr::new(10, 0, 0, 199);
    bench.core.address_in_use(bench.now, own, device);
    assert_eq!(drain(&mut bench.core).events[0].address, Some(own));
}

#[test]
fn a_host_with_many_addresses_keeps_them() {
    let (bench, blocked, warnings) = swept(|address| (110..130).contains(&address.octets()[3]));
    assert_eq!((blocked.len(), warnings, bench.core.proxy_arp(bench.now)), (21, 0, None));
}

#[test]
fn the_first_offer_of_a_node_that_has_not_swept_is_granted() {
    for client in [plain, uefi_pxe] {
        let mac = [2, 0, 0, 0, 4, 4];
        let mut bench = Bench::new(Config { sweep: true, ..config(1) });
        let mut done = bench.broadcast(client(DISCOVER, mac));
        done = answer(&mut bench, done, |_| true);
        for _ in 0..3 {
            if done.is_silent() {
                done = bench.wait(Duration::from_millis(15));
                done = answer(&mut bench, done, |_| true);
            }
        }
        let acked = bench.broadcast(select(client(REQUEST, mac), done.reply().yiaddr));
        assert_eq!(acked.reply().message_type, MessageType::Ack);
    }
}
