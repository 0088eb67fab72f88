//! The address families of a machine. [`pxe::ipv6`] says how its IPv6 address is made.

use fabric::swarm::MemberInfo;
pub use pxe::ipv6::{BadPrefix, Families, Prefix, number_in};

/// Returns the kinds of addresses that a running node announces.
#[must_use]
pub fn families_of(member: &MemberInfo) -> Families {
    member.ipv6.map_or(Families::Ipv4, |ipv6| Families::new(Some(Prefix::of(ipv6.address)), !ipv6.is_only))
}
