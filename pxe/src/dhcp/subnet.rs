//! IPv4 networks, and the subnets that an operator configures.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use serde::Deserialize;

use super::config_error::ConfigError;
use crate::ipv6::Prefix;

/// An IPv4 network in CIDR form; host bits are zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Network {
    address: Ipv4Addr,
    prefix: u8,
}

impl Network {
    /// Returns the network of `prefix` bits that contains `address`.
    ///
    /// # Errors
    /// [`ConfigError::Prefix`] unless the prefix is 8 to 30.
    pub fn new(address: Ipv4Addr, prefix: u8) -> Result<Self, ConfigError> {
        if !(8..=30).contains(&prefix) {
            return Err(ConfigError::Prefix(prefix));
        }
        let network = Self { address, prefix };
        Ok(Self { address: address & network.mask(), prefix })
    }

    /// Returns its first address.
    #[must_use]
    pub const fn address(self) -> Ipv4Addr {
        self.address
    }

    /// Returns its prefix length in bits.
    #[must_use]
    pub const fn prefix(self) -> u8 {
        self.prefix
    }

    /// Returns its mask.
    #[must_use]
    pub fn mask(self) -> Ipv4Addr {
        Ipv4Addr::from(u32::MAX << (32 - u32::from(self.prefix.clamp(1, 32))))
    }

    /// Returns its broadcast address.
    #[must_use]
    pub fn broadcast(self) -> Ipv4Addr {
        self.address | !self.mask()
    }

    /// First and last host address.
    #[must_use]
    pub fn hosts(self) -> (Ipv4Addr, Ipv4Addr) {
        (Ipv4Addr::from(u32::from(self.address) + 1), Ipv4Addr::from(u32::from(self.broadcast()) - 1))
    }

    /// Whether an address lies in it, and is neither its first one nor its broadcast address.
    #[must_use]
    pub fn is_host(self, address: Ipv4Addr) -> bool {
        let (first, last) = self.hosts();
        (first..=last).contains(&address)
    }

    /// Whether an address lies in it.
    #[must_use]
    pub fn contains(self, address: Ipv4Addr) -> bool {
        address & self.mask() == self.address
    }
}

/// Who assigns the addresses of a subnet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Authority {
    /// The nodes, until they find another server.
    #[default]
    Auto,
    /// The nodes, even if another server answers.
    Fabric,
    /// The site's own server, even while that is silent.
    Site,
}

/// One subnet and the options of its clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subnet {
    /// The subnet's IPv4 network.
    pub network: Network,
    /// The pool: first and last address of each range.
    pub ranges: Vec<(Ipv4Addr, Ipv4Addr)>,
    /// Routers, the preferred one first; an isolated switch has none.
    pub routers: Vec<Ipv4Addr>,
    /// DNS servers.
    pub name_servers: Vec<Ipv4Addr>,
    /// Domain name.
    pub domain: Option<String>,
    /// Further options, by code.
    pub options: BTreeMap<u8, Vec<u8>>,
    /// Relays of this subnet whose own address (giaddr) lies outside of it.
    pub relays: Vec<Ipv4Addr>,
    /// The subnet's IPv6 prefix.
    pub ipv6: Option<Prefix>,
    /// DNS servers with IPv6 addresses.
    pub ipv6_name_servers: Vec<Ipv6Addr>,
    /// Who assigns its addresses.
    pub authority: Authority,
}

impl Subnet {
    /// Returns a subnet without router or DNS, with all host addresses in the pool.
    #[must_use]
    pub fn whole(network: Network) -> Self {
        Self {
            network,
            ranges: vec![network.hosts()],
            routers: Vec::new(),
            name_servers: Vec::new(),
            domain: None,
            options: BTreeMap::new(),
            relays: Vec::new(),
            ipv6: None,
            ipv6_name_servers: Vec::new(),
            authority: Authority::Auto,
        }
    }

    /// Whether the pool never gives the address: it belongs to a router or DNS server, or is not a host address.
    #[must_use]
    pub fn is_infrastructure(&self, address: Ipv4Addr) -> bool {
        !self.network.is_host(address)
            || self.routers.contains(&address)
            || self.name_servers.contains(&address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_addresses_are_computed() {
        let network = Network::new(Ipv4Addr::new(10, 1, 2, 77), 28).unwrap();
        assert_eq!(network.address(), Ipv4Addr::new(10, 1, 2, 64));
        assert_eq!(network.broadcast(), Ipv4Addr::new(10, 1, 2, 79));
        assert_eq!(network.mask(), Ipv4Addr::new(255, 255, 255, 240));
        assert!(Network::new(Ipv4Addr::UNSPECIFIED, 31).is_err());
    }
}
