//! The subnets in which imported addresses may lie.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

/// The subnets of a fabric.
#[derive(Debug, Clone, Copy)]
pub struct Subnets<'a> {
    /// The fabric's own subnet. Of a machine's several addresses, the import takes the one in it.
    pub own: Ipv4Net,
    /// The other `[subnet]` sections of the active configuration.
    pub routed: &'a [Ipv4Net],
}

impl Subnets<'_> {
    /// Returns the subnet that has `address`.
    pub(super) fn of(self, address: Ipv4Addr) -> Option<Ipv4Net> {
        std::iter::once(&self.own).chain(self.routed).find(|subnet| subnet.contains(&address)).copied()
    }

    /// Says what to do about a subnet of a DHCP server; `None` if the fabric has it.
    pub(super) fn remedy_for(self, network: Ipv4Net) -> Option<String> {
        let own = self.own;
        (network != own && !self.routed.contains(&network)).then(|| {
            format!(
                "the fabric's subnet is {own}: create the fabric with `init --subnet`, or add a [subnet] section for a \
                 network behind a relay"
            )
        })
    }
}
