//! Phones and laptops on the link: full pools, servers that they name, and machines that are taken for unknown hosts.

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::bench::{Bench, MAC, config, drain, member, select};
use super::site::auto;
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Authority, Config, Mode, Network, Reservation, Subnet};
use crate::dhcp::core::{Core, MEMBER_GRACE};
use crate::dhcp::event::Stage;
use crate::dhcp::fixtures::{DISCOVER, REQUEST, plain, uefi_pxe};
use crate::dhcp::lease::{Holder, LeaseRecord, LeaseState};
use crate::dhcp::packet::{MessageType, OptionCode};
use crate::dhcp::time::Time;

const SECOND: Duration = Duration::from_secs(1);
/// The size of the pool.
const POOL: u8 = 12;
const HOME_ROUTER: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 1);

/// The hosts that answer ARP.
type Hosts = BTreeMap<Ipv4Addr, [u8; 6]>;

fn phone(number: u8) -> [u8; 6] {
    [6, 0, 0, 0, 0, number]
}

fn machine(number: u8) -> [u8; 6] {
    [2, 0, 0, 0, 1, number]
}

fn pooled(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, 100 + number)
}

/// Returns a small pool, and this many listed machines without a fixed address.
fn listing(machines: u8) -> Config {
    let mut config = config(1);
    config.subnets[0].ranges = vec![(pooled(0), pooled(POOL - 1))];
    for number in 0..machines {
        let fixed = Reservation::of_address(ClientKey::ethernet(machine(number)), pooled(0));
        config.reservations.push(Reservation { address: None, name: Some(format!("n{number}")), ..fixed });
    }
    config
}

/// Returns a record of node 2 that lasts an hour.
fn record(mac: [u8; 6], address: Ipv4Addr, state: LeaseState) -> LeaseRecord {
    let holder = Holder::Client(ClientKey::ethernet(mac));
    LeaseRecord { holder, address, state, counter: 9, since: 9, author: member(2), remaining_ms: 3_600_000 }
}

/// Lets a client ask for an address, while the `hosts` answer ARP as late as phones do. Returns its lease.
fn join(bench: &mut Bench, mac: [u8; 6], hosts: &Hosts) -> Option<Ipv4Addr> {
    let mut answers = VecDeque::new();
    let mut done = bench.broadcast(plain(DISCOVER, mac));
    for _ in 0..60 {
        if !done.is_silent() {
            let address = done.reply().yiaddr;
            let answer = bench.broadcast(select(plain(REQUEST, mac), address));
            return (answer.reply().message_type == MessageType::Ack).then_some(address);
        }
        let due = bench.now + Duration::from_millis(350);
        answers.extend(done.asked.iter().filter_map(|address| Some((due, *address, *hosts.get(address)?))));
        while let Some((_, address, host)) = answers.pop_front_if(|(due, ..)| *due <= bench.now) {
            bench.core.address_taken(bench.now, address, Some(ClientKey::ethernet(host)));
        }
        done = bench.wait(Duration::from_millis(50));
    }
    None
}

/// Lets more phones ask than the pool has addresses. Returns how many get one.
fn fill(bench: &mut Bench, hosts: &Hosts) -> usize {
    (100..100 + 2 * POOL).filter_map(|number| join(bench, phone(number), hosts)).count()
}

fn phones() -> Hosts {
    (0..POOL).map(|number| (pooled(number), phone(number))).collect()
}

fn leases_of(hosts: &Hosts) -> Vec<LeaseRecord> {
    hosts.iter().map(|(address, mac)| record(*mac, *address, LeaseState::Bound)).collect()
}

#[test]
fn a_new_node_gives_only_the_address_of_a_full_pool_whose_holder_is_silent() {
    let mut bench = Bench::new(listing(0));
    let mut hosts = phones();
    bench.merge(&leases_of(&hosts));
    hosts.remove(&pooled(5));
    let given: Vec<_> = (100..120).filter_map(|number| join(&mut bench, phone(number), &hosts)).collect();
    assert_eq!(given, [pooled(5)]);
    assert_eq!(bench.core.conflicts(bench.now), [], "the silent holder's lease has ended");
}

#[test]
fn an_address_is_not_given_while_its_holder_uses_it_after_the_end_of_its_lease() {
    let mut bench = Bench::new(Config { sweep: true, ..listing(0) });
    bench.merge(&leases_of(&phones()));
    bench.wait(3601 * SECOND);
    assert_eq!(fill(&mut bench, &phones()), 0);
}

#[test]
fn a_node_that_has_lost_the_leases_of_a_full_pool_gives_no_address_twice() {
    let mut bench = Bench::new(Config { sweep: true, ..listing(0) });
    // The sweep finds more hosts than the node may block.
    for (address, mac) in phones() {
        bench.core.address_taken(bench.now, address, Some(ClientKey::ethernet(mac)));
        bench.wait(SECOND);
    }
    assert_eq!(fill(&mut bench, &phones()), 0);
    assert!(join(&mut bench, MAC, &Hosts::new()).is_some(), "the phones have left");
}

#[test]
fn an_address_with_two_holders_is_a_conflict_until_one_moves() {
    let mut bench = Bench::full();
    let address = bench.lease(|kind| plain(kind, MAC));
    bench.merge(&[record(machine(1), address, LeaseState::Member)]);
    assert_eq!(bench.core.conflicts(bench.now), [], "that node has left");
    let rival = record(phone(1), address, LeaseState::Bound);
    bench.merge(&[rival]);
    let conflicts = bench.core.conflicts(bench.now);
    assert_eq!(conflicts.len(), 1);
    assert_eq!(conflicts[0].address, address);
    assert_eq!(conflicts[0].clients, [phone(1), MAC].map(ClientKey::ethernet));
    bench.merge(&[LeaseRecord { address: Ipv4Addr::new(10, 0, 0, 50), counter: 10, ..rival }]);
    assert_eq!(bench.core.conflicts(bench.now), []);
}

#[test]
fn laptops_that_name_their_home_router_are_no_sign_of_a_server() {
    for authority in [Authority::Auto, Authority::Fabric] {
        let mut config = Config { mode: Mode::Auto, ..config(1) };
        config.subnets[0].authority = authority;
        let mut bench = Bench::new(config);
        for number in 0..10 {
            bench.wait(11 * SECOND);
            let from_home =
                plain(REQUEST, phone(number)).xid(7).address(OptionCode::ServerIdentifier, HOME_ROUTER);
            assert_eq!(bench.broadcast(from_home).stages(), []);
            bench.broadcast(plain(DISCOVER, phone(number)));
        }
        assert_eq!(bench.core.acting(), Mode::Full);
        assert_eq!(bench.core.site_state(bench.now).rival, None);
    }
}

#[test]
fn the_count_of_a_servers_clients_expires() {
    let (mut bench, _) = auto();
    for number in 0..10 {
        bench.wait(400 * SECOND);
        bench.choose_other(phone(number), HOME_ROUTER);
    }
    assert_eq!(bench.core.acting(), Mode::Full);
}

#[test]
fn visitors_leave_an_address_for_each_listed_machine() {
    let mut bench = Bench::new(listing(3));
    let nobody = Hosts::new();
    bench.lease(|kind| uefi_pxe(kind, machine(0)));
    assert_eq!(fill(&mut bench, &nobody), usize::from(POOL) - 3);
    assert_eq!(bench.broadcast(uefi_pxe(DISCOVER, MAC)).stages()[0], Stage::Unanswered);
    for number in 0..POOL {
        let without_offer = bench.broadcast(select(plain(REQUEST, MAC), pooled(number)));
        assert_eq!(without_offer.reply().message_type, MessageType::Nak);
    }
    assert!(join(&mut bench, phone(100), &nobody).is_some(), "a visitor keeps its lease");

    let offered = bench.broadcast(uefi_pxe(DISCOVER, machine(1))).reply().yiaddr;
    assert_eq!(join(&mut bench, MAC, &nobody), None, "no visitor takes that offer");
    assert_eq!(bench.lease(|kind| uefi_pxe(kind, machine(1))), offered);
    bench.lease(|kind| uefi_pxe(kind, machine(2)));
    assert_eq!(bench.core.state(bench.now).pool_held, u32::from(POOL));
}

#[test]
fn among_several_subnets_at_most_half_of_a_pool_is_kept() {
    let mut config = listing(100);
    config.subnets.push(Subnet::whole(Network::new(Ipv4Addr::new(10, 5, 0, 0), 24).unwrap()));
    assert_eq!(fill(&mut Bench::new(config), &Hosts::new()), usize::from(POOL) / 2);
}

#[test]
fn no_visitor_takes_the_address_of_a_listed_machine_while_it_reboots() {
    let mut bench = Bench::new(listing(1));
    let mut hosts = phones();
    hosts.remove(&pooled(5));
    bench.merge(&leases_of(&hosts));
    bench.merge(&[record(machine(0), pooled(5), LeaseState::Member)]);
    assert_eq!(fill(&mut bench, &hosts), 0);
    assert_eq!(bench.lease(|kind| uefi_pxe(kind, machine(0))), pooled(5));
}

#[test]
fn a_machine_keeps_its_address_although_a_new_node_took_it_for_an_unknown_host() {
    let address = pooled(5);
    let claim = record(MAC, address, LeaseState::Member);
    // Node 3 has just started, and sees an ARP request of the machine before it has the leases.
    let mut new = Core::new(config(3), member(3)).unwrap();
    drain(&mut new);
    new.address_in_use(Time::ZERO, address, Some(ClientKey::ethernet(MAC)));
    let block = drain(&mut new).records[0];
    assert_eq!(block.holder, Holder::Foreign(address));

    for records in [[claim, block], [block, claim]] {
        for off in [SECOND, 2 * MEMBER_GRACE] {
            // The responder has seen none of the machine's ACKs.
            let mut bench = Bench::full();
            bench.core.set_members(bench.now, [member(2)]);
            assert_eq!(bench.merge(&records).stages(), [], "that is no conflict");
            bench.core.set_members(bench.now, []);
            bench.wait(off);
            assert_eq!(bench.lease(|kind| uefi_pxe(kind, MAC)), address, "after {off:?}");
        }
    }
}

#[test]
fn the_block_after_a_decline_stays_if_it_arrives_before_the_end_of_the_lease() {
    let mut bench = Bench::full();
    let lease = record(MAC, pooled(5), LeaseState::Bound);
    let end = LeaseRecord { state: LeaseState::Released, counter: 10, ..lease };
    let block =
        LeaseRecord { holder: Holder::Foreign(pooled(5)), state: LeaseState::Declined, counter: 11, ..lease };
    bench.merge(&[lease, block, end]);
    assert_ne!(bench.lease(|kind| plain(kind, MAC)), pooled(5));
}

#[test]
fn a_node_tells_the_lease_of_firmware_from_that_of_a_visitor_by_its_record() {
    let mut server = Bench::full();
    server.lease(|kind| uefi_pxe(kind, MAC));
    server.lease(|kind| plain(kind, phone(1)));
    let records: Vec<_> = server.core.leases().filter_map(|lease| lease.record(server.now)).collect();
    let mut other = Core::new(config(2), member(2)).unwrap();
    other.merge(server.now, &records);
    for core in [&server.core, &other] {
        assert!(core.has_boot_lease(server.now, ClientKey::ethernet(MAC)));
        assert!(!core.has_boot_lease(server.now + 1800 * SECOND, ClientKey::ethernet(phone(1))));
    }
}
