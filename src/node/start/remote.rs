//! Finds out whether an operator's computer is on another network than the machines.
//!
//! A node that takes an address of the fabric there loses its route to the machines, and boots other people's computers.
//! Only a node that answers is proof: after a power failure none does, and `up` must boot the first machine.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use config::configuration::Configuration;
use futures::future::join_all;
use ipnet::Ipv4Net;
use model::node_options::NodeConfig;
use operator::home::peers::KnownPeers;
use pxe::dhcp::Network;
use pxe::dhcp::arp::Prober;

use crate::peers::reach::probe::accepts;

/// Returns a node that answers through a router, if none is on the link. `own` are the addresses of the interface.
pub(super) async fn node_behind_router(
    config: &NodeConfig,
    configuration: &Configuration,
    own: &[Ipv4Net],
    prober: &mut Prober<'_>,
) -> anyhow::Result<Option<Ipv4Addr>> {
    // The running node warns of a damaged list.
    let known = KnownPeers::read(&config.store).unwrap_or_default();
    let known: Vec<_> = known.addresses().iter().map(|at| *at.ip()).collect();
    let is_in_fabric = |address| configuration.subnet_of(address).is_some();
    let nodes = witnesses(own, &config.first_peers, &known, is_in_fabric);
    let port = config.swarm_port.unwrap_or(configuration.ports().swarm);
    let ask = |node: Ipv4Addr| async move {
        accepts(SocketAddr::new(IpAddr::V4(node), port)).await.then_some(node)
    };
    let answering = join_all(nodes.into_iter().map(ask)).await.into_iter().flatten();
    // Nodes of other racks are behind a router also for a computer on the switch of the fabric's own subnet.
    let Some(node) = answering.min_by_key(|node| !configuration.link().network.contains(*node)) else {
        return Ok(None);
    };
    let network = configuration.subnet_of(node).map_or(Network::new(node, 24)?, |subnet| subnet.network);
    Ok((!prober.is_used(node, network).await?).then_some(node))
}

/// Returns the nodes whose answer would show that the machines are on another network.
/// Returns none if `own` is empty, or if one of its addresses is in a subnet of the fabric or of such a node.
///
/// Of the `known` nodes only those in the fabric's subnets count. Another may be a colleague's computer, and be anywhere.
fn witnesses(
    own: &[Ipv4Net],
    named: &[Ipv4Addr],
    known: &[Ipv4Addr],
    is_in_fabric: impl Fn(Ipv4Addr) -> bool,
) -> Vec<Ipv4Addr> {
    let mut nodes = named.to_vec();
    nodes.extend(known.iter().filter(|node| is_in_fabric(**node)));
    let belongs_here =
        |own: &Ipv4Net| is_in_fabric(own.addr()) || nodes.iter().any(|node| own.contains(node));
    if own.is_empty() || own.iter().any(belongs_here) { Vec::new() } else { nodes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_computer_with_a_foreign_address_asks_where_the_machines_are() {
        let machine = Ipv4Addr::new(10, 77, 0, 9);
        let of_site = Ipv4Addr::new(172, 20, 0, 9);
        let colleague = Ipv4Addr::new(192, 168, 1, 7);
        for (own, named, known, expected) in [
            (Some("192.168.1.5/24"), &[of_site][..], &[][..], &[of_site][..]),
            (Some("192.168.1.5/24"), &[], &[machine, colleague], &[machine]),
            (Some("172.20.0.2/16"), &[of_site], &[machine], &[]),
            (Some("10.77.8.2/24"), &[machine], &[], &[]),
            (None, &[machine], &[], &[]),
        ] {
            let own = Vec::from_iter(own.map(|own| own.parse().unwrap()));
            assert_eq!(
                witnesses(&own, named, known, |address| address.octets()[0] == 10),
                expected,
                "{own:?}"
            );
        }
    }
}
