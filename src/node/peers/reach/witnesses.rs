//! Combines the reachability reports of several nodes, and chooses who probes a suspect node again.
//!
//! A tester that filters its own traffic finds every neighbour blocked. So its report alone takes no node out of
//! service: other nodes see the report, and test the suspect too.

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::time::Duration;

use fabric::codec::{self, CodecError};
use fabric::id::NodeId;
use fabric::swarm::Record;
use fleet::facts::Obstacle;

use crate::subjects::{Blockage, Obstacles, WITNESSES};
use crate::tables::Contents;
use crate::topic::OBSTACLES;

/// Name of a report in errors.
const REPORT: &str = "report of obstacles";
/// Most members that a node tests. Their verdicts fit a record.
pub(super) const MAX_TESTED: usize = 3;
/// How many nodes test a suspect at first: its usual tester, and two more.
const FIRST_TESTERS: usize = 3;
/// Time after which twice as many nodes test a suspect that has one verdict.
pub(super) const WIDEN_AFTER: Duration = Duration::from_secs(30);

/// What a node has found out about another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReachReport {
    pub(super) target: NodeId,
    /// `None` if a suspect has passed the test.
    pub(super) obstacle: Option<Obstacle>,
    /// Whether this verdict can only confirm another one. A router may filter what a second witness in another subnet sends.
    pub(super) only_confirms: bool,
}

/// The verdicts of each live node.
pub(super) type Reports = BTreeMap<NodeId, Vec<ReachReport>>;

impl Contents for Reports {
    const TOPIC: u8 = OBSTACLES;

    fn decode(records: Vec<Record>) -> Self {
        records.iter().map(|record| (record.author, decode(&record.value))).collect()
    }
}

/// The first field of a record: a list that is always empty. Nodes of 0.6.0 read the verdicts after it.
type Unused = Vec<(NodeId, Obstacle)>;

/// The verdicts in a record. Each obstacle is encoded apart, so that a reader can skip one that it does not know.
type Verdicts = Vec<(NodeId, Vec<u8>, bool)>;

/// Encodes a node's `verdicts`.
pub(super) fn encode(verdicts: &[ReachReport]) -> Result<Vec<u8>, CodecError> {
    let mut encoded = Verdicts::new();
    for ReachReport { target, obstacle, only_confirms } in verdicts {
        encoded.push((*target, codec::encode(REPORT, obstacle)?, *only_confirms));
    }
    codec::encode(REPORT, &(Unused::new(), encoded))
}

/// Decodes a record. A malformed one has no verdicts.
pub(super) fn decode(bytes: &[u8]) -> Vec<ReachReport> {
    let (_, verdicts): (Unused, Verdicts) = codec::decode_prefix(REPORT, bytes).unwrap_or_default();
    let verdict = |(target, obstacle, only_confirms): (NodeId, Vec<u8>, bool)| {
        Some(ReachReport { target, obstacle: codec::decode_prefix(REPORT, &obstacle).ok()?, only_confirms })
    };
    verdicts.into_iter().take(MAX_TESTED).filter_map(verdict).collect()
}

/// All verdicts about a node that a tester cannot reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Suspicion {
    /// The worst obstacle that a tester has found.
    pub(super) obstacle: Obstacle,
    /// The nodes that have found an equally bad obstacle.
    witnesses: Vec<NodeId>,
    /// How many nodes have found none, or a lesser one.
    passes: usize,
}

impl Suspicion {
    /// Whether more nodes must test the suspect.
    pub(super) fn lacks_verdicts(&self) -> bool {
        self.witnesses.len() + self.passes < WITNESSES
    }

    /// Whether the fault is the tester's. Isolation and a wrong MTU may concern just one pair of nodes.
    fn is_refuted(&self) -> bool {
        let concerns_all = matches!(self.obstacle, Obstacle::Firewall { .. } | Obstacle::PortTaken(_));
        concerns_all && self.witnesses.len() < WITNESSES && self.passes > 0
    }
}

/// Returns the suspects.
pub(super) fn suspicions(reports: &Reports) -> BTreeMap<NodeId, Suspicion> {
    let mut by_target = BTreeMap::<NodeId, BTreeMap<NodeId, &ReachReport>>::new();
    for (author, verdicts) in reports {
        for verdict in verdicts.iter().filter(|verdict| verdict.target != *author) {
            by_target.entry(verdict.target).or_default().insert(*author, verdict);
        }
    }
    let mut all = BTreeMap::new();
    for (target, verdicts) in by_target {
        let found = verdicts
            .values()
            .filter(|verdict| !verdict.only_confirms)
            .filter_map(|verdict| verdict.obstacle.as_ref());
        let Some(obstacle) = found.max_by_key(|obstacle| obstacle.stops_boots()) else { continue };
        let mut suspicion = Suspicion { obstacle: obstacle.clone(), witnesses: Vec::new(), passes: 0 };
        for (author, verdict) in &verdicts {
            if verdict.obstacle.as_ref().is_some_and(|other| other.stops_boots() == obstacle.stops_boots()) {
                suspicion.witnesses.push(*author);
            } else {
                suspicion.passes += 1;
            }
        }
        all.insert(target, suspicion);
    }
    all
}

/// Returns the obstacles that no witness refutes. `names` has the live nodes.
pub(super) fn obstacles(reports: &Reports, names: &HashMap<NodeId, &str>) -> Obstacles {
    let name = |node: &NodeId| names.get(node).map(|name| (*name).to_owned());
    let mut all = Obstacles::new();
    for (target, suspicion) in suspicions(reports) {
        if !names.contains_key(&target) || suspicion.is_refuted() {
            continue;
        }
        let Suspicion { obstacle, witnesses, .. } = suspicion;
        if obstacle == Obstacle::Isolation {
            // A switch isolates ports from each other.
            let blockage = Blockage {
                obstacle: Obstacle::Isolation,
                witnesses: name(&target).into_iter().collect(),
                is_confirmed: false,
            };
            for witness in &witnesses {
                all.entry(*witness).or_insert_with(|| blockage.clone());
            }
        }
        let is_confirmed = witnesses.len() >= WITNESSES;
        let mut witnesses: Vec<String> = witnesses.iter().filter_map(name).collect();
        witnesses.sort();
        witnesses.truncate(WITNESSES);
        all.insert(target, Blockage { obstacle, witnesses, is_confirmed });
    }
    all
}

/// Returns how many addresses of the sorted `ring` lie between `tester` and `target`, counting upwards.
pub(super) fn between(ring: &[Ipv4Addr], tester: Ipv4Addr, target: Ipv4Addr) -> usize {
    let after_tester = ring.partition_point(|node| *node <= tester);
    let before_target = ring.partition_point(|node| *node < target);
    if tester < target { before_target - after_tester } else { ring.len() - after_tester + before_target }
}

/// Whether a node begins to test a suspect, if `rank` nodes come before it and the suspicion has lasted for `age`.
pub(super) fn is_asked(suspicion: &Suspicion, rank: usize, is_near: bool, age: Duration) -> bool {
    let can_test = match &suspicion.obstacle {
        // This obstacle takes no node out of service.
        Obstacle::Mtu(_) => false,
        // TFTP and ARP do not cross a router.
        Obstacle::Isolation => is_near,
        Obstacle::Firewall { tcp, .. } => is_near || !tcp.is_empty(),
        Obstacle::PortTaken(_) => true,
    };
    let doublings = u32::try_from(age.as_secs() / WIDEN_AFTER.as_secs()).unwrap_or(u32::MAX);
    let widened = FIRST_TESTERS.saturating_mul(2_usize.saturating_pow(doublings));
    let testers = if suspicion.lacks_verdicts() { widened } else { FIRST_TESTERS };
    can_test && rank < testers
}

#[cfg(test)]
mod tests {
    use fabric::id::Hash;
    use fabric::swarm::MAX_VALUE;

    use super::*;

    fn id(number: u8) -> NodeId {
        NodeId(Hash::of(&[number]))
    }

    fn firewall() -> Obstacle {
        Obstacle::Firewall { tcp: vec![80], udp: Vec::new() }
    }

    fn about_0(obstacle: Option<Obstacle>) -> ReachReport {
        ReachReport { target: id(0), obstacle, only_confirms: false }
    }

    /// Returns the reports of the nodes 1, 2 and so on.
    fn reports(verdicts: &[&ReachReport]) -> Reports {
        (1..).zip(verdicts).map(|(author, verdict)| (id(author), vec![(*verdict).clone()])).collect()
    }

    fn judged(reports: &Reports) -> Obstacles {
        obstacles(reports, &(0..9).map(|number| (id(number), "n")).collect())
    }

    #[test]
    fn one_witness_is_named_two_confirm_and_a_passed_test_refutes_one() {
        let [failed, passed] = [Some(firewall()), None].map(about_0);
        let far = ReachReport { only_confirms: true, ..failed.clone() };
        let mtu = about_0(Some(Obstacle::Mtu(9000)));
        let is_confirmed = |verdicts: &[&ReachReport]| {
            judged(&reports(verdicts)).get(&id(0)).map(|blockage| blockage.is_confirmed)
        };
        assert_eq!(is_confirmed(&[&failed]), Some(false));
        assert_eq!(is_confirmed(&[&failed, &failed]), Some(true));
        assert_eq!(is_confirmed(&[&failed, &passed]), None);
        assert_eq!(is_confirmed(&[&failed, &mtu]), None);
        assert_eq!(is_confirmed(&[&failed, &passed, &failed]), Some(true));
        assert_eq!(is_confirmed(&[&failed, &far]), Some(true));
        assert_eq!(is_confirmed(&[&far, &far]), None);
    }

    #[test]
    fn a_node_that_repeats_its_verdict_is_one_witness() {
        let twice = Reports::from([(id(1), vec![about_0(Some(firewall())); 2])]);
        assert!(!judged(&twice)[&id(0)].is_confirmed);
    }

    #[test]
    fn two_isolated_ports_are_named_although_a_third_reaches_both() {
        let found = judged(&reports(&[&about_0(Some(Obstacle::Isolation)), &about_0(None)]));
        assert_eq!(
            [0, 1, 2].map(|node| found.get(&id(node)).map(|blockage| blockage.is_confirmed)),
            [Some(false), Some(false), None]
        );
    }

    #[test]
    fn the_verdicts_follow_a_list_that_only_the_previous_release_fills() {
        let own = [about_0(Some(firewall()))];
        let written = encode(&own).unwrap();
        assert_eq!(decode(&written), own);
        let verdicts = written.strip_prefix(&[0]).unwrap();
        let list = codec::encode(REPORT, &vec![(id(0), firewall())]).unwrap();
        assert_eq!(decode(&[&list, verdicts].concat()), own);
    }

    #[test]
    fn the_largest_report_fits_a_record() {
        let worst = about_0(Some(Obstacle::Firewall { tcp: vec![u16::MAX; 2], udp: vec![69] }));
        let bytes = encode(&vec![worst; MAX_TESTED]).unwrap();
        assert!(bytes.len() <= MAX_VALUE, "{}", bytes.len());
    }

    #[test]
    fn more_nodes_test_a_suspect_until_it_has_a_second_verdict() {
        let failed = about_0(Some(firewall()));
        let asked = |verdicts: &[&ReachReport], age| {
            let suspicion = &suspicions(&reports(verdicts))[&id(0)];
            (0..100).filter(|rank| is_asked(suspicion, *rank, true, age)).count()
        };
        assert_eq!(asked(&[&failed], Duration::ZERO), FIRST_TESTERS);
        assert_eq!(asked(&[&failed], 2 * WIDEN_AFTER), 4 * FIRST_TESTERS);
        assert_eq!(asked(&[&failed], Duration::MAX), 100);
        assert_eq!(asked(&[&failed, &failed], Duration::MAX), FIRST_TESTERS);
        assert_eq!(asked(&[&about_0(Some(Obstacle::Mtu(9000)))], Duration::MAX), 0);
    }

    #[test]
    fn the_nodes_just_before_a_suspect_rank_first() {
        let ring = [2, 4, 6, 8].map(|last| Ipv4Addr::new(10, 0, 0, last));
        assert_eq!([0, 3, 2].map(|tester| between(&ring, ring[tester], ring[1])), [0, 1, 2]);
    }
}
