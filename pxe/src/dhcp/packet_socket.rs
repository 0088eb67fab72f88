//! A packet socket on one interface, for frames that UDP sockets cannot receive or send.
//!
//! Used for replies of other servers (which go to the clients' port), for ARP, and for DHCPv6 and ICMPv6 without
//! the kernel's IPv6. Frames have no link header (`SOCK_DGRAM`). A filter in the kernel drops all other traffic.

use std::io;
use std::mem::size_of;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use etherparse::{Ipv4HeaderSlice, UdpSlice};
use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{LinkAddr, MsgFlags, SockaddrLike, bind, recvfrom, sendto, setsockopt, sockopt};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::interface::Interface;
use crate::link_changes::{op, register};

/// Size of the kernel's receive buffers for requests and for replies: each holds several thousand.
const RECEIVE_BUFFER: usize = 4 << 20;

/// The address to which switches send the frames of spanning tree.
const BRIDGE_GROUP_MAC: [u8; 6] = [0x01, 0x80, 0xc2, 0, 0, 0];

/// The frames that a socket receives.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Frames {
    /// IPv4 UDP to the DHCP client port.
    DhcpReplies,
    /// Router solicitations.
    Solicitations,
    /// DHCPv6 to servers, and the advertisements of routers and of neighbours.
    Ipv6ForServers,
    /// DHCPv6 to clients.
    Dhcp6Replies,
    /// ARP.
    Arp,
    /// ARP, except probes, whose sender address is 0.0.0.0. Otherwise each node's probes of the pool would wake all nodes.
    ArpSenders,
    /// IPv4 and ARP of other hosts, which show that the switch port forwards, and BPDUs, which tell why it may not.
    Forwarded,
}

/// A packet socket that a tokio runtime watches.
#[derive(Debug)]
pub(crate) struct PacketSocket {
    socket: AsyncFd<OwnedFd>,
    binding: Binding,
}

/// A packet socket that needs no runtime. It never blocks.
#[derive(Debug)]
pub(crate) struct RawSocket {
    socket: OwnedFd,
    binding: Binding,
}

/// The interface and the protocol of a socket.
#[derive(Debug, Clone, Copy)]
struct Binding {
    index: u32,
    protocol: u16,
}

/// A received frame: its length and the Ethernet address of its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) length: usize,
    pub(crate) source: [u8; 6],
}

impl RawSocket {
    /// Opens a socket on `interface`. Needs `CAP_NET_RAW`.
    pub(crate) fn open(interface: &Interface, frames: Frames) -> io::Result<Self> {
        let protocol = frames.protocol();
        // With protocol 0 the socket receives nothing until the filter is set and the interface chosen.
        let socket =
            Socket::new(Domain::PACKET, Type::DGRAM.nonblocking().cloexec(), Some(Protocol::from(0)))?;
        socket.attach_filter(frames.filter())?;
        if matches!(frames, Frames::DhcpReplies | Frames::Ipv6ForServers) {
            enlarge_buffer(&socket)?;
        }
        bind(socket.as_raw_fd(), &link_address(interface.index, protocol, [0; 6])?)?;
        if let Some(group) = frames.group() {
            join(&socket, interface.index, group)?;
        }
        Ok(Self { socket: socket.into(), binding: Binding { index: interface.index, protocol } })
    }

    /// Reads a frame; `WouldBlock` if there is none.
    pub(crate) fn receive(&self, buffer: &mut [u8]) -> io::Result<Frame> {
        receive(&self.socket, buffer)
    }

    /// Sends a frame's content to an Ethernet address.
    pub(crate) fn send(&self, to: [u8; 6], payload: &[u8]) -> io::Result<()> {
        send(&self.socket, self.binding, to, payload)
    }
}

impl AsFd for RawSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl PacketSocket {
    /// Opens a socket on `interface`. Needs `CAP_NET_RAW` and a tokio runtime.
    pub(crate) fn open(interface: &Interface, frames: Frames) -> io::Result<Self> {
        let RawSocket { socket, binding } = RawSocket::open(interface, frames)?;
        Ok(Self { socket: register(socket)?, binding })
    }

    /// Waits until a frame can be read.
    pub(crate) async fn readable(&self) -> io::Result<()> {
        self.socket.readable().await.map(|mut guard| guard.retain_ready())
    }

    /// Reads a frame, even one that the runtime has not noticed yet; `WouldBlock` if there is none.
    pub(crate) fn try_receive(&self, buffer: &mut [u8]) -> io::Result<Frame> {
        match receive(self.socket.get_ref(), buffer) {
            // The runtime must learn that the socket is empty.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.socket.try_io(Interest::READABLE, |socket| receive(socket, buffer))
            }
            received => received,
        }
    }

    /// Sends a frame's content to an Ethernet address.
    pub(crate) fn send(&self, to: [u8; 6], payload: &[u8]) -> io::Result<()> {
        send(self.socket.get_ref(), self.binding, to, payload)
    }
}

fn receive(socket: &OwnedFd, buffer: &mut [u8]) -> io::Result<Frame> {
    let (length, source) = recvfrom::<LinkAddr>(socket.as_raw_fd(), buffer)?;
    Ok(Frame { length, source: source.and_then(|source| source.addr()).unwrap_or_default() })
}

fn send(socket: &OwnedFd, binding: Binding, to: [u8; 6], payload: &[u8]) -> io::Result<()> {
    let to = link_address(binding.index, binding.protocol, to)?;
    sendto(socket.as_raw_fd(), payload, &to, MsgFlags::MSG_DONTWAIT)?;
    Ok(())
}

impl Frames {
    fn protocol(self) -> u16 {
        let protocol = match self {
            Self::DhcpReplies => libc::ETH_P_IP,
            Self::Solicitations | Self::Ipv6ForServers | Self::Dhcp6Replies => libc::ETH_P_IPV6,
            Self::Arp | Self::ArpSenders => libc::ETH_P_ARP,
            Self::Forwarded => libc::ETH_P_ALL,
        };
        u16::try_from(protocol).unwrap_or_default()
    }

    fn group(self) -> Option<[u8; 6]> {
        match self {
            Self::Solicitations => Some(crate::ra::ALL_ROUTERS_MAC),
            Self::Forwarded => Some(BRIDGE_GROUP_MAC),
            Self::Ipv6ForServers => Some(super::v6::LINK_SERVERS.mac),
            Self::DhcpReplies | Self::Dhcp6Replies | Self::Arp | Self::ArpSenders => None,
        }
    }

    fn filter(self) -> &'static [SockFilter] {
        match self {
            Self::DhcpReplies => DHCP_REPLIES,
            Self::Solicitations => SOLICITATIONS,
            Self::Ipv6ForServers => IPV6_FOR_SERVERS,
            Self::Dhcp6Replies => DHCP6_REPLIES,
            Self::Arp => ARP,
            Self::ArpSenders => ARP_SENDERS,
            Self::Forwarded => FORWARDED,
        }
    }
}

const LOAD_BYTE: u32 = libc::BPF_LD | libc::BPF_B | libc::BPF_ABS;
const LOAD_WORD: u32 = libc::BPF_LD | libc::BPF_W | libc::BPF_ABS;
const LOAD_HALF: u32 = libc::BPF_LD | libc::BPF_H | libc::BPF_ABS;
const LOAD_HALF_AT_X: u32 = libc::BPF_LD | libc::BPF_H | libc::BPF_IND;
const LOAD_IP_HEADER_LENGTH: u32 = libc::BPF_LDX | libc::BPF_B | libc::BPF_MSH;
const IF_EQUAL: u32 = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
const IF_ANY_BIT: u32 = libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K;
const RETURN: u32 = libc::BPF_RET | libc::BPF_K;
const WHOLE_FRAME: u32 = 0xffff;
const IF_GREATER: u32 = libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K;
/// Loads the packet type: 0 this host, 1 broadcast, 2 multicast, 3 another host, 4 outgoing.
///
/// On a trunk port the kernel marks frames of VLANs that this host is not in as type 3. They must be dropped: DHCP
/// servers and addresses of another VLAN do not belong to this link.
const LOAD_PACKET_TYPE: SockFilter = op(LOAD_WORD, 0, 0, (libc::SKF_AD_OFF + libc::SKF_AD_PKTTYPE) as u32);
const GROUP: u32 = libc::PACKET_MULTICAST as u32;

/// UDP to port 68, first fragment.
const DHCP_REPLIES: &[SockFilter] = &[
    LOAD_PACKET_TYPE,
    op(IF_GREATER, 8, 0, GROUP),
    op(LOAD_BYTE, 0, 0, 9),
    op(IF_EQUAL, 0, 6, libc::IPPROTO_UDP as u32),
    op(LOAD_HALF, 0, 0, 6),
    op(IF_ANY_BIT, 4, 0, 0x1fff),
    op(LOAD_IP_HEADER_LENGTH, 0, 0, 0),
    op(LOAD_HALF_AT_X, 0, 0, 2),
    op(IF_EQUAL, 0, 1, 68),
    op(RETURN, 0, 0, WHOLE_FRAME),
    op(RETURN, 0, 0, 0),
];

/// ICMPv6 without extension headers, type 133.
const SOLICITATIONS: &[SockFilter] = &[
    LOAD_PACKET_TYPE,
    op(IF_GREATER, 5, 0, GROUP),
    op(LOAD_BYTE, 0, 0, 6),
    op(IF_EQUAL, 0, 3, libc::IPPROTO_ICMPV6 as u32),
    op(LOAD_BYTE, 0, 0, 40),
    op(IF_EQUAL, 0, 1, 133),
    op(RETURN, 0, 0, WHOLE_FRAME),
    op(RETURN, 0, 0, 0),
];

/// UDP to port 547, and ICMPv6 of the types 134 and 136, all without extension headers.
const IPV6_FOR_SERVERS: &[SockFilter] = &[
    LOAD_PACKET_TYPE,
    op(IF_GREATER, 9, 0, GROUP),
    op(LOAD_BYTE, 0, 0, 6),
    op(IF_EQUAL, 0, 2, libc::IPPROTO_UDP as u32),
    op(LOAD_HALF, 0, 0, 42),
    op(IF_EQUAL, 4, 5, 547),
    op(IF_EQUAL, 0, 4, libc::IPPROTO_ICMPV6 as u32),
    op(LOAD_BYTE, 0, 0, 40),
    op(IF_EQUAL, 1, 0, 134),
    op(IF_EQUAL, 0, 1, 136),
    op(RETURN, 0, 0, WHOLE_FRAME),
    op(RETURN, 0, 0, 0),
];

/// UDP to port 546, without extension headers.
const DHCP6_REPLIES: &[SockFilter] = &[
    LOAD_PACKET_TYPE,
    op(IF_GREATER, 5, 0, GROUP),
    op(LOAD_BYTE, 0, 0, 6),
    op(IF_EQUAL, 0, 3, libc::IPPROTO_UDP as u32),
    op(LOAD_HALF, 0, 0, 42),
    op(IF_EQUAL, 0, 1, 546),
    op(RETURN, 0, 0, WHOLE_FRAME),
    op(RETURN, 0, 0, 0),
];

const ARP: &[SockFilter] =
    &[LOAD_PACKET_TYPE, op(IF_GREATER, 1, 0, GROUP), op(RETURN, 0, 0, WHOLE_FRAME), op(RETURN, 0, 0, 0)];

/// ARP whose sender's IPv4 address is not 0.0.0.0.
const ARP_SENDERS: &[SockFilter] = &[
    LOAD_PACKET_TYPE,
    op(IF_GREATER, 3, 0, GROUP),
    op(LOAD_WORD, 0, 0, 14),
    op(IF_EQUAL, 1, 0, 0),
    op(RETURN, 0, 0, WHOLE_FRAME),
    op(RETURN, 0, 0, 0),
];

/// Received IPv4, ARP and spanning tree without the tag of a VLAN. LLDP, LACP and the like come from the switch itself.
/// So may IPv6: a switch that runs Linux sends it from each port, also from a blocked one.
const FORWARDED: &[SockFilter] = &[
    LOAD_PACKET_TYPE,
    op(IF_GREATER, 9, 0, GROUP),
    op(LOAD_WORD, 0, 0, (libc::SKF_AD_OFF + libc::SKF_AD_VLAN_TAG_PRESENT) as u32),
    op(IF_EQUAL, 0, 7, 0),
    op(LOAD_WORD, 0, 0, (libc::SKF_AD_OFF + libc::SKF_AD_PROTOCOL) as u32),
    op(IF_EQUAL, 4, 0, libc::ETH_P_IP as u32),
    op(IF_EQUAL, 3, 0, libc::ETH_P_ARP as u32),
    op(IF_EQUAL, 0, 3, libc::ETH_P_802_2 as u32),
    op(LOAD_HALF, 0, 0, 0),
    op(IF_EQUAL, 0, 1, 0x4242),
    op(RETURN, 0, 0, WHOLE_FRAME),
    op(RETURN, 0, 0, 0),
];

/// Sets the receive buffer to [`RECEIVE_BUFFER`]. Without `CAP_NET_ADMIN`, `net.core.rmem_max` limits it.
pub(super) fn enlarge_buffer(socket: &impl AsFd) -> nix::Result<()> {
    setsockopt(socket, sockopt::RcvBufForce, &RECEIVE_BUFFER)
        .or_else(|_| setsockopt(socket, sockopt::RcvBuf, &RECEIVE_BUFFER))
}

/// Makes a link-layer socket address.
#[expect(unsafe_code, reason = "nix::LinkAddr has no safe constructor")]
fn link_address(index: u32, protocol: u16, mac: [u8; 6]) -> io::Result<LinkAddr> {
    let [a, b, c, d, e, f] = mac;
    let raw = libc::sockaddr_ll {
        sll_family: u16::try_from(libc::AF_PACKET).unwrap_or_default(),
        sll_protocol: protocol.to_be(),
        sll_ifindex: i32::try_from(index).map_err(io::Error::other)?,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [a, b, c, d, e, f, 0, 0],
    };
    let length = u32::try_from(size_of::<libc::sockaddr_ll>()).map_err(io::Error::other)?;
    // SAFETY: the pointer is to a live, fully initialised sockaddr_ll of family AF_PACKET, and the length is its size;
    // from_raw copies it.
    let address = unsafe { LinkAddr::from_raw((&raw const raw).cast(), Some(length)) };
    address.ok_or_else(|| io::Error::other("no link-layer address"))
}

/// Joins an Ethernet multicast group.
#[expect(unsafe_code, reason = "neither nix nor socket2 sets PACKET_ADD_MEMBERSHIP")]
fn join(socket: &Socket, index: u32, [a, b, c, d, e, f]: [u8; 6]) -> io::Result<()> {
    let request = libc::packet_mreq {
        mr_ifindex: i32::try_from(index).map_err(io::Error::other)?,
        mr_type: u16::try_from(libc::PACKET_MR_MULTICAST).map_err(io::Error::other)?,
        mr_alen: 6,
        mr_address: [a, b, c, d, e, f, 0, 0],
    };
    let length = u32::try_from(size_of::<libc::packet_mreq>()).map_err(io::Error::other)?;
    let value: *const libc::packet_mreq = &raw const request;
    // SAFETY: the descriptor is open for the whole call, and the kernel reads `length` bytes from a live packet_mreq.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_PACKET,
            libc::PACKET_ADD_MEMBERSHIP,
            value.cast(),
            length,
        )
    };
    Errno::result(result).map(|_| ()).map_err(Into::into)
}

/// Returns the UDP payload of an IPv4 packet without link header; `None` if the packet is truncated.
///
/// No checksum is checked: between virtual NICs that of UDP is not computed.
pub(crate) fn udp_payload(packet: &[u8]) -> Option<&[u8]> {
    let header = Ipv4HeaderSlice::from_slice(packet).ok()?;
    let udp = UdpSlice::from_slice(packet.get(header.slice().len()..)?).ok()?;
    // etherparse takes a length of zero for that of a jumbogram.
    (udp.length() != 0).then(|| udp.payload())
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::poll::{PollFd, PollFlags, poll};
    use proptest::prelude::*;

    #[tokio::test]
    async fn a_frame_is_read_before_the_runtime_has_noticed_it() {
        assert!(nix::unistd::geteuid().is_root(), "packet sockets need root");
        let loopback = Interface { name: "lo".into(), index: 1, mac: [0; 6], addresses: Vec::new() };
        let socket = PacketSocket::open(&loopback, Frames::DhcpReplies).unwrap();
        std::net::UdpSocket::bind("127.0.0.1:0").unwrap().send_to(b"reply", "127.0.0.1:68").unwrap();
        assert_eq!(poll(&mut [PollFd::new(socket.socket.as_fd(), PollFlags::POLLIN)], 20_000_u16), Ok(1));
        let mut buffer = [0; 100];
        let frame = socket.try_receive(&mut buffer).unwrap();
        assert_eq!(udp_payload(&buffer[..frame.length]), Some(&b"reply"[..]));
    }

    #[test]
    fn payload_of_a_packet_with_trailing_padding() {
        let mut packet = vec![0x45; 20];
        packet.extend_from_slice(&[0, 67, 0, 68, 0, 11, 0, 0, 1, 2, 3, 9, 9]);
        assert_eq!(udp_payload(&packet), Some(&[1, 2, 3][..]));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            let _ = udp_payload(&bytes);
        }
    }
}
