//! Publishes this node's report of faults.
//!
//! [`FaultWriter`] reads `fitness`, `own_files`, `services` and the topic of reports, and polls what the DHCP service
//! and the admission have seen. It writes no subject (state that the node's tasks share).

use std::net::Ipv4Addr;
use std::sync::Arc;

use fabric::swarm::{MAX_AGE, NewRecord, Waiting};
use linux::mac::Mac;
use operator::revoked::is_revoked;

use super::{Report, Reports};
use crate::poll::next_poll;
use crate::subjects::{Fault, FilesSummary, Fitness, Options, Reader, Services, any_change};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::{SwarmView, Topic};
use crate::topic::{self, FAULTS};

pub(crate) struct FaultWriter {
    pub(crate) options: Arc<Options>,
    pub(crate) swarm: Arc<dyn SwarmView>,
    pub(crate) fitness: Reader<Fitness>,
    pub(crate) own_files: Reader<Option<FilesSummary>>,
    pub(crate) reports: Topic<Reports>,
    pub(crate) services: Reader<Services>,
}

impl Task for FaultWriter {
    const NAME: &'static str = "faults";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut before = None;
        loop {
            let seen = Sightings {
                other_fabric: self.other_fabric().await,
                proxy_arp: self.proxy_arp().await,
                revoked: self.revoked(),
            };
            let inputs = (self.fitness.get(), self.own_files.get(), self.reports.revision());
            // Reading the reports costs a pass over all records, so it usually waits for a change. But while this node
            // sees something, it reads them each time: the node that has reported it may have died.
            if seen != Sightings::default() {
                self.publish(seen).await?;
                before = None;
            } else if before.as_ref() != Some(&inputs) {
                let is_published = self.publish(seen).await?;
                before = is_published.then_some(inputs);
            }
            tokio::select! {
                () = any_change([&mut self.fitness, &mut self.own_files]) => {}
                // Nodes poll at different times, so usually only the first one needs to write a report.
                () = next_poll() => {}
            }
        }
    }
}

impl FaultWriter {
    /// Publishes this node's report if it differs from the swarm's copy. Returns false if the write fails.
    /// That copy may come from an earlier run of this node.
    async fn publish(&self, mut seen: Sightings) -> anyhow::Result<bool> {
        let reports = self.reports.read().await;
        let own = reports.0.get(&self.options.node).and_then(|all| all.get(&self.options.mac));
        let published = own.cloned().unwrap_or_default();
        if seen != Sightings::default() {
            for node in self.swarm.members().iter().filter(|member| member.node != self.options.node) {
                let Some(report) = reports.of(node) else { continue };
                let is_near = self.options.address.contains(&node.address);
                let is_first = node.node < self.options.node;
                seen.leave_to(&Reporter { report, is_near, is_first }, &published);
            }
        }
        let mut faults = self.fitness.get().faults;
        faults.extend(seen.other_fabric.map(|server| Fault::OtherFabric { server }));
        faults.extend(seen.proxy_arp.map(|device| Fault::ProxyArp { device }));
        let report = Report { faults, revoked: seen.revoked, files: self.own_files.get() }.shortened();
        if report == published {
            return Ok(true);
        }
        let key = self.options.mac.map_or_default(|mac| mac.0.to_vec());
        let record = if report == Report::default() {
            NewRecord { topic: FAULTS, key, value: Vec::new(), lifetime: Some(MAX_AGE) }
        } else {
            topic::record(FAULTS, key, report.encode()?)
        };
        if let Err(error) = self.reports.write_about_node(self.options.mac, vec![record]).await {
            tracing::warn!(%error, "cannot publish the faults of this node");
            return Ok(false);
        }
        Ok(true)
    }

    /// Returns the lowest address from which another fabric answers DHCP.
    async fn other_fabric(&self) -> Option<Ipv4Addr> {
        self.services.get().dhcp?.handle.other_fabrics().await.ok()?.into_iter().min()
    }

    /// Returns the MAC address of a device that answers ARP for every address.
    async fn proxy_arp(&self) -> Option<[u8; 6]> {
        self.services.get().dhcp?.handle.proxy_arp().await.ok()??.mac()
    }

    /// Returns the revoked machines that ask this node for admission.
    fn revoked(&self) -> Vec<Mac> {
        let mut waiting: Vec<Waiting> = self.swarm.waiting();
        self.swarm.heads(|heads| waiting.retain(|applicant| is_revoked(heads, applicant.node)));
        waiting.iter().filter_map(|applicant| applicant.mac.map(Mac)).collect()
    }
}

/// What many nodes may see at once, and only one needs to report.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Sightings {
    other_fabric: Option<Ipv4Addr>,
    proxy_arp: Option<[u8; 6]>,
    revoked: Vec<Mac>,
}

/// Another node with a report.
struct Reporter<'a> {
    report: &'a Report,
    /// Whether the reporter is in this node's subnet.
    is_near: bool,
    /// Whether the reporter's id is lower than this node's. Of two nodes that report the same, the lower id continues.
    is_first: bool,
}

impl Sightings {
    /// Removes what the `other` node is to report. `published` is this node's current report.
    fn leave_to(&mut self, other: &Reporter<'_>, published: &Report) {
        let is_left =
            |has: &dyn Fn(&Report) -> bool| has(other.report) && (other.is_first || !has(published));
        let has_fabric =
            |report: &Report| report.faults.iter().any(|fault| matches!(fault, Fault::OtherFabric { .. }));
        if other.is_near && is_left(&has_fabric) {
            self.other_fabric = None;
        }
        let has_proxy =
            |report: &Report| report.faults.iter().any(|fault| matches!(fault, Fault::ProxyArp { .. }));
        if other.is_near && is_left(&has_proxy) {
            self.proxy_arp = None;
        }
        self.revoked.retain(|mac| !is_left(&|report| report.revoked.contains(mac)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_all_nodes_that_see_the_same_one_reports_it() {
        let server = [10, 77, 0, 9].into();
        let revoked = vec![Mac([2; 6])];
        let seen = Sightings { other_fabric: Some(server), proxy_arp: None, revoked: revoked.clone() };
        let same = Report { faults: vec![Fault::OtherFabric { server }], revoked, files: None };
        let nothing = Report::default();
        let kept = |report, is_near, is_first, published| {
            let mut left = seen.clone();
            left.leave_to(&Reporter { report, is_near, is_first }, published);
            (left.other_fabric.is_some(), !left.revoked.is_empty())
        };
        assert_eq!(kept(&nothing, true, true, &nothing), (true, true));
        assert_eq!(kept(&same, true, false, &nothing), (false, false), "the other node was earlier");
        assert_eq!(kept(&same, true, true, &same), (false, false));
        assert_eq!(kept(&same, true, false, &same), (true, true), "the other node withdraws its report");
        assert_eq!(kept(&same, false, true, &same), (true, false), "each subnet has its own switch");
    }
}
