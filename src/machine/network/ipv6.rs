//! Gives an interface the machine's IPv6 address in the fabric.
//!
//! Duplicate address detection is skipped: DHCP has chosen the address, and no socket could bind it during the detection.

use std::net::Ipv6Addr;

use ipnet::Ipv6Net;

use super::netlink::{self, LinkIndex, NetlinkError};

/// The setting by which an interface keeps its addresses while it is down, as it does with those of IPv4.
const KEEP: &str = "keep_addr_on_down";
/// The settings of a machine that the fabric has booted (the kernel's `ip-sysctl.rst`). It takes its routes from routers
/// even if it forwards packets, as for containers.
const SETTINGS: [(&str, &str); 2] = [(KEEP, "1"), ("accept_ra", "2")];

/// Adds the address to the interface of an operator's computer, whose settings stay.
pub fn add(interface: &str, address: Ipv6Net) -> Result<(), NetlinkError> {
    netlink::add_untested_address(LinkIndex::of(interface)?, address)
}

/// Adds the address to the interface of a machine that the fabric has booted.
pub fn assign(interface: &str, address: Ipv6Net) -> Result<(), NetlinkError> {
    for (name, value) in SETTINGS {
        set(interface, name, value);
    }
    add(interface, address)
}

/// Lets an interface lose its addresses when it is set down.
pub(super) fn stop_keeping(interface: &str) {
    set(interface, KEEP, "0");
}

fn set(interface: &str, name: &str, value: &str) {
    // Fails without IPv6, and then adding an address fails too.
    let _ = std::fs::write(format!("/proc/sys/net/ipv6/conf/{interface}/{name}"), value);
}

/// Returns the IPv6 addresses of an interface.
pub fn addresses(interface: &str) -> Vec<Ipv6Addr> {
    let entries = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let own = entries.filter(|entry| entry.interface_name == interface);
    own.filter_map(|entry| Some(entry.address?.as_sockaddr_in6()?.ip())).collect()
}
