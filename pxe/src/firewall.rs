//! Tests this computer's own IPv4 firewall with packets that the kernel loops back.
//!
//! A packet to the computer's own address arrives on `lo`, which every firewall accepts. But Linux loops a multicast
//! packet back on the interface that sends it, and does not transmit one whose TTL is 0 (`ip_mc_output`). A raw socket
//! may give such a packet any addresses (raw(7)). So the firewall treats this *probe* like a packet from a booting machine,
//! whichever program has set the rules. The sending socket receives the probe only if the firewall has accepted it.
//!
//! TCP discards a looped segment. A UDP probe is empty, and the boot services ignore that. A probe reaches the link
//! only if a rule reroutes outgoing packets, as one that sets a mark does. No router forwards it.

use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

use nix::libc;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use crate::bind::Transport;
use crate::link_changes::op;

/// The group of all hosts, which each interface has joined.
const ALL_HOSTS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(224, 0, 0, 1), 0);
/// How long a probe may take. It usually arrives before its system call returns, but a busy kernel defers that.
const TIMEOUT: Duration = Duration::from_millis(200);
/// Bytes of an IPv4 header without options.
const IP_HEADER: usize = 20;
/// The rest of a UDP header after the ports: the length, and no checksum.
const EMPTY_DATAGRAM: &[u8] = &[0, 8, 0, 0];
/// The rest of a TCP header after the ports: two sequence numbers, the length, the flag SYN, a window, and no checksum.
const SYN: &[u8] = &[0, 0, 0, 1, 0, 0, 0, 0, 0x50, 0x02, 0x10, 0, 0, 0, 0, 0];
/// Passes packets whose TTL is 0. A busy node's traffic would otherwise fill the socket's buffer.
const ONLY_PROBES: &[SockFilter] = &[
    op(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 0, 0, 8),
    op(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, 0),
    op(libc::BPF_RET | libc::BPF_K, 0, 0, u32::MAX),
    op(libc::BPF_RET | libc::BPF_K, 0, 0, 0),
];

/// The first packet of an exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    /// The packet's protocol.
    pub transport: Transport,
    /// The packet's source. The kernel replaces 0.0.0.0 with an address of the interface.
    pub from: SocketAddrV4,
    /// The packet's destination.
    pub to: SocketAddrV4,
}

/// What the firewall has done with a [`Probe`], which meets the rules of both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The probe has passed the rules of both directions.
    Passed,
    /// The rules for outgoing packets have dropped the probe, so those for incoming packets have not seen it.
    DroppedOutgoing,
    /// The rules for incoming packets have dropped the probe.
    DroppedIncoming,
}

/// Sends the `probes` on an interface, and returns the fate of each. Blocks for a moment if one is dropped.
///
/// # Errors
/// If the interface is not up, or the process lacks `CAP_NET_RAW`.
pub fn test(interface: &str, probes: &[Probe]) -> io::Result<Vec<Verdict>> {
    let mut sockets = Vec::new();
    for probe in probes {
        let socket = probe.open(interface)?;
        match socket.send_to(&probe.encode(), &ALL_HOSTS.into()) {
            Ok(_) => sockets.push(Some(socket)),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => sockets.push(None),
            Err(error) => return Err(error),
        }
    }
    let deadline = Instant::now() + TIMEOUT;
    let mut fates = Vec::new();
    for (probe, socket) in probes.iter().zip(sockets) {
        fates.push(match socket {
            Some(socket) if probe.arrives(&socket, deadline)? => Verdict::Passed,
            Some(_) => Verdict::DroppedIncoming,
            None => Verdict::DroppedOutgoing,
        });
    }
    Ok(fates)
}

impl Probe {
    fn protocol(self) -> u8 {
        match self.transport {
            Transport::Tcp => libc::IPPROTO_TCP as u8,
            Transport::Udp => libc::IPPROTO_UDP as u8,
        }
    }

    fn open(self, interface: &str) -> io::Result<Socket> {
        let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(i32::from(self.protocol()))))?;
        socket.attach_filter(ONLY_PROBES)?;
        socket.set_header_included_v4(true)?;
        socket.bind_device(Some(interface.as_bytes()))?;
        Ok(socket)
    }

    /// Returns the packet. The kernel fills in the length and the checksum of its IP header.
    fn encode(self) -> Vec<u8> {
        let mut packet = vec![0x45, 0, 0, 0, 0, 0, 0, 0, 0, self.protocol(), 0, 0];
        packet.extend(self.from.ip().octets());
        packet.extend(self.to.ip().octets());
        packet.extend(self.from.port().to_be_bytes());
        packet.extend(self.to.port().to_be_bytes());
        packet.extend(if self.transport == Transport::Tcp { SYN } else { EMPTY_DATAGRAM });
        packet
    }

    /// Whether the `socket` receives this probe until the `deadline`. NAT may have changed its source.
    fn arrives(self, mut socket: &Socket, deadline: Instant) -> io::Result<bool> {
        let mut head = [0; IP_HEADER + 4];
        // A timeout of zero would mean none.
        let shortest = Duration::from_millis(1);
        while Instant::now() < deadline + TIMEOUT {
            socket
                .set_read_timeout(Some(deadline.saturating_duration_since(Instant::now()).max(shortest)))?;
            match socket.read(&mut head) {
                Ok(_) if head.ends_with(&self.to.port().to_be_bytes()) => return Ok(true),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        // The thread was held up, or a flood has kept the socket busy. Neither says anything about the firewall.
        Err(io::ErrorKind::TimedOut.into())
    }
}
