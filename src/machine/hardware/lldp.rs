//! Learns from LLDP (IEEE 802.1AB) which switch port each cable leads to. Sends nothing.
//!
//! Each port has a packet socket that only LLDP frames reach. Nothing waits on these sockets, so a frame wakes no
//! process: the kernel queues it until the next call of `Listener::ports`.

#[doc(hidden)]
pub mod fuzz;
mod senders;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use linux::mac::Mac;
use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{LinkAddr, MsgFlags, bind, recv, setsockopt};
use rustix::net::{AddressFamily, SocketFlags, SocketType, eth, socket_with};

use super::{Port, ports};
use senders::Senders;

/// The group address that no bridge forwards, "nearest bridge".
const GROUP: [u8; 8] = [0x01, 0x80, 0xc2, 0, 0, 0x0e, 0, 0];
/// Most frames read at once, so that a flood ends. A socket's queue holds fewer.
const MAX_FRAMES: usize = 1024;
/// Types of fields (section 8.4).
const END: u8 = 0;
const CHASSIS: u8 = 1;
const PORT: u8 = 2;
const TIME_TO_LIVE: u8 = 3;
const PORT_DESCRIPTION: u8 = 4;
const SYSTEM_NAME: u8 = 5;
const CAPABILITIES: u8 = 7;

/// A packet socket option that `nix` lacks.
mod option {
    #![allow(unreachable_pub, reason = "the macro makes a public type")]
    use nix::{libc, setsockopt_impl, sockopt_impl};

    sockopt_impl!(
        /// Makes the card accept a group address while the socket is open.
        Join,
        SetOnly,
        libc::SOL_PACKET,
        libc::PACKET_ADD_MEMBERSHIP,
        libc::packet_mreq
    );
}

/// What a sender says about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Announcement {
    /// The identifiers of its chassis and its port.
    sender: [String; 2],
    switch: String,
    port: String,
    /// The sender's enabled system capabilities; 0 if it names none.
    capabilities: u16,
    lifetime: Duration,
}

impl Announcement {
    /// Parses a frame without its Ethernet header; `None` if it lacks a mandatory field.
    fn parse(mut frame: &[u8]) -> Option<Self> {
        let mut fields = HashMap::new();
        // 7 bits of type, 9 bits of length.
        while let Some(([first, second], rest)) = frame.split_first_chunk::<2>()
            && first >> 1 != END
        {
            let (value, rest) =
                rest.split_at_checked((usize::from(first & 1) << 8) | usize::from(*second))?;
            fields.entry(first >> 1).or_insert(value);
            frame = rest;
        }
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_matches(['\0', ' ']).to_owned();
        let optional = |kind: u8| fields.get(&kind).map(|value| text(value)).filter(|text| !text.is_empty());
        let mac = |bytes: &[u8]| <[u8; 6]>::try_from(bytes).ok().map(|mac| Mac(mac).to_string());
        // The first byte says what the identifier is (tables 8-2 and 8-3).
        let chassis = match fields.get(&CHASSIS)?.split_first()? {
            (4, address) => mac(address)?,
            (5, [1, a, b, c, d]) => Ipv4Addr::new(*a, *b, *c, *d).to_string(),
            (_, name) => text(name),
        };
        let (id, port) = match fields.get(&PORT)?.split_first()? {
            // The label of the port is then in its description.
            (3, address) => {
                (mac(address).unwrap_or_default(), optional(PORT_DESCRIPTION).or_else(|| mac(address))?)
            }
            // Some switches send an internal index.
            (7, index) if index.iter().all(u8::is_ascii_digit) => {
                let labelled = optional(PORT_DESCRIPTION).map(|label| format!("{} ({label})", text(index)));
                (text(index), labelled.unwrap_or_else(|| text(index)))
            }
            (_, name) => (text(name), text(name)),
        };
        let seconds = u16::from_be_bytes(*fields.get(&TIME_TO_LIVE)?.first_chunk()?);
        let enabled = fields.get(&CAPABILITIES).and_then(|both| both.last_chunk());
        Some(Self {
            switch: optional(SYSTEM_NAME).unwrap_or_else(|| chassis.clone()),
            sender: [chassis, id],
            port,
            capabilities: enabled.map_or(0, |bits| u16::from_be_bytes(*bits)),
            lifetime: Duration::from_secs(seconds.into()),
        })
    }
}

/// The socket of one port, and the senders behind it.
#[derive(Debug)]
struct Socket {
    socket: OwnedFd,
    senders: Senders,
}

impl Socket {
    fn open(link: &LinkAddr) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::PACKET, SocketType::DGRAM, flags, Some(eth::LLDP))?;
        // The address names no protocol, so the socket keeps its own.
        bind(socket.as_raw_fd(), link)?;
        let group = libc::packet_mreq {
            mr_ifindex: link.ifindex().try_into().map_err(io::Error::other)?,
            mr_type: libc::PACKET_MR_MULTICAST.try_into().map_err(io::Error::other)?,
            mr_alen: 6,
            mr_address: GROUP,
        };
        setsockopt(&socket, option::Join, &group)?;
        let mut opened = Self { socket, senders: Senders::default() };
        // Discards the frames of all ports that arrived before `bind`.
        opened.read(&[], Instant::now());
        Ok(Self { senders: Senders::default(), ..opened })
    }

    /// Empties the queue, and forgets silent senders. `own` are the addresses of this machine's ports.
    fn read(&mut self, own: &[String], now: Instant) {
        let mut frame = [0; 1500];
        for _ in 0..MAX_FRAMES {
            match recv(self.socket.as_raw_fd(), &mut frame, MsgFlags::empty()) {
                Ok(length) => {
                    if let Some(new) = frame.get(..length).and_then(Announcement::parse) {
                        self.senders.add(new, own, now);
                    }
                }
                // The port was down meanwhile.
                Err(Errno::ENETDOWN | Errno::EINTR) => {}
                Err(_) => break,
            }
        }
        self.senders.expire(now);
    }
}

/// Receives LLDP on all Ethernet ports.
#[derive(Debug)]
pub struct Listener {
    boot: String,
    /// By the index of the interface.
    sockets: BTreeMap<usize, Socket>,
}

impl Listener {
    /// Returns a listener for a node on the interface `boot`. It starts with the first call of [`Self::ports`].
    #[must_use]
    pub fn new(boot: &str) -> Self {
        Self { boot: boot.to_owned(), sockets: BTreeMap::new() }
    }

    /// Returns the Ethernet ports with their switches, and starts to listen on new ones. Blocks briefly.
    ///
    /// A full queue drops the newest frames, so call this every few minutes.
    pub fn ports(&mut self) -> Vec<Port> {
        let mut before = std::mem::take(&mut self.sockets);
        let mut all = Vec::new();
        let ports = ports::ethernet(&self.boot);
        let own: Vec<String> = ports.iter().map(|(_, port)| port.mac.clone()).collect();
        for (link, mut port) in ports {
            match before.remove(&link.ifindex()).map_or_else(|| Socket::open(&link), Ok) {
                Ok(mut socket) => {
                    socket.read(&own, Instant::now());
                    if port.state != "up" {
                        socket.senders = Senders::default();
                    }
                    if let Some(found) = socket.senders.switch() {
                        port.switch = found.switch.clone();
                        port.switch_port = found.port.clone();
                    }
                    self.sockets.insert(link.ifindex(), socket);
                }
                Err(error) => tracing::debug!(port = port.name, %error, "cannot listen for LLDP"),
            }
            all.push(port);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use super::*;

    const START: &[u8] = b"\x02\x07\x04\x02\x00\x00\x00\x00\x09";
    const NAMED: &[u8] = b"\x04\x05\x05Eth7\x06\x02\x00\x78\x08\x03n07\x0a\x03sw1\x00\x00";

    #[test]
    fn names_are_preferred_to_addresses() {
        let parse = |rest: &[u8]| {
            Announcement::parse(&[START, rest].concat())
                .map(|sender| format!("{} {}", sender.switch, sender.port))
        };
        assert_eq!(parse(NAMED).unwrap(), "sw1 Eth7");
        assert_eq!(
            parse(b"\x04\x04\x07512\x06\x02\x00\x78\x08\x04ge-7").unwrap(),
            "02:00:00:00:00:09 512 (ge-7)"
        );
        let by_address = b"\x04\x07\x03\x02\x00\x00\x00\x00\x0a\x06\x02\x00\x78\x08\x04swp3";
        assert_eq!(parse(by_address).unwrap(), "02:00:00:00:00:09 swp3");
        assert_eq!(parse(&by_address[..13]).unwrap(), "02:00:00:00:00:09 02:00:00:00:00:0a");
        for length in 0..11 {
            assert_eq!(parse(&NAMED[..length]), None, "{length}");
        }
    }

    #[test]
    fn the_last_valid_frame_of_a_switch_counts_until_it_expires() {
        let (switch, port) = UnixDatagram::pair().unwrap();
        port.set_nonblocking(true).unwrap();
        let mut socket = Socket { socket: port.into(), senders: Senders::default() };
        let start = Instant::now();
        switch.send(&[START, &b"\x04\x02\x051\x06\x02\x00\x78"[..]].concat()).unwrap();
        switch.send(&[START, NAMED].concat()).unwrap();
        switch.send(b"\x02\xff").unwrap();
        // A server that could be a bridge and is none, then this machine's own card by either identifier.
        for other in [
            &b"\x02\x03\x07n2\x04\x02\x051\x06\x02\x00\x78\x0e\x04\x00\x9c\x00\x80"[..],
            b"\x02\x07\x04\x02\0\0\0\0\x01\x04\x02\x051\x06\x02\x00\x78",
            b"\x02\x03\x07n1\x04\x07\x03\x02\0\0\0\0\x01\x06\x02\x00\x78\x08\x02p1",
        ] {
            switch.send(other).unwrap();
        }
        let ports = [0, 119, 120].map(|seconds| {
            socket.read(&["02:00:00:00:00:01".into()], start + Duration::from_secs(seconds));
            socket.senders.switch().map_or_default(|found| found.port.clone())
        });
        assert_eq!(ports, ["Eth7", "Eth7", ""]);
    }
}
