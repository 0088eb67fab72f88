//! Decodes router solicitations of booting machines, and encodes the advertisements that they need.
//!
//! After an IPv4 lease iPXE waits 13 s for an IPv6 router. An advertisement with router lifetime 0, no flags and no prefix
//! ends the wait and changes nothing for other hosts. A machine that boots over IPv6 also gets a prefix, by unicast.
//! [`crate::dhcp::core::Core::advertisement`] decides which node answers, and [`crate::dhcp::driver`] owns the socket.

use std::net::Ipv6Addr;
use std::time::Duration;

use ipnet::Ipv6Net;

use crate::ipv6::neighbour::source_option;
pub use crate::ipv6::packet::link_local;
use crate::ipv6::packet::{self, Packet, Target};
use crate::ipv6::{Frame, Prefix};

/// All routers and all hosts of the link (RFC 4291 §2.7.1).
pub(crate) const ALL_ROUTERS: Target = Target::group(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 2));
const ALL_NODES: Target = Target::group(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1));
/// The Ethernet address of all routers, to which solicitations are sent.
pub const ALL_ROUTERS_MAC: [u8; 6] = ALL_ROUTERS.mac;

const SOLICITATION: u8 = 133;
const ADVERTISEMENT: u8 = 134;
/// Lengths of the messages without options (RFC 4861 §4.1, §4.2).
const SOLICITATION_LENGTH: usize = 8;
const ADVERTISEMENT_LENGTH: usize = 16;
/// The flag M: addresses come from DHCPv6.
const MANAGED: u8 = 0x80;
/// The flag L of a prefix. Without the flag A beside it, no host makes an address of its own.
const ON_LINK: u8 = 0x80;
/// The option with a prefix (RFC 4861 §4.6.2).
const PREFIX_OPTION: u8 = 3;
/// The router lifetime advertised to firmware, in seconds: long enough to download the loader.
const FIRMWARE_ROUTER: u8 = 30;

/// A router solicitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Solicitation {
    /// The sender; unspecified if it has no address yet.
    pub source: Ipv6Addr,
}

impl Solicitation {
    /// Decodes an IPv6 packet without its Ethernet header. `None` if it is not a valid solicitation (RFC 4861 §6.1.1):
    /// hop limit other than 255, wrong checksum, extension headers, or truncated.
    #[must_use]
    pub fn parse(packet: &[u8]) -> Option<Self> {
        let packet = Packet::parse(packet)?;
        packet.discovery(SOLICITATION, SOLICITATION_LENGTH)?;
        Some(Self { source: packet.source })
    }
}

/// An encoded advertisement.
pub type Advertisement = Frame;

/// Encodes the answer to a solicitation from the Ethernet address `client`. The NIC `own` sends it to the client
/// alone, if that has an address. The interface need not have IPv6 enabled.
#[must_use]
pub fn advertise(own: [u8; 6], client: [u8; 6], solicitation: Solicitation) -> Advertisement {
    let address = solicitation.source;
    let to = if address.is_unspecified() { ALL_NODES } else { Target { mac: client, address } };
    packet::discovery_from(no_router(own), to, head(0, 0))
}

/// Returns the source of advertisements with router lifetime 0: a link-local address that no kernel makes for `own`.
///
/// Such an advertisement deletes the route via its source (RFC 4861 §6.3.4), and this computer may be the link's router.
fn no_router([a, b, c, d, e, f]: [u8; 6]) -> Ipv6Addr {
    Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xbf, 0xab, d, e, f])
}

/// What an advertisement with a prefix makes its receiver do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Ask DHCPv6 for an address. Without this, iPXE never does.
    AskForAddress,
    /// Use the node as a router, briefly. Without a router, UEFI waits 10 s before it loads a file from its own link.
    SkipWait,
}

/// Encodes the advertisement that tells one host alone that `prefix` is on its link.
pub(crate) fn advertise_prefix(own: [u8; 6], mut to: Target, prefix: Prefix, purpose: Purpose) -> Frame {
    if to.address.is_unspecified() {
        // The frame still reaches only that host (RFC 6085).
        to.address = ALL_NODES.address;
    }
    let (source, mut message) = match purpose {
        Purpose::AskForAddress => (no_router(own), head(MANAGED, 0)),
        Purpose::SkipWait => (link_local(own), head(0, FIRMWARE_ROUTER)),
    };
    message.extend_from_slice(&source_option(own));
    message.extend_from_slice(&[PREFIX_OPTION, 4, Prefix::LENGTH, ON_LINK]);
    // Both lifetimes are infinite: no further advertisement follows, and Linux would drop its route to the link.
    message.extend_from_slice(&[0xff; 8]);
    message.extend_from_slice(&[0; 4]);
    message.extend_from_slice(&prefix.network().addr().octets());
    packet::discovery_from(source, to, message)
}

/// Encodes the fixed fields. Hop limit, reachable time and retransmission timer stay unspecified.
fn head(flags: u8, router_seconds: u8) -> Vec<u8> {
    let mut message = vec![ADVERTISEMENT, 0, 0, 0, 0, flags, 0, router_seconds];
    message.resize(ADVERTISEMENT_LENGTH, 0);
    message
}

/// Encodes the solicitation by which a node finds the routers of its link.
pub(crate) fn solicit(own: [u8; 6]) -> Frame {
    let mut message = vec![SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
    message.extend_from_slice(&source_option(own));
    packet::discovery(own, ALL_ROUTERS, message)
}

/// A router, as it advertises itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Router {
    pub(crate) address: Ipv6Addr,
    /// Whether it sends hosts to DHCPv6 for their addresses.
    pub(crate) is_managed: bool,
    /// Whether it tells hosts that the fabric's prefix is on their link.
    pub(crate) has_prefix: bool,
    /// How long hosts use it; zero if it stops, or is no router.
    pub(crate) lifetime: Duration,
}

impl Router {
    /// Decodes an advertisement on the link of the fabric's `prefix`; `None` for other packets.
    pub(crate) fn parse(packet: &Packet<'_>, prefix: Prefix) -> Option<Self> {
        let message = packet.discovery(ADVERTISEMENT, ADVERTISEMENT_LENGTH)?;
        let [_, _, _, _, _, flags, high, low, ..] = *message else { return None };
        let lifetime = Duration::from_secs(u16::from_be_bytes([high, low]).into());
        let has_prefix = is_on_link(message.get(ADVERTISEMENT_LENGTH..)?, prefix);
        let router = Self { address: packet.source, is_managed: flags & MANAGED != 0, has_prefix, lifetime };
        router.address.is_unicast_link_local().then_some(router)
    }

    /// Whether iPXE can reach a node after this advertisement.
    pub(crate) fn lets_ipxe_boot(&self) -> bool {
        self.is_managed && self.has_prefix
    }
}

/// Whether the `options` of an advertisement have an on-link prefix that contains `wanted`.
fn is_on_link(mut options: &[u8], wanted: Prefix) -> bool {
    while let [kind, units @ 1..=u8::MAX, ..] = *options
        && let Some((option, rest)) = options.split_at_checked(8 * usize::from(units))
    {
        if let [_, _, length, flags, ..] = *option
            && kind == PREFIX_OPTION
            && flags & ON_LINK != 0
            && let Some(Ok(named)) =
                packet::address_at(option, 16).map(|address| Ipv6Net::new(address, length))
            && named.contains(&wanted.network())
        {
            return true;
        }
        options = rest;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ICMPV6: u8 = 58;

    /// Computes the checksum of RFC 8200 §8.1. The result is zero if `body` contains its checksum.
    fn checksum(source: Ipv6Addr, target: Ipv6Addr, body: &[u8]) -> u16 {
        let length = u16::try_from(body.len()).unwrap().to_be_bytes();
        let bytes = [&source.octets()[..], &target.octets(), &length, &[0, ICMPV6], body].concat();
        etherparse::checksum::Sum16BitWords::new().add_slice(&bytes).ones_complement().to_be()
    }

    /// Returns the solicitation of iPXE 1.0.0 in QEMU: no options, from its link-local address.
    fn solicitation(source: Ipv6Addr) -> Vec<u8> {
        let target = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 2);
        let mut body = [SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
        let sum = checksum(source, target, &body).to_be_bytes();
        body[2..4].copy_from_slice(&sum);
        let mut packet = vec![0x60, 0, 0, 0, 0, 8, ICMPV6, 255];
        packet.extend_from_slice(&source.octets());
        packet.extend_from_slice(&target.octets());
        packet.extend_from_slice(&body);
        packet
    }

    #[test]
    fn the_advertisement_has_no_router_flags_or_prefix() {
        let client = [0x52, 0x54, 0, 0x12, 0x34, 0x56];
        let parsed = Solicitation::parse(&solicitation(link_local(client))).unwrap();
        assert_eq!(parsed.source, "fe80::5054:ff:fe12:3456".parse::<Ipv6Addr>().unwrap());
        let answer = advertise([2, 0, 0, 0, 0, 1], client, parsed);
        assert_eq!(answer.to, client);
        assert_eq!(answer.packet.len(), 56);
        assert_eq!(answer.packet[7], 255, "hop limit");
        assert_eq!(answer.packet[40], 134);
        assert_eq!(answer.packet[44..], [0; 12]);
        let source = packet::address_at(&answer.packet, 8).unwrap();
        assert!(source.is_unicast_link_local() && source != link_local([2, 0, 0, 0, 0, 1]), "{source}");
        assert_eq!(checksum(source, link_local(client), &answer.packet[40..]), 0);
    }

    #[test]
    fn a_sender_without_address_is_answered_by_multicast() {
        let parsed = Solicitation::parse(&solicitation(Ipv6Addr::UNSPECIFIED)).unwrap();
        let answer = advertise([2, 0, 0, 0, 0, 1], [2, 0, 0, 0, 0, 2], parsed);
        assert_eq!(answer.to, [0x33, 0x33, 0, 0, 0, 1]);
        assert_eq!(answer.packet[24..40], ALL_NODES.address.octets());
    }

    #[test]
    fn invalid_solicitations_are_ignored() {
        let good = solicitation(link_local([2, 0, 0, 0, 0, 2]));
        for (index, value) in [(7, 64), (6, 17), (40, 134), (42, 1), (0, 0x40)] {
            let mut bad = good.clone();
            bad[index] = value;
            assert_eq!(Solicitation::parse(&bad), None, "byte {index}");
        }
        for length in 0..good.len() {
            assert_eq!(Solicitation::parse(&good[..length]), None);
        }
    }

    #[test]
    fn damaged_solicitations_are_ignored() {
        let good = solicitation(link_local([2, 0, 0, 0, 0, 2]));
        let other = solicitation(Ipv6Addr::UNSPECIFIED);
        let mut random = crate::damage::Random(1);
        for _ in 0..20_000 {
            let copy = crate::damage::damaged(&good, &other, &mut random);
            if let Some(parsed) = Solicitation::parse(&copy) {
                let answer = advertise([2, 0, 0, 0, 0, 1], [2, 0, 0, 0, 0, 2], parsed);
                assert_eq!(answer.packet.len(), 56);
            }
        }
    }

    proptest! {
        #[test]
        fn no_bytes_cause_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = Solicitation::parse(&bytes);
        }
    }
}
