//! IPv4 addresses with prefix lengths, and hardware addresses of network interfaces.

use std::net::Ipv4Addr;

use anyhow::{Context, anyhow, bail};
use ipnet::{Ipv4Net, PrefixLenError};
use nix::ifaddrs::{InterfaceAddress, InterfaceAddressIterator, getifaddrs};
use serde::{Deserialize, Serialize};

/// An IPv4 address with the length of its subnet prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Cidr {
    /// The address.
    pub address: Ipv4Addr,
    /// Prefix length, 0 to 32.
    pub prefix: u8,
}

impl Cidr {
    /// Converts it for other libraries.
    pub(crate) fn net(self) -> Result<Ipv4Net, PrefixLenError> {
        Ipv4Net::new(self.address, self.prefix)
    }

    /// Whether `other` lies in the same subnet.
    #[must_use]
    pub fn is_neighbour(&self, other: Ipv4Addr) -> bool {
        self.net().is_ok_and(|net| net.contains(&other))
    }
}

impl std::fmt::Display for Cidr {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

impl std::str::FromStr for Cidr {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let error = || anyhow!("`{text:.60}` is not an address with a prefix length, like 10.77.0.1/24");
        let (address, prefix) = text.split_once('/').ok_or_else(error)?;
        let cidr = Self {
            address: address.parse().map_err(|_| error())?,
            prefix: prefix.parse().map_err(|_| error())?,
        };
        if cidr.prefix <= 32 { Ok(cidr) } else { Err(error()) }
    }
}

impl TryFrom<String> for Cidr {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Cidr> for String {
    fn from(cidr: Cidr) -> Self {
        cidr.to_string()
    }
}

/// Returns the hardware address of `interface` as text, `52:54:00:…`.
///
/// Uses netlink, because `/sys` shows the interfaces of the namespace in which it was mounted.
///
/// # Errors
/// If there is no such interface; the message lists the existing interfaces.
pub fn hardware_address(interface: &str) -> anyhow::Result<String> {
    let entries: Vec<_> = addresses()?.collect();
    if let Some(mac) = entries.iter().filter(|entry| entry.interface_name == interface).find_map(mac_of) {
        return Ok(mac);
    }
    let mut known: Vec<_> =
        entries.into_iter().map(|entry| entry.interface_name).filter(|name| name != "lo").collect();
    known.sort();
    known.dedup();
    bail!("there is no interface `{interface:.40}`; this machine has: {}", known.join(", "))
}

/// Returns the name of the interface with the hardware address `mac`.
///
/// # Errors
/// If the kernel does not list the interfaces.
pub fn by_hardware_address(mac: &str) -> anyhow::Result<Option<String>> {
    let found = addresses()?.find(|entry| mac_of(entry).as_deref() == Some(mac));
    Ok(found.map(|entry| entry.interface_name))
}

/// Lists the addresses of all interfaces.
pub(crate) fn addresses() -> anyhow::Result<InterfaceAddressIterator> {
    getifaddrs().context("cannot read the addresses of the interfaces")
}

fn mac_of(entry: &InterfaceAddress) -> Option<String> {
    Some(entry.address?.as_link_addr()?.addr()?.map(|byte| format!("{byte:02x}")).join(":"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_needs_a_prefix() {
        assert_eq!("10.77.0.1/24".parse::<Cidr>().unwrap().to_string(), "10.77.0.1/24");
        for bad in ["", "10.77.0.1", "10.77.0.1/33", "10.77.0/24", "a/b"] {
            assert!(bad.parse::<Cidr>().is_err(), "{bad}");
        }
    }

    #[test]
    fn the_error_lists_the_existing_interfaces() {
        let error = hardware_address("no-such-if0").unwrap_err().to_string();
        assert!(error.contains("no-such-if0") && error.contains("this machine has"), "{error}");
    }
}
