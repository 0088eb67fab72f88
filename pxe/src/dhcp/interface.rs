//! The network interface that DHCP runs on.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use nix::ifaddrs::getifaddrs;
use nix::net::if_::if_nametoindex;

use crate::netlink::{self, Address};

/// An interface and its current addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// The interface's name.
    pub name: String,
    /// The kernel's index of the interface.
    pub index: u32,
    /// The interface's MAC address.
    pub mac: [u8; 6],
    /// The interface's IPv4 addresses with prefix lengths.
    pub addresses: Vec<(Ipv4Addr, u8)>,
}

/// Why an interface cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum InterfaceError {
    /// The interface does not exist.
    #[error("there is no network interface {name}; this machine has: {present}")]
    NotFound {
        /// The missing name.
        name: String,
        /// The existing names.
        present: String,
    },
    /// The interface has no Ethernet address.
    #[error("the interface {0} has no Ethernet address: name an Ethernet or Wi-Fi interface")]
    NotEthernet(String),
    /// The kernel did not list the interfaces.
    #[error("cannot list the network interfaces")]
    List(#[source] std::io::Error),
}

/// Returns the IPv4 addresses among `all` that the interface with this `index` has.
pub fn ipv4_of(all: &[Address], index: u32) -> impl Iterator<Item = Ipv4Net> {
    all.iter().filter(move |own| own.index == index).filter_map(|own| match own.address {
        IpNet::V4(address) => Some(address),
        IpNet::V6(_) => None,
    })
}

impl Interface {
    /// Finds an interface in the calling thread's network namespace.
    ///
    /// # Errors
    /// [`InterfaceError`]; it lists the existing interfaces.
    pub fn find(name: &str) -> Result<Self, InterfaceError> {
        let mut present: Vec<String> = Vec::new();
        let mut mac = None;
        for entry in getifaddrs().map_err(|errno| InterfaceError::List(errno.into()))? {
            // An IPv4 address comes under its label, which need not be the name of an interface.
            if entry.address.is_some_and(|address| address.as_sockaddr_in().is_some()) {
                continue;
            }
            let link = entry.address.and_then(|address| address.as_link_addr().copied());
            if let Some(link) = link.filter(|_| entry.interface_name == name) {
                mac = link.addr().filter(|mac| link.halen() == 6 && *mac != [0; 6]).or(mac);
            }
            present.push(entry.interface_name);
        }
        present.sort_unstable();
        present.dedup();
        let not_found = || InterfaceError::NotFound { name: name.to_owned(), present: present.join(", ") };
        let index = if_nametoindex(name).map_err(|_| not_found())?;
        let mac = mac.ok_or_else(|| InterfaceError::NotEthernet(name.to_owned()))?;
        let all = netlink::addresses().map_err(InterfaceError::List)?;
        let addresses = ipv4_of(&all, index).map(|own| (own.addr(), own.prefix_len())).collect();
        Ok(Self { name: name.to_owned(), index, mac, addresses })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn errors_list_the_existing_interfaces() {
        let error = Interface::find("no-such-if0").unwrap_err().to_string();
        assert!(error.contains("no-such-if0") && error.contains("lo"), "{error}");
        assert_matches!(Interface::find("lo"), Err(InterfaceError::NotEthernet(_)));
    }
}
