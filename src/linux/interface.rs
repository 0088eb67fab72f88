//! IPv4 addresses with prefix lengths, and MAC addresses and counters of network interfaces.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ipnet::Ipv4Net;
use nix::ifaddrs::{InterfaceAddress, InterfaceAddressIterator, getifaddrs};
use nix::net::if_::InterfaceFlags;

use crate::mac::Mac;

/// How long a NIC may need for its link after its driver has reset it. 10GBASE-T and fast optics take up to 30 s.
pub const SLOWEST_LINK: Duration = Duration::from_secs(35);
/// How long a switch port may need after that until other hosts answer. Spanning tree blocks it for 30 s.
pub const SLOWEST_PORT: Duration = Duration::from_secs(45);

/// Whether `interface` is up and has a link.
pub fn has_link(interface: &str) -> bool {
    let mut entries = getifaddrs().into_iter().flatten();
    // The kernel may clear `IFF_RUNNING` up to a second late, also for an interface that was just set up.
    let has_link = InterfaceFlags::IFF_RUNNING | InterfaceFlags::IFF_LOWER_UP;
    entries.any(|entry| entry.interface_name == interface && entry.flags.contains(has_link))
}

/// Parses `ADDRESS/PREFIX`. Unlike the parser of [`Ipv4Net`], it rejects octets with leading zeros, which other
/// programs read as octal.
pub fn parse_cidr(text: &str) -> anyhow::Result<Ipv4Net> {
    text.split_once('/')
        .and_then(|(address, prefix)| Ipv4Net::new(address.parse().ok()?, prefix.parse().ok()?).ok())
        .with_context(|| {
            format!("`{text:.60}` is not an IPv4 address with a prefix length, like 10.77.0.1/24")
        })
}

/// The bytes that have passed an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes received.
    pub received: u64,
    /// Bytes sent.
    pub sent: u64,
}

/// Returns the counters of `interface`; `None` if there is no such interface, or no `/proc`.
#[must_use]
pub fn traffic(interface: &str) -> Option<Traffic> {
    traffic_in(&std::fs::read_to_string("/proc/net/dev").ok()?, interface)
}

/// Parses a table that has eight columns for each direction, the bytes first: see `proc_net(5)`.
fn traffic_in(table: &str, interface: &str) -> Option<Traffic> {
    let row = table.lines().find_map(|line| line.trim_start().strip_prefix(interface)?.strip_prefix(':'))?;
    let column = |number| row.split_whitespace().nth(number)?.parse().ok();
    Some(Traffic { received: column(0)?, sent: column(8)? })
}

/// Returns the MAC address of `interface` as text, `52:54:00:…`.
///
/// Uses netlink, because `/sys` shows the interfaces of the namespace in which it was mounted.
///
/// # Errors
/// If it has none, or there is no such interface; the message then lists the existing interfaces.
pub fn mac_address(interface: &str) -> anyhow::Result<String> {
    let entries: Vec<_> = addresses()?.collect();
    if let Some(mac) = entries.iter().filter(|entry| entry.interface_name == interface).find_map(mac_of) {
        return Ok(mac);
    }
    let exists = entries.iter().any(|entry| entry.interface_name == interface);
    ensure!(!exists, "the interface {interface} has no MAC address");
    let mut known: Vec<_> =
        entries.into_iter().map(|entry| entry.interface_name).filter(|name| name != "lo").collect();
    known.sort();
    known.dedup();
    bail!("there is no interface `{interface:.40}`; this machine has: {}", known.join(", "))
}

/// Whether `interface` exists, and has no Ethernet address. That is so for WireGuard and most other tunnels.
pub fn lacks_ethernet(interface: &str) -> bool {
    let own: Vec<_> =
        getifaddrs().into_iter().flatten().filter(|entry| entry.interface_name == interface).collect();
    let is_ethernet = |entry: &InterfaceAddress| {
        entry.address.is_some_and(|address| address.as_link_addr().is_some_and(|link| link.halen() == 6))
    };
    !own.is_empty() && !own.iter().any(is_ethernet)
}

/// Returns the name of the interface with the MAC address `mac`.
///
/// # Errors
/// If the kernel does not list the interfaces.
pub fn by_mac_address(mac: &str) -> anyhow::Result<Option<String>> {
    let found = addresses()?.find(|entry| mac_of(entry).as_deref() == Some(mac));
    Ok(found.map(|entry| entry.interface_name))
}

/// Lists the addresses of all interfaces.
pub fn addresses() -> anyhow::Result<InterfaceAddressIterator> {
    getifaddrs().context("cannot read the addresses of the interfaces")
}

fn mac_of(entry: &InterfaceAddress) -> Option<String> {
    Some(Mac(entry.address?.as_link_addr()?.addr()?).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counters_of_an_interface_are_found_by_its_whole_name() {
        let table = "Inter-| Receive | Transmit\n eth01: 1 2 0 0 0 0 0 0 3 4 0 0 0 0 0 0\n  eth0: 5 6 0 0 0 0 0 0 7 8 0 0 0 0 0 0\n";
        assert_eq!(traffic_in(table, "eth0"), Some(Traffic { received: 5, sent: 7 }));
        assert_eq!(traffic_in(table, "eth"), None);
    }

    #[test]
    fn an_address_needs_a_prefix() {
        assert_eq!(parse_cidr("10.77.0.1/24").unwrap().to_string(), "10.77.0.1/24");
        for bad in ["", "10.77.0.1", "10.77.0.1/33", "10.77.0/24", "010.77.0.1/24", "a/b"] {
            assert!(parse_cidr(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_error_lists_the_existing_interfaces() {
        let error = mac_address("no-such-if0").unwrap_err().to_string();
        assert!(error.contains("no-such-if0") && error.contains("this machine has"), "{error}");
    }
}
