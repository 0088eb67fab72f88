//! Combines what all nodes report into the faults of each machine.

use std::collections::{BTreeMap, HashSet};

use fabric::swarm::MemberInfo;
use fleet::facts::{FaultKind, Symptom};
use linux::mac::Mac;

use super::{Report, Reports};
use crate::subjects::{Blockage, Fault, FilesSummary, Obstacles};

/// The faults of each machine that has any: the worst first, and each kind once.
pub(crate) type Symptoms = BTreeMap<Mac, Vec<Symptom>>;

/// Returns the faults that the live `nodes` report.
pub(crate) fn by_machine(nodes: &[MemberInfo], reports: &Reports, obstacles: &Obstacles) -> Symptoms {
    let mut all = Symptoms::new();
    let mut add = |mac: Option<Mac>, symptom: Option<Symptom>| {
        if let Some((mac, symptom)) = mac.zip(symptom) {
            all.entry(mac).or_default().push(symptom);
        }
    };
    let online: HashSet<Mac> = nodes.iter().filter_map(|node| node.mac.map(Mac)).collect();
    let files = Files::of(nodes, reports);
    for node in nodes {
        let mac = node.mac.map(Mac);
        add(mac, obstacles.get(&node.node).and_then(Blockage::symptom));
        let Some(report) = reports.of(node) else { continue };
        for fault in &report.faults {
            let mut symptom = fault.symptom();
            // Both nodes are shown as one machine, with the address of either.
            if let Fault::SameMac { other } = fault {
                symptom.detail =
                    format!("the nodes at {} and {other} have the same MAC address", node.address);
            }
            add(mac, Some(symptom));
        }
        add(mac, report.files.and_then(|own| files.symptom(own)));
        // A machine names its own MAC address, so it could name that of a member.
        for revoked in report.revoked.iter().filter(|mac| !online.contains(mac)) {
            add(Some(*revoked), Some(Symptom::revoked()));
        }
        // The swarm lists only one of two nodes with the same key.
        if same_key(report).is_some() {
            for (twin, report) in reports.0.get(&node.node).into_iter().flatten() {
                add(*twin, same_key(report).map(Fault::symptom));
            }
        }
    }
    for symptoms in all.values_mut() {
        symptoms.sort();
        // A node's own finding has a remedy, which that of its neighbours lacks.
        symptoms.sort_by_key(|symptom| (symptom.kind, symptom.remedy.is_none()));
        symptoms.dedup_by_key(|symptom| symptom.kind);
    }
    all
}

fn same_key(report: &Report) -> Option<&Fault> {
    report.faults.iter().find(|fault| fault.kind() == FaultKind::SameKey)
}

/// The `up --files` of all nodes.
#[derive(Default)]
struct Files {
    digests: HashSet<u64>,
    /// Whether a node without such files boots machines.
    has_plain_server: bool,
}

impl Files {
    fn of(nodes: &[MemberInfo], reports: &Reports) -> Self {
        let mut files = Self::default();
        for node in nodes {
            if let Some(summary) = reports.of(node).and_then(|report| report.files) {
                files.digests.insert(summary.digest);
            } else if node.boots {
                files.has_plain_server = true;
            }
        }
        files
    }

    /// Says why machines get other files from the node that has `own` than from other nodes.
    fn symptom(&self, own: FilesSummary) -> Option<Symptom> {
        let detail = if own.replaces_loader && self.has_plain_server {
            "its --files replace a loader that other nodes serve"
        } else if self.digests.len() > 1 {
            "another node has other --files"
        } else {
            return None;
        };
        Some(Symptom::new(FaultKind::FilesDiffer, detail.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use fabric::id::{Hash, NodeId};

    use super::*;

    fn node(number: u8) -> MemberInfo {
        let info = MemberInfo::new("n", [10, 77, 0, number].into());
        MemberInfo { node: NodeId(Hash::of(&[number])), mac: Some([number; 6]), boots: true, ..info }
    }

    /// Returns the kinds of each machine. Each report has the numbers of its key and of its MAC address.
    fn kinds(live: &[u8], written: &[(u8, u8, &Report)]) -> Vec<(u8, &'static str)> {
        let mut reports = Reports::default();
        for &(key, mac, report) in written {
            reports.0.entry(node(key).node).or_default().insert(Some(Mac([mac; 6])), report.clone());
        }
        let nodes: Vec<_> = live.iter().copied().map(node).collect();
        let mut found = Vec::new();
        for (mac, symptoms) in by_machine(&nodes, &reports, &Obstacles::new()) {
            found.extend(symptoms.iter().map(|symptom| (mac.0[0], symptom.kind.name())));
        }
        found
    }

    #[test]
    fn only_the_reports_of_live_nodes_count() {
        let sick =
            Report { faults: vec![Fault::Repaired { chunks: 1 }, Fault::StoreFull], ..Report::default() };
        assert_eq!(kinds(&[1, 2], &[(1, 1, &sick), (3, 3, &sick)]), [(1, "store-full"), (1, "repaired")]);
        assert_eq!(kinds(&[1, 2], &[(1, 2, &sick)]), [], "a node reports for another machine");
    }

    #[test]
    fn a_revoked_machine_is_named_once_and_cannot_pose_as_a_member() {
        let seen = Report { revoked: vec![Mac([2; 6]), Mac([3; 6])], ..Report::default() };
        assert_eq!(kinds(&[1, 2], &[(1, 1, &seen), (2, 2, &seen)]), [(3, "revoked")]);
    }

    #[test]
    fn both_machines_with_one_key_are_named_while_the_listed_one_has_a_twin() {
        let twin =
            Report { faults: vec![Fault::SameKey { other: [10, 77, 0, 9].into() }], ..Report::default() };
        assert_eq!(kinds(&[1], &[(1, 1, &twin), (1, 9, &twin)]), [(1, "same-key"), (9, "same-key")]);
        assert_eq!(kinds(&[1], &[(1, 9, &twin)]), []);
    }

    #[test]
    fn files_are_named_if_machines_get_different_ones() {
        let files = |digest, replaces_loader| Report {
            files: Some(FilesSummary { digest, replaces_loader }),
            ..Report::default()
        };
        let one = files(1, false);
        let other = files(2, false);
        let loader = files(3, true);
        assert_eq!(kinds(&[1, 2, 3], &[(1, 1, &one), (2, 2, &one)]), []);
        assert_eq!(
            kinds(&[1, 2, 3], &[(1, 1, &one), (2, 2, &other)]),
            [(1, "files-differ"), (2, "files-differ")]
        );
        assert_eq!(kinds(&[1, 2], &[(1, 1, &loader)]), [(1, "files-differ")]);
        assert_eq!(kinds(&[1, 2], &[(1, 1, &loader), (2, 2, &loader)]), []);
    }
}
