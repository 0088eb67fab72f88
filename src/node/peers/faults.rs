//! The replicated record in which a node reports its own faults and those around it. Without any, it writes none.
//!
//! [`writer`] publishes this node's record. [`symptoms`] combines all of them into the faults of each machine.

pub(super) mod fuzz;
pub(crate) mod symptoms;
pub(crate) mod writer;

use std::collections::BTreeMap;

use fabric::codec::{self, CodecError};
use fabric::id::NodeId;
use fabric::swarm::{MAX_VALUE, MemberInfo, Record};
use linux::mac::Mac;

use crate::subjects::{Fault, FilesSummary};
use crate::tables::Contents;
use crate::topic::FAULTS;

/// Name of a report in errors.
const REPORT: &str = "report of faults";
/// Most revoked machines in a report. Other members report the rest.
const MAX_REVOKED: usize = 16;

/// The value of a record: the faults, the revoked machines, and the summary of the files.
/// Each fault is encoded apart, so that a reader can skip a kind that it does not know.
type Value = (Vec<Vec<u8>>, Vec<[u8; 6]>, Option<FilesSummary>);

/// The contents of one node's record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) faults: Vec<Fault>,
    /// The revoked machines that ask the node for admission. They cannot write a record themselves.
    pub(crate) revoked: Vec<Mac>,
    /// The node's `up --files`.
    pub(crate) files: Option<FilesSummary>,
}

impl Report {
    /// Leaves out what a record has no room for: first revoked machines, then the end of a health check's line.
    fn shortened(mut self) -> Self {
        self.revoked.truncate(MAX_REVOKED);
        while self.encode().is_ok_and(|bytes| bytes.len() > MAX_VALUE) {
            let line = self.faults.iter_mut().find_map(|fault| match fault {
                Fault::HealthCheck { line, .. } => Some(line),
                _ => None,
            });
            if self.revoked.pop().is_none() && line.and_then(String::pop).is_none() {
                break;
            }
        }
        self
    }

    fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let faults =
            self.faults.iter().map(|fault| codec::encode(REPORT, fault)).collect::<Result<_, _>>()?;
        let value: Value = (faults, self.revoked.iter().map(|mac| mac.0).collect(), self.files);
        codec::encode(REPORT, &value)
    }

    /// Returns `None` for the empty value, which withdraws a report.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (faults, revoked, files): Value = codec::decode_prefix(REPORT, bytes).ok()?;
        Some(Self {
            faults: faults.iter().filter_map(|fault| codec::decode_prefix(REPORT, fault).ok()).collect(),
            revoked: revoked.into_iter().take(MAX_REVOKED).map(Mac).collect(),
            files,
        })
    }
}

/// The reports by author and MAC address. Clones share a key, so the author alone does not name the machine.
#[derive(Debug, Default)]
pub(crate) struct Reports(BTreeMap<NodeId, BTreeMap<Option<Mac>, Report>>);

impl Contents for Reports {
    const TOPIC: u8 = FAULTS;

    fn decode(records: Vec<Record>) -> Self {
        let mut reports = Self::default();
        for record in records {
            if let Some(report) = Report::decode(&record.value) {
                let mac = record.key.as_slice().try_into().ok().map(Mac);
                reports.0.entry(record.author).or_default().insert(mac, report);
            }
        }
        reports
    }
}

impl Reports {
    /// Returns the report of a live node.
    pub(crate) fn of(&self, node: &MemberInfo) -> Option<&Report> {
        self.0.get(&node.node)?.get(&node.mac.map(Mac))
    }
}

#[cfg(test)]
mod tests {
    use config::network::fault::{Blocked, Manager, NetworkFault, Problem};

    use super::*;

    #[test]
    fn the_largest_report_fits_a_record() {
        let other = [10, 77, 0, 9].into();
        let report = Report {
            faults: vec![
                Fault::StoreFull,
                Fault::Damaged { chunks: u32::MAX },
                Fault::Slow { bytes_per_second: u64::MAX },
                Fault::SameKey { other },
                Fault::OtherFabric { server: other },
                Fault::ProxyArp { device: [255; 6] },
                Fault::Clock { seconds: i64::MIN },
                Fault::LeaseEnded { server: other },
                Fault::HealthCheck { check: "c".repeat(Fault::MAX_CHECK), line: "l".repeat(Fault::MAX_LINE) },
            ],
            revoked: vec![Mac([255; 6]); MAX_REVOKED],
            files: Some(FilesSummary { digest: u64::MAX, replaces_loader: true }),
        };
        let mut report = report.shortened();
        assert!(!report.revoked.is_empty());
        let name = "n".repeat(15);
        let manager = Manager::Nftables("c".repeat(40));
        let problem = Problem::Firewall(Blocked {
            tcp: vec![u16::MAX; 3],
            udp: vec![67, 69, 4011],
            replies: true,
            manager,
        });
        report.faults.push(Fault::Network(NetworkFault { interface: name, problem }));
        let report = report.shortened();
        let bytes = report.encode().unwrap();
        assert!(bytes.len() <= MAX_VALUE, "{}", bytes.len());
        assert_eq!(Report::decode(&bytes), Some(report));
        assert_eq!(Report::decode(&[]), None);
    }

    #[test]
    fn what_a_later_release_adds_hides_no_known_fault() {
        let known = codec::encode(REPORT, &Fault::NoMemory).unwrap();
        let value: Value = (vec![vec![99, 1, 2, 3], known], Vec::new(), None);
        let bytes = codec::encode(REPORT, &(value, "a later field")).unwrap();
        assert_eq!(Report::decode(&bytes).unwrap().faults, [Fault::NoMemory]);
    }
}
