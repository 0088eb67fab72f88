//! Nodes in reserve, and silent ones.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use super::bench::{Bench, Done, MAC, SERVER, config, drain, member, select};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Network, STEP, Subnet};
use crate::dhcp::core::{Arrival, Core, MEMBER_GRACE, Node, Standing};
use crate::dhcp::fixtures::{self, DISCOVER, REQUEST};
use crate::dhcp::lease::{Holder, LeaseRecord, LeaseState};
use crate::dhcp::probe;
use crate::dhcp::time::Time;

const SECOND: Duration = Duration::from_secs(1);
const RELAY: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 1);

fn node(n: u8, subnet: u8, answers: bool) -> Node {
    Node { id: member(n), address: Some(Ipv4Addr::new(10, 0, subnet, n)), answers }
}

/// Node `n` of a fabric with a second subnet behind [`RELAY`].
fn start(n: u8, standing: Standing, nodes: &[Node]) -> Bench {
    let mut config = config(n);
    config.subnets.push(Subnet::whole(Network::new(RELAY, 24).unwrap()));
    let mut core = Core::new(config, member(n)).unwrap();
    core.set_nodes(Time::ZERO, nodes.iter().copied());
    core.set_standing(Time::ZERO, standing);
    drain(&mut core);
    Bench { core, now: Time::ZERO }
}

fn relayed(bench: &mut Bench, mac: [u8; 6]) -> Done {
    let arrival = Arrival { source: SocketAddrV4::new(RELAY, 67), unicast: true, port: 67 };
    bench.arrive(fixtures::plain(DISCOVER, mac).field(24, &RELAY.octets()), arrival)
}

/// Returns how many of 20 new clients of the link get an offer within a second.
fn offers(bench: &mut Bench) -> usize {
    let mut sent = 0;
    for n in 0..20 {
        sent += bench.broadcast(fixtures::plain(DISCOVER, [2, 0, 0, 0, 7, n])).sent.len();
    }
    sent + bench.wait(SECOND).sent.len()
}

fn record(mac: [u8; 6], address: Ipv4Addr, state: LeaseState, author: u8) -> LeaseRecord {
    let holder = Holder::Client(ClientKey::ethernet(mac));
    LeaseRecord { holder, address, state, counter: 9, since: 9, author: member(author), remaining_ms: 60_000 }
}

#[test]
fn a_reserve_answers_only_while_no_node_of_the_subnet_does() {
    let mut bench = start(1, Standing::Reserve, &[node(2, 0, true)]);
    assert_eq!(offers(&mut bench), 0);
    bench.core.set_nodes(bench.now, [node(2, 0, false), node(3, 1, true)]);
    assert_eq!(offers(&mut bench), 20);
    bench.core.set_nodes(bench.now, [node(2, 0, true)]);
    assert_eq!(offers(&mut bench), 0);
    bench.core.set_standing(bench.now, Standing::Serving);
    assert_eq!(offers(&mut bench), 20);
}

#[test]
fn a_node_that_steps_back_drops_the_requests_that_wait_for_its_turn() {
    let mut bench = start(1, Standing::Serving, &[node(2, 0, true)]);
    let mut at_once = 0;
    for n in 0..20 {
        at_once += bench.broadcast(fixtures::plain(DISCOVER, [2, 0, 0, 0, 7, n])).sent.len();
    }
    assert!(at_once < 20);
    bench.core.set_standing(bench.now, Standing::Reserve);
    assert!(bench.wait(SECOND).is_silent());
}

#[test]
fn reserves_share_the_clients_and_the_pool_without_hearing_each_other() {
    let nodes = [1, 2, 3].map(|n| node(n, 0, false));
    let mut benches = [1, 2, 3].map(|n| start(n, Standing::Reserve, &nodes));
    let mut addresses = BTreeSet::new();
    for n in 0..40 {
        let mut offered = Vec::new();
        for bench in &mut benches {
            offered.extend(bench.broadcast(fixtures::plain(DISCOVER, [2, 0, 0, 0, 7, n])).sent);
        }
        assert_eq!(offered.len(), 1, "one node has the first rank");
        assert!(addresses.insert(offered[0].0.yiaddr));
    }
}

#[test]
fn a_relays_target_in_reserve_answers_for_a_rack_without_a_node_that_answers() {
    let mut bench = start(1, Standing::Reserve, &[node(2, 0, true)]);
    assert_eq!(relayed(&mut bench, MAC).to(), SocketAddrV4::new(RELAY, 67));

    // Node 2 proves to be a target too, and goes first.
    bench.merge(&[record([2, 0, 0, 0, 7, 1], Ipv4Addr::new(10, 0, 1, 77), LeaseState::Bound, 2)]);
    assert!(relayed(&mut bench, [2, 0, 0, 0, 7, 2]).is_silent());
    assert_eq!(bench.wait(STEP).sent.len(), 1);

    bench.core.set_nodes(bench.now, [node(3, 1, true)]);
    assert!(relayed(&mut bench, [2, 0, 0, 0, 7, 3]).is_silent() && bench.wait(SECOND).is_silent());
}

#[test]
fn a_silent_node_answers_nothing_and_keeps_its_leases_and_its_address() {
    let mut bench = start(1, Standing::Serving, &[]);
    let address = bench.lease(|kind| fixtures::bios_ipxe(kind, MAC));
    bench.core.set_standing(bench.now, Standing::Silent);
    assert!(!bench.core.answers_solicitation(bench.now, MAC));
    assert!(bench.broadcast(select(fixtures::plain(REQUEST, MAC), address)).is_silent());
    assert!(bench.unicast(fixtures::plain(REQUEST, MAC).ciaddr(address), address).is_silent());
    let boot = Arrival { source: SocketAddrV4::new(address, 68), unicast: true, port: 4011 };
    assert!(bench.arrive(fixtures::uefi_pxe(REQUEST, MAC).ciaddr(address), boot).is_silent());
    assert!(relayed(&mut bench, MAC).is_silent());
    let probe = probe::discover([2, 0, 0, 0, 9, 9], 1, [9; 8], Ipv4Addr::new(10, 9, 9, 9));
    bench.core.handle_packet(bench.now, &probe, Arrival::broadcast());
    assert!(drain(&mut bench.core).is_silent());
    assert_eq!(bench.core.other_fabrics(bench.now), [Ipv4Addr::new(10, 9, 9, 9)]);
    assert_eq!(offers(&mut bench), 0);
    assert!(bench.wait(300 * SECOND).is_silent());

    let other = [2, 0, 0, 0, 8, 8];
    let given = Ipv4Addr::new(10, 0, 0, 177);
    let own = record([2, 0, 0, 0, 0, 1], Ipv4Addr::new(10, 0, 0, 178), LeaseState::Offered, 2);
    let claims = bench.merge(&[record(other, given, LeaseState::Bound, 2), own]).records;
    assert_eq!((claims[0].address, claims[0].state), (SERVER, LeaseState::Member));
    bench.core.set_standing(bench.now, Standing::Serving);
    assert_eq!(bench.lease(|kind| fixtures::plain(kind, other)), given);
}

#[test]
fn a_node_that_does_not_answer_keeps_its_address_and_is_no_other_server() {
    let address = Ipv4Addr::new(10, 0, 0, 150);
    let mut bench = start(1, Standing::Serving, &[node(150, 0, true)]);
    bench.merge(&[record([2, 0, 0, 0, 0, 150], address, LeaseState::Member, 150)]);
    bench.core.set_nodes(bench.now, [node(150, 0, false)]);
    bench.wait(MEMBER_GRACE * 100);
    assert!(bench.core.client_at(bench.now, address).is_some());
    assert!(bench.core.is_node(address));
    bench.core.set_nodes(bench.now, []);
    bench.wait(MEMBER_GRACE);
    assert!(bench.core.client_at(bench.now, address).is_none());
}
