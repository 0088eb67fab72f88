//! Summarizes a capture: bytes of each flow, DHCP messages, requests for files.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use super::dhcp::DhcpMessage;
use super::packet::Packet;
use crate::Mac;

/// Maximum number of flows counted separately; a lab run has a few thousand. Further ones are counted together.
const MAX_FLOWS: usize = 1 << 16;

/// Maximum number of DHCP messages, and of file requests, that are kept. Further ones are only counted.
const MAX_SEEN: usize = 1 << 16;

/// RFC 2131, and the PXE specification's boot server port.
const DHCP_PORTS: [u16; 3] = [67, 68, 4011];
/// RFC 1350.
const TFTP_PORT: u16 = 69;

/// A transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// UDP.
    Udp,
    /// TCP.
    Tcp,
    /// Any other, by its IP protocol number.
    Other(u8),
}

/// One direction of a conversation. Ports are 0 where the protocol has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow {
    /// The protocol.
    pub protocol: Protocol,
    /// The sender.
    pub source: Ipv4Addr,
    /// The sender's port.
    pub source_port: u16,
    /// The receiver.
    pub destination: Ipv4Addr,
    /// The receiver's port.
    pub destination_port: u16,
}

/// Packet and byte counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bytes {
    /// Packets.
    pub packets: u64,
    /// Bytes of IP packets, headers included.
    pub ip: u64,
    /// Bytes of UDP and TCP payload.
    pub payload: u64,
}

impl std::ops::AddAssign for Bytes {
    fn add_assign(&mut self, other: Bytes) {
        self.packets += other.packets;
        self.ip += other.ip;
        self.payload += other.payload;
    }
}

/// A DHCP message and how it travelled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DhcpSeen {
    /// Time since 1970.
    pub time: Duration,
    /// The sender on the link, which distinguishes responders that share an IP address.
    pub source_mac: Mac,
    /// The sender.
    pub source: Ipv4Addr,
    /// The receiver.
    pub destination: Ipv4Addr,
    /// Port of the receiver: 67 or 4011 for a server, 68 for a client.
    pub destination_port: u16,
    /// The message.
    pub message: DhcpMessage,
}

/// Gives direct access to the fields of the message: `seen.chaddr`.
impl std::ops::Deref for DhcpSeen {
    type Target = DhcpMessage;

    fn deref(&self) -> &DhcpMessage {
        &self.message
    }
}

/// A request for a file: HTTP's `GET` and `HEAD`, TFTP's read request (`RRQ`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileRequest {
    /// Time since 1970.
    pub time: Duration,
    /// The client.
    pub client: Ipv4Addr,
    /// The server.
    pub server: Ipv4Addr,
    /// The server's port.
    pub port: u16,
    /// `GET`, `HEAD` or `RRQ`.
    pub method: &'static str,
    /// The path or file name.
    pub path: String,
}

/// Everything found in a capture so far. `Display` is a short summary.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    /// All frames.
    pub frames: u64,
    /// Frames without an IPv4 packet that could be read.
    pub other_frames: u64,
    /// The bytes of each flow.
    pub flows: BTreeMap<Flow, Bytes>,
    /// All flows beyond the bound of 65,536.
    pub other_flows: Bytes,
    /// DHCP messages in their order.
    pub dhcp: Vec<DhcpSeen>,
    /// Requests for files in their order.
    pub requests: Vec<FileRequest>,
    /// DHCP messages and requests beyond the bound of 65,536 each.
    pub not_kept: u64,
}

impl Trace {
    /// Returns the bytes of TCP payload sent from one address to another, retransmissions included.
    #[must_use]
    pub fn tcp_payload(&self, source: Ipv4Addr, destination: Ipv4Addr) -> u64 {
        let wanted = |flow: &Flow| {
            flow.protocol == Protocol::Tcp && flow.source == source && flow.destination == destination
        };
        self.sum(wanted).payload
    }

    /// Adds up the flows that `wanted` accepts.
    #[must_use]
    pub fn sum(&self, wanted: impl Fn(&Flow) -> bool) -> Bytes {
        let mut sum = Bytes::default();
        for (_, &bytes) in self.flows.iter().filter(|(flow, _)| wanted(flow)) {
            sum += bytes;
        }
        sum
    }

    /// Returns the DHCP messages of, or for, one client.
    pub fn dhcp_of(&self, client: Mac) -> impl Iterator<Item = &DhcpSeen> {
        self.dhcp.iter().filter(move |seen| seen.chaddr == client)
    }

    /// Returns the requests for files whose path ends with `ending`.
    pub fn requests_for(&self, ending: &str) -> impl Iterator<Item = &FileRequest> {
        self.requests.iter().filter(move |request| request.path.ends_with(ending))
    }

    /// Adds one frame: when it was captured, its length on the wire, and its captured part.
    pub(super) fn add(&mut self, time: Duration, length: u32, data: &[u8]) {
        self.frames += 1;
        let Some(packet) = Packet::parse(data, length) else {
            self.other_frames += 1;
            return;
        };
        let Packet { source_mac, flow, bytes, payload } = packet;
        let Flow { protocol, source, source_port, destination, destination_port } = flow;
        let is_dhcp = DHCP_PORTS.contains(&source_port) || DHCP_PORTS.contains(&destination_port);
        if protocol == Protocol::Udp && is_dhcp {
            if let Some(message) = DhcpMessage::parse(payload) {
                let seen = DhcpSeen { time, source_mac, source, destination, destination_port, message };
                keep(&mut self.dhcp, seen, &mut self.not_kept);
            }
        } else if let Some((method, path)) = file_request(&flow, payload) {
            let request = FileRequest {
                time,
                client: source,
                server: destination,
                port: destination_port,
                method,
                path,
            };
            keep(&mut self.requests, request, &mut self.not_kept);
        }
        if self.flows.len() < MAX_FLOWS || self.flows.contains_key(&flow) {
            *self.flows.entry(flow).or_default() += bytes;
        } else {
            self.other_flows += bytes;
        }
    }
}

/// Returns method and path, if the packet requests a file.
fn file_request(flow: &Flow, payload: &[u8]) -> Option<(&'static str, String)> {
    match flow.protocol {
        Protocol::Udp if flow.destination_port == TFTP_PORT => Some(("RRQ", tftp_request(payload)?)),
        Protocol::Tcp => http_request(payload),
        _ => None,
    }
}

/// Appends `item` to `list`, or only counts it in `not_kept` if the list is full.
fn keep<T>(list: &mut Vec<T>, item: T, not_kept: &mut u64) {
    if list.len() < MAX_SEEN {
        list.push(item);
    } else {
        *not_kept += 1;
    }
}

/// Returns the request line of HTTP/1.x (RFC 9112, section 3), when the segment starts with a whole one.
fn http_request(payload: &[u8]) -> Option<(&'static str, String)> {
    let method = ["GET", "HEAD"].into_iter().find(|method| payload.starts_with(method.as_bytes()))?;
    let line = payload.split(|&byte| byte == b'\n').next()?;
    let mut words = line.trim_ascii_end().split(|&byte| byte == b' ').skip(1);
    let path = words.next()?;
    let version = words.next()?;
    (version.starts_with(b"HTTP/1.") && words.next().is_none())
        .then(|| (method, String::from_utf8_lossy(path).into_owned()))
}

/// Returns the file name of a read request (RFC 1350, section 5).
fn tftp_request(payload: &[u8]) -> Option<String> {
    let name = payload.strip_prefix(&[0, 1])?.split(|&byte| byte == 0).next()?;
    Some(String::from_utf8_lossy(name).into_owned())
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN: usize = 12;
        write!(f, "{} frames, {} flows", self.frames, self.flows.len())?;
        write!(f, "; {} DHCP messages", self.dhcp.len())?;
        for seen in self.dhcp.iter().skip(self.dhcp.len().saturating_sub(SHOWN)) {
            write!(f, "\n  {:?} of {} from {} to {}", seen.kind, seen.chaddr, seen.source, seen.destination)?;
        }
        write!(f, "\n{} requests for files", self.requests.len())?;
        for request in self.requests.iter().skip(self.requests.len().saturating_sub(SHOWN)) {
            let FileRequest { client, server, port, method, path, .. } = request;
            write!(f, "\n  {client} asked {server}:{port}: {method} {path}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pcap::DhcpKind;
    use crate::pcap::dhcp::tests::message;
    use crate::pcap::packet::tests::{A, B, tcp, udp};

    fn trace(frames: &[Vec<u8>]) -> Trace {
        let mut trace = Trace::default();
        for data in frames {
            trace.add(Duration::ZERO, u32::try_from(data.len()).unwrap(), data);
        }
        trace
    }

    #[test]
    fn bytes_by_sender_and_receiver() {
        let trace = trace(&[
            tcp((A, 80), (B, 5000), &[1; 100]),
            tcp((A, 80), (B, 5001), &[1; 200]),
            tcp((B, 5000), (A, 80), b""),
            udp((A, 80), (B, 5000), &[1; 50]),
            b"too short".to_vec(),
        ]);
        assert_eq!((trace.tcp_payload(A, B), trace.tcp_payload(B, A)), (300, 0));
        assert_eq!((trace.flows.len(), trace.frames, trace.other_frames), (4, 5, 1));
        let udp = trace.sum(|flow| flow.protocol == Protocol::Udp);
        assert_eq!(udp, Bytes { packets: 1, ip: 78, payload: 50 });
    }

    #[test]
    fn dhcp_and_requests_in_order() {
        let client = Mac::numbered(9);
        let trace = trace(&[
            udp((Ipv4Addr::UNSPECIFIED, 68), (Ipv4Addr::BROADCAST, 67), &message(1, client, &[])),
            udp((A, 67), (Ipv4Addr::BROADCAST, 68), &message(2, client, &[54, 4, 10, 0, 0, 1])),
            udp((B, 2070), (A, 69), b"\0\x01snponly.efi\0octet\0"),
            tcp((B, 5000), (A, 80), b"GET /boot.ipxe HTTP/1.1\r\nHost: a\r\n\r\n"),
            tcp((B, 5000), (A, 80), b"HEAD /uki.efi HTTP/1.0\r\n"),
            tcp((B, 5000), (A, 80), b"GET away from here\r\n"),
            udp((A, 69), (B, 2070), b"\0\x01no request\0octet\0"),
        ]);
        let kinds: Vec<_> = trace.dhcp_of(client).map(|seen| seen.kind).collect();
        assert_eq!(kinds, [DhcpKind::Discover, DhcpKind::Offer]);
        assert_eq!(trace.dhcp[1].server_id(), Some(A));
        let requests: Vec<_> = trace.requests.iter().map(|r| (r.method, r.path.as_str(), r.server)).collect();
        assert_eq!(requests, [("RRQ", "snponly.efi", A), ("GET", "/boot.ipxe", A), ("HEAD", "/uki.efi", A)]);
        assert_eq!(trace.requests_for(".ipxe").count(), 1);
        assert!(trace.to_string().contains("GET /boot.ipxe"));
    }

    #[test]
    fn lists_are_bounded() {
        let mut list = vec![0; MAX_SEEN];
        let mut not_kept = 0;
        keep(&mut list, 1, &mut not_kept);
        assert_eq!((list.len(), not_kept), (MAX_SEEN, 1));
    }
}
