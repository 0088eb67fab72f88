//! Several subnets behind a router with a relay, and switches with DHCP snooping.

use proptest::prelude::*;

use super::world::{Fault, Layout, World};
use super::{SECOND, any_fault, held_twice};

/// Three racks, of which the last has no node. The relay forwards to one node of each of the others.
fn racks(seed: u64, clients: usize, pool: u8) -> World {
    World::laid_out(seed, 6, clients, pool, Layout { racks: 3, targets: vec![0, 1], trusted: None })
}

fn assert_all_are_bound_in_their_racks(world: &World) {
    let racks: Vec<_> =
        world.clients().map(|client| client.address().map(|address| address.octets()[2])).collect();
    assert!(racks.iter().zip((0..3).cycle()).all(|(rack, own)| *rack == Some(own)), "{racks:?}");
    assert_eq!((held_twice(world), &world.violations), (vec![], &vec![]));
}

#[test]
fn each_client_gets_one_offer_once_the_targets_know_each_other() {
    let mut world = racks(1, 60, 100);
    world.fault(Fault::PowerOn(2));
    world.run(SECOND);
    let before = world.offers;
    (3..60).chain(0..2).for_each(|client| world.fault(Fault::PowerOn(client)));
    world.run(5 * SECOND);
    assert_all_are_bound_in_their_racks(&world);
    assert!(world.discovers == 60 && world.offers - before <= 59 + 20, "{} offers", world.offers);
}

#[test]
fn the_first_subnet_boots_through_the_relay_when_all_its_nodes_are_off() {
    let mut world = racks(2, 60, 100);
    [0, 2, 4].into_iter().for_each(|node| world.fault(Fault::Kill(node)));
    world.power_on_all();
    world.run(5 * SECOND);
    assert_all_are_bound_in_their_racks(&world);
    assert_eq!(world.discovers, 60, "nobody has noticed the deaths, and no client had to retry");
}

#[test]
fn racks_with_nodes_boot_without_the_spine() {
    let mut world = racks(3, 60, 100);
    world.fault(Fault::SpineDown);
    world.power_on_all();
    world.run(300 * SECOND);
    assert_eq!(world.bound(), 40);
    world.fault(Fault::Heal);
    world.run(5 * SECOND);
    assert_all_are_bound_in_their_racks(&world);
}

#[test]
fn targets_that_cannot_talk_to_each_other_give_no_address_twice() {
    for seed in 0..20 {
        let mut world = racks(seed, 60, 24);
        world.fault(Fault::SwarmCut);
        // Each target misses some DISCOVERs, so they offer different addresses.
        world.fault(Fault::LossOfDiscovers(40));
        world.power_on_all();
        world.run(60 * SECOND);
        assert_all_are_bound_in_their_racks(&world);
    }
}

#[test]
fn one_trusted_port_boots_all_clients_at_their_second_discover() {
    for nodes in [2, 6, 30] {
        let mut world = World::laid_out(4, nodes, 40, 100, Layout { trusted: Some(1), ..Layout::flat() });
        world.power_on_all();
        world.run(5 * SECOND);
        assert_eq!((world.bound(), held_twice(&world)), (40, vec![]), "{nodes} nodes");
        assert!(world.clients().all(|client| client.rounds <= 2), "{nodes} nodes");
    }
}

fn any_routed_fault() -> impl Strategy<Value = Fault> {
    let of_a_node =
        any_fault(6, 45).prop_filter("a rack has one switch", |fault| !matches!(fault, Fault::Split));
    prop_oneof![6 => of_a_node, 1 => Just(Fault::SpineDown)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn clients_of_routed_racks_keep_distinct_addresses_through_any_faults(
        seed: u64, faults in proptest::collection::vec((any_routed_fault(), 0_u64..8000), 1..25),
    ) {
        super::survive(racks(seed, 45, 40), 6, faults)?;
    }
}
