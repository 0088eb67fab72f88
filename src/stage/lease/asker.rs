//! Runs the DHCP client of one family on one NIC, without blocking.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::Context;
use fabric::swarm::FabricTag;
use pxe::dhcp::host::{self, Identity};
use pxe::dhcp::interface::Interface;
use pxe::dhcp::v6::client::{self, Outcome};
use pxe::dhcp::v6::socket::ClientSocket;
use socket2::{Domain, Socket, Type};

use super::Lease;
use crate::nic::Nic;
use crate::trust_root;

/// Most packets that are read from one NIC at a time.
const MAX_PACKETS: usize = 64;
const UUID_FILE: &str = "/sys/class/dmi/id/product_uuid";

/// The family to ask in, and the address that the machine prefers.
#[derive(Debug, Clone, Copy)]
pub(crate) enum PreferredAddress {
    Ipv4(Option<Ipv4Addr>),
    Ipv6(Option<Ipv6Addr>),
}

/// A DHCPv4 or DHCPv6 client with its socket.
pub(super) enum DhcpClient {
    Ipv4(UdpSocket, Box<host::Client>),
    Ipv6(ClientSocket, client::Client),
}

impl DhcpClient {
    pub(super) fn new(nic: &Nic, now: Duration, preferred: PreferredAddress) -> anyhow::Result<Self> {
        let context = || format!("cannot use DHCP on {}", nic.name);
        let machine = std::fs::read_to_string(UUID_FILE).unwrap_or_default().trim().parse().ok();
        let identity = Identity { mac: nic.mac.0, machine };
        // The kernel may not have random bytes yet, and the number only tells this machine's boots apart.
        let [_, _, mac_end @ ..] = nic.mac.0;
        let transaction = now.subsec_nanos() ^ u32::from_be_bytes(mac_end);
        Ok(match preferred {
            PreferredAddress::Ipv4(wanted) => {
                let client = host::Client::new(identity, transaction, wanted);
                Self::Ipv4(open(nic).with_context(context)?, Box::new(client))
            }
            PreferredAddress::Ipv6(wanted) => {
                let socket = ClientSocket::open(&Interface::find(&nic.name)?).with_context(context)?;
                let fabric = *FabricTag::of(trust_root::read()?.as_bytes()).as_bytes();
                Self::Ipv6(socket, client::Client::new(identity, fabric, transaction, wanted))
            }
        })
    }

    pub(super) fn is_ipv6(&self) -> bool {
        matches!(self, Self::Ipv6(..))
    }

    /// Reads the answers, and sends what is due. Returns the lease once a server has granted one.
    /// Errors of the socket, such as a lost link, count as no answer.
    pub(super) fn poll(&mut self, now: Duration) -> Option<Lease> {
        match self {
            Self::Ipv4(socket, client) => {
                let mut buffer = [0; 1500];
                for _ in 0..MAX_PACKETS {
                    let Ok(length) = socket.recv(&mut buffer) else { break };
                    if let Some(lease) = client.receive(now, &buffer[..length]) {
                        return Lease::of(&lease.terms);
                    }
                }
                let packet = client.poll(now)?;
                let _ = socket.send_to(&packet.bytes, (packet.to, 67));
            }
            Self::Ipv6(socket, client) => {
                for _ in 0..MAX_PACKETS {
                    let Ok(reply) = socket.try_receive() else { break };
                    if let Some(Outcome::Leased { address, grant, .. }) = client.receive(now, &reply) {
                        return Lease::over_ipv6(address, &grant);
                    }
                }
                let _ = socket.send(&client.poll(now)?);
            }
        }
        None
    }
}

fn open(nic: &Nic) -> std::io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    socket.bind_device(Some(nic.name.as_bytes()))?;
    socket.set_broadcast(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, 68)).into())?;
    Ok(socket.into())
}
