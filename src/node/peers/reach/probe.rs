//! Tests the way to another node's ports. No test makes a request, so none shows up in its events.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use nix::sys::socket::{getsockopt, setsockopt, sockopt};
use pxe::ping::{PING, PONG};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// How long a port may take to answer. TCP sends its SYN again after a second.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Milliseconds without an acknowledgement after which a segment counts as dropped. It was sent four times by then.
const UNACKNOWLEDGED_MS: u32 = 3000;
/// The IPv4 and TCP headers of a segment, with timestamps.
const HEADERS: u32 = 52;

async fn connect(to: SocketAddr) -> Option<TcpStream> {
    timeout(ANSWER_TIMEOUT, TcpStream::connect(to)).await.ok()?.ok()
}

/// Whether a TCP port accepts a connection.
pub(super) async fn accepts(to: SocketAddr) -> bool {
    connect(to).await.is_some()
}

/// Whether a UDP port answers a [ping](pxe::ping).
pub(super) async fn pongs(to: SocketAddr) -> bool {
    let ask = async {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
        socket.send_to(PING, to).await?;
        let mut answer = [0; PONG.len()];
        socket.recv(&mut answer).await.map(|_| answer == PONG)
    };
    matches!(timeout(ANSWER_TIMEOUT, ask).await, Ok(Ok(true)))
}

/// What became of the largest packet that this machine and another one agree on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FullPacket {
    /// Its size, which is about the smaller of the two MTUs.
    pub(crate) bytes: u32,
    pub(crate) has_arrived: bool,
}

/// Sends one full segment to an HTTP service; `None` if that accepts no connection.
/// The other kernel's acknowledgement decides, so a busy service does not matter.
pub(crate) async fn send_full_packet(to: SocketAddr) -> Option<FullPacket> {
    let mut stream = connect(to).await?;
    setsockopt(&stream, sockopt::TcpUserTimeout, &UNACKNOWLEDGED_MS).ok()?;
    let segment = getsockopt(&stream, sockopt::TcpMaxSeg).ok()?;
    let mut head = b"OPTIONS * HTTP/1.1\r\nPadding: ".to_vec();
    head.resize(segment as usize, b'x');
    stream.write_all(&head).await.ok()?;
    stream.shutdown().await.ok()?;
    let longest = 2 * Duration::from_millis(UNACKNOWLEDGED_MS.into());
    let is_lost = matches!(timeout(longest, stream.read_u8()).await, Ok(Err(error)) if error.kind() == ErrorKind::TimedOut);
    Some(FullPacket { bytes: segment + HEADERS, has_arrived: !is_lost })
}
