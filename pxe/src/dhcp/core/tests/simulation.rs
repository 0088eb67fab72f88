//! Simulates many nodes and clients on one switch in virtual time, with packet loss, split links, and nodes that die
//! and restart.
//!
//! The oracle is the view of the clients: after an ACK a client has the address until its lease expires.

mod probes;
mod routed;
mod world;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use proptest::prelude::*;

use world::{Client, Fault, World};

const SECOND: Duration = Duration::from_secs(1);

/// The addresses that two clients have at the same time.
fn held_twice(world: &World) -> Vec<Ipv4Addr> {
    let mut count = BTreeMap::<_, u32>::new();
    world.addresses().for_each(|address| *count.entry(address).or_default() += 1);
    count.into_iter().filter(|&(_, count)| count > 1).map(|(address, _)| address).collect()
}

#[test]
fn each_discover_gets_one_offer_and_each_client_a_lease_at_once() {
    for nodes in [1, 2, 5, 20] {
        let mut world = World::new(7, nodes, 60);
        world.power_on_all();
        world.run(5 * SECOND);
        assert_eq!(world.bound(), 60);
        assert_eq!(world.discovers, 60, "no client had to retry");
        assert_eq!(world.offers, world.discovers, "{nodes} nodes");
        assert!(held_twice(&world).is_empty());
    }
}

#[test]
fn dead_responders_are_replaced_before_the_first_retry() {
    let mut world = World::new(11, 5, 40);
    world.run(SECOND);
    // The other nodes have not noticed yet.
    world.fault(Fault::Kill(0));
    world.fault(Fault::Kill(3));
    world.power_on_all();
    world.run(5 * SECOND);
    assert_eq!(world.bound(), 40);
    assert_eq!(world.discovers, 40);
    assert!(held_twice(&world).is_empty());
}

#[test]
fn a_client_whose_responder_dies_gets_the_same_address_from_another_node() {
    let mut world = World::new(13, 4, 40);
    world.power_on_all();
    world.run_until(|world| world.clients().all(|client| client.offered().is_some()));
    let offered: Vec<_> = world.clients().map(Client::offered).collect();
    world.fault(Fault::Kill(1));
    world.run(10 * SECOND);
    assert_eq!(world.bound(), 40);
    for (client, offered) in world.clients().zip(offered) {
        assert_eq!(client.address(), offered, "the next node offers the same address");
        assert!(client.rounds <= 2);
    }
}

#[test]
fn after_a_split_one_of_two_clients_with_the_same_address_moves() {
    let mut found = 0;
    for seed in 0..20 {
        // In a nearly full pool both sides give addresses of all slices.
        let mut world = World::new(seed, 4, 80);
        world.run(SECOND);
        world.fault(Fault::Split);
        world.power_on_all();
        world.run(10 * SECOND);
        let twice = held_twice(&world);
        found += twice.len();
        assert!(world.held_twice_on_one_side().is_empty(), "seed {seed}");
        world.fault(Fault::Heal);
        world.run(SECOND);
        let conflicts = world.conflicts();
        assert!(
            twice.iter().all(|address| conflicts.contains(address)),
            "seed {seed}: {twice:?} {conflicts:?}"
        );
        // Clients renew after half of their lease time; one of two is refused then and gets another address.
        world.run(Duration::from_secs(200));
        assert!(held_twice(&world).is_empty(), "seed {seed}");
        assert_eq!(world.bound(), 80, "seed {seed}");
    }
    assert!(found > 20, "too few conflicts: {found}");
}

#[test]
fn a_restarted_node_gives_the_same_addresses() {
    let mut world = World::new(17, 3, 40);
    world.power_on_all();
    world.run(3 * SECOND);
    let before: Vec<_> = world.clients().map(Client::address).collect();
    world.fault(Fault::Kill(2));
    world.fault(Fault::Notice);
    world.run(SECOND);
    world.fault(Fault::Restart(2));
    world.run(SECOND);
    world.power_on_all();
    world.run(5 * SECOND);
    assert_eq!(world.clients().map(Client::address).collect::<Vec<_>>(), before);
    assert!(held_twice(&world).is_empty());
}

fn any_fault(nodes: usize, clients: usize) -> impl Strategy<Value = Fault> {
    prop_oneof![
        3 => (0..nodes).prop_map(Fault::Kill),
        4 => (0..nodes).prop_map(Fault::Restart),
        2 => Just(Fault::Notice),
        1 => Just(Fault::Split),
        3 => Just(Fault::Heal),
        2 => (0..clients).prop_map(Fault::PowerOn),
        1 => Just(Fault::PowerOnAll),
        1 => (0..30_u8).prop_map(Fault::Loss),
    ]
}

/// Injects each fault after its delay in milliseconds, then repairs everything. No address may be given twice on one
/// side of a split, and in the end each client must have its own address.
fn survive(mut world: World, nodes: usize, faults: Vec<(Fault, u64)>) -> Result<(), TestCaseError> {
    world.power_on_all();
    for (fault, millis) in faults {
        world.run(Duration::from_millis(millis));
        world.fault(fault);
    }
    prop_assert!(world.violations.is_empty(), "{:#?}", world.violations);
    world.fault(Fault::Heal);
    (0..nodes).for_each(|node| world.fault(Fault::Restart(node)));
    world.fault(Fault::Loss(0));
    world.run(260 * SECOND);
    prop_assert!(world.violations.is_empty(), "{:#?}", world.violations);
    prop_assert!(held_twice(&world).is_empty());
    prop_assert_eq!(world.bound(), world.clients().count());
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn clients_keep_distinct_addresses_through_any_faults(
        seed: u64, faults in proptest::collection::vec((any_fault(5, 60), 0_u64..8000), 1..25),
    ) {
        survive(World::new(seed, 5, 60), 5, faults)?;
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, ..ProptestConfig::default() })]

    #[test]
    fn clients_keep_distinct_addresses_in_a_nearly_full_pool(
        seed: u64, faults in proptest::collection::vec((any_fault(3, 10), 0_u64..8000), 1..25),
    ) {
        survive(World::with_pool(seed, 3, 10, 12), 3, faults)?;
    }
}

/// Cases of `make soak`: up to 45 minutes of one processor.
const SOAK: u32 = 100_000;

/// Runs on all processors. A failure prints its input.
#[test]
#[ignore = "soak: up to 45 minutes of one processor"]
fn soak_clients_keep_distinct_addresses_in_a_nearly_full_pool() {
    let threads = u32::try_from(std::thread::available_parallelism().map_or(1, usize::from)).unwrap();
    let config = ProptestConfig { cases: SOAK.div_ceil(threads), ..ProptestConfig::default() };
    let faults = proptest::collection::vec((any_fault(3, 10), 0_u64..8000), 1..25);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                let mut runner = proptest::test_runner::TestRunner::new(config.clone());
                let ran = runner.run(&(any::<u64>(), &faults), |(seed, faults)| {
                    survive(World::with_pool(seed, 3, 10, 12), 3, faults)
                });
                ran.unwrap_or_else(|error| panic!("{error}"));
            });
        }
    });
}
