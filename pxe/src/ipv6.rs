//! The IPv6 addresses of a fabric, and the packets of its links.
//!
//! A machine's IPv4 address is its *number*: leases, members and the configuration know it by that. Its IPv6 address is
//! the [`Prefix`] of its subnet plus those 32 bits, so 10.77.0.107 in `fd77::/64` is `fd77::a4d:6b`.

pub mod neighbour;
pub(crate) mod packet;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

pub use self::packet::Frame;

/// The /64 of one subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Prefix(Ipv6Addr);

/// The text is not the prefix of a subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadPrefix {
    /// The text is not an IPv6 address with a length.
    #[error("an IPv6 prefix with its length is expected, like fd77::/64")]
    Format,
    /// The prefix length is not 64.
    #[error("firmware needs a prefix of 64 bits: choose a /64, like {0}")]
    Length(Prefix),
    /// The text names one host.
    #[error("this is the address of one host: write its prefix, {0}")]
    Host(Prefix),
    /// The prefix is link-local, multicast or reserved.
    #[error("machines cannot have addresses there: choose a global or a unique local prefix, like fd77::/64")]
    Kind,
}

impl Prefix {
    /// The length of every prefix, in bits.
    pub const LENGTH: u8 = 64;

    /// Returns the prefix that contains `address`.
    #[must_use]
    pub fn of(address: Ipv6Addr) -> Self {
        Self(Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << Self::LENGTH)))
    }

    /// Returns it as a network.
    #[must_use]
    pub fn network(self) -> Ipv6Net {
        self.on_link(Ipv4Addr::UNSPECIFIED)
    }

    /// Returns the address of the machine with this `number`.
    #[must_use]
    pub fn address(self, number: Ipv4Addr) -> Ipv6Addr {
        Ipv6Addr::from_bits(self.0.to_bits() | u128::from(number.to_bits()))
    }

    /// Returns the address of the machine with this `number` with its prefix length, as set on an interface.
    #[must_use]
    pub fn on_link(self, number: Ipv4Addr) -> Ipv6Net {
        Ipv6Net::new_assert(self.address(number), Self::LENGTH)
    }

    /// Returns the number of the machine at `address`; `None` if [`Self::address`] cannot have made it.
    #[must_use]
    pub fn number_of(self, address: Ipv6Addr) -> Option<Ipv4Addr> {
        Some(number_in(address.into())).filter(|number| self.address(*number) == address)
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.0, Self::LENGTH)
    }
}

impl FromStr for Prefix {
    type Err = BadPrefix;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let written: Ipv6Net = text.trim().parse().map_err(|_| BadPrefix::Format)?;
        let address = written.addr();
        let prefix = Self::of(address);
        // 2000::/3 (RFC 4291 §2.4).
        let is_global = address.segments()[0] >> 13 == 1;
        if !is_global && !address.is_unique_local() {
            return Err(BadPrefix::Kind);
        }
        if written.prefix_len() != Self::LENGTH {
            return Err(BadPrefix::Length(prefix));
        }
        if prefix.0 != address {
            return Err(BadPrefix::Host(prefix));
        }
        Ok(prefix)
    }
}

impl TryFrom<String> for Prefix {
    type Error = BadPrefix;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Prefix> for String {
    fn from(prefix: Prefix) -> Self {
        prefix.to_string()
    }
}

/// The kinds of addresses that the machines of a subnet have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Families {
    /// IPv4 only.
    #[default]
    Ipv4,
    /// Dual stack. Machines boot over either family, and nodes talk over IPv4.
    Both(Prefix),
    /// IPv6 only. The machines' IPv4 addresses serve only as their numbers, and carry no traffic.
    Ipv6(Prefix),
}

impl Families {
    /// Returns the families of a subnet with this `prefix`. A subnet without a prefix always has IPv4.
    #[must_use]
    pub fn new(prefix: Option<Prefix>, has_ipv4: bool) -> Self {
        match prefix {
            None => Self::Ipv4,
            Some(prefix) if has_ipv4 => Self::Both(prefix),
            Some(prefix) => Self::Ipv6(prefix),
        }
    }

    /// Whether machines have IPv4 addresses.
    #[must_use]
    pub fn has_ipv4(self) -> bool {
        !matches!(self, Self::Ipv6(_))
    }

    /// Returns the IPv6 prefix.
    #[must_use]
    pub fn prefix(self) -> Option<Prefix> {
        match self {
            Self::Ipv4 => None,
            Self::Both(prefix) | Self::Ipv6(prefix) => Some(prefix),
        }
    }

    /// Returns the IPv6 address of the machine with this `number`.
    #[must_use]
    pub fn ipv6(self, number: Ipv4Addr) -> Option<Ipv6Addr> {
        self.prefix().map(|prefix| prefix.address(number))
    }

    /// Returns the address at which nodes and other programs reach the machine with this `number`.
    #[must_use]
    pub fn main(self, number: Ipv4Addr) -> IpAddr {
        match self {
            Self::Ipv4 | Self::Both(_) => number.into(),
            Self::Ipv6(prefix) => prefix.address(number).into(),
        }
    }

    /// Returns all addresses of the machine with this `number`, the [main](Self::main) one first.
    #[must_use]
    pub fn addresses(self, number: Ipv4Addr) -> Vec<IpAddr> {
        self.on_link(number.into()).iter().map(IpNet::addr).collect()
    }

    /// Returns all addresses of the machine with this `number` with their prefix lengths, as set on an interface.
    #[must_use]
    pub fn on_link(self, number: Ipv4Net) -> Vec<IpNet> {
        let ipv4 = self.has_ipv4().then_some(IpNet::V4(number));
        let ipv6 = self.prefix().map(|prefix| IpNet::V6(prefix.on_link(number.addr())));
        ipv4.into_iter().chain(ipv6).collect()
    }
}

impl fmt::Display for Families {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ipv4 => f.write_str("IPv4 only"),
            Self::Both(prefix) => write!(f, "IPv4 and IPv6 in {prefix}"),
            Self::Ipv6(prefix) => write!(f, "IPv6 only, in {prefix}"),
        }
    }
}

/// Returns the number in an address that is known to be a machine's. For any other, use [`Prefix::number_of`].
#[must_use]
pub fn number_in(address: IpAddr) -> Ipv4Addr {
    match address {
        IpAddr::V4(number) => number,
        IpAddr::V6(address) => {
            let [.., a, b, c, d] = address.octets();
            Ipv4Addr::new(a, b, c, d)
        }
    }
}

/// Returns the address under which a client counts towards the per-client limits.
///
/// One host can use any address of its /64, so a whole /64 counts as one client. Addresses of the form prefix plus number,
/// which the fabric gives to machines, count separately.
/// The crate `fabric` has the same rule for peers.
pub(crate) fn counted_as(client: IpAddr) -> IpAddr {
    match client {
        IpAddr::V6(address) if Prefix::of(address).number_of(address).is_none() => {
            Prefix::of(address).0.into()
        }
        _ => client,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_wrong_prefix_is_refused_with_the_right_one() {
        let error = |text: &str| text.parse::<Prefix>().unwrap_err().to_string();
        assert!(error("2001:db8:7::/48").ends_with("choose a /64, like 2001:db8:7::/64"));
        assert!(error("fd77::1/64").ends_with("write its prefix, fd77::/64"));
        for text in ["fd77::", "10.77.0.0/22", "", "fd77::/129"] {
            assert_eq!(text.parse::<Prefix>(), Err(BadPrefix::Format), "{text}");
        }
        for text in ["fe80::/64", "ff02::/64", "::/64"] {
            assert_eq!(text.parse::<Prefix>(), Err(BadPrefix::Kind), "{text}");
        }
        assert_eq!(" FD77:0:0:0::/64 ".parse::<Prefix>().unwrap().to_string(), "fd77::/64");
    }

    #[test]
    fn strangers_of_one_prefix_count_as_one_client_and_machines_do_not() {
        let counted = |text: &str| counted_as(text.parse().unwrap());
        assert_eq!(counted("fd77::1:2:3:4"), counted("fd77::5:6:7:8"));
        assert_ne!(counted("fd77::1:2:3:4"), counted("fd78::1:2:3:4"));
        assert_ne!(counted("fd77::a4d:6b"), counted("fd77::a4d:6c"));
    }

    proptest! {
        #[test]
        fn only_its_own_prefix_gives_the_number_back(number: Ipv4Addr, one: Ipv6Addr, other: Ipv6Addr) {
            let address = Prefix::of(one).address(number);
            let expected = (Prefix::of(one) == Prefix::of(other)).then_some(number);
            prop_assert_eq!(Prefix::of(one).number_of(address), Some(number));
            prop_assert_eq!(Prefix::of(other).number_of(address), expected);
        }
    }
}
