//! Hostile and malformed input: no panic, bounded memory, and other clients still boot.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use proptest::prelude::*;

use super::bench::{Bench, MAC, SERVER, config, drain, member, select};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::Reservation;
use crate::dhcp::core::{Arrival, Core};
use crate::dhcp::event::Stage;
use crate::dhcp::fixtures::{self, Build, DISCOVER, REQUEST};
use crate::dhcp::lease::{Holder, LeaseRecord, LeaseState};
use crate::dhcp::packet::{MessageType, OptionCode};

prop_compose! {
    fn any_packet()(
        kind in 0_u8..20, mac: [u8; 6], op in 0_u8..4, hlen in 0_u8..18,
        addresses in proptest::collection::vec(any::<[u8; 4]>(), 4..5),
        options in proptest::collection::vec((any::<u8>(), proptest::collection::vec(any::<u8>(), 0..12)), 0..8),
        near: [bool; 4], cut in 0_usize..100,
    ) -> Vec<u8> {
        let mut build = Build::new(kind, mac).field(0, &[op]).field(2, &[hlen]);
        for (index, (address, near)) in addresses.iter().zip(near).enumerate() {
            let address = if near { [10, 0, 0, address[3]] } else { *address };
            build = build.field(12 + 4 * index, &address);
        }
        for (code, value) in options {
            build = build.option(code, &value);
        }
        let mut bytes = build.end();
        if cut > 90 {
            bytes.truncate(bytes.len() - (cut - 90));
        }
        bytes
    }
}

proptest! {
    #[test]
    fn no_sequence_of_packets_causes_a_panic(
        packets in proptest::collection::vec((any_packet(), any::<bool>(), any::<bool>(), 0_u64..20_000), 1..60),
    ) {
        let mut bench = Bench::full();
        bench.core.set_members(bench.now, [member(2), member(3)]);
        for (bytes, unicast, boot_port, millis) in packets {
            bench.wait(Duration::from_millis(millis));
            let source = SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 9), 68);
            let port = if boot_port { 4011 } else { 67 };
            bench.core.handle_packet(bench.now, &bytes, Arrival { source, unicast, port });
            let _ = bench.core.observe_reply(bench.now, &bytes);
            for (reply, _, _) in drain(&mut bench.core).sent {
                prop_assert_eq!(reply.op, 2);
            }
        }
    }

    #[test]
    fn no_records_cause_a_panic(texts in proptest::collection::vec((any::<[u8; 4]>(), any::<u64>(), any::<u32>()), 0..50)) {
        let mut bench = Bench::full();
        let template = bench.broadcast(fixtures::plain(DISCOVER, MAC)).records[0];
        for (address, counter, remaining_ms) in texts {
            let record = LeaseRecord { address: address.into(), counter, since: counter, remaining_ms, ..template };
            bench.merge(&[record]);
        }
        // Later changes have higher versions than all merged records.
        bench.lease(|kind| fixtures::plain(kind, [2, 0, 0, 0, 9, 9]));
    }
}

#[test]
fn a_flood_of_clients_does_not_lock_others_out() {
    let mut bench = Bench::full();
    for n in 0..20_000_u32 {
        let [_, a, b, c] = n.to_be_bytes();
        bench.broadcast(fixtures::plain(DISCOVER, [2, 0, 1, a, b, c]));
        if n % 1000 == 999 {
            bench.lease(|kind| fixtures::bios_ipxe(kind, [2, 0, 2, a, b, c]));
        }
    }
    assert_eq!(bench.core.counters.unanswered, 0);
    assert!(bench.core.leases().count() <= 8 * 254, "bounded by the subnet");
}

#[test]
fn a_standby_answers_new_clients_during_a_request_flood() {
    let mut bench = Bench::full();
    bench.core.set_members(bench.now, (2..20).map(member));
    for n in 0..10_000_u32 {
        let [_, a, b, c] = n.to_be_bytes();
        bench.broadcast(fixtures::plain(DISCOVER, [2, 0, 1, a, b, c]));
    }
    assert!(bench.core.counters.dropped_standbys > 1000);
    let newcomer = bench.broadcast(fixtures::plain(DISCOVER, MAC));
    let answered = newcomer.sent.into_iter().chain(bench.wait(Duration::from_secs(1)).sent);
    assert_eq!(answered.filter(|(reply, ..)| reply.chaddr() == MAC).count(), 1);
}

#[test]
fn echoed_options_are_refused_if_they_do_not_fit_a_frame() {
    let mut bench = Bench::full();
    for code in [
        OptionCode::ClassIdentifier,
        OptionCode::ClientIdentifier,
        OptionCode::ClientMachineIdentifier,
        OptionCode::RelayAgentInformation,
    ] {
        let build = |parts| {
            (0..parts).fold(fixtures::uefi_pxe(DISCOVER, MAC), |build, _| build.option(code, &[7; 128]))
        };
        let build = |parts| build(parts).giaddr(Ipv4Addr::new(10, 0, 0, 9));
        assert!(bench.broadcast(build(2)).is_silent(), "{code:?}");
        assert!(bench.broadcast(build(1)).bytes().len() <= 1472, "{code:?}");
    }
    assert_eq!(bench.core.counters.malformed, 4);
}

#[test]
fn a_pool_used_up_by_invented_hardware_addresses_is_counted_and_reported_once_a_minute() {
    let mut bench = Bench::full();
    for n in 0..100 {
        bench.lease(|kind| fixtures::plain(kind, [2, 0, 1, 0, 0, n]));
    }
    let state = bench.core.state(bench.now);
    assert_eq!((state.pool_size, state.pool_held), (100, 100));
    let refused = bench.broadcast(fixtures::plain(DISCOVER, MAC));
    assert_eq!(refused.stages(), [Stage::Unanswered, Stage::PoolFull]);
    let reason = refused.events[1].reason.as_deref().unwrap();
    assert!(reason.contains("all 100 addresses") && reason.contains("invents MAC addresses"), "{reason}");
    assert_eq!(bench.broadcast(fixtures::plain(DISCOVER, MAC)).stages(), [Stage::Unanswered]);
    bench.wait(Duration::from_secs(60));
    assert_eq!(bench.broadcast(fixtures::plain(DISCOVER, MAC)).stages()[1], Stage::PoolFull);
    assert_eq!(bench.core.state(bench.now).counters.pool_full, 3);
}

/// A record of member 9, which no node has seen answer anybody.
fn forged(holder: [u8; 6], address: Ipv4Addr, state: LeaseState, counter: u64) -> LeaseRecord {
    let holder = Holder::Client(ClientKey::ethernet(holder));
    LeaseRecord { holder, address, state, counter, since: 0, author: member(9), remaining_ms: u32::MAX }
}

fn lease_after_probes(bench: &mut Bench, mac: [u8; 6]) -> Ipv4Addr {
    bench.ask(fixtures::plain(DISCOVER, mac));
    bench.lease(|kind| fixtures::plain(kind, mac))
}

/// The strongest claims of an unknown client to each address of the pool.
fn claims(state: LeaseState) -> Vec<LeaseRecord> {
    (100..200).map(|n| forged([6, 6, 6, 6, 6, n], Ipv4Addr::new(10, 0, 0, n), state, 1)).collect()
}

#[test]
fn records_of_a_stranger_take_no_address_from_its_client() {
    let elsewhere = Ipv4Addr::new(10, 0, 0, 199);
    for state in [LeaseState::Released, LeaseState::Bound, LeaseState::Member, LeaseState::Offered] {
        let mut bench = Bench::full();
        bench.core.set_members(bench.now, [member(9)]);
        let address = bench.lease(|kind| fixtures::plain(kind, MAC));
        bench.merge(&[forged(MAC, elsewhere, state, 1000), forged([6; 6], address, state, 1000)]);
        let renewed = bench.unicast(fixtures::plain(REQUEST, MAC).ciaddr(address), address);
        assert_eq!(renewed.reply().message_type, MessageType::Ack, "{state:?}");
        bench.merge(&[forged(MAC, elsewhere, state, 2000)]);
        assert_eq!(bench.lease(|kind| fixtures::plain(kind, MAC)), address, "{state:?}");
        let other =
            |kind| fixtures::plain(kind, [2, 0, 0, 0, 4, 4]).address(OptionCode::RequestedIpAddress, address);
        assert_ne!(bench.broadcast(other(DISCOVER)).reply().yiaddr, address, "{state:?}");
    }
}

/// Returns the replies to each kind of REQUEST for `address`, after a record has given the client that address.
fn replies_after_record(address: Ipv4Addr, state: LeaseState) -> Vec<MessageType> {
    let request = || fixtures::plain(REQUEST, MAC);
    let requests = [
        request().ciaddr(address),
        request().address(OptionCode::RequestedIpAddress, address),
        select(request(), address),
    ];
    let mut replies = Vec::new();
    for request in requests {
        let mut config = config(1);
        config.subnets[0].routers = vec![Ipv4Addr::new(10, 0, 0, 150)];
        config.subnets[0].name_servers = vec![Ipv4Addr::new(10, 0, 0, 53)];
        let mut bench = Bench::new(config);
        bench.core.set_members(bench.now, [member(9)]);
        bench.merge(&[forged(MAC, address, state, 1000)]);
        let done = bench.unicast(request, address);
        replies.extend(done.sent.iter().map(|(reply, ..)| reply.message_type));
    }
    replies
}

#[test]
fn no_record_gives_a_client_the_address_of_this_node() {
    for state in [LeaseState::Offered, LeaseState::Bound, LeaseState::Member] {
        assert_eq!(replies_after_record(SERVER, state), [MessageType::Nak; 3], "{state:?}");
    }
}

#[test]
fn no_lease_gives_a_client_the_address_of_the_network_a_router_or_a_name_server() {
    for last in [0, 53, 150, 255] {
        let replies = replies_after_record(Ipv4Addr::new(10, 0, 0, last), LeaseState::Bound);
        assert_eq!(replies, [MessageType::Nak; 3], "10.0.0.{last}");
    }
    let outside_of_the_pool = Ipv4Addr::new(10, 0, 0, 54);
    assert_eq!(replies_after_record(outside_of_the_pool, LeaseState::Bound), [MessageType::Ack; 3]);
}

#[test]
fn a_stranger_that_claims_every_address_does_not_keep_clients_from_getting_one() {
    for state in [LeaseState::Member, LeaseState::Bound] {
        let mut bench = Bench::full();
        let first = bench.lease(|kind| fixtures::plain(kind, MAC));
        for _ in 0..10 {
            bench.merge(&claims(state));
        }
        let mut given: Vec<_> =
            (0..99).map(|n| lease_after_probes(&mut bench, [2, 0, 0, 0, 5, n])).chain([first]).collect();
        given.sort_unstable();
        given.dedup();
        assert_eq!(given.len(), 100, "{state:?}: each client has an address of its own");
        assert_eq!(
            bench.broadcast(fixtures::plain(DISCOVER, [2, 0, 0, 0, 6, 0])).stages()[0],
            Stage::Unanswered
        );
    }
}

#[test]
fn an_address_that_a_stranger_claims_is_not_offered_if_its_holder_answers() {
    let mut bench = Bench::full();
    bench.merge(&claims(LeaseState::Bound));
    let waiting = bench.broadcast(fixtures::plain(DISCOVER, MAC));
    assert!(waiting.is_silent());
    let probed = waiting.asked[0];
    let holder = ClientKey::ethernet([6, 6, 6, 6, 6, probed.octets()[3]]);
    bench.core.address_taken(bench.now, probed, Some(holder));
    assert_ne!(lease_after_probes(&mut bench, MAC), probed);
}

#[test]
fn claims_that_follow_each_offer_do_not_keep_a_client_out() {
    let mut bench = Bench::full();
    let mut attempts = 0;
    loop {
        attempts += 1;
        let offered = bench.broadcast(fixtures::plain(DISCOVER, MAC)).reply().yiaddr;
        bench.merge(&[forged([6, 6, 6, 6, 6, attempts], offered, LeaseState::Bound, 1)]);
        let answer = bench.broadcast(select(fixtures::plain(REQUEST, MAC), offered));
        if answer.reply().message_type == MessageType::Ack {
            break;
        }
    }
    assert_eq!(attempts, 2);
}

#[test]
fn no_claim_overrides_a_reservation() {
    let address = Ipv4Addr::new(10, 0, 0, 33);
    for state in [LeaseState::Member, LeaseState::Bound] {
        let mut config = config(1);
        config.reservations.push(Reservation::of_address(ClientKey::ethernet(MAC), address));
        let mut bench = Bench::new(config);
        bench.core.set_members(bench.now, [member(9)]);
        bench.merge(&[forged([6; 6], address, state, 1000)]);
        assert_eq!(lease_after_probes(&mut bench, MAC), address, "{state:?}");
        bench
            .merge(&[forged([6; 6], address, state, 2000), forged(MAC, address, LeaseState::Released, 3000)]);
        assert_eq!(lease_after_probes(&mut bench, MAC), address, "{state:?}");
    }
}

#[test]
fn lease_replication_survives_any_counter_in_a_forged_record() {
    let mut one = Bench::full();
    let mut other = Bench { core: Core::new(config(2), member(2)).unwrap(), now: one.now };
    let counters = [1 << 48, u64::MAX, 1 << 63, (1 << 62) + 5, u64::MAX / 3, 0];
    for (turn, counter) in (1..).zip(counters) {
        let false_record = forged(MAC, Ipv4Addr::new(10, 0, 0, 199), LeaseState::Released, counter);
        one.merge(&[false_record]);
        other.merge(&[false_record]);
        for n in [0, turn] {
            let mac = if n == 0 { MAC } else { [2, 0, 0, 0, 7, n] };
            let offer = one.broadcast(fixtures::plain(DISCOVER, mac));
            let address = offer.reply().yiaddr;
            let ack = one.broadcast(select(fixtures::plain(REQUEST, mac), address));
            other.merge(&[offer.records, ack.records].concat());
            let holder = Holder::Client(ClientKey::ethernet(mac));
            let known = other.core.leases().find(|lease| lease.holder == holder);
            let known = known.map(|lease| (lease.address, lease.state));
            assert_eq!(known, Some((address, LeaseState::Bound)), "after the counter {counter}");
        }
    }
}
