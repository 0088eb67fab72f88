//! Decodes and encodes IPv6 packets without extension headers, for packet sockets (RFC 8200).

use std::net::Ipv6Addr;

const HEADER: usize = 40;
const UDP_HEADER: usize = 8;
const UDP: u8 = 17;
const ICMP: u8 = 58;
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
    /// Returns the members of a multicast group (RFC 2464 §7).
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
    protocol: u8,
    hop_limit: u8,
    body: &'a [u8],
}

impl<'a> Packet<'a> {
    /// Decodes a packet without its Ethernet header; `None` if it is truncated.
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (header, rest) = bytes.split_first_chunk::<HEADER>()?;
        let [first, _, _, _, length_high, length_low, protocol, hop_limit, ..] = *header;
        let body = rest.get(..usize::from(u16::from_be_bytes([length_high, length_low])))?;
        let source = address_at(header, 8)?;
        let target = address_at(header, 24)?;
        (first >> 4 == 6).then_some(Self { source, target, protocol, hop_limit, body })
    }

    /// Returns its message of neighbour discovery, if that is valid, of this `kind`, and has at least `length` bytes.
    pub(crate) fn discovery(&self, kind: u8, length: usize) -> Option<&'a [u8]> {
        let is_valid = self.protocol == ICMP
            && self.hop_limit == ON_LINK
            && self.body.starts_with(&[kind, 0])
            && self.body.len() >= length
            && checksum(self.source, self.target, ICMP, self.body) == 0;
        is_valid.then_some(self.body)
    }

    /// Returns the port of the sender, if it has a UDP datagram.
    pub(crate) fn source_port(&self) -> Option<u16> {
        self.body.first_chunk().filter(|_| self.protocol == UDP).copied().map(u16::from_be_bytes)
    }

    /// Returns the content of its UDP datagram, if that is for `port`.
    ///
    /// The checksum is not checked: between virtual cards it is not computed.
    pub(crate) fn datagram(&self, port: u16) -> Option<&'a [u8]> {
        let [_, _, port_high, port_low, length_high, length_low, ..] = *self.body else { return None };
        if self.protocol != UDP || u16::from_be_bytes([port_high, port_low]) != port {
            return None;
        }
        self.body.get(UDP_HEADER..usize::from(u16::from_be_bytes([length_high, length_low])))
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

/// The same from any `source`.
pub(crate) fn discovery_from(source: Ipv6Addr, to: Target, message: Vec<u8>) -> Frame {
    encode(source, to, ICMP, message)
}

/// Encodes a UDP datagram from the link-local address of `own`. `ports` are those of sender and receiver.
pub(crate) fn datagram(own: [u8; 6], to: Target, ports: [u16; 2], content: &[u8]) -> Frame {
    let [from_port, to_port] = ports;
    let header = [from_port, to_port, length_field(UDP_HEADER + content.len()), 0];
    let mut body: Vec<u8> = header.into_iter().flat_map(u16::to_be_bytes).collect();
    body.extend_from_slice(content);
    encode(link_local(own), to, UDP, body)
}

fn encode(source: Ipv6Addr, to: Target, protocol: u8, mut body: Vec<u8>) -> Frame {
    let sum = match checksum(source, to.address, protocol, &body) {
        // In UDP, zero would mean that there is none.
        0 => u16::MAX,
        sum => sum,
    };
    let start = if protocol == UDP { 6 } else { 2 };
    if let Some(field) = body.get_mut(start..start + 2) {
        field.copy_from_slice(&sum.to_be_bytes());
    }
    let mut packet = vec![0x60, 0, 0, 0];
    packet.extend_from_slice(&length_field(body.len()).to_be_bytes());
    packet.extend_from_slice(&[protocol, ON_LINK]);
    packet.extend_from_slice(&source.octets());
    packet.extend_from_slice(&to.address.octets());
    packet.extend_from_slice(&body);
    Frame { packet, to: to.mac }
}

/// Returns a length as a field of 16 bits. No link takes a packet that is too long for it.
pub(crate) fn length_field(length: usize) -> u16 {
    u16::try_from(length).unwrap_or(u16::MAX)
}

/// Computes the checksum over the pseudo-header and the message (RFC 8200 §8.1).
/// It is zero if the message contains its checksum.
pub(crate) fn checksum(source: Ipv6Addr, target: Ipv6Addr, protocol: u8, body: &[u8]) -> u16 {
    let words = |bytes: &[u8]| -> u64 {
        let (pairs, odd) = bytes.as_chunks::<2>();
        let last = odd.first().map_or(0, |&byte| u64::from(byte) << 8);
        pairs.iter().map(|&pair| u64::from(u16::from_be_bytes(pair))).sum::<u64>() + last
    };
    let mut sum = words(&source.octets()) + words(&target.octets()) + words(body);
    sum += body.len() as u64 + u64::from(protocol);
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).unwrap_or(u16::MAX)
}
