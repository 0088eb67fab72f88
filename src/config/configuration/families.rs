//! The fields `ipv6`, `dns6` and `ipv4`, and the addresses that machines have because of them.
//!
//! Everything in the configuration names a machine by its IPv4 address, its [number](pxe::ipv6). A program that connects
//! to the machine needs [`Configuration::main_address`] instead.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use model::families::{BadPrefix, Families, Prefix};
use pxe::dhcp::Subnet;
use toml::Spanned;

use super::Configuration;
use super::check::Checker;
use super::file::YesNo;

/// Checks the prefix of a new subnet beside those of the `earlier` ones.
pub(super) fn prefix<'a>(
    text: &str,
    mut earlier: impl Iterator<Item = &'a Subnet>,
) -> Result<Prefix, String> {
    let prefix: Prefix = text.parse().map_err(|error: BadPrefix| error.to_string())?;
    match earlier.find(|subnet| subnet.ipv6 == Some(prefix)) {
        Some(other) => Err(format!("{} has this prefix too: give each subnet its own", name_of(other))),
        None => Ok(prefix),
    }
}

/// Checks an entry of `dns6`.
pub(super) fn name_server(text: &str) -> Result<Ipv6Addr, String> {
    let address = text.trim().parse().ok();
    let is_usable = |it: &Ipv6Addr| !it.is_unspecified() && !it.is_multicast() && !it.is_unicast_link_local();
    address.filter(is_usable).ok_or_else(|| {
        format!(
            "`{}` is not a server's IPv6 address, like fd77::53; IPv4 addresses belong in `dns`",
            text.escape_debug()
        )
    })
}

/// Applies the field `ipv4` to a `configuration` that has its subnets.
pub(super) fn check_ipv4(
    checker: &mut Checker<'_>,
    written: Option<Spanned<YesNo>>,
    configuration: &mut Configuration,
) {
    let Some(off) = written.filter(|written| !written.get_ref().0) else { return };
    let Some(subnet) = configuration.subnets().find(|subnet| subnet.ipv6.is_none()) else {
        configuration.has_ipv4 = false;
        return;
    };
    let name = name_of(subnet);
    let why = format!("the machines of {name} would have no address: set `ipv6` in [subnet.\"{name}\"]");
    checker.problem(off.span(), "ipv4".into(), why);
}

fn name_of(subnet: &Subnet) -> String {
    format!("{}/{}", subnet.network.address(), subnet.network.prefix())
}

impl Configuration {
    /// Whether machines have IPv4 addresses.
    pub fn has_ipv4(&self) -> bool {
        self.has_ipv4
    }

    /// Whether the machines of any subnet have IPv6 addresses.
    pub fn has_ipv6(&self) -> bool {
        self.subnets().any(|subnet| subnet.ipv6.is_some())
    }

    /// Returns the kinds of addresses of the host with this `number`. Outside of all subnets that is IPv4.
    pub fn families_at(&self, number: Ipv4Addr) -> Families {
        Families::new(self.subnet_of(number).and_then(|subnet| subnet.ipv6), self.has_ipv4)
    }

    /// Returns the address at which programs reach the host with this `number`.
    pub fn main_address(&self, number: Ipv4Addr) -> IpAddr {
        self.families_at(number).main(number)
    }

    /// Returns the number of the host at `address`; `None` for an IPv6 address that no machine can have.
    pub fn number_of(&self, address: IpAddr) -> Option<Ipv4Addr> {
        match address {
            IpAddr::V4(number) => Some(number),
            IpAddr::V6(address) => self.subnets().find_map(|subnet| {
                subnet.ipv6?.number_of(address).filter(|number| subnet.network.contains(*number))
            }),
        }
    }
}
