//! Port 547, at which DHCPv6 relays reach a node.
//!
//! A handover to a new process does not pass this socket on: clients repeat a request within seconds. The old process may
//! still hold the port for a moment, and another program for longer, so the node retries the bind with a backoff.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep_until};

use crate::bind::{self, BindError};
use crate::dhcp::interface::Interface;
use crate::dhcp::packet_socket::enlarge_buffer;
use crate::dhcp::v6;

/// The first pause between two attempts, which doubles, and the longest.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// The attempt whose failure is reported: after 6 s, when no predecessor is left.
const REPORTED_ATTEMPT: u32 = 8;

#[derive(Debug)]
pub(super) struct RelayPort {
    interface: Interface,
    socket: Option<UdpSocket>,
    attempts: u32,
    next_attempt: Instant,
}

impl RelayPort {
    pub(super) fn open(interface: &Interface) -> Self {
        let mut port =
            Self { interface: interface.clone(), socket: None, attempts: 0, next_attempt: Instant::now() };
        port.try_to_bind();
        port
    }

    /// Returns the socket, if the port is bound.
    pub(super) fn socket(&self) -> Option<&UdpSocket> {
        self.socket.as_ref()
    }

    /// Waits until the port is bound and has a datagram. Cancel safe.
    pub(super) async fn readable(&mut self) -> io::Result<()> {
        loop {
            if let Some(socket) = &self.socket {
                return socket.readable().await;
            }
            sleep_until(self.next_attempt).await;
            self.try_to_bind();
        }
    }

    fn try_to_bind(&mut self) {
        let pause = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(self.attempts));
        self.next_attempt = Instant::now() + pause.min(LONGEST_PAUSE);
        self.attempts = self.attempts.saturating_add(1);
        match bind_and_join(&self.interface) {
            Ok(socket) => self.socket = Some(socket),
            Err(error) if self.attempts == REPORTED_ATTEMPT => {
                tracing::warn!("machines behind DHCPv6 relays cannot boot from this node: {error}");
            }
            Err(_) => {}
        }
    }
}

fn bind_and_join(interface: &Interface) -> Result<UdpSocket, BindError> {
    let address = SocketAddr::from((Ipv6Addr::UNSPECIFIED, v6::SERVER_PORT));
    let socket = bind::udp(address, Some(&interface.name))?;
    let prepare = || {
        enlarge_buffer(&socket)?;
        // A switch with MLD snooping forwards the requests on the link only to members of their group.
        socket.join_multicast_v6(&v6::LINK_SERVERS.address, interface.index)?;
        socket.join_multicast_v6(&v6::SITE_SERVERS, interface.index)
    };
    prepare()
        .map_err(|source| BindError::new(bind::Transport::Udp, address, Some(&interface.name), source))?;
    Ok(socket)
}
