//! Several nodes: ranks, standbys, replication, and their own addresses.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::bench::{Bench, Done, MAC, config, drain, member, select};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Config, Reservation, STEP};
use crate::dhcp::core::responders::JOIN_TIME;
use crate::dhcp::core::{Core, MEMBER_GRACE};
use crate::dhcp::event::Stage;
use crate::dhcp::fixtures::{self, DISCOVER, OFFER, REQUEST};
use crate::dhcp::lease::{Holder, LeaseRecord, LeaseState};
use crate::dhcp::packet::{MessageType, OptionCode};
use crate::dhcp::time::Time;

/// Finds a client for which member 1, the tested node, has this rank among members 1 to 3.
fn mac_of_rank(rank: usize) -> [u8; 6] {
    let members: Vec<_> = (1..=3).map(member).collect();
    (0..=u8::MAX)
        .map(|n| [2, 0, 0, 0, 7, n])
        .find(|&mac| crate::dhcp::rank::rank(&members, &ClientKey::ethernet(mac), 100)[rank] == member(1))
        .unwrap()
}

fn three() -> Bench {
    let mut bench = Bench::full();
    bench.core.set_members(bench.now, (1..=3).map(member));
    bench
}

fn record(mac: [u8; 6], last: u8, state: LeaseState, counter: u64, author: u8) -> LeaseRecord {
    let holder = Holder::Client(ClientKey::ethernet(mac));
    let address = Ipv4Addr::new(10, 0, 0, last);
    LeaseRecord {
        holder,
        address,
        state,
        counter,
        since: counter,
        author: member(author),
        remaining_ms: 60_000,
    }
}

#[test]
fn a_node_renews_its_address_without_a_record_even_if_it_is_reserved_for_another() {
    let address = Ipv4Addr::new(10, 0, 0, 150);
    let device = Reservation::of_address(ClientKey::ethernet([2; 6]), address);
    let mut bench = Bench::new(Config { reservations: vec![device], ..config(1) });
    bench.core.set_members(bench.now, (1..=2).map(member));
    bench.merge(&[record(MAC, 150, LeaseState::Member, 5, 2)]);
    let renewal = fixtures::plain(REQUEST, MAC).ciaddr(address);
    let done = bench.unicast(renewal.clone(), address);
    assert_eq!((done.reply().message_type, done.reply().yiaddr), (MessageType::Ack, address));
    assert_eq!(done.records, []);

    bench.core.set_members(bench.now, [member(1)]);
    assert_eq!(bench.unicast(renewal, address).reply().message_type, MessageType::Nak, "it is no node now");
}

/// Returns a node after a handover: it has the claim of the node on the computer [`MAC`], but has not met that node.
fn successor() -> Bench {
    let mut bench = Bench::full();
    bench.merge(&[record(MAC, 150, LeaseState::Member, 5, 2)]);
    bench
}

#[test]
fn a_successor_gives_a_computer_no_lease_before_it_knows_whether_that_may_have_one() {
    let mut bench = successor();
    let request = select(fixtures::plain(REQUEST, MAC), Ipv4Addr::new(10, 0, 0, 150));
    assert!(bench.broadcast(fixtures::plain(DISCOVER, MAC)).is_silent());
    assert!(bench.broadcast(request.clone()).is_silent());
    // Other clients do not wait.
    bench.lease(|kind| fixtures::plain(kind, [2, 0, 0, 0, 4, 4]));

    // Another node says nothing about that computer.
    bench.core.set_members(bench.now, [member(3)]);
    assert!(bench.broadcast(request.clone()).is_silent());

    bench.core.set_leaseless([ClientKey::ethernet(MAC)].into());
    bench.core.set_members(bench.now, (1..=2).map(member));
    assert!(bench.broadcast(request.clone()).is_silent());
    bench.core.set_leaseless([].into());
    assert_eq!(bench.broadcast(request).reply().message_type, MessageType::Ack);
}

#[test]
fn a_successor_answers_firmware_at_once_and_any_client_if_it_stays_alone() {
    successor().lease(|kind| fixtures::bios_ipxe(kind, MAC));
    let mut alone = successor();
    alone.wait(JOIN_TIME);
    alone.lease(|kind| fixtures::plain(kind, MAC));
}

/// The OFFER that node 2 sends to a client.
fn offer_of_two(mac: [u8; 6], last: u8) -> Vec<u8> {
    fixtures::bios_ipxe(OFFER, mac)
        .field(0, &[2])
        .field(16, &[10, 0, 0, last])
        .address(OptionCode::ServerIdentifier, Ipv4Addr::new(10, 0, 0, 2))
        .end()
}

#[test]
fn rank_r_waits_r_steps() {
    for rank in 0..3_u32 {
        let mut bench = three();
        let mac = mac_of_rank(rank.try_into().unwrap());
        let done = bench.broadcast(fixtures::bios_ipxe(DISCOVER, mac));
        if rank == 0 {
            assert_eq!(done.sent.len(), 1);
            continue;
        }
        assert!(done.is_silent() && done.events.is_empty());
        assert_eq!(done.deadline, Some(Time::ZERO + STEP * rank));
        assert!(bench.wait(STEP * rank - Duration::from_millis(1)).is_silent());
        assert_eq!(bench.wait(Duration::from_millis(1)).sent.len(), 1);
        assert_eq!(bench.core.counters.standby_answers, 1);
    }
}

#[test]
fn a_standby_offers_the_address_of_a_reply_that_it_saw() {
    let mut bench = three();
    let mac = mac_of_rank(1);
    bench.broadcast(fixtures::bios_ipxe(DISCOVER, mac));
    bench.core.observe_reply(bench.now, &offer_of_two(mac, 188)).unwrap();
    assert!(bench.wait(STEP * 3).is_silent());
    // The responder dies before its record arrives; the client starts again.
    bench.broadcast(fixtures::bios_ipxe(DISCOVER, mac).xid(77));
    assert_eq!(bench.wait(STEP).reply().yiaddr, Ipv4Addr::new(10, 0, 0, 188));
}

#[test]
fn a_reply_read_before_its_request_ends_the_wait() {
    let mut bench = three();
    let mac = mac_of_rank(1);
    bench.core.observe_reply(bench.now, &offer_of_two(mac, 188)).unwrap();
    bench.broadcast(fixtures::bios_ipxe(DISCOVER, mac));
    assert!(bench.wait(STEP * 3).is_silent());
}

#[test]
fn a_late_first_rank_does_not_repeat_the_answer_of_another_node() {
    let mut bench = three();
    let mac = mac_of_rank(0);
    let late = |bench: &mut Bench| {
        bench.core.observe_reply(bench.now, &offer_of_two(mac, 188)).unwrap();
        bench.broadcast(fixtures::bios_ipxe(DISCOVER, mac))
    };
    assert_eq!(late(&mut bench).sent.len(), 1, "the other server is not a node");
    bench.merge(&[record([2, 0, 0, 0, 8, 2], 2, LeaseState::Member, 9, 2)]);
    assert!(late(&mut bench).is_silent());
    // The client repeats its request, because the answer was lost.
    bench.wait(STEP);
    assert_eq!(bench.broadcast(fixtures::bios_ipxe(DISCOVER, mac)).sent.len(), 1);
}

#[test]
fn a_lease_record_ends_the_wait() {
    let mut bench = three();
    let mac = mac_of_rank(1);
    bench.broadcast(fixtures::bios_ipxe(DISCOVER, mac));
    bench.merge(&[record(mac, 170, LeaseState::Offered, 9, 2)]);
    assert!(bench.wait(STEP * 3).is_silent());
    bench.broadcast(fixtures::bios_ipxe(DISCOVER, mac).xid(78));
    assert_eq!(
        bench.wait(STEP).reply().yiaddr,
        Ipv4Addr::new(10, 0, 0, 170),
        "the same address from the next node"
    );
}

#[test]
fn a_request_that_names_us_is_answered_at_any_rank() {
    let mut bench = three();
    let mac = mac_of_rank(2);
    let request = super::bench::select(fixtures::plain(REQUEST, mac), Ipv4Addr::new(10, 0, 0, 120));
    assert_eq!(bench.broadcast(request).sent.len(), 1);
}

#[test]
fn of_two_clients_with_one_address_the_later_is_refused() {
    let mut bench = Bench::full();
    let winner = [2, 0, 0, 0, 0, 0x51];
    let address = bench.lease(|kind| fixtures::plain(kind, MAC));
    let mine = bench.core.leases().find(|lease| lease.address == address).unwrap().since;
    let older =
        LeaseRecord { since: mine - 1, ..record(winner, address.octets()[3], LeaseState::Bound, 90, 2) };
    let done = bench.merge(&[older]);
    assert_eq!(done.stages(), [Stage::Conflict]);
    assert_eq!(done.events[0].client, Holder::Client(ClientKey::ethernet(MAC)));
    assert_eq!(done.asked, [address], "records alone take no address from a client");
    assert!(bench.merge(&[older]).events.is_empty(), "reported once");
    let renew = |bench: &mut Bench| {
        let done = bench.unicast(fixtures::plain(REQUEST, MAC).ciaddr(address), address);
        done.reply().message_type
    };
    assert_eq!(renew(&mut bench), MessageType::Ack);
    bench.core.address_taken(bench.now, address, Some(ClientKey::ethernet(winner)));
    assert_eq!(renew(&mut bench), MessageType::Nak);
    assert_ne!(bench.lease(|kind| fixtures::plain(kind, MAC)), address);
    let keeps = bench.unicast(fixtures::plain(REQUEST, winner).ciaddr(address), address);
    assert_eq!(keeps.reply().message_type, MessageType::Ack);
}

#[test]
fn the_address_of_a_node_that_left_stays_reserved_for_a_while() {
    let mut bench = Bench::full();
    let node = [2, 0, 0, 0, 0, 2];
    bench.core.set_members(bench.now, [member(2)]);
    bench.merge(&[record(node, 150, LeaseState::Member, 4, 2)]);
    let wish = || {
        fixtures::plain(DISCOVER, MAC).address(OptionCode::RequestedIpAddress, Ipv4Addr::new(10, 0, 0, 150))
    };
    bench.wait(Duration::from_secs(100_000));
    bench.core.set_members(bench.now, []);
    bench.wait(MEMBER_GRACE - Duration::from_secs(1));
    assert_ne!(bench.broadcast(wish()).reply().yiaddr, Ipv4Addr::new(10, 0, 0, 150));
    // It comes back in time: nothing expires.
    bench.core.set_members(bench.now, [member(2)]);
    bench.wait(Duration::from_secs(100_000));
    assert!(bench.core.leases().any(|lease| lease.state == LeaseState::Member && lease.expires.is_none()));
}

#[test]
fn a_node_announces_its_own_address_again() {
    let mut core = Core::new(config(1), member(1)).unwrap();
    let announced = drain(&mut core).records;
    assert_eq!((announced[0].address, announced[0].state), (Ipv4Addr::new(10, 0, 0, 1), LeaseState::Member));
    // The boot stages of its machine had leases under the same MAC address.
    let earlier = record([2, 0, 0, 0, 0, 1], 144, LeaseState::Bound, 40, 2);
    core.merge(Time::ZERO, &[earlier]);
    let again = drain(&mut core).records;
    assert_eq!((again[0].state, again[0].counter), (LeaseState::Member, 41));
}

#[test]
fn a_node_reports_that_another_one_has_its_address() {
    let mut bench = Bench::full();
    bench.core.set_members(bench.now, [member(2)]);
    let claim = LeaseRecord { since: 0, ..record([2, 0, 0, 0, 0, 2], 1, LeaseState::Member, 1, 2) };
    assert_eq!(bench.merge(&[claim]).stages(), [Stage::OwnAddressLost]);
}

#[test]
fn addresses_of_unknown_hosts_are_not_offered() {
    let mut bench = Bench::full();
    let address = bench.lease(|kind| fixtures::plain(kind, MAC));
    bench.core.address_taken(bench.now, address, Some(ClientKey::ethernet(MAC)));
    assert!(drain(&mut bench.core).records.is_empty());
    let foreign = Ipv4Addr::new(10, 0, 0, 150);
    bench.core.address_taken(bench.now, foreign, Some(ClientKey::ethernet([9; 6])));
    assert_eq!(drain(&mut bench.core).records[0].holder, Holder::Foreign(foreign));
    let wish = fixtures::plain(DISCOVER, [2, 0, 0, 0, 4, 4]).address(OptionCode::RequestedIpAddress, foreign);
    assert_ne!(bench.broadcast(wish).reply().yiaddr, foreign);
}

#[test]
fn a_server_outside_of_the_fabric_is_reported_once() {
    let mut bench = Bench::full();
    let see = |bench: &mut Bench| -> Done {
        bench.core.observe_reply(bench.now, &offer_of_two(MAC, 188)).unwrap();
        drain(&mut bench.core)
    };
    assert_eq!(see(&mut bench).stages(), [Stage::OtherServer]);
    assert!(see(&mut bench).events.is_empty());
    bench.merge(&[record([2, 0, 0, 0, 0, 2], 2, LeaseState::Member, 4, 2)]);
    bench.wait(Duration::from_secs(1000));
    assert!(see(&mut bench).events.is_empty(), "the address now belongs to a node");
}

#[test]
fn solicitations_of_booting_clients_are_answered_by_their_responder() {
    let mut bench = three();
    let mac = mac_of_rank(0);
    assert!(!bench.core.answers_solicitation(bench.now, mac), "it was not seen booting");
    bench.broadcast(fixtures::plain(DISCOVER, mac));
    assert!(!bench.core.answers_solicitation(bench.now, mac), "it is an operating system");
    bench.broadcast(fixtures::bios_ipxe(DISCOVER, mac));
    assert!(bench.core.answers_solicitation(bench.now, mac));
    bench.wait(Duration::from_secs(200));
    assert!(!bench.core.answers_solicitation(bench.now, mac), "it booted long ago");

    let mac = mac_of_rank(1);
    bench.broadcast(fixtures::bios_ipxe(DISCOVER, mac));
    bench.merge(&[record(mac, 170, LeaseState::Bound, 999, 2)]);
    let answers: Vec<_> = (0..4).map(|_| bench.core.answers_solicitation(bench.now, mac)).collect();
    assert_eq!(answers, [false, false, true, true], "the responder seems to be gone");
}

#[test]
fn two_nodes_with_one_hardware_address_stop_outbidding_each_other_until_one_leaves() {
    let own = config(1).own;
    let mut twins = [1, 2].map(|n| {
        let mut core = Core::new(crate::dhcp::Config { own, ..config(n) }, member(n)).unwrap();
        core.set_members(Time::ZERO, [1, 2].map(member));
        Bench { core, now: Time::ZERO }
    });
    let mut claims = drain(&mut twins[1].core).records;
    let mut turn = 0;
    while !claims.is_empty() {
        assert!(turn < 10, "they fight for ever");
        claims = twins[turn % 2].merge(&claims).records;
        turn += 1;
    }
    let loser = &mut twins[(turn - 1) % 2].core;
    loser.set_members(Time::ZERO, []);
    assert_eq!(drain(loser).records[0].address, loser.server());
}
