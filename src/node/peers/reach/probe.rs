//! Probes the network path to another node's ports. The probes cause no events on that node.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use fabric::http_client::{Connection, Error, get_once, within};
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
const IPV4_HEADERS: u32 = 52;
/// The IPv6 and TCP headers of a segment, with timestamps.
const IPV6_HEADERS: u32 = 72;

/// An HTTP path that a node of every release refuses with a short text, and without an event.
const NO_BLOB: &str = "/blob/none";

async fn connect(to: SocketAddr) -> Option<TcpStream> {
    timeout(ANSWER_TIMEOUT, TcpStream::connect(to)).await.ok()?.ok()
}

/// Whether a TCP port accepts a connection.
pub(crate) async fn accepts(to: SocketAddr) -> bool {
    connect(to).await.is_some()
}

/// Whether a server that is no node answers on an HTTP port. No answer proves nothing: the node may be busy.
pub(super) async fn is_other_server(to: SocketAddr) -> bool {
    let Some(stream) = connect(to).await else { return false };
    let Ok(mut connection) = Connection::new(stream).await else { return false };
    let ask = connection.send(get_once("bootfabric", NO_BLOB), String::new());
    let mut response = match within(ANSWER_TIMEOUT, ask).await {
        Ok(response) => response,
        Err(error) => return matches!(error, Error::InvalidResponse(_)),
    };
    // The text of a node's refusal begins with its status: `404 Not Found: no file …`.
    let refusal = format!("{} {}: ", response.status(), response.reason());
    let mut text = Vec::new();
    let read = async {
        while text.len() < refusal.len()
            && let Ok(Some(bytes)) = response.next_bytes().await
        {
            text.extend_from_slice(&bytes);
        }
    };
    // Another server may keep the connection open, or reset it. What it has sent by then decides.
    let _ = timeout(ANSWER_TIMEOUT, read).await;
    !text.starts_with(refusal.as_bytes())
}

/// Whether a UDP port answers a [ping](pxe::ping).
pub(super) async fn answers_ping(to: SocketAddr) -> bool {
    let ask = async {
        let any: IpAddr =
            if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.send_to(PING, to).await?;
        let mut answer = [0; PONG.len()];
        socket.recv(&mut answer).await.map(|_| answer == PONG)
    };
    matches!(timeout(ANSWER_TIMEOUT, ask).await, Ok(Ok(true)))
}

/// What became of the largest packet that this machine and another one agree on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FullPacket {
    /// The packet's size, which is about the smaller of the two MTUs.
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
    let headers = if to.is_ipv4() { IPV4_HEADERS } else { IPV6_HEADERS };
    Some(FullPacket { bytes: segment + headers, has_arrived: !is_lost })
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_an_answer_that_no_node_gives_means_another_server() {
        for (answer, is_other) in [
            ("HTTP/1.1 404 Not Found\r\nContent-Length: 22\r\n\r\n404 Not Found: no file", false),
            ("HTTP/1.1 403 Forbidden\r\n\r\n403 Forbidden: this fabric is private", false),
            ("", false),
            ("HTTP/1.1 404 Not Found\r\n\r\n404 page not found", true),
            ("HTTP/1.0 404 File not found\r\n\r\n<!DOCTYPE HTML>", true),
            ("HTTP/1.1 200 OK\r\n\r\n", true),
            ("SSH-2.0-OpenSSH\r\n", true),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert_ne!(stream.read(&mut [0; 1024]).await.unwrap(), 0);
                stream.write_all(answer.as_bytes()).await.unwrap();
            };
            let (found, ()) = tokio::join!(is_other_server(listener.local_addr().unwrap()), serve);
            assert_eq!(found, is_other, "{answer}");
        }
    }

    #[tokio::test]
    async fn a_ping_uses_the_family_of_its_target() {
        for loopback in ["127.0.0.1:0", "[::1]:0"] {
            let server = UdpSocket::bind(loopback).await.unwrap();
            let serve = async {
                let (_, client) = server.recv_from(&mut [0; 64]).await.unwrap();
                server.send_to(PONG, client).await.unwrap();
            };
            let (answers, _) =
                tokio::join!(answers_ping(server.local_addr().unwrap()), timeout(ANSWER_TIMEOUT, serve));
            assert!(answers, "{loopback}");
        }
    }
}
