//! Collects what this machine's node has observed, for the [plans](operator::plan) of commands.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use config::configuration::Configuration;
use fabric::id::NodeId;
use model::version::{PREVIOUS_EDITION, Version};
use node::control::fleet::Query;
use node::control::status::Status;
use node::control::status::families::Addresses;
use node::control::{Request, ask_node};
use node::peers::publish::Contact;
use operator::machines::Machine;
use operator::publish::{Fabric, Moment};
use operator::request::NodeRequirement;
use operator::view::{Addressing, ClusterView, LocalNode, Node, Observed, View};
use serde::Deserialize;
use serde_json::Value;

use crate::cli::session::Session;
use crate::cli::session::lookups::LocalLookups;
use crate::cli::target::may_have_machines;
use crate::cli::wait;

/// How long a listed machine may take to report its image. An operator's computer may be listed, and never does.
const FIRST_REPORT: Duration = Duration::from_secs(2);

/// The nodes in the JSON of a status.
#[derive(Deserialize)]
struct Nodes {
    #[serde(flatten)]
    own: PeerDescription,
    peers: Vec<PeerDescription>,
    #[serde(default)]
    has_restarted: bool,
}

#[derive(Deserialize)]
struct PeerDescription {
    name: String,
    #[serde(default)]
    serves_boot: bool,
    #[serde(flatten)]
    version: Version,
    #[serde(flatten)]
    addresses: Addresses,
}

impl From<PeerDescription> for Node {
    fn from(PeerDescription { name, serves_boot, version, addresses }: PeerDescription) -> Self {
        Self {
            name,
            edition: version.edition,
            address: addresses.number,
            ipv6: addresses.ipv6,
            is_ipv6_only: addresses.ipv6_only,
            boots_machines: serves_boot,
        }
    }
}

impl Session {
    /// Returns all that is known about `fabric`, with or without a node.
    pub(super) fn view<'a>(
        &'a self,
        fabric: &'a Fabric,
        node_requirement: NodeRequirement,
    ) -> anyhow::Result<View<'a>> {
        let choices = fabric.choices();
        let mut awaited = BTreeSet::new();
        if node_requirement == NodeRequirement::Turns {
            awaited.extend(choices.iter().flat_map(|choices| Configuration::names(&choices.configuration)));
        }
        let observed = match self.observe(fabric, &awaited) {
            Ok(observed) => observed,
            Err(_) if node_requirement == NodeRequirement::Warnings => {
                unobserved(fabric, ClusterView::NoNode)
            }
            Err(error) => return Err(error),
        };
        Ok(View::new(fabric, choices, observed, Box::new(LocalLookups::new(self, fabric)), Moment::now()))
    }

    fn observe(&self, fabric: &Fabric, awaited: &BTreeSet<&str>) -> anyhow::Result<Observed> {
        let target = &self.target;
        let status = match self.status(fabric) {
            // A node whose version this command cannot read says nothing about machines.
            Err(error) if error.is::<serde_json::Error>() => None,
            status => status?,
        };
        let Some((status, nodes)) = status else {
            let cluster_view =
                if may_have_machines(fabric) { ClusterView::NoNode } else { ClusterView::NoMachines };
            return Ok(Observed { rollouts: target.rollouts(fabric)?, ..unobserved(fabric, cluster_view) });
        };
        ensure!(
            nodes.own.version.edition > PREVIOUS_EDITION,
            "this computer's node runs an earlier bootfabric, so nothing was changed: run `sudo bootfabric node upgrade` first"
        );
        let is_cut_off = self.contact.borrow().get() == Some(&Some(Contact::CutOff));
        Ok(Observed {
            cluster_view: if is_cut_off { ClusterView::CutOff } else { ClusterView::Current },
            machines: self.machines(awaited)?,
            node: Some(local_node(status, nodes)),
            rollouts: target.rollouts(fabric)?,
        })
    }

    /// Asks the node for its status, and parses the one answer as both types. Returns `None` without a node of `fabric`.
    fn status(&self, fabric: &Fabric) -> anyhow::Result<Option<(Status, Nodes)>> {
        if self.target.node_store(&fabric.trust_root)?.is_none() {
            return Ok(None);
        }
        let json: Value =
            ask_node(&self.target.node.state, &Request::Status { without_machines: true }, None)?;
        Ok(Some((Status::deserialize(&json)?, Nodes::deserialize(&json)?)))
    }

    /// Asks the node for the machines. Gives the `awaited` ones time to say what they run, if they have just connected.
    fn machines(&self, awaited: &BTreeSet<&str>) -> anyhow::Result<Vec<Machine>> {
        let node = &self.target.node;
        let is_unknown = |machine: &Machine| {
            machine.is_online && machine.system.is_none() && awaited.contains(machine.name.as_str())
        };
        let ask = |is_late: bool| {
            let machines: Vec<Machine> = node.ask_fleet(Query::Machines)?;
            Ok((is_late || !machines.iter().any(is_unknown)).then_some(machines))
        };
        match ask(false)? {
            Some(machines) => Ok(machines),
            None => wait::until(node, |watch| ask(watch.waited() >= FIRST_REPORT)),
        }
    }
}

fn unobserved(fabric: &Fabric, cluster_view: ClusterView) -> Observed {
    Observed { cluster_view, node: None, machines: Vec::new(), rollouts: fabric.rollout_statuses(&[]) }
}

fn local_node(status: Status, Nodes { own, peers, has_restarted }: Nodes) -> LocalNode {
    LocalNode {
        id: NodeId(status.node),
        mac: status.mac.parse().ok(),
        own: own.into(),
        peers: peers.into_iter().map(Node::from).collect(),
        waits_for_site: status.dhcp.as_ref().is_some_and(|dhcp| dhcp.waiting_for_site),
        addressing: match status.dhcp {
            None => Addressing::Nothing,
            Some(dhcp) if dhcp.gives_addresses => Addressing::Addresses,
            Some(dhcp) => Addressing::BootFilesOnly(dhcp.reason),
        },
        refusal: status.refused,
        has_restarted,
    }
}
