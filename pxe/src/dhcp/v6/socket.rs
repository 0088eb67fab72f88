//! Sends and receives the messages of a [client](super::client::Client).
//!
//! The client uses a packet socket. So it need not wait for duplicate address detection of its link-local address, a
//! firewall drops no reply, and the node's own server never receives the client's messages. The socket works without a
//! tokio runtime, because PID 1 has none.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use tokio::io::unix::AsyncFd;

use super::request::MAX_MESSAGE;
use super::{CLIENT_PORT, LINK_SERVERS, SERVER_PORT};
use crate::dhcp::interface::Interface;
use crate::dhcp::packet_socket::{Frames, RawSocket};
use crate::ipv6::packet::{self, Packet};
use crate::link_changes::register;

/// The socket of one exchange.
#[derive(Debug)]
pub struct ClientSocket {
    frames: RawSocket,
    mac: [u8; 6],
    /// A duplicate of the socket, which the first call of [`Self::receive`] registers with the runtime.
    watched: Option<AsyncFd<OwnedFd>>,
}

impl ClientSocket {
    /// Opens it on `interface`.
    ///
    /// # Errors
    /// Without `CAP_NET_RAW`, or if the interface is gone.
    pub fn open(interface: &Interface) -> io::Result<Self> {
        let frames = RawSocket::open(interface, Frames::Dhcp6Replies)?;
        Ok(Self { frames, mac: interface.mac, watched: None })
    }

    /// Sends a message to all servers and relays of the link.
    ///
    /// # Errors
    /// If the interface is down.
    pub fn send(&self, message: &[u8]) -> io::Result<()> {
        let frame = packet::datagram(self.mac, LINK_SERVERS, [CLIENT_PORT, SERVER_PORT], message);
        self.frames.send(frame.to, &frame.packet)
    }

    /// Reads a message to port 546, which may be for another client.
    ///
    /// # Errors
    /// `WouldBlock` if there is none, and another error if the interface has gone down.
    pub fn try_receive(&self) -> io::Result<Vec<u8>> {
        receive_from(&self.frames)
    }

    /// Waits for a message to port 546, which may be for another client. Needs a tokio runtime. Cancel safe.
    ///
    /// # Errors
    /// If the interface has gone down.
    pub async fn receive(&mut self) -> io::Result<Vec<u8>> {
        let watched = match self.watched.take() {
            Some(watched) => watched,
            None => register(self.frames.as_fd().try_clone_to_owned()?)?,
        };
        let watched = self.watched.insert(watched);
        watched.async_io(tokio::io::Interest::READABLE, |_| receive_from(&self.frames)).await
    }
}

fn receive_from(frames: &RawSocket) -> io::Result<Vec<u8>> {
    let mut buffer = [0; MAX_MESSAGE];
    let frame = frames.receive(&mut buffer)?;
    let packet = buffer.get(..frame.length).and_then(Packet::parse);
    Ok(packet.and_then(|packet| packet.datagram(CLIENT_PORT)).unwrap_or_default().to_vec())
}
