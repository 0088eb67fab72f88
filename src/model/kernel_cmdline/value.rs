//! Values on the kernel command line, parsed and checked.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use linux::interface::parse_cidr;
use linux::mac::Mac;

use crate::names::{HOST_NAME_RULE, is_host_name};

/// A value cannot be used. Each text says what is expected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// No value.
    #[error("a value is missing")]
    Empty,
    /// Not a value of `bootfabric.lazy`.
    #[error("yes, no or auto is expected")]
    Lazy,
    /// Not a release id.
    #[error("a release id of 64 hexadecimal digits is expected")]
    Release,
    /// Not an address with prefix.
    #[error("the IPv4 address of a machine with its prefix length is expected, as in 10.77.0.23/24")]
    Address,
    /// Not a router's address.
    #[error("the IPv4 address of a router is expected, as in 10.77.0.1, or 0.0.0.0 for none")]
    Gateway,
    /// Not a MAC address.
    #[error("an Ethernet address is expected, as in 52:54:00:12:34:56")]
    Mac,
    /// Not a list of addresses.
    #[error("IPv4 addresses separated by commas are expected, as in 10.77.0.1,10.77.0.9")]
    Peers,
    /// Not a list of IPv6 addresses.
    #[error("IPv6 addresses separated by commas are expected, as in fd77::a4d:1,fd77::a4d:9")]
    Peers6,
    /// Not the IPv6 prefix of a subnet.
    #[error("an IPv6 prefix of 64 bits is expected, as in fd77::/64")]
    Prefix,
    /// Not a port.
    #[error("a port from 1 to 65535 is expected")]
    Port,
    /// Not a host name.
    #[error("a host name is expected: {HOST_NAME_RULE}")]
    Name,
    /// Not the id of a VLAN.
    #[error("the id of a VLAN is expected: 1 to 4094")]
    Vlan,
    /// Not the name of a rack.
    #[error("the name of a rack is expected: up to 32 letters, digits, dots, hyphens and underscores")]
    Rack,
    /// Not a device.
    #[error("a path below /dev is expected, as in /dev/ttyS1")]
    Device,
    /// Not a path.
    #[error("an absolute path without `..` is expected")]
    Path,
    /// Not a rate, or below the minimum.
    #[error("a rate of at least 1mbit is expected, as in 400mbit or 50MB")]
    Rate,
    /// Not a disk.
    #[error("a disk is expected, as in /dev/nvme0n1, serial:S4EWNX0R or pci:0000:00:1f.2")]
    Disk,
    /// Not a UUID.
    #[error("the UUID of a filesystem is expected, as in disk:0f3a9c42-0001-4abc-8def-0123456789ab")]
    Uuid,
    /// Not a root mode.
    #[error("overlay, zram, tmpfs, disk or disk:UUID is expected")]
    Root,
    /// Not the size of a filesystem in memory.
    #[error("a size of at least 16M or 1% to 95% of the memory is expected, as in 512M, 2G or 40%")]
    Size,
    /// Not a compressor.
    #[error("zstd, lz4 or lzo-rle is expected")]
    Compression,
    /// Not a policy for seeding.
    #[error("`all`, `none`, `share` or `share:COPIES` (1 to 16) is expected")]
    Seed,
    /// Not a policy for keeping the node's key.
    #[error("auto, always or never is expected")]
    Keep,
    /// Not a positive number.
    #[error("a number of at least 1 is expected")]
    Count,
    /// Not yes or no.
    #[error("yes or no is expected")]
    Flag,
}

/// Whether a machine can have this address.
fn is_of_a_machine(ip: Ipv4Addr) -> bool {
    !(ip.is_loopback() || ip.is_multicast() || ip.is_broadcast() || ip.octets()[0] == 0)
}

/// Parses the address of a router. `0.0.0.0`, which some DHCP servers send, means none.
pub fn gateway(text: &str) -> Result<Option<Ipv4Addr>, ValueError> {
    let ip: Ipv4Addr = text.parse().map_err(|_| ValueError::Gateway)?;
    if ip.is_unspecified() {
        return Ok(None);
    }
    if is_of_a_machine(ip) { Ok(Some(ip)) } else { Err(ValueError::Gateway) }
}

/// Parses the address of an interface with its prefix length.
pub fn address(text: &str) -> Result<Ipv4Net, ValueError> {
    let net = parse_cidr(text).map_err(|_| ValueError::Address)?;
    // Networks with prefix 31 or 32 have neither a network nor a broadcast address (RFC 3021).
    let reserved = net.prefix_len() < 31 && [net.network(), net.broadcast()].contains(&net.addr());
    let usable = net.prefix_len() > 0 && is_of_a_machine(net.addr()) && !reserved;
    if usable { Ok(net) } else { Err(ValueError::Address) }
}

/// Parses the MAC address of a machine, in all usual spellings, such as the hyphens of iPXE's `hexhyp`.
pub(crate) fn mac(text: &str) -> Result<Mac, ValueError> {
    text.parse().ok().filter(|mac: &Mac| mac.is_unicast()).ok_or(ValueError::Mac)
}

/// Returns the default name of a node: `node-` and the digits of its MAC address.
pub fn default_name(mac: Mac) -> String {
    format!("node-{}", hex::encode(mac.0))
}

/// Returns the MAC address of which `name` is the [`default_name`].
pub fn mac_in_default_name(name: &str) -> Option<Mac> {
    name.strip_prefix("node-")?.parse().ok()
}

/// Parses the name of a node: one label of a host name.
pub fn node_name(text: &str) -> Result<String, ValueError> {
    if is_host_name(text) { Ok(text.to_owned()) } else { Err(ValueError::Name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_a_machine_cannot_have_are_refused() {
        for text in [
            "10.0.0.0/8",
            "10.0.0.255/24",
            "127.0.0.1/8",
            "224.0.0.1/24",
            "0.0.0.1/24",
            "10.0.0.1",
            "10.0.0.1/0",
            "10.0.0.1/33",
            "10.0.0.1/-1",
            "255.255.255.255/32",
            "::1/64",
            "10.0.0.1/24/1",
        ] {
            assert_eq!(address(text), Err(ValueError::Address), "{text}");
        }
    }

    #[test]
    fn broadcast_addresses_follow_the_prefix() {
        for text in ["10.77.0.255/24", "10.77.0.23/30", "191.255.255.255/2"] {
            assert_eq!(address(text), Err(ValueError::Address), "{text}");
        }
        for text in ["10.77.0.23/24", "10.77.0.255/1", "10.77.0.22/31", "10.77.0.23/31", "10.77.0.23/32"] {
            assert_eq!(address(text).unwrap().to_string(), text);
        }
    }

    #[test]
    fn hardware_addresses_name_their_node() {
        let nic = mac("52:54:00:12:34:ab").unwrap();
        assert_eq!(default_name(nic), "node-5254001234ab");
        assert_eq!(mac("52-54-00-12-34-AB"), Ok(nic));
        for text in [
            "",
            "52:54:00:12:34",
            "52:54:00:12:34:56:78",
            "ff:ff:ff:ff:ff:ff",
            "00:00:00:00:00:00",
            "+2:54:00:12:34:56",
        ] {
            assert_eq!(mac(text), Err(ValueError::Mac), "{text}");
        }
    }

    #[test]
    fn names_are_host_names() {
        for text in ["a", "node-525400123456", "9"] {
            assert!(node_name(text).is_ok(), "{text}");
        }
        for text in ["", "-a", "a-", "a.b", "a b", "ä", &"a".repeat(64)] {
            assert_eq!(node_name(text), Err(ValueError::Name), "{text}");
        }
    }
}
