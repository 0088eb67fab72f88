use fabric::swarm::OwnRoot;

use super::*;
use crate::transfer::copies::tests::{id, node, operator, reports, root, running};
use crate::transfer::copies::{Reports, Root};

/// Returns the numbers of the nodes with this duty, if the `holders` have reported the root.
fn with_duty(wanted: Duty, root: &Root, nodes: &[MemberInfo], holders: &[u8]) -> Vec<u8> {
    let copies = Copies { root, nodes, reports: &reports(root, holders) };
    let numbers = nodes.iter().map(|node| node.address.octets()[3]);
    numbers.filter(|number| duty(copies, id(*number)) == wanted).collect()
}

#[test]
fn two_machines_with_room_keep_a_root_that_they_do_not_run() {
    let gpu = root("gpu", 100);
    let mut nodes =
        vec![operator(1), running(2, &gpu, OwnRoot::Whole), node(3, 64), node(4, 512), node(5, 512)];
    assert_eq!(with_duty(Duty::Replicate, &gpu, &nodes, &[1]), [4, 5]);
    nodes.pop();
    assert_eq!(
        with_duty(Duty::Replicate, &gpu, &nodes, &[]),
        [1, 4],
        "an operator's computer is the last choice"
    );
}

#[test]
fn nodes_that_join_move_no_copy() {
    let gpu = root("gpu", 10);
    let nodes: Vec<_> = (1..=100).map(|number| node(number, 64)).collect();
    assert_eq!(with_duty(Duty::Replicate, &gpu, &nodes, &[1, 2]), [1, 2]);
}

#[test]
fn a_copy_goes_only_when_two_machines_have_reported_theirs() {
    let gpu = root("gpu", 10);
    let nodes = [node(1, 0), node(2, 64), node(3, 64), operator(4)];
    for holders in [&[1][..], &[1, 2], &[1, 2, 4]] {
        assert_eq!(with_duty(Duty::Free, &gpu, &nodes, holders), [0; 0], "{holders:?}");
    }
    assert_eq!(with_duty(Duty::Free, &gpu, &nodes, &[1, 2, 3]), [1, 4]);
    let runners = [node(1, 0), running(2, &gpu, OwnRoot::Whole), running(3, &gpu, OwnRoot::Whole)];
    assert!(with_duty(Duty::Free, &gpu, &runners, &[1]).contains(&1));
}

#[test]
fn two_copies_remain_if_all_nodes_delete_at_once_whatever_they_have_heard() {
    let gpu = root("gpu", 10);
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let nodes: Vec<_> = (1..=8).map(|number| node(number, random.u32(..2) * 64)).collect();
        let holders: Vec<u8> = (1..=8).filter(|_| random.bool()).collect();
        let mut left = 0;
        for &me in &holders {
            let mut seen = nodes.clone();
            seen.retain(|node| node.node == id(me) || random.u8(..4) > 0);
            let known_holders: Vec<u8> =
                holders.iter().copied().filter(|holder| *holder == me || random.u8(..4) > 0).collect();
            left += usize::from(!with_duty(Duty::Free, &gpu, &seen, &known_holders).contains(&me));
        }
        assert!(left >= holders.len().min(REPLICAS), "seed {seed}");
    }
}

#[test]
fn few_nodes_report_a_spare_copy_at_once_and_the_last_within_a_minute() {
    let gpu = root("gpu", 10);
    let nodes: Vec<_> = (0..=255).map(|number| node(number, 0)).collect();
    let copies = Copies { root: &gpu, nodes: &nodes, reports: &Reports::default() };
    let delays: Vec<_> = nodes.iter().map(|node| report_delay(copies, node)).collect();
    assert_eq!(delays.iter().filter(|delay| delay.is_zero()).count(), FIRST_REPORTERS);
    assert_eq!(delays.iter().max(), Some(&(5 * REPORT_STEP)));
}

fn offer(free_mib: u64, roots: &[(u64, u64)]) -> u32 {
    let stored: Vec<_> =
        roots.iter().map(|(size, held)| Stored { size: size << 20, held: held << 20 }).collect();
    offer_mib(free_mib << 20, &stored)
}

#[test]
fn a_node_offers_at_most_half_of_its_memory_in_steps_that_seldom_change() {
    assert_eq!([0, 1, 2, 1023, 1024, 2047].map(|mib| offer(mib, &[])), [0, 0, 1, 256, 512, 512]);
    assert_eq!(offer_mib(u64::MAX, &[]), 1 << 31);
    assert_eq!([offer(900, &[(400, 200)]), offer(700, &[(400, 400)])], [512; 2]);
    assert_eq!(offer(300, &[(400, 400)]), 0, "its jobs need the memory");
}

#[test]
fn a_keeper_without_room_for_a_further_root_keeps_those_that_it_has() {
    let spare_mib = offer(300, &[(400, 400), (400, 400), (400, 0)]);
    let nodes = [node(1, spare_mib), node(2, 0)];
    let large = root("large", 400);
    assert_eq!(with_duty(Duty::Replicate, &large, &nodes, &[1]), [1]);
    assert_eq!(with_duty(Duty::Replicate, &large, &nodes, &[]), [0; 0]);
}
