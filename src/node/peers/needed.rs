//! Says whether the cluster still needs the node of an operator's computer, and for what.
//!
//! [`NeedWatch`] reads `in_use`, `reports`, `settings` and the swarm's members. It alone writes `needed_for`.

use std::sync::Arc;
use std::time::Duration;

use fabric::id::NodeId;
use fabric::swarm::MemberInfo;
use ipnet::Ipv4Net;
use model::event::{Event, Events};
use tokio::time::{Instant, sleep, sleep_until};

use crate::subjects::{ActiveSettings, Options, Reader, ReleaseMap, Shared, Writer, any_change};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::transfer::copies::{Copies, Reports, Root};

/// Shortest time between two looks at the members: thousands may change at once.
const PACE: Duration = Duration::from_millis(500);
/// How long the reasons must stay before they are reported. A machine's node is away while its service takes over.
const SETTLE: Duration = Duration::from_secs(5);

pub(crate) struct NeedWatch {
    pub(crate) options: Arc<Options>,
    pub(crate) events: Events,
    /// All nodes, this one included.
    pub(crate) nodes: Reader<Arc<[MemberInfo]>>,
    pub(crate) in_use: Reader<ReleaseMap>,
    pub(crate) reports: Reader<Arc<Reports>>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) needed_for: Writer<Vec<String>>,
}

impl Task for NeedWatch {
    const NAME: &'static str = "needed";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut reported = None;
        let mut last = None;
        let mut settles_at = Instant::now();
        loop {
            let reasons = self.reasons();
            self.needed_for.set(reasons.clone().unwrap_or_default());
            if reasons != last {
                last.clone_from(&reasons);
                settles_at = Instant::now() + SETTLE;
            }
            if reasons != reported && Instant::now() >= settles_at {
                self.report(reasons.clone());
                reported.clone_from(&reasons);
            }
            let Self { nodes, in_use, reports, settings, .. } = self;
            tokio::select! {
                () = any_change([nodes, in_use, reports, settings]) => sleep(PACE).await,
                () = sleep_until(settles_at), if reasons != reported => {}
            }
        }
    }
}

impl NeedWatch {
    /// Returns what the other nodes would lack without this one; `None` if there are none.
    fn reasons(&self) -> Option<Vec<String>> {
        let Options { node, address, .. } = &*self.options;
        let nodes = self.nodes.get();
        if nodes.iter().all(|other| other.node == *node) {
            return None;
        }
        let reports = self.reports.get();
        let in_use = self.in_use.get();
        let mut reasons = Vec::new();
        for root in Root::all(in_use.values().map(|known| (known.id, &known.release))) {
            let first = root.releases.first().and_then(|id| in_use.get(id));
            if let Some(known) = first
                && has_only_copy(*node, Copies { root: &root, nodes: &nodes, reports: &reports })
            {
                let release = &known.release;
                reasons.push(format!(
                    "only this computer has all of the image {} {}",
                    release.name, release.version
                ));
            }
        }
        if is_only_boot_server(*node, *address, &nodes) {
            reasons.push("no other node of its subnet boots machines".to_owned());
        }
        if self.is_router() {
            reasons.push(format!(
                "the machines' router {} is an address that this node has added",
                address.addr()
            ));
        }
        if self.options.serves_own_files() {
            reasons.push("it serves the files of --files".to_owned());
        }
        Some(reasons)
    }

    /// Whether the machines' router would disappear with this node.
    fn is_router(&self) -> bool {
        let own = self.options.address;
        let Some(settings) = self.settings.get() else { return false };
        let subnet = settings.configuration.subnet_of(own.addr());
        subnet.is_some_and(|subnet| subnet.routers.contains(&own.addr()))
            && self.options.added_addresses().contains(&own.into())
    }

    fn report(&self, reasons: Option<Vec<String>>) {
        match reasons {
            Some(reasons) if reasons.is_empty() => self.events.emit(Event::NotNeeded),
            Some(reasons) => self.events.emit(Event::Needed { reasons }),
            None => {}
        }
    }
}

/// Whether the node `me` has a root that no other node has, as far as nodes say.
fn has_only_copy(me: NodeId, copies: Copies<'_>) -> bool {
    let holders: Vec<NodeId> = copies.holders().map(|holder| holder.node).take(2).collect();
    holders == [me] && !copies.is_shared()
}

/// Whether the node `me` boots machines, and no other one of its subnet does.
fn is_only_boot_server(me: NodeId, address: Ipv4Net, nodes: &[MemberInfo]) -> bool {
    let servers = nodes.iter().filter(|node| node.boots && address.contains(&node.address));
    servers.map(|server| server.node).take(2).eq([me])
}

#[cfg(test)]
mod tests {
    use fabric::swarm::OwnRoot;

    use super::*;
    use crate::transfer::copies::tests::{id, operator, reports, root, running};

    #[test]
    fn a_machine_that_runs_with_a_part_of_its_root_needs_the_operator() {
        let root = root("base", 10);
        let is_needed = |own_root| {
            let nodes = [operator(1), running(2, &root, own_root)];
            has_only_copy(id(1), Copies { root: &root, nodes: &nodes, reports: &reports(&root, &[1]) })
        };
        assert!(is_needed(OwnRoot::Missing));
        assert!(!is_needed(OwnRoot::Whole));
    }
}
