//! Asks the link who uses an IPv6 address, as ARP does for IPv4 (RFC 4861 §4.3, §4.4).
//!
//! The solicitation is sent from a link-local address. With an unspecified source, it would make a host give up an address
//! that is still in duplicate address detection (RFC 4862 §5.4.3).

use std::net::Ipv6Addr;

use super::packet::{self, Frame, Packet, Target, address_at};

const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// Length of either message without options.
const LENGTH: usize = 24;

/// Encodes a neighbour solicitation for `address`, from the NIC with the MAC address `own`.
#[must_use]
pub fn solicit(own: [u8; 6], address: Ipv6Addr) -> Frame {
    let [.., a, b, c] = address.octets();
    // The solicited-node address (RFC 4291 §2.7.1).
    let group = Ipv6Addr::from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c]);
    let mut message = vec![SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
    message.extend_from_slice(&address.octets());
    message.extend_from_slice(&source_option(own));
    packet::discovery(own, Target::group(group), message)
}

/// Returns the address that the sender of a neighbour advertisement uses; `None` for all other packets.
#[must_use]
pub fn advertised(packet: &[u8]) -> Option<Ipv6Addr> {
    address_at(Packet::parse(packet)?.discovery(ADVERTISEMENT, LENGTH)?, 8)
}

/// Encodes the option with the sender's Ethernet address, so that the receiver need not ask for it.
pub(crate) fn source_option([a, b, c, d, e, f]: [u8; 6]) -> [u8; 8] {
    [1, 1, a, b, c, d, e, f]
}
