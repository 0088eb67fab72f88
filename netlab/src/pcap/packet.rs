//! The headers of one frame: Ethernet, IPv4, UDP and TCP.

use etherparse::{Ethernet2Header, LaxNetSlice, LaxSlicedPacket, LinkSlice, TransportSlice};

use super::trace::{Bytes, Flow, Protocol};
use crate::Mac;

/// An IPv4 packet in an Ethernet frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Packet<'a> {
    /// The sender on the link.
    pub(super) source_mac: Mac,
    /// Addresses and ports.
    pub(super) flow: Flow,
    /// Lengths on the wire.
    pub(super) bytes: Bytes,
    /// The captured part of the payload of UDP or TCP.
    pub(super) payload: &'a [u8],
}

impl<'a> Packet<'a> {
    /// Reads the headers.
    /// `length` is the frame's length on the wire, `data` the captured part. Fragments have no ports.
    pub(super) fn parse(data: &'a [u8], length: u32) -> Option<Self> {
        let frame = LaxSlicedPacket::from_ethernet(data).ok()?;
        let (Some(LinkSlice::Ethernet2(link)), Some(LaxNetSlice::Ipv4(ip))) = (&frame.link, &frame.net)
        else {
            return None;
        };
        let header = ip.header();
        // A segment that the sender's NIC would split may have a total length of 0: only the frame's length is known
        // then.
        let ip_bytes = match u64::from(header.total_len()) {
            0 => u64::from(length).saturating_sub(Ethernet2Header::LEN as u64),
            total => total,
        };
        let (protocol, source_port, destination_port, transport_header, payload) = match &frame.transport {
            Some(TransportSlice::Udp(udp)) => {
                (Protocol::Udp, udp.source_port(), udp.destination_port(), udp.header_slice(), udp.payload())
            }
            Some(TransportSlice::Tcp(tcp)) => {
                (Protocol::Tcp, tcp.source_port(), tcp.destination_port(), tcp.header_slice(), tcp.payload())
            }
            _ => (Protocol::Other(header.protocol().0), 0, 0, &[][..], &[][..]),
        };
        let headers = (header.slice().len() + transport_header.len()) as u64;
        let payload_bytes =
            if matches!(protocol, Protocol::Other(_)) { 0 } else { ip_bytes.saturating_sub(headers) };
        Some(Packet {
            source_mac: Mac(link.source()),
            flow: Flow {
                protocol,
                source: header.source_addr(),
                source_port,
                destination: header.destination_addr(),
                destination_port,
            },
            bytes: Bytes { packets: 1, ip: ip_bytes, payload: payload_bytes },
            payload,
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    pub(crate) const A: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
    pub(crate) const B: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

    fn ip(source: Ipv4Addr, destination: Ipv4Addr, protocol: u8, body: &[u8]) -> Vec<u8> {
        let mut frame = vec![0xff; 6];
        frame.extend([2, 0, 0, 0, 0, 1, 8, 0, 0x45, 0]);
        frame.extend(u16::try_from(20 + body.len()).unwrap().to_be_bytes());
        frame.extend([0, 0, 0, 0, 64, protocol, 0, 0]);
        frame.extend(source.octets());
        frame.extend(destination.octets());
        frame.extend_from_slice(body);
        frame
    }

    pub(crate) fn udp(source: (Ipv4Addr, u16), destination: (Ipv4Addr, u16), payload: &[u8]) -> Vec<u8> {
        let mut body = [source.1.to_be_bytes(), destination.1.to_be_bytes()].concat();
        body.extend(u16::try_from(8 + payload.len()).unwrap().to_be_bytes());
        body.extend([0, 0]);
        body.extend_from_slice(payload);
        ip(source.0, destination.0, 17, &body)
    }

    pub(crate) fn tcp(source: (Ipv4Addr, u16), destination: (Ipv4Addr, u16), payload: &[u8]) -> Vec<u8> {
        let mut body = [source.1.to_be_bytes(), destination.1.to_be_bytes()].concat();
        body.extend([0, 0, 0, 1, 0, 0, 0, 1, 0x60, 0x18, 1, 0, 0, 0, 0, 0]);
        // One word of options.
        body.extend([1, 1, 1, 1]);
        body.extend_from_slice(payload);
        ip(source.0, destination.0, 6, &body)
    }

    #[test]
    fn padding_is_no_payload() {
        let mut data = udp((A, 68), (B, 67), b"hello");
        data.resize(60, 0);
        let packet = Packet::parse(&data, 60).unwrap();
        let flow = Flow {
            protocol: Protocol::Udp,
            source: A,
            source_port: 68,
            destination: B,
            destination_port: 67,
        };
        assert_eq!((packet.flow, packet.source_mac.to_string().as_str()), (flow, "02:00:00:00:00:01"));
        assert_eq!((packet.bytes, packet.payload), (Bytes { packets: 1, ip: 33, payload: 5 }, &b"hello"[..]));
    }

    #[test]
    fn bytes_that_were_not_captured_count() {
        let mut data = tcp((A, 80), (B, 5000), &[7; 1000]);
        data.truncate(14 + 20 + 24 + 3);
        let packet = Packet::parse(&data, 1058).unwrap();
        let bytes = Bytes { packets: 1, ip: 1044, payload: 1000 };
        assert_eq!((packet.bytes, packet.payload), (bytes, &[7; 3][..]));
    }

    #[test]
    fn segments_without_a_length_use_the_frame_length() {
        let mut data = tcp((A, 80), (B, 5000), &[7; 10]);
        data[16..18].fill(0);
        assert_eq!(Packet::parse(&data, 100_058).unwrap().bytes.payload, 100_000);
    }

    #[test]
    fn later_fragments_and_other_frames() {
        let mut data = udp((A, 68), (B, 67), b"hello");
        data[20] = 0x00;
        data[21] = 0xb9;
        assert_eq!(Packet::parse(&data, 47).unwrap().flow.protocol, Protocol::Other(17));
        data[12..14].copy_from_slice(&[0x08, 0x06]);
        assert_eq!(Packet::parse(&data, 47), None);
    }
}
