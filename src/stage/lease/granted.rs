//! Turns a DHCP lease into parameters of the kernel command line.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::Ipv4Net;
use model::families::{Families, Prefix, number_in};
use model::kernel_cmdline::network_arguments;
use model::kernel_cmdline::value::node_name;
use pxe::dhcp::host::Terms;
use pxe::dhcp::v6::grant::Grant;

/// What a server has granted. Anybody can send it, so none of it decides what the machine runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lease {
    /// Holds the machine's number (its IPv4 address) and the prefix length, even in a fabric without IPv4.
    pub(crate) address: Ipv4Net,
    pub(crate) families: Families,
    pub(crate) gateway: Option<Ipv4Addr>,
    /// The machines that may be nodes: the DHCP server, and the boot server that it names.
    pub(crate) servers: Vec<IpAddr>,
    pub(super) name: Option<String>,
}

impl Lease {
    /// Converts a DHCPv4 lease. Returns `None` if its prefix length is invalid.
    pub(super) fn of(terms: &Terms) -> Option<Self> {
        let mut servers: Vec<_> =
            terms.boot_server.into_iter().chain([terms.server]).map(IpAddr::V4).collect();
        servers.dedup();
        Some(Self {
            address: Ipv4Net::new(terms.address, terms.prefix).ok()?,
            families: Families::Ipv4,
            gateway: terms.router(),
            servers,
            name: terms.name.as_deref().and_then(|name| node_name(name).ok()),
        })
    }

    /// Converts a DHCPv6 lease. Returns `None` if `address` contains no machine's number, or if the prefix length is invalid.
    pub(super) fn over_ipv6(address: Ipv6Addr, grant: &Grant) -> Option<Self> {
        let prefix = Prefix::of(address);
        // Nodes talk over IPv4 if they have it. The last four bytes of the server's IPv6 address are its IPv4 address.
        let server = if grant.has_ipv4 { number_in(grant.server.into()).into() } else { grant.server.into() };
        Some(Self {
            address: Ipv4Net::new(prefix.number_of(address)?, grant.bits).ok()?,
            families: Families::new(Some(prefix), grant.has_ipv4),
            gateway: grant.router,
            servers: vec![server],
            name: grant.name.as_deref().and_then(|name| node_name(name).ok()),
        })
    }

    /// Formats the lease as parameters of a kernel command line.
    pub(crate) fn words(&self) -> String {
        let mut words = vec![format!("bootfabric.address={}", self.address)];
        words.push(network_arguments(self.families, &self.servers));
        words.extend(self.gateway.map(|gateway| format!("bootfabric.gateway={gateway}")));
        words.extend(self.name.as_ref().map(|name| format!("bootfabric.name={name}")));
        words.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use pxe::dhcp::host::Route;

    use super::*;

    fn words(name: &str) -> String {
        let default = Route { network: Ipv4Addr::UNSPECIFIED, prefix: 0, via: Some([10, 0, 0, 254].into()) };
        let terms = Terms {
            mtu: None,
            time_servers: Vec::new(),
            address: [10, 0, 0, 9].into(),
            prefix: 24,
            routes: vec![default],
            name_servers: Vec::new(),
            search: Vec::new(),
            name: Some(name.to_owned()),
            server: [10, 0, 0, 1].into(),
            boot_server: None,
            is_from_node: true,
        };
        Lease::of(&terms).unwrap().words()
    }

    #[test]
    fn a_server_can_add_no_word_to_the_kernel_line() {
        let plain = "bootfabric.address=10.0.0.9/24 bootfabric.peers=10.0.0.1 bootfabric.gateway=10.0.0.254";
        assert_eq!(words("n1"), format!("{plain} bootfabric.name=n1"));
        for hostile in ["n1 bootfabric.shell=yes", "n1\trdinit=/bin/sh", "\"", "n1\n"] {
            assert_eq!(words(hostile), plain);
        }
    }
}
