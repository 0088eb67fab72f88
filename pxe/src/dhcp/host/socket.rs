//! Sends and receives the packets of a [client](super::Client) whose machine is running.
//!
//! Broadcasts and replies use a packet socket, for three reasons. A firewall drops no reply. A request can come from 0.0.0.0
//! although the interface has an address. And the node's own server never receives the request, which matters because a
//! switch with DHCP snooping learns a binding only from a reply that passes through the switch.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use etherparse::{IpNumber, Ipv4Header, UdpHeader};
use socket2::{Domain, Socket, Type};

use super::Outgoing;
use crate::dhcp::interface::Interface;
use crate::dhcp::packet::{CLIENT_PORT, MAX_PACKET, SERVER_PORT};
use crate::dhcp::packet_socket::{Frames, PacketSocket, udp_payload};

/// The time to live that Linux gives its own packets.
const HOPS: u8 = 64;

/// The sockets of one exchange.
#[derive(Debug)]
pub struct ClientSocket {
    interface: Interface,
    frames: PacketSocket,
    /// Sends to one server. It stays open, or the kernel would tell the server that the port is closed.
    unicast: Option<Socket>,
}

impl ClientSocket {
    /// Opens it on `interface`.
    ///
    /// # Errors
    /// Without `CAP_NET_RAW`, or if the interface is gone.
    pub fn open(interface: Interface) -> io::Result<Self> {
        let frames = PacketSocket::open(&interface, Frames::DhcpReplies)?;
        Ok(Self { interface, frames, unicast: None })
    }

    /// Sends a packet.
    ///
    /// # Errors
    /// If the interface is down, or there is no route to the server.
    pub fn send(&mut self, packet: &Outgoing) -> io::Result<()> {
        if packet.to.is_broadcast() {
            return self.frames.send([0xff; 6], &datagram(packet.from, &packet.bytes)?);
        }
        let socket = Socket::new(Domain::IPV4, Type::DGRAM.nonblocking(), None)?;
        // The image's own client may use the port for another interface.
        socket.set_reuse_address(true)?;
        socket.bind_device(Some(self.interface.name.as_bytes()))?;
        socket.bind(&SocketAddr::from((packet.from, CLIENT_PORT)).into())?;
        let server = SocketAddr::from((packet.to, SERVER_PORT));
        self.unicast.insert(socket).send_to(&packet.bytes, &server.into())?;
        Ok(())
    }

    /// Waits for a packet to port 68, which may be for another client. Cancel safe.
    ///
    /// # Errors
    /// If the interface has gone down.
    pub async fn receive(&self) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; MAX_PACKET];
        loop {
            self.frames.readable().await?;
            match self.frames.try_receive(&mut buffer) {
                Ok(frame) => {
                    let payload = buffer.get(..frame.length).and_then(udp_payload);
                    return Ok(payload.unwrap_or_default().to_vec());
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// Returns the IP packet that broadcasts `payload`. The checksum of UDP is optional, and left out.
fn datagram(from: Ipv4Addr, payload: &[u8]) -> io::Result<Vec<u8>> {
    let udp = UdpHeader::without_ipv4_checksum(CLIENT_PORT, SERVER_PORT, payload.len())
        .map_err(io::Error::other)?;
    let mut ip =
        Ipv4Header::new(udp.length, HOPS, IpNumber::UDP, from.octets(), Ipv4Addr::BROADCAST.octets())
            .map_err(io::Error::other)?;
    ip.dont_fragment = false;
    ip.header_checksum = ip.calc_header_checksum();
    Ok([&ip.to_bytes()[..], &udp.to_bytes(), payload].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broadcast_has_no_flags_and_only_the_checksum_of_ip() {
        let ip = [0x45, 0, 0, 29, 0, 0, 0, 0, 64, 17, 0x7a, 0xd1, 0, 0, 0, 0, 255, 255, 255, 255];
        let udp = [0, 68, 0, 67, 0, 9, 0, 0, 7];
        assert_eq!(datagram(Ipv4Addr::UNSPECIFIED, &[7]).unwrap(), [&ip[..], &udp].concat());
    }
}
