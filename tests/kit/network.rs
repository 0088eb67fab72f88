//! The kinds of networks that a lab can have, and the addresses of hosts in them.

use std::net::Ipv6Addr;

use anyhow::Context;
use ipnet::Ipv4Net;
use model::families::{Families, Prefix};
use netlab::{Cidr, Host, PortFilter};

/// The families of all subnets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    Ipv4,
    Both,
    Ipv6,
}

impl Network {
    pub fn has_ipv4(self) -> bool {
        self != Self::Ipv6
    }

    /// Returns the families of a `subnet`.
    pub fn families(self, subnet: Ipv4Net) -> Families {
        Families::new((self != Self::Ipv4).then(|| prefix_of(subnet)), self.has_ipv4())
    }

    /// Returns the line with the field `ipv4`, if the configuration needs one.
    pub fn ipv4_field(self) -> &'static str {
        if self.has_ipv4() { "" } else { "ipv4 = false\n" }
    }

    /// Returns the field `ipv6` as the end of the inline table of a `subnet`, if that needs it.
    pub fn prefix_field(self, subnet: Ipv4Net) -> String {
        self.families(subnet).prefix().map_or_default(|prefix| format!(", ipv6 = '{prefix}'"))
    }

    /// Returns the filter of a rack's ports. It drops multicast, unless IPv6 needs that.
    pub fn filter(self) -> PortFilter {
        PortFilter { multicast: self == Self::Ipv4, dhcp_replies: false }
    }

    /// Calls [`configure`] with the families of the host's subnet.
    pub fn configure(self, host: &Host, number: Ipv4Net) -> anyhow::Result<()> {
        configure(host, self.families(number), number)
    }
}

/// Returns the prefix of a `subnet`: 10.61.4.0/22 has `fd5a:3d:4::/64`.
pub fn prefix_of(subnet: Ipv4Net) -> Prefix {
    let [_, second, third, _] = subnet.network().octets();
    Prefix::of(Ipv6Addr::new(0xfd5a, second.into(), third.into(), 0, 0, 0, 0, 0))
}

/// Gives a host in a rack the addresses of its `number`, and routes through the first address of its subnet.
pub fn configure(host: &Host, families: Families, number: Ipv4Net) -> anyhow::Result<()> {
    for address in families.on_link(number) {
        add_address(host, host.interface(), address)?;
    }
    for router in families.addresses(number.hosts().next().context("the subnet is empty")?) {
        host.namespace().ip(&["route", "replace", "default", "via", &router.to_string()])?;
    }
    Ok(())
}

/// Adds an address unless the interface has it. It works at once, without duplicate detection.
pub fn add_address(host: &Host, interface: &str, address: Cidr) -> anyhow::Result<()> {
    let text = address.to_string();
    let mut words = vec!["address", "replace", &text, "dev", interface];
    words.extend(address.addr().is_ipv6().then_some("nodad"));
    host.namespace().ip(&words)?;
    Ok(())
}
