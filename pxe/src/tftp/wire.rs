//! The sockets of TFTP: one for requests, and one for each transfer.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::{EAGAIN, EINTR, ENOBUFS};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, getsockopt, recv, recvmsg, send, sendmsg,
    sockopt,
};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;

use super::TftpConfig;
use super::negotiate::{MAX_BLKSIZE, MIN_BLKSIZE};
use super::packet::DATA_HEADER;
use crate::bind::canonical;

/// Bytes of IPv4, UDP and TFTP headers in a DATA packet.
const IPV4_OVERHEAD: u16 = 20 + 8 + DATA_HEADER as u16;
/// Bytes of IPv6, UDP and TFTP headers in a DATA packet.
const IPV6_OVERHEAD: u16 = 40 + 8 + DATA_HEADER as u16;
/// The MTU that every IPv6 link has (RFC 8200 section 5).
const IPV6_MTU: u16 = 1280;
/// The MTU if the kernel does not report one.
const ETHERNET_MTU: u16 = 1500;
/// Most datagrams that the kernel makes out of one buffer (`UDP_MAX_SEGMENTS`).
const MAX_SEGMENTS: usize = 64;
/// Most bytes in such a buffer: an IP packet without its headers.
const MAX_SEGMENTED_BYTES: usize = 65_000;

/// A datagram on the listening socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Arrival {
    pub(super) len: usize,
    pub(super) client: SocketAddr,
    /// The address it was sent to, or the address to answer from if that was a broadcast; unspecified if the kernel
    /// does not report it.
    pub(super) local: IpAddr,
}

/// Receives one datagram, with the address it was sent to.
pub(super) async fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<Arrival> {
    socket.async_io(Interest::READABLE, || receive_now(socket, buffer)).await
}

/// Receives one datagram without waiting; `WouldBlock` if there is none.
pub(super) fn try_receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<Arrival> {
    socket.try_io(Interest::READABLE, || receive_now(socket, buffer))
}

fn receive_now(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<Arrival> {
    let mut slices = [IoSliceMut::new(buffer)];
    let mut space = nix::cmsg_space!(nix::libc::in6_pktinfo);
    let message = recvmsg::<SockaddrStorage>(
        socket.as_raw_fd(),
        &mut slices,
        Some(&mut space),
        MsgFlags::MSG_DONTWAIT,
    )?;
    let client = message
        .address
        .as_ref()
        .and_then(socket_addr)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "datagram without a sender"))?;
    let local = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(IpAddr::V4(Ipv4Addr::from(u32::from_be(info.ipi_spec_dst.s_addr))))
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::V6(Ipv6Addr::from(info.ipi6_addr.s6_addr))),
        _ => None,
    });
    let local = local.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |local| local.to_canonical());
    Ok(Arrival { len: message.bytes, client, local })
}

fn socket_addr(address: &SockaddrStorage) -> Option<SocketAddr> {
    let address = address
        .as_sockaddr_in()
        .map(|v4| SocketAddr::V4(SocketAddrV4::from(*v4)))
        .or_else(|| address.as_sockaddr_in6().map(|v6| SocketAddr::V6(SocketAddrV6::from(*v6))))?;
    Some(canonical(address))
}

/// The socket of one transfer, connected to its client.
#[derive(Debug)]
pub(super) struct TransferSocket {
    socket: UdpSocket,
    /// The kernel makes several DATA packets out of one buffer (`UDP_SEGMENT`). Cleared when it refuses.
    segmentation: AtomicBool,
}

impl TransferSocket {
    /// Opens a socket that answers `client` from `local`, on the interface of `listener` if there is one and it is bound.
    pub(super) fn open(
        listener: Option<&UdpSocket>,
        client: SocketAddr,
        local: IpAddr,
        config: &TftpConfig,
    ) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(client), Type::DGRAM, Some(Protocol::UDP))?;
        socket.set_nonblocking(true)?;
        if let Some(listener) = listener
            && let Some(device) = SockRef::from(listener).device()?
        {
            socket.bind_device(Some(&device))?;
        }
        socket.bind(&bind_address(client, local).into())?;
        socket.connect(&client.into())?;
        Ok(Self {
            socket: UdpSocket::from_std(socket.into())?,
            segmentation: AtomicBool::new(config.segmentation_offload),
        })
    }

    /// Returns a socket whose calls block for at most `timeout`.
    pub(super) fn into_blocking(self, timeout: Duration) -> io::Result<std::net::UdpSocket> {
        let socket = self.socket.into_std()?;
        socket.set_nonblocking(false)?;
        socket.set_write_timeout(Some(timeout))?;
        socket.set_read_timeout(Some(timeout))?;
        Ok(socket)
    }

    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Returns the largest block that needs no fragmentation on the way to `client`.
    pub(super) fn max_blksize(&self, client: SocketAddr) -> u16 {
        let payload = if client.is_ipv4() {
            let mtu = getsockopt(&self.socket, sockopt::IpMtu)
                .ok()
                .and_then(|mtu| u16::try_from(mtu.min(65_535)).ok());
            mtu.unwrap_or(ETHERNET_MTU).saturating_sub(IPV4_OVERHEAD)
        } else {
            IPV6_MTU - IPV6_OVERHEAD
        };
        payload.clamp(MIN_BLKSIZE, MAX_BLKSIZE)
    }

    /// Waits for a datagram.
    ///
    /// A further datagram that is already queued does not wake the caller again: call [`Self::try_receive`] unless a
    /// block was sent since. This saves one system call for each block.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            self.socket.readable().await?;
            let mut received = Ok(None);
            // Always report the socket as empty: the runtime then waits for the next datagram, and does not miss one
            // that arrived since `readable`.
            let _ = self.socket.try_io(Interest::READABLE, || {
                received = self.try_receive(buffer);
                Err::<(), _>(io::ErrorKind::WouldBlock.into())
            });
            if let Some(len) = received? {
                return Ok(len);
            }
        }
    }

    /// Receives a datagram if there is one.
    pub(super) fn try_receive(&self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        match recv(self.socket.as_raw_fd(), buffer, MsgFlags::MSG_DONTWAIT) {
            Ok(len) => Ok(Some(len)),
            Err(Errno::EAGAIN | Errno::EINTR) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn send(&self, packet: &[u8]) -> io::Result<()> {
        let flags = MsgFlags::MSG_DONTWAIT;
        self.write(|| send(self.socket.as_raw_fd(), packet, flags)).await
    }

    /// Sends `packets`, which follow each other in memory; all but the last have `packet_len` bytes.
    ///
    /// One system call carries as many as the kernel takes (udp(7), `UDP_SEGMENT`). musl's `sendmmsg` would make one
    /// call for each.
    pub(super) async fn send_packets(&self, packets: &[u8], packet_len: usize) -> io::Result<()> {
        let at_once = (MAX_SEGMENTED_BYTES / packet_len.max(1)).clamp(1, MAX_SEGMENTS);
        for batch in packets.chunks(packet_len.max(1) * at_once) {
            if batch.len() > packet_len && self.segmentation.load(Ordering::Relaxed) {
                match self.send_segmented(batch, packet_len).await {
                    Ok(()) => continue,
                    Err(error) if is_segmentation_refusal(&error) => {
                        self.segmentation.store(false, Ordering::Relaxed);
                    }
                    Err(error) => return Err(error),
                }
            }
            for packet in batch.chunks(packet_len.max(1)) {
                self.send(packet).await?;
            }
        }
        Ok(())
    }

    async fn send_segmented(&self, packets: &[u8], packet_len: usize) -> io::Result<()> {
        let packet_len = u16::try_from(packet_len).map_err(|_| io::ErrorKind::InvalidInput)?;
        let segment = [ControlMessage::UdpGsoSegments(&packet_len)];
        let packets = [IoSlice::new(packets)];
        let fd = self.socket.as_raw_fd();
        self.write(|| sendmsg::<()>(fd, &packets, &segment, MsgFlags::MSG_DONTWAIT, None)).await
    }

    /// Calls `send`, and waits if the socket's buffer is full.
    async fn write(&self, send: impl Fn() -> nix::Result<usize>) -> io::Result<()> {
        // Try without waiting first: the buffer almost always has room.
        let sent = match send() {
            Err(Errno::EAGAIN) => self.socket.async_io(Interest::WRITABLE, || Ok(send()?)).await,
            sent => sent.map_err(Into::into),
        };
        sent_or_lost(sent)
    }
}

/// Treats a full queue as a lost packet, which the retransmission timer repairs.
pub(super) fn sent_or_lost(sent: io::Result<usize>) -> io::Result<()> {
    match sent {
        Err(error) if matches!(error.raw_os_error(), Some(ENOBUFS | EAGAIN | EINTR)) => Ok(()),
        result => result.map(drop),
    }
}

/// Whether a kernel or device reports that it cannot segment. Each datagram is then sent by itself.
fn is_segmentation_refusal(error: &io::Error) -> bool {
    [Errno::EINVAL, Errno::EIO, Errno::EOPNOTSUPP, Errno::EMSGSIZE, Errno::ENOPROTOOPT]
        .iter()
        .any(|refusal| error.raw_os_error() == Some(*refusal as i32))
}

/// Returns the address to answer from. The kernel chooses the port.
fn bind_address(client: SocketAddr, local: IpAddr) -> SocketAddr {
    match (client, local) {
        (SocketAddr::V4(_), IpAddr::V4(local)) if !local.is_broadcast() && !local.is_multicast() => {
            SocketAddr::new(local.into(), 0)
        }
        // A link-local address needs the interface it belongs to.
        (SocketAddr::V6(client), IpAddr::V6(local)) if !local.is_multicast() => {
            SocketAddr::V6(SocketAddrV6::new(local, 0, 0, client.scope_id()))
        }
        (SocketAddr::V4(_), _) => SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0),
        (SocketAddr::V6(_), _) => SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), 0),
    }
}
