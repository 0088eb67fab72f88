//! Sends and receives the packets of a [client](super::Client) whose machine is running.
//!
//! It uses a packet socket. So a firewall drops no reply, a request can come from 0.0.0.0 although the interface has an
//! address, and the node's own server never hears it: a switch learns a binding only from an answer that passes it.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Socket, Type};

use super::Outgoing;
use crate::dhcp::interface::Interface;
use crate::dhcp::packet::{CLIENT_PORT, MAX_PACKET, SERVER_PORT};
use crate::dhcp::packet_socket::{Frames, PacketSocket, udp_payload};

/// Lengths of the headers (RFC 791, RFC 768).
const IP_HEADER: u16 = 20;
const UDP_HEADER: u16 = 8;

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
    let udp_length = u16::try_from(payload.len()).map_err(io::Error::other)? + UDP_HEADER;
    let [from_high, from_low] = [from.to_bits() >> 16, from.to_bits() & 0xffff].map(|half| half as u16);
    // Version 4 without options, no fragments, 64 hops, UDP.
    let mut header = [0x4500, IP_HEADER + udp_length, 0, 0, 0x4011, 0, from_high, from_low, 0xffff, 0xffff];
    header[5] = checksum(&header);
    let words = header.into_iter().chain([CLIENT_PORT, SERVER_PORT, udp_length, 0]);
    Ok(words.flat_map(u16::to_be_bytes).chain(payload.iter().copied()).collect())
}

/// Returns the Internet checksum (RFC 1071).
fn checksum(words: &[u16]) -> u16 {
    let mut sum = 0_u16;
    for word in words {
        let (added, carry) = sum.overflowing_add(*word);
        sum = added + u16::from(carry);
    }
    !sum
}
