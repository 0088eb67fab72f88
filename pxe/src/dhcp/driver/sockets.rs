//! The sockets of the DHCP service.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::libc;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, sendmsg, setsockopt, sockopt,
};
use socket2::{Domain, Socket, Type};
use tokio::io::Interest;

use super::DriverError;
use super::relay_port::RelayPort;
use crate::bind::{self, BindError};
use crate::dhcp::config::Mode;
use crate::dhcp::core::Arrival;
use crate::dhcp::interface::Interface;
use crate::dhcp::packet::SERVER_PORT;
use crate::dhcp::packet_socket::{Frames, PacketSocket, enlarge_buffer};
use crate::ipv6::Families;
use crate::other_nics::{NicSockets, OtherNics};
use crate::ra::ALL_ROUTERS;

/// Port of PXE boot servers (PXE 2.1 §2.2.4).
const BOOT_SERVER_PORT: u16 = 4011;

/// The bound UDP sockets. A process hands them over to its successor.
#[derive(Debug)]
pub struct Sockets {
    /// Port 67.
    pub server: UdpSocket,
    /// Port 4011; without it some firmware finds no boot file next to another DHCP server.
    pub boot: Option<UdpSocket>,
}

impl Sockets {
    /// Binds both ports on an interface. Works before the interface has an address.
    ///
    /// # Errors
    /// [`DriverError`] names the process that uses port 67, or the missing permission.
    pub fn bind(interface: &Interface) -> Result<Self, DriverError> {
        let server =
            bind_port(interface, SERVER_PORT).map_err(|error| explain(error, interface, SERVER_PORT))?;
        let boot = bind_port(interface, BOOT_SERVER_PORT)
            .inspect_err(|error| tracing::warn!(%error, "UDP port 4011 cannot be bound; some firmware will find no boot file"))
            .ok();
        Ok(Self { server, boot })
    }

    /// Uses the sockets that a predecessor bound.
    #[must_use]
    pub fn from_fds(server: OwnedFd, boot: Option<OwnedFd>) -> Self {
        Self { server: server.into(), boot: boot.map(Into::into) }
    }

    /// Duplicates the sockets, for a successor.
    ///
    /// # Errors
    /// If the process has no file descriptors left.
    pub fn try_clone(&self) -> io::Result<Self> {
        let boot = self.boot.as_ref().map(UdpSocket::try_clone).transpose()?;
        Ok(Self { server: self.server.try_clone()?, boot })
    }
}

fn bind_port(interface: &Interface, port: u16) -> Result<UdpSocket, BindError> {
    let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
    let socket = bind::udp(address, Some(&interface.name))?;
    let prepare = || {
        socket.set_broadcast(true)?;
        enlarge_buffer(&socket)?;
        socket.into_std()
    };
    prepare().map_err(|source| BindError::new(bind::Transport::Udp, address, Some(&interface.name), source))
}

fn explain(error: BindError, interface: &Interface, port: u16) -> DriverError {
    match error {
        BindError::InUse { owner, .. } => DriverError::PortInUse { port, owner },
        BindError::Denied { .. } => DriverError::Permission {
            what: "bind the DHCP port",
            capability: "CAP_NET_BIND_SERVICE and CAP_NET_RAW",
        },
        BindError::Other { source, .. } => socket_error("bind the DHCP port", interface, source),
    }
}

pub(super) fn socket_error(what: &'static str, interface: &Interface, source: io::Error) -> DriverError {
    DriverError::Socket { what, interface: interface.name.clone(), source }
}

/// All sockets that the task uses.
#[derive(Debug, Default)]
pub(in crate::dhcp) struct Endpoints {
    pub(in crate::dhcp) server: Option<Endpoint>,
    pub(super) boot: Option<Endpoint>,
    /// Replies of other servers.
    pub(in crate::dhcp) replies: Option<PacketSocket>,
    /// Router solicitations.
    pub(super) solicitations: Option<PacketSocket>,
    /// Keeps this node in the all-routers multicast group, to which router solicitations go.
    _all_routers: Option<Socket>,
    /// ARP packets, which show the addresses in use.
    pub(super) arp: Option<PacketSocket>,
    /// The ports of `server` and `boot` on other NICs. Relays, renewing clients and firmware send to this node's address.
    pub(super) server_elsewhere: NicSockets,
    pub(super) boot_elsewhere: NicSockets,
    /// The IPv6 packets of the link.
    pub(super) ipv6: Option<PacketSocket>,
    pub(super) relays: Option<RelayPort>,
}

impl Endpoints {
    /// Opens the sockets that `mode` needs: none when off, no ARP and solicitations as a proxy.
    pub(in crate::dhcp) fn open(
        interface: &Interface,
        sockets: Option<&Sockets>,
        mode: Mode,
    ) -> Result<Self, DriverError> {
        let Some(sockets) = sockets else { return Ok(Self::default()) };
        let sockets =
            sockets.try_clone().map_err(|error| socket_error("duplicate the sockets", interface, error))?;
        let endpoint = |socket, port| {
            Endpoint::new(socket, port, interface.index)
                .map_err(|error| socket_error("use the DHCP sockets", interface, error))
        };
        let gives = matches!(mode, Mode::Full | Mode::Auto);
        Ok(Self {
            server: Some(endpoint(sockets.server, SERVER_PORT)?),
            boot: sockets.boot.map(|socket| endpoint(socket, BOOT_SERVER_PORT)).transpose()?,
            replies: Some(open_packet_socket(interface, Frames::DhcpReplies)?),
            solicitations: gives.then(|| open_packet_socket(interface, Frames::Solicitations)).transpose()?,
            _all_routers: if gives { join_all_routers(interface) } else { None },
            arp: gives.then(|| open_packet_socket(interface, Frames::ArpSenders)).transpose()?,
            ..Self::default()
        })
    }

    /// Opens the sockets of IPv6, and closes those that only IPv4 needs. Port 67 stays, to see firmware that lacks IPv6.
    pub(super) fn use_families(
        &mut self,
        interface: &Interface,
        families: Families,
    ) -> Result<(), DriverError> {
        if families.prefix().is_some() {
            self.ipv6 = Some(open_packet_socket(interface, Frames::Ipv6ForServers)?);
            self.relays = Some(RelayPort::open(interface));
        }
        if !families.has_ipv4() {
            self.replies = None;
            self.arp = None;
        }
        Ok(())
    }

    /// Also receives what is sent to this node's address on other `nics`.
    pub(super) fn listen_on(&mut self, nics: OtherNics) -> io::Result<()> {
        if let Some(server) = &self.server {
            self.server_elsewhere = NicSockets::beside(&server.socket, nics)?;
        }
        if let Some(boot) = &self.boot {
            self.boot_elsewhere = NicSockets::beside(&boot.socket, nics)?;
        }
        Ok(())
    }

    /// Reads a request from any NIC: to port 4011 if `boot`, else to port 67. `WouldBlock` if there is none.
    /// The other NICs come first: a flood of broadcasts does not reach them.
    pub(super) fn try_receive(&self, boot: bool, buffer: &mut [u8]) -> io::Result<(usize, Arrival)> {
        let endpoint = if boot { &self.boot } else { &self.server };
        let elsewhere = if boot { &self.boot_elsewhere } else { &self.server_elsewhere };
        let endpoint = endpoint.as_ref().ok_or(io::ErrorKind::WouldBlock)?;
        let other = elsewhere.iter().find_map(|socket| endpoint.try_receive(socket, buffer).ok());
        other.map_or_else(|| endpoint.try_receive(&endpoint.socket, buffer), Ok)
    }
}

/// Joins the group of all routers: a switch with MLD snooping forwards solicitations only to its members.
/// Returns `None` if the kernel has no IPv6.
fn join_all_routers(interface: &Interface) -> Option<Socket> {
    let socket = Socket::new(Domain::IPV6, Type::DGRAM.cloexec(), None).ok()?;
    socket.join_multicast_v6(&ALL_ROUTERS.address, interface.index).ok()?;
    Some(socket)
}

fn open_packet_socket(interface: &Interface, frames: Frames) -> Result<PacketSocket, DriverError> {
    PacketSocket::open(interface, frames).map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => {
            DriverError::Permission { what: "open a packet socket", capability: "CAP_NET_RAW" }
        }
        _ => socket_error("open a packet socket", interface, error),
    })
}

/// A UDP socket that is registered with the tokio runtime.
#[derive(Debug)]
pub(in crate::dhcp) struct Endpoint {
    socket: tokio::net::UdpSocket,
    port: u16,
    index: u32,
}

impl Endpoint {
    fn new(socket: UdpSocket, port: u16, index: u32) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        Ok(Self { socket: tokio::net::UdpSocket::from_std(socket)?, port, index })
    }

    pub(super) async fn readable(&self) -> io::Result<()> {
        self.socket.readable().await
    }

    /// Reads a packet from a socket of this port, with its sender and how it was addressed; `WouldBlock` if there is none.
    fn try_receive(&self, socket: &tokio::net::UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, Arrival)> {
        socket.try_io(Interest::READABLE, || {
            let mut control = nix::cmsg_space!(libc::in_pktinfo);
            let mut parts = [IoSliceMut::new(buffer)];
            let fd = socket.as_raw_fd();
            let message = recvmsg::<SockaddrIn>(fd, &mut parts, Some(&mut control), MsgFlags::empty())?;
            let source =
                message.address.map_or(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0), SocketAddrV4::from);
            let info = message.cmsgs()?.find_map(|part| match part {
                ControlMessageOwned::Ipv4PacketInfo(info) => Some(info),
                _ => None,
            });
            // For a unicast packet the kernel's "local address" equals the destination, for a broadcast it does not.
            let unicast = info.is_some_and(|info| info.ipi_addr.s_addr == info.ipi_spec_dst.s_addr);
            Ok((message.bytes, Arrival { source, unicast, port: self.port }))
        })
    }

    /// Sends a packet from the address `from`. While the interface lacks that address, the kernel chooses the source.
    pub(in crate::dhcp) fn send(&self, packet: &[u8], to: SocketAddrV4, from: Ipv4Addr) -> io::Result<()> {
        match self.send_from(packet, to, from) {
            Err(nix::Error::EINVAL | nix::Error::EADDRNOTAVAIL | nix::Error::ENETUNREACH) => {
                self.send_from(packet, to, Ipv4Addr::UNSPECIFIED).map_err(Into::into)
            }
            other => other.map_err(Into::into),
        }
    }

    fn send_from(&self, packet: &[u8], to: SocketAddrV4, from: Ipv4Addr) -> nix::Result<()> {
        let any = libc::in_addr { s_addr: 0 };
        let info = libc::in_pktinfo {
            ipi_ifindex: i32::try_from(self.index).unwrap_or_default(),
            ipi_spec_dst: libc::in_addr { s_addr: u32::from(from).to_be() },
            ipi_addr: any,
        };
        let control = [ControlMessage::Ipv4PacketInfo(&info)];
        let parts = [IoSlice::new(packet)];
        let to = SockaddrIn::from(to);
        sendmsg(self.socket.as_raw_fd(), &parts, &control, MsgFlags::MSG_DONTWAIT, Some(&to)).map(|_| ())
    }
}
