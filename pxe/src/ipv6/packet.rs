//! Decodes and encodes IPv6 packets without extension headers, for packet sockets (RFC 8200).

use std::net::Ipv6Addr;

use etherparse::{
    Icmpv6Slice, Icmpv6Type, IpNumber, Ipv6Header, Ipv6HeaderSlice, UdpHeader, UdpHeaderSlice, UdpSlice,
};

/// Routers lower the hop limit, so a packet that still has this one comes from the link (RFC 4861 §3.1).
const ON_LINK: u8 = 255;

/// A packet for one Ethernet address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The IPv6 packet, without Ethernet header.
    pub packet: Vec<u8>,
    /// The Ethernet address that it is sent to.
    pub to: [u8; 6],
}

/// The receiver of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) mac: [u8; 6],
    pub(crate) address: Ipv6Addr,
}

impl Target {
    /// Returns the target for a multicast group, with the group's MAC address (RFC 2464 §7).
    pub(crate) const fn group(address: Ipv6Addr) -> Self {
        let [.., a, b, c, d] = address.octets();
        Self { mac: [0x33, 0x33, a, b, c, d], address }
    }
}

/// A received packet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Packet<'a> {
    pub(crate) source: Ipv6Addr,
    target: Ipv6Addr,
    protocol: IpNumber,
    hop_limit: u8,
    body: &'a [u8],
}

impl<'a> Packet<'a> {
    /// Decodes a packet without its Ethernet header; `None` if it is truncated.
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let header = Ipv6HeaderSlice::from_slice(bytes).ok()?;
        Some(Self {
            source: header.source_addr(),
            target: header.destination_addr(),
            protocol: header.next_header(),
            hop_limit: header.hop_limit(),
            body: bytes.get(Ipv6Header::LEN..)?.get(..usize::from(header.payload_length()))?,
        })
    }

    /// Returns its message of neighbour discovery, if that is valid, of this `kind`, and has at least `length` bytes.
    pub(crate) fn discovery(&self, kind: u8, length: usize) -> Option<&'a [u8]> {
        let message = Icmpv6Slice::from_slice(self.body).ok()?;
        let is_valid = self.protocol == IpNumber::IPV6_ICMP
            && self.hop_limit == ON_LINK
            && message.type_u8() == kind
            && message.code_u8() == 0
            && self.body.len() >= length
            && message.is_checksum_valid(self.source.octets(), self.target.octets());
        is_valid.then_some(self.body)
    }

    /// Returns the port of the sender, if it has a UDP datagram.
    pub(crate) fn source_port(&self) -> Option<u16> {
        let header = UdpHeaderSlice::from_slice(self.body).ok()?;
        (self.protocol == IpNumber::UDP).then(|| header.source_port())
    }

    /// Returns the content of its UDP datagram, if that is for `port`.
    ///
    /// The checksum is not checked: between virtual NICs it is not computed.
    pub(crate) fn datagram(&self, port: u16) -> Option<&'a [u8]> {
        let udp = UdpSlice::from_slice(self.body).ok()?;
        // etherparse takes a length of zero for that of a jumbogram.
        let is_valid = self.protocol == IpNumber::UDP && udp.destination_port() == port && udp.length() != 0;
        is_valid.then(|| udp.payload())
    }
}

/// Reads the address that begins at `start`.
pub(crate) fn address_at(bytes: &[u8], start: usize) -> Option<Ipv6Addr> {
    bytes.get(start..)?.first_chunk::<16>().copied().map(Ipv6Addr::from)
}

/// Derives the link-local address of an Ethernet address: modified EUI-64 (RFC 4291 appendix A).
#[must_use]
pub fn link_local([a, b, c, d, e, f]: [u8; 6]) -> Ipv6Addr {
    Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f])
}

/// Returns the Ethernet address that an IPv6 address was made from, if it was.
pub(crate) fn mac_in(address: Ipv6Addr) -> Option<[u8; 6]> {
    let [.., a, b, c, 0xff, 0xfe, d, e, f] = address.octets() else { return None };
    Some([a ^ 2, b, c, d, e, f])
}

/// Encodes a `message` of neighbour discovery from the link-local address of `own`, and fills in its checksum.
pub(crate) fn discovery(own: [u8; 6], to: Target, message: Vec<u8>) -> Frame {
    discovery_from(link_local(own), to, message)
}

/// Encodes a `message` of neighbour discovery from any `source`, and fills in its checksum.
pub(crate) fn discovery_from(source: Ipv6Addr, to: Target, mut message: Vec<u8>) -> Frame {
    if let [kind, code, sum_high, sum_low, a, b, c, d, rest @ ..] = message.as_mut_slice() {
        let header = Icmpv6Type::Unknown { type_u8: *kind, code_u8: *code, bytes5to8: [*a, *b, *c, *d] };
        // Only a message of 4 GiB has no checksum.
        let sum = header.calc_checksum(source.octets(), to.address.octets(), rest).unwrap_or_default();
        [*sum_high, *sum_low] = sum.to_be_bytes();
    }
    encode(source, to, IpNumber::IPV6_ICMP, &message)
}

/// Encodes a UDP datagram from the link-local address of `own`. `ports` are those of sender and receiver.
pub(crate) fn datagram(own: [u8; 6], to: Target, ports: [u16; 2], content: &[u8]) -> Frame {
    let source = link_local(own);
    let [source_port, destination_port] = ports;
    let length = length_field(UdpHeader::LEN + content.len());
    let mut header = UdpHeader { source_port, destination_port, length, checksum: 0 };
    // Only a datagram of 4 GiB has no checksum.
    header.checksum =
        header.calc_checksum_ipv6_raw(source.octets(), to.address.octets(), content).unwrap_or_default();
    encode(source, to, IpNumber::UDP, &[&header.to_bytes(), content].concat())
}

fn encode(source: Ipv6Addr, to: Target, protocol: IpNumber, body: &[u8]) -> Frame {
    let header = Ipv6Header {
        payload_length: length_field(body.len()),
        next_header: protocol,
        hop_limit: ON_LINK,
        source: source.octets(),
        destination: to.address.octets(),
        ..Ipv6Header::default()
    };
    Frame { packet: [&header.to_bytes(), body].concat(), to: to.mac }
}

/// Converts a length to a 16-bit field, saturating. No link would carry a longer packet anyway.
pub(crate) fn length_field(length: usize) -> u16 {
    u16::try_from(length).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_datagram_needs_a_right_length_but_no_checksum() {
        let sent = datagram([2; 6], Target::group(Ipv6Addr::LOCALHOST), [546, 547], b"abc").packet;
        let is_accepted = |index: usize, byte| {
            let mut packet = sent.clone();
            packet[index] = byte;
            Packet::parse(&packet).and_then(|packet| packet.datagram(547)) == Some(b"abc")
        };
        assert!(is_accepted(47, !sent[47]), "checksum");
        for (what, index, byte) in [
            ("version", 0, 0x40),
            ("IP length", 5, 12),
            ("port", 43, 0),
            ("length", 45, 12),
            ("no length", 45, 0),
        ] {
            assert!(!is_accepted(index, byte), "{what}");
        }
    }
}
