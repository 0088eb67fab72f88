//! Tests of finding copies, and the nodes and roots for the tests of other modules.

use std::collections::BTreeSet;
use std::time::Duration;

use fabric::swarm::RetentionInfo;
use fabric::swarm::sim::Network;

use super::*;
use crate::root_sources::MAX_SOURCES;
use crate::topic;

pub(crate) fn id(number: u8) -> NodeId {
    NodeId(Hash::of(&[number]))
}

/// Returns the root of a release whose id is the hash of `name`.
pub(crate) fn root(name: &str, mib: u64) -> Root {
    let hash = Hash::of(name.as_bytes());
    let content = Hash::of(hash.as_bytes());
    let blob = BlobRef { blob: BlobId(content), index: ObjectId(content), size: mib << 20 };
    Root { blob, releases: vec![ObjectId(hash)], is_foreign: false }
}

fn member(number: u8, spare_mib: u32) -> MemberInfo {
    let info = MemberInfo::new(number.to_string(), [10, 77, 0, number].into());
    MemberInfo { node: id(number), mac: Some([2, 0, 0, 0, 0, number]), http_port: 80, spare_mib, ..info }
}

/// Returns a machine that runs another image.
pub(crate) fn node(number: u8, spare_mib: u32) -> MemberInfo {
    MemberInfo { keeping: Some(RetentionInfo::default()), ..member(number, spare_mib) }
}

pub(crate) fn operator(number: u8) -> MemberInfo {
    MemberInfo {
        keeping: Some(RetentionInfo { is_operator: true, ..RetentionInfo::default() }),
        ..member(number, 1 << 16)
    }
}

pub(crate) fn running(number: u8, root: &Root, own_root: OwnRoot) -> MemberInfo {
    let keeping = Some(RetentionInfo { own_root, ..RetentionInfo::default() });
    MemberInfo { release: Some(root.releases[0]), keeping, ..member(number, 64) }
}

fn record(root: &Root, author: u8, value: &[u8]) -> Record {
    let key = root.id().0.as_bytes().to_vec();
    Record { topic: 0, key, author: id(author), value: value.to_vec(), age: Duration::ZERO }
}

pub(crate) fn reports(root: &Root, authors: &[u8]) -> Reports {
    Reports::new(&authors.iter().map(|author| record(root, *author, &HELD)).collect::<Vec<_>>())
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a MemberInfo>) -> Vec<&'a str> {
    nodes.into_iter().map(|node| node.name.as_str()).collect()
}

#[test]
fn a_copy_counts_if_a_node_that_is_online_says_that_it_has_all_of_it() {
    let gpu = root("gpu", 10);
    let nodes = [
        running(1, &gpu, OwnRoot::Whole),
        running(2, &gpu, OwnRoot::Missing),
        running(3, &root("other", 10), OwnRoot::Whole),
        node(4, 0),
        node(5, 64),
        node(6, 64),
    ];
    let short_key = Record { key: vec![1], ..record(&gpu, 6, &HELD) };
    let records = [record(&gpu, 4, &HELD), record(&gpu, 5, &[]), short_key, record(&gpu, 9, &HELD)];
    let copies = Copies { root: &gpu, nodes: &nodes, reports: &Reports::new(&records) };
    assert_eq!(names(copies.holders()), ["1", "4"]);
    assert_eq!(names(copies.sources(id(1), "")), ["4"]);
    assert_eq!(names(copies.partial_sources(id(1))), ["5", "2"]);
}

#[test]
fn holders_in_the_same_rack_come_first_and_nodes_share_the_load() {
    let common = root("common", 10);
    let in_rack =
        |number| MemberInfo { rack: format!("r{}", number % 2), ..running(number, &common, OwnRoot::Whole) };
    let nodes: Vec<_> = (0..40).map(in_rack).collect();
    let copies = Copies { root: &common, nodes: &nodes, reports: &Reports::default() };
    let mut firsts = BTreeSet::new();
    for me in 100..200 {
        let sources = copies.sources(id(me), "r1");
        assert_eq!(sources.len(), MAX_SOURCES);
        assert!(sources[..20].iter().all(|node| node.rack == "r1"));
        firsts.insert(sources[0].node);
    }
    assert!(firsts.len() > 15, "{}", firsts.len());
}

/// Lets pairs of machines report images, and others look for them `tries` times. The first `fresh` have just booted.
fn finds_rare_images(machines: usize, tries: usize, fresh: usize) {
    const IMAGES: usize = 10;
    let mut network = Network::acquainted(1, machines);
    network.run_until(Duration::from_secs(30));
    let roots: Vec<_> = (0..IMAGES).map(|image| root(&image.to_string(), 10)).collect();
    let holders_of = |image: usize| [1 + image, machines - 1 - image];
    for (image, root) in roots.iter().enumerate() {
        for machine in holders_of(image) {
            let key = root.id().0.as_bytes().to_vec();
            network.put_record(machine, topic::record(topic::HOLDERS, key, HELD.to_vec()));
        }
    }
    network.run_until(network.now() + Duration::from_secs(5));
    let seekers: Vec<_> = (0..tries).map(|_| IMAGES + 1 + network.draw(machines - 2 * IMAGES - 1)).collect();
    // All at once: after each change of the members, every simulated node goes through all of them.
    for machine in &seekers[..fresh] {
        let first_peers = [(); 5].map(|()| network.draw(machines));
        network.start(*machine, &first_peers);
    }
    network.run_until(network.now() + Duration::from_secs(5));
    let mut without_neighbour = 0;
    for (attempt, machine) in seekers.into_iter().enumerate() {
        let image = network.draw(IMAGES);
        let nodes = network.members(machine);
        let reports = Reports::new(&network.topic(machine, topic::HOLDERS));
        let copies = Copies { root: &roots[image], nodes: &nodes, reports: &reports };
        let sources = copies.sources(network.id(machine).unwrap(), "");
        let found: BTreeSet<_> = sources.iter().map(|node| node.node).collect();
        let truth = holders_of(image).map(|holder| network.id(holder).unwrap());
        assert_eq!(found, truth.into(), "try {attempt}, machine {machine}");
        let peers = network.peers(machine);
        without_neighbour += usize::from(holders_of(image).iter().all(|holder| !peers.contains(holder)));
    }
    println!("in {without_neighbour} of {tries} tries no neighbour had the image");
    assert!(without_neighbour > tries / 4);
}

#[test]
fn among_two_hundred_simulated_nodes_a_machine_finds_an_image_that_two_have() {
    finds_rare_images(200, 100, 5);
}

#[test]
#[ignore = "soak: ten thousand simulated nodes"]
fn soak_among_ten_thousand_simulated_nodes_a_machine_finds_an_image_that_two_have() {
    finds_rare_images(10_000, 1000, 20);
}
