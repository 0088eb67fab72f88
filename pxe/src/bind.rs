//! Opens the sockets that the services listen on.
//!
//! The error names the process that uses a port already.

mod owner;

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, UdpSocket};

pub use owner::{PortOwner, listening_users, second_owner};

/// Listen backlog: enough for all machines of a switch that are powered on together.
/// The kernel limits it to `net.core.somaxconn`.
const BACKLOG: i32 = 4096;
/// Only root can bind a lower port.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// Transport of a listening socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// A TCP listener.
    Tcp,
    /// A UDP socket.
    Udp,
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
        })
    }
}

/// A socket could not be opened for listening.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another process uses the port.
    #[error("{transport} {addr} is in use{}; stop that program or choose another port", owner_text(.owner.as_ref()))]
    InUse {
        /// The transport.
        transport: Transport,
        /// The address.
        addr: SocketAddr,
        /// The process that uses the port, if it is visible in `/proc`.
        owner: Option<PortOwner>,
    },
    /// The process may not use the port.
    #[error(
        "no permission to listen on {transport} {addr}; run as root, grant CAP_NET_BIND_SERVICE, or choose a port above 1023"
    )]
    Denied {
        /// The transport.
        transport: Transport,
        /// The address.
        addr: SocketAddr,
    },
    /// Another error, such as an address that no interface has.
    #[error("cannot listen on {transport} {addr}{}", device_text(.device.as_deref()))]
    Other {
        /// The transport.
        transport: Transport,
        /// The address.
        addr: SocketAddr,
        /// The interface.
        device: Option<String>,
        /// The cause.
        source: io::Error,
    },
}

fn owner_text(owner: Option<&PortOwner>) -> String {
    owner.map_or_default(|owner| format!(" by {owner}"))
}

fn device_text(device: Option<&str>) -> String {
    device.map_or_default(|device| format!(" on interface {device}"))
}

impl BindError {
    /// Explains why a socket of `transport` at `addr` could not be opened.
    #[must_use]
    pub fn new(transport: Transport, addr: SocketAddr, device: Option<&str>, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::AddrInUse => {
                Self::InUse { transport, addr, owner: PortOwner::find(transport, addr.port()) }
            }
            io::ErrorKind::PermissionDenied => Self::Denied { transport, addr },
            _ => Self::Other { transport, addr, device: device.map(str::to_owned), source },
        }
    }
}

/// Opens a TCP listener with `SO_REUSEADDR`. An IPv6 address also accepts IPv4 clients. Needs a tokio runtime.
///
/// # Errors
/// [`BindError`]; it names the process that uses the port, if that is visible.
pub fn tcp(addr: SocketAddr) -> Result<TcpListener, BindError> {
    let open = || {
        let socket = open(addr, None, Type::STREAM, Protocol::TCP)?;
        // Connections of a predecessor in TIME_WAIT must not block the port. A live listener still does.
        socket.set_reuse_address(true)?;
        socket.bind(&addr.into())?;
        socket.listen(BACKLOG)?;
        TcpListener::from_std(socket.into())
    };
    open().map_err(|source| BindError::new(Transport::Tcp, addr, None, source))
}

/// Reserves a TCP port against other users until the returned socket is closed. The socket accepts no connections.
///
/// Sockets of the same user with `SO_REUSEPORT` can still use the port (socket(7)).
///
/// # Errors
/// The same as for [`tcp`].
pub fn reserve(addr: SocketAddr) -> Result<OwnedFd, BindError> {
    let open = || {
        let socket = open(addr, None, Type::STREAM, Protocol::TCP)?;
        socket.set_reuse_port(true)?;
        socket.set_reuse_address(true)?;
        socket.bind(&addr.into())?;
        // `SO_REUSEADDR` allowed the bind despite old connections. Left on, it would let another user bind the port too.
        socket.set_reuse_address(false)?;
        Ok(socket.into())
    };
    open().map_err(|source| BindError::new(Transport::Tcp, addr, None, source))
}

/// Opens a UDP socket that reports the local address of each datagram (`IP_PKTINFO`). An IPv6 address also accepts IPv4
/// clients. Needs a tokio runtime.
///
/// With a `device` it receives packets of that interface only (`SO_BINDTODEVICE`). Servers for other interfaces can
/// then still bind a privileged port, even if they choose their device only afterwards, as dnsmasq does.
///
/// # Errors
/// [`BindError`]; it names the process that uses the port, if that is visible.
pub fn udp(addr: SocketAddr, device: Option<&str>) -> Result<UdpSocket, BindError> {
    let open = || {
        let socket = open(addr, device, Type::DGRAM, Protocol::UDP)?;
        if addr.is_ipv4() {
            setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        } else {
            setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
        }
        socket.bind(&addr.into())?;
        // Set `SO_REUSEADDR` only after the bind, so that the bind fails if another server has the port already.
        // On an unprivileged port the option would let any user share the port.
        if device.is_some() && (1..FIRST_UNPRIVILEGED_PORT).contains(&addr.port()) {
            socket.set_reuse_address(true)?;
        }
        UdpSocket::from_std(socket.into())
    };
    open().map_err(|source| BindError::new(Transport::Udp, addr, device, source))
}

fn open(addr: SocketAddr, device: Option<&str>, kind: Type, protocol: Protocol) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), kind, Some(protocol))?;
    socket.set_nonblocking(true)?;
    if addr.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    if let Some(device) = device {
        socket.bind_device(Some(device.as_bytes()))?;
    }
    Ok(socket)
}

/// Turns an IPv4-mapped IPv6 address into the IPv4 address.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => SocketAddr::new(IpAddr::V4(ip), address.port()),
        IpAddr::V6(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn a_port_in_use_names_its_owner() {
        let first = tcp("127.0.0.1:0".parse().unwrap()).unwrap();
        let addr = first.local_addr().unwrap();
        let error = tcp(addr).unwrap_err();
        let BindError::InUse { owner: Some(owner), .. } = &error else { panic!("{error:?}") };
        assert_eq!(owner.pid, std::process::id());
        assert!(error.to_string().contains(&format!("TCP {addr} is in use by ")), "{error}");
        assert!(error.to_string().contains(&format!("(pid {})", owner.pid)), "{error}");
    }

    #[tokio::test]
    async fn e6_a_udp_port_in_use_names_its_owner() {
        let first = udp("127.0.0.1:0".parse().unwrap(), None).unwrap();
        let addr = first.local_addr().unwrap();
        let error = udp(addr, None).unwrap_err();
        assert_matches!(&error, BindError::InUse { owner: Some(owner), .. } if owner.pid == std::process::id());
    }

    #[tokio::test]
    async fn the_error_names_an_address_that_no_interface_has() {
        let error = tcp("192.0.2.1:80".parse().unwrap()).unwrap_err();
        assert!(error.to_string().contains("192.0.2.1:80"), "{error}");
    }
}
