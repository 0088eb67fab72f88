//! The sockets of a node's services. They are bound here or come from the previous process; a duplicate of each is
//! kept for the next one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};

use anyhow::Context;
use model::families::Families;
use model::node_options::{DhcpMode, NodeConfig};
use model::ports::bulk_port;
use pxe::bind::{self, BindError, Transport};
use pxe::dhcp::driver::Sockets as DhcpSockets;
use pxe::dhcp::interface::Interface;
use pxe::other_nics::OtherNics;
use serde::{Deserialize, Serialize};
use tokio::net::UdpSocket;

use crate::subjects::Role;

/// Port of TFTP (RFC 1350).
const TFTP_PORT: u16 = 69;
/// How many other ports a node tries for its swarm. Nearly always the first one is free.
const OTHER_PORTS: usize = 64;
/// Where a node looks for those other ports: above the ports that Linux gives to outgoing connections.
const SPARE_PORTS: std::ops::Range<u16> = 61_000..65_000;

/// The purpose of a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum SocketRole {
    /// The listening control socket.
    Control,
    /// The listening socket of the HTTP service.
    Http,
    /// The listening socket of the members' HTTP service in a private fabric.
    Bulk,
    /// The second socket of the HTTP service, where the node has both families.
    HttpIpv6,
    /// The second socket of the members' service.
    BulkIpv6,
    /// Reserves the swarm's port, so that no user can bind it while no process listens there. libp2p binds its own sockets.
    Swarm,
    /// Like [`Self::Swarm`], for the node's second address.
    SwarmIpv6,
    /// The socket of the TFTP service.
    Tftp,
    /// The socket of the DHCP service.
    Dhcp,
    /// The socket of the PXE boot service, port 4011.
    DhcpBoot,
}

impl SocketRole {
    /// Whether the socket belongs to the boot services, which are bound to an interface.
    pub(crate) fn is_for_boot(self) -> bool {
        matches!(self, Self::Tftp | Self::Dhcp | Self::DhcpBoot)
    }
}

/// The sockets of the node's services.
#[derive(Default)]
pub(crate) struct Sockets {
    /// Bound already, not in use yet.
    ready: Vec<(SocketRole, OwnedFd)>,
    /// Duplicates of those in use, for a successor.
    kept: Vec<(SocketRole, OwnedFd)>,
}

impl Sockets {
    /// Creates the set from the sockets of the previous process.
    pub(crate) fn received(ready: Vec<(SocketRole, OwnedFd)>) -> Self {
        Self { ready, kept: Vec::new() }
    }

    /// Returns the bound socket for `role`, if there is one.
    pub(crate) fn take(&mut self, role: SocketRole) -> Option<OwnedFd> {
        let position = self.ready.iter().position(|(kind, _)| *kind == role)?;
        Some(self.ready.swap_remove(position).1)
    }

    /// Binds the sockets of the DHCP service, which starts later.
    pub(crate) fn bind_dhcp(&mut self, config: &NodeConfig) -> anyhow::Result<()> {
        if config.dhcp != DhcpMode::Off && !self.has(SocketRole::Dhcp) {
            let DhcpSockets { server, boot } = DhcpSockets::bind(&Interface::find(&config.interface)?)?;
            self.ready.push((SocketRole::Dhcp, server.into()));
            self.ready.extend(boot.map(|boot| (SocketRole::DhcpBoot, boot.into())));
        }
        Ok(())
    }

    /// Binds the socket of the TFTP service, which starts later. The node must know its families.
    pub(crate) fn bind_tftp(&mut self, config: &NodeConfig) -> anyhow::Result<()> {
        if !self.has(SocketRole::Tftp) {
            let socket = bind_tftp(&config.interface, config.families)?;
            self.ready.push((SocketRole::Tftp, socket.into_std()?.into()));
        }
        Ok(())
    }

    /// Binds the socket of the HTTP service, which starts later. Clients wait in its queue until then.
    /// Returns its port: the socket of a previous process keeps its own.
    pub(crate) fn bind_http(&mut self, at: SocketAddr) -> anyhow::Result<u16> {
        let listener = match self.take(SocketRole::Http) {
            Some(socket) => std::net::TcpListener::from(socket),
            None => bind::tcp(at)?.into_std()?,
        };
        let port = listener.local_addr()?.port();
        self.ready.push((SocketRole::Http, listener.into()));
        Ok(port)
    }

    /// Reserves the swarm's port at these `addresses`, and returns it. In a private fabric, also binds the port for chunks.
    ///
    /// If a user has taken the `usual` port, it chooses another one. Peers read it in the node's description.
    pub(crate) fn reserve_swarm(&mut self, addresses: &[IpAddr], usual: u16, is_private: bool) -> u16 {
        let Err(taken @ BindError::InUse { .. }) = self.reserve_swarm_at(addresses, usual, is_private) else {
            // The swarm reports any other error.
            return usual;
        };
        for port in std::iter::repeat_with(|| fastrand::u16(SPARE_PORTS)).take(OTHER_PORTS) {
            if self.reserve_swarm_at(addresses, port, is_private).is_ok() {
                tracing::warn!("{taken}. The node uses port {port} until its next start");
                return port;
            }
        }
        usual
    }

    fn reserve_swarm_at(
        &mut self,
        addresses: &[IpAddr],
        port: u16,
        is_private: bool,
    ) -> Result<(), BindError> {
        let roles = [(SocketRole::Swarm, SocketRole::Bulk), (SocketRole::SwarmIpv6, SocketRole::BulkIpv6)];
        for (address, (swarm, bulk)) in addresses.iter().zip(roles) {
            self.bind_unless_held(swarm, SocketAddr::new(*address, port), bind::reserve)?;
            if is_private {
                let listen = |at| {
                    let listener = bind::tcp(at)?.into_std();
                    listener
                        .map(OwnedFd::from)
                        .map_err(|error| BindError::new(Transport::Tcp, at, None, error))
                };
                self.bind_unless_held(bulk, SocketAddr::new(*address, bulk_port(port)), listen)?;
            }
        }
        Ok(())
    }

    /// Makes sure that the socket for `role` is bound to `at`.
    fn bind_unless_held(
        &mut self,
        role: SocketRole,
        at: SocketAddr,
        bind: impl FnOnce(SocketAddr) -> Result<OwnedFd, BindError>,
    ) -> Result<(), BindError> {
        let held = self.take(role).map(std::net::TcpListener::from);
        let socket = match held.filter(|socket| socket.local_addr().is_ok_and(|own| own == at)) {
            Some(socket) => socket.into(),
            None => bind(at)?,
        };
        self.ready.push((role, socket));
        Ok(())
    }

    /// Closes the sockets of the boot services, which are bound to an interface.
    pub(crate) fn release_boot(&mut self) {
        self.ready.retain(|(role, _)| !role.is_for_boot());
        self.kept.retain(|(role, _)| !role.is_for_boot());
    }

    fn has(&self, role: SocketRole) -> bool {
        self.ready.iter().any(|(kind, _)| *kind == role)
    }

    /// Duplicates the bound socket of the DHCP service, if there is one.
    pub(crate) fn copy_dhcp(&self) -> std::io::Result<Option<DhcpSockets>> {
        let server = self.ready.iter().find(|(role, _)| *role == SocketRole::Dhcp);
        let server = server.map(|(_, socket)| socket.try_clone()).transpose()?;
        Ok(server.map(|server| DhcpSockets::from_fds(server, None)))
    }

    /// Returns the bound sockets of the DHCP service, if there are any.
    pub(crate) fn take_dhcp(&mut self) -> Option<DhcpSockets> {
        let server = self.take(SocketRole::Dhcp)?;
        Some(DhcpSockets::from_fds(server, self.take(SocketRole::DhcpBoot)))
    }

    /// Keeps a duplicate of `socket` for a successor, in place of an earlier one.
    pub(crate) fn keep(&mut self, role: SocketRole, socket: &impl AsFd) -> std::io::Result<()> {
        let duplicate = socket.as_fd().try_clone_to_owned()?;
        self.kept.retain(|(other, _)| *other != role);
        self.kept.push((role, duplicate));
        Ok(())
    }

    /// Returns the socket for `role`: the bound one, else a new one from `bind`.
    pub(super) fn obtain<S: AsFd>(
        &mut self,
        role: SocketRole,
        adopt: impl FnOnce(OwnedFd) -> std::io::Result<S>,
        bind: impl FnOnce() -> Result<S, BindError>,
    ) -> anyhow::Result<S> {
        let socket = match self.take(role) {
            Some(socket) => adopt(socket).context("cannot use a socket of the previous process")?,
            None => bind()?,
        };
        self.keep(role, &socket).context("cannot duplicate a socket")?;
        Ok(socket)
    }

    /// Returns all sockets for a successor.
    pub(crate) fn into_handover(self) -> Vec<(SocketRole, OwnedFd)> {
        self.kept.into_iter().chain(self.ready).collect()
    }
}

/// The NICs on which the boot services answer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Nics<'a> {
    /// The interface that has the node's address.
    pub(super) interface: &'a str,
    pub(super) others: OtherNics,
}

impl<'a> Nics<'a> {
    pub(super) fn new(interface: &'a str, role: Role) -> Self {
        // An operator may run a second `up` on a NIC without an address.
        let others = if role.owns_machine() { OtherNics::SameSubnetOrUnused } else { OtherNics::SameSubnet };
        Self { interface, others }
    }
}

/// Binds TFTP on all addresses of an interface. A socket of IPv6 takes IPv4 too.
pub(super) fn bind_tftp(interface: &str, families: Families) -> Result<UdpSocket, BindError> {
    let any: IpAddr =
        if families == Families::Ipv4 { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    bind::udp(SocketAddr::new(any, TFTP_PORT), Some(interface))
}
