//! Keeps the last packets of the link for bug reports, and describes them in words.
//!
//! A description has the values of known options only. Others, such as those of iPXE, may hold a password.

use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::time::Duration;

use super::Core;
use crate::dhcp::client::ClientKey;
use crate::dhcp::packet::{OptionCode, Packet};
use crate::dhcp::time::Time;

/// Most packets that are kept. One boot has about ten.
const MAX_PACKETS: usize = 256;
/// Most bytes of one packet that are kept. Those of firmware have fewer than 600.
const MAX_BYTES: usize = 1024;

/// How the value of an option is shown.
#[derive(Clone, Copy)]
enum OptionFormat {
    Addresses,
    Number,
    Bytes,
    Text,
}

/// The options whose values are shown (RFC 2132, 3004, 3442, 4578).
const SHOWN: [(u8, &str, OptionFormat); 20] = [
    (1, "netmask", OptionFormat::Addresses),
    (3, "routers", OptionFormat::Addresses),
    (6, "name servers", OptionFormat::Addresses),
    (12, "host name", OptionFormat::Text),
    (15, "domain", OptionFormat::Text),
    (26, "MTU", OptionFormat::Number),
    (50, "requests", OptionFormat::Addresses),
    (51, "lease", OptionFormat::Number),
    (54, "server", OptionFormat::Addresses),
    (55, "wants options", OptionFormat::Bytes),
    (56, "message", OptionFormat::Text),
    (57, "largest packet", OptionFormat::Number),
    (60, "vendor class", OptionFormat::Text),
    (66, "TFTP server", OptionFormat::Text),
    (67, "boot file", OptionFormat::Text),
    (77, "user class", OptionFormat::Text),
    (93, "architecture", OptionFormat::Bytes),
    (94, "interface", OptionFormat::Bytes),
    (121, "routes", OptionFormat::Bytes),
    (150, "TFTP servers", OptionFormat::Addresses),
];

/// The last packets, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Recent(VecDeque<(Time, Vec<u8>)>);

impl Recent {
    /// Keeps a packet. Once the queue is full, this allocates nothing.
    pub(super) fn add(&mut self, now: Time, bytes: &[u8]) {
        let oldest = if self.0.len() < MAX_PACKETS { None } else { self.0.pop_front() };
        let mut buffer = oldest.map_or_default(|(_, buffer)| buffer);
        buffer.clear();
        buffer.extend_from_slice(bytes.get(..MAX_BYTES).unwrap_or(bytes));
        self.0.push_back((now, buffer));
    }
}

impl Core {
    /// Describes the last packets from and to a client, each with its age, the oldest first.
    /// They include the replies that other servers have broadcast. Any host on the link can choose the texts.
    #[must_use]
    pub fn recent_packets(&self, now: Time, client: ClientKey) -> Vec<(Duration, String)> {
        let mut described = Vec::new();
        for (at, bytes) in &self.recent.0 {
            if let Ok(packet) = Packet::parse(bytes)
                && ClientKey::of(&packet) == Some(client)
            {
                described.push((now.since(*at), describe(&packet)));
            }
        }
        described
    }
}

fn describe(packet: &Packet) -> String {
    let kind = format!("{:?}", packet.message_type).to_uppercase();
    let mut parts = vec![format!("{kind} xid {:08x}", packet.xid)];
    for (name, address) in [
        ("client", packet.ciaddr),
        ("gives", packet.yiaddr),
        ("next server", packet.siaddr),
        ("relay", packet.giaddr),
    ] {
        if !address.is_unspecified() {
            parts.push(format!("{name} {address}"));
        }
    }
    if !packet.file.is_empty() {
        parts.push(format!("file {}", value(OptionFormat::Text, &packet.file)));
    }
    let mut others = Vec::new();
    for code in (1..u8::MAX).filter(|code| OptionCode::from(*code) != OptionCode::MessageType) {
        let Some(bytes) = packet.option(code.into()) else { continue };
        match SHOWN.iter().find(|(shown, ..)| *shown == code) {
            Some((_, name, form)) => parts.push(format!("{name} {}", value(*form, bytes))),
            None => others.push(code),
        }
    }
    if !others.is_empty() {
        parts.push(format!("other options {}", value(OptionFormat::Bytes, &others)));
    }
    parts.join(", ")
}

fn value(form: OptionFormat, bytes: &[u8]) -> String {
    let words: Vec<String> = match (form, bytes.as_chunks::<4>()) {
        (OptionFormat::Text, _) => return bytes.escape_ascii().to_string(),
        (OptionFormat::Number, _) if bytes.len() <= 4 => {
            return bytes.iter().fold(0, |number, byte| number << 8 | u32::from(*byte)).to_string();
        }
        (OptionFormat::Addresses, (addresses, [])) => {
            addresses.iter().map(|octets| Ipv4Addr::from(*octets).to_string()).collect()
        }
        _ => bytes.iter().map(ToString::to_string).collect(),
    };
    words.join(" ")
}
