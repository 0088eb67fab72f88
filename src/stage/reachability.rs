//! Tests whether a NIC reaches a node. The NIC has an address only during the test.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use config::network::links::Route;
use ipnet::{IpNet, Ipv4Net};
use machine::network::{ipv6, netlink};
use model::families::Families;
use socket2::{Domain, Socket, Type};

use crate::nic::Nic;

/// How long a node may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The network that a NIC may be in.
pub(crate) struct PossibleNetwork {
    pub(crate) address: Ipv4Net,
    pub(crate) families: Families,
    pub(crate) gateway: Option<Ipv4Addr>,
}

impl PossibleNetwork {
    /// Whether one of the `nodes` accepts a connection on `port` over `nic`.
    pub(crate) fn reaches(&self, nic: &Nic, mut nodes: impl Iterator<Item = IpAddr>, port: u16) -> bool {
        let connect = |node: SocketAddr| {
            let socket = Socket::new(Domain::for_address(node), Type::STREAM, None)?;
            socket.bind_device(Some(nic.name.as_bytes()))?;
            socket.connect_timeout(&node.into(), CONNECT_TIMEOUT)
        };
        let Some(&address) = self.families.on_link(self.address).first() else { return false };
        let added = match address {
            IpNet::V4(_) => netlink::add_address(nic.index, address),
            IpNet::V6(address) => ipv6::add(&nic.name, address),
        };
        if added.is_err() {
            return false;
        }
        if let Some(gateway) = self.gateway.filter(|_| self.families.has_ipv4()) {
            // Without the route, only the nodes on the link answer.
            let _ = netlink::set_route(nic.index, &Route::default_via(gateway.into()));
        }
        let is_reached = nodes.any(|node| connect(SocketAddr::new(node, port)).is_ok());
        // The kernel removes the route with the NIC's last address.
        let _ = netlink::remove_address(nic.index, address);
        is_reached
    }
}
