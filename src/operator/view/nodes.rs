//! The running nodes, as far as the rules of commands need to know them.

use std::collections::HashMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use fabric::id::NodeId;
use linux::mac::Mac;

use crate::machines::Machine;
use crate::names::Names;

/// A running node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Node {
    /// The node's name.
    pub name: String,
    /// The edition of the node's program.
    pub edition: u32,
    /// The node's IPv4 address. Without IPv4, the number from which its IPv6 address follows.
    pub address: Option<Ipv4Addr>,
    /// The node's IPv6 address.
    pub ipv6: Option<Ipv6Addr>,
    /// Whether it has no IPv4.
    pub is_ipv6_only: bool,
    /// Whether it answers DHCP.
    pub boots_machines: bool,
}

/// What a node's DHCP service gives to machines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Addressing {
    /// The service is off.
    Nothing,
    /// Another server gives the addresses, for this reason.
    BootFilesOnly(String),
    /// Addresses and boot files.
    Addresses,
}

/// The node on this computer, with its peers.
#[derive(Debug, Clone)]
pub struct LocalNode {
    /// The node's id.
    pub id: NodeId,
    /// The node's MAC address.
    pub mac: Option<Mac>,
    /// The node itself.
    pub own: Node,
    /// The node's peers.
    pub peers: Vec<Node>,
    /// What its DHCP service gives.
    pub addressing: Addressing,
    /// Whether machines ask the site's DHCP server for addresses, and get none.
    pub waits_for_site: bool,
    /// Why the fabric refuses this node, if it does.
    pub refusal: Option<String>,
    /// Whether it has had peers in an earlier run. It may then have forgotten machines, as after a power failure.
    pub has_restarted: bool,
}

impl LocalNode {
    /// Returns this node and its peers.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Node> {
        std::iter::once(&self.own).chain(&self.peers)
    }

    /// Names the nodes whose program is older than an `edition`; `None` if there are none.
    pub(crate) fn older_than(&self, edition: u32) -> Option<Names> {
        let old = self.all().filter(|node| node.edition < edition);
        old.map(|node| node.name.as_str()).collect::<Names>().any()
    }

    /// Returns those of the `machines` whose nodes are older than an `edition`.
    #[must_use]
    pub fn old_machines<'a>(&self, machines: &[&'a Machine], edition: u32) -> Vec<&'a Machine> {
        let editions: HashMap<Ipv4Addr, u32> =
            self.peers.iter().filter_map(|peer| Some((peer.address?, peer.edition))).collect();
        let is_old = |machine: &&Machine| {
            machine.address.and_then(|address| editions.get(&address)).is_some_and(|own| *own < edition)
        };
        machines.iter().copied().filter(is_old).collect()
    }
}
