//! The racks of the simulated network, its relay, and the ports that its switches trust.

use std::net::Ipv4Addr;

use super::{Node, World, member_of, number};
use crate::dhcp::config::{Network, Subnet};
use crate::dhcp::core::Core;
use crate::dhcp::core::tests::bench::config;

pub(crate) struct Layout {
    /// Rack `r` has the subnet 10.0.`r`.0/24. Clients and nodes take turns, but the last of several racks has no node.
    pub(crate) racks: usize,
    /// The nodes that the relay forwards to.
    pub(crate) targets: Vec<usize>,
    /// The only node whose replies the switches forward, if they snoop.
    pub(crate) trusted: Option<usize>,
}

fn in_rack(rack: usize, last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, u8::try_from(rack).unwrap(), last)
}

impl Layout {
    pub(crate) fn flat() -> Self {
        Self { racks: 1, targets: Vec::new(), trusted: None }
    }

    pub(super) fn rack_of_node(&self, node: usize) -> usize {
        node % (self.racks - 1).max(1)
    }

    pub(super) fn rack_of_client(&self, client: usize) -> usize {
        client % self.racks
    }

    pub(super) fn address_of(&self, node: usize) -> Ipv4Addr {
        in_rack(self.rack_of_node(node), number(node))
    }

    pub(super) fn new_node(&self, node: usize, pool: u8) -> Node {
        let subnet = |rack| Subnet {
            ranges: vec![(in_rack(rack, 100), in_rack(rack, 99 + pool))],
            ..Subnet::whole(Network::new(in_rack(rack, 0), 24).unwrap())
        };
        let mut config = config(number(node));
        config.server = self.address_of(node);
        config.subnets = (0..self.racks).map(subnet).collect();
        Node { core: Core::new(config, member_of(node)).unwrap(), alive: true, deadline: None }
    }
}

impl World {
    /// Returns the live nodes that a node can exchange records with, itself included.
    pub(super) fn peers_of(&self, node: usize) -> Vec<usize> {
        let rack = |node| self.layout.rack_of_node(node);
        let is_cut = |other| (self.spine_down || self.swarm_cut) && rack(other) != rack(node);
        self.reachable(self.side(node)).into_iter().filter(|other| !is_cut(*other)).collect()
    }

    /// Returns the live nodes on a client's link.
    pub(super) fn link_of(&self, client: usize) -> Vec<usize> {
        let is_local = |node: &usize| self.layout.rack_of_node(*node) == self.layout.rack_of_client(client);
        self.reachable(self.side(client)).into_iter().filter(is_local).collect()
    }

    /// Returns the nodes that get a client's packet to `only` or to all, each with the address of the relay on the way.
    pub(super) fn receivers(&self, client: usize, only: Option<Ipv4Addr>) -> Vec<(usize, Ipv4Addr)> {
        let local = self.link_of(client);
        let relay = in_rack(self.layout.rack_of_client(client), 254);
        let way = |node: usize| match only {
            Some(server) if server != self.layout.address_of(node) => None,
            _ if local.contains(&node) => Some(Ipv4Addr::UNSPECIFIED),
            _ if self.spine_down => None,
            Some(_) => Some(Ipv4Addr::UNSPECIFIED),
            None => self.layout.targets.contains(&node).then_some(relay),
        };
        self.reachable(self.side(client)).into_iter().filter_map(|node| Some((node, way(node)?))).collect()
    }
}
