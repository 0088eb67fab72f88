//! Generates the neighbours, racks, link rates and chunk lengths of a simulated scenario.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Scenario;
use super::net::NodeIndex;
use crate::content::{BlobIndex, ChunkEntry, MAX_CHUNK};
use crate::exchange::core::grid::Grid;
use crate::exchange::core::rng::Rng;
use crate::id::{BlobId, ChunkId, Hash};

/// Returns the rack of each node.
pub(super) fn racks(scenario: &Scenario) -> Vec<u32> {
    let nodes = u64::from(scenario.nodes) + 1;
    let racks = u64::from(scenario.racks.count.max(1));
    let mut all: Vec<u32> =
        (0..nodes).map(|node| u32::try_from(node * racks / nodes).unwrap_or(u32::MAX)).collect();
    if let Some(origin) = all.first_mut().filter(|_| scenario.racks.origin_apart) {
        *origin = scenario.racks.count;
    }
    all
}

/// Returns the neighbours of each node: all others, or `degree` of them.
/// If there are racks, `near` of those are in the node's own rack.
pub(super) fn neighbours(scenario: &Scenario, racks: &[u32], rng: &mut Rng) -> Vec<Vec<NodeIndex>> {
    let all: Vec<NodeIndex> = (0..=scenario.nodes).collect();
    let mut edges = BTreeSet::new();
    let near = scenario.racks.near.min(scenario.degree);
    if scenario.racks.count > 1 && near > 0 {
        for mates in all.chunk_by(|&one, &other| racks.get(one as usize) == racks.get(other as usize)) {
            mesh(mates, near, rng, &mut edges);
        }
        let mut far = BTreeSet::new();
        mesh(&all, (scenario.degree - near).max(2), rng, &mut far);
        edges.extend(
            far.into_iter().filter(|&(one, other)| racks.get(one as usize) != racks.get(other as usize)),
        );
    } else {
        mesh(&all, scenario.degree, rng, &mut edges);
    }
    let mut neighbours = vec![Vec::new(); all.len()];
    for (one, other) in edges {
        for (from, to) in [(one, other), (other, one)] {
            if let Some(list) = neighbours.get_mut(from as usize) {
                list.push(to);
            }
        }
    }
    dial_earlier(scenario, rng, &mut neighbours);
    neighbours
}

/// Gives each node that joins late `degree` neighbours among those that joined no later: a real node dials those that
/// are present. It takes the less connected of two, so that the first nodes do not get all others.
fn dial_earlier(scenario: &Scenario, rng: &mut Rng, neighbours: &mut [Vec<NodeIndex>]) {
    let join = |node: NodeIndex| {
        let at = (node as usize).checked_sub(1).and_then(|position| scenario.joins.get(position));
        at.map_or(0, |at| at.0)
    };
    let mut order: Vec<NodeIndex> = (0..=scenario.nodes).collect();
    order.sort_by_key(|&node| join(node));
    for &node in order.iter().filter(|&&node| join(node) > 0) {
        let present = order.partition_point(|&other| join(other) <= join(node));
        let own = neighbours.get(node as usize).into_iter().flatten().copied();
        let mut known: BTreeSet<NodeIndex> = own.filter(|&other| join(other) <= join(node)).collect();
        while known.len() < (scenario.degree as usize).min(present - 1) {
            let two = [(); 2].map(|()| order.get(usize::try_from(rng.within(present as u64)).ok()?).copied());
            let new = two.into_iter().flatten().filter(|other| *other != node && !known.contains(other));
            let Some(other) = new.min_by_key(|&other| neighbours.get(other as usize).map(Vec::len)) else {
                continue;
            };
            known.insert(other);
            for (from, to) in [(node, other), (other, node)] {
                if let Some(list) = neighbours.get_mut(from as usize) {
                    list.push(to);
                }
            }
        }
    }
}

/// Connects all nodes with each other, or gives each at least `degree` neighbours: the union of `degree / 2` random
/// rings, and random ones for nodes that have fewer because rings coincide. A real node continues to dial until it has
/// as many, too.
fn mesh(nodes: &[NodeIndex], degree: u32, rng: &mut Rng, edges: &mut BTreeSet<(NodeIndex, NodeIndex)>) {
    if degree as usize + 1 >= nodes.len() {
        for (position, &one) in nodes.iter().enumerate() {
            edges.extend(nodes.iter().skip(position + 1).map(|&other| (one, other)));
        }
        return;
    }
    for _ in 0..(degree / 2).max(1) {
        let mut ring: Vec<(u64, NodeIndex)> = nodes.iter().map(|&node| (rng.next(), node)).collect();
        ring.sort_unstable();
        let next = ring.iter().cycle().skip(1);
        edges.extend(ring.iter().zip(next).map(|(&(_, a), &(_, b))| (a.min(b), a.max(b))));
    }
    top_up(nodes, degree, rng, edges);
}

/// Adds random neighbours to each of `nodes` that has fewer than `degree`.
fn top_up(nodes: &[NodeIndex], degree: u32, rng: &mut Rng, edges: &mut BTreeSet<(NodeIndex, NodeIndex)>) {
    let mut degrees: BTreeMap<NodeIndex, u32> = nodes.iter().map(|&node| (node, 0)).collect();
    let mut count = |node: NodeIndex| {
        if let Some(count) = degrees.get_mut(&node) {
            *count += 1;
        }
    };
    for &(one, other) in edges.iter() {
        count(one);
        count(other);
    }
    for &node in nodes {
        while degrees.get(&node).is_some_and(|&count| count < degree) {
            let position = usize::try_from(rng.within(nodes.len() as u64)).unwrap_or(0);
            let Some(&other) = nodes.get(position).filter(|&&other| other != node) else { continue };
            if edges.insert((node.min(other), node.max(other))) {
                for end in [node, other] {
                    degrees.entry(end).and_modify(|count| *count += 1);
                }
            }
        }
    }
}

/// Returns the bytes per second of each node's link, up and down.
pub(super) fn rates(scenario: &Scenario, rng: &mut Rng) -> Vec<(u64, u64)> {
    let range = scenario.rate * u64::from(scenario.spread.min(90)) / 100;
    let mut rate = || if range == 0 { scenario.rate } else { scenario.rate - range + rng.within(2 * range) };
    let others: Vec<(u64, u64)> = (0..scenario.nodes).map(|_| (rate(), rate())).collect();
    std::iter::once((scenario.rate, scenario.rate)).chain(others).collect()
}

/// Divides a blob whose chunks have these lengths into cells. Their hashes do not matter to a core.
pub(crate) fn grid(blob: BlobId, lengths: impl IntoIterator<Item = u32>) -> Arc<Grid> {
    let entry = |len| ChunkEntry { id: ChunkId(Hash::from_bytes([0; 32])), len };
    let entries: Vec<ChunkEntry> = lengths.into_iter().map(entry).collect();
    #[expect(clippy::expect_used, reason = "a wrong scenario is an error in this program")]
    let index = BlobIndex::new(blob, &entries).expect("the simulated blob has a valid index");
    Arc::new(Grid::new(Arc::new(index)))
}

/// Returns chunk lengths from a quarter of the mean to seven quarters of it.
pub(super) fn chunks(scenario: &Scenario, rng: &mut Rng) -> Vec<u32> {
    let mut lengths = Vec::new();
    let mut left = scenario.size;
    while left > 0 {
        let mean = u64::from(scenario.chunk);
        let length = (mean / 4 + rng.within(mean * 3 / 2)).clamp(1, left.min(MAX_CHUNK as u64));
        lengths.push(u32::try_from(length).unwrap_or(u32::MAX));
        left -= length;
    }
    lengths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_connects_to_its_whole_rack_and_some_nodes_of_other_racks() {
        let scenario = Scenario { degree: 20, ..Scenario::flash_crowd(99, 1 << 20, 1 << 20) }
            .in_racks(10, 4)
            .with_all_rack_mates();
        let racks = racks(&scenario);
        assert!((0..10).all(|rack| racks.iter().filter(|&&of| of == rack).count() == 10));
        let neighbours = neighbours(&scenario, &racks, &mut Rng::new(1));
        for (node, others) in neighbours.iter().enumerate() {
            let near = others.iter().filter(|&&other| racks[other as usize] == racks[node]).count();
            assert_eq!(near, 9, "neighbours of node {node} in its own rack");
            assert!((5..=16).contains(&(others.len() - near)), "{} far ones of {node}", others.len() - near);
        }
    }

    #[test]
    fn racks_do_not_change_the_neighbours() {
        let flat = Scenario { degree: 20, ..Scenario::flash_crowd(99, 1 << 20, 1 << 20) };
        let of = |scenario: &Scenario| neighbours(scenario, &racks(scenario), &mut Rng::new(1));
        assert_eq!(of(&flat), of(&flat.clone().in_racks(10, 4)));
    }

    #[test]
    fn a_late_node_has_its_neighbours_among_those_that_are_present() {
        let joins = (1..=200).map(crate::exchange::core::Time).collect();
        let scenario = Scenario { degree: 8, joins, ..Scenario::flash_crowd(200, 1 << 20, 1 << 20) };
        for (node, others) in neighbours(&scenario, &racks(&scenario), &mut Rng::new(1)).iter().enumerate() {
            assert!(others.iter().filter(|&&other| (other as usize) < node).count() >= node.min(8), "{node}");
        }
    }

    #[test]
    fn every_node_has_as_many_neighbours_as_requested() {
        let scenario = Scenario { degree: 16, ..Scenario::flash_crowd(60, 1 << 20, 1 << 20) };
        let neighbours = neighbours(&scenario, &racks(&scenario), &mut Rng::new(1));
        assert!(neighbours.iter().all(|others| (16..=24).contains(&others.len())), "{neighbours:?}");
    }
}
