//! A minimal HTTP client with one request per connection, for other nodes and for programs on this machine.

use std::fmt::Display;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::ensure;
use fabric::http_client::{self, Connection, Error};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};

/// The privileged source ports that Linux's NFS client uses too. The range avoids the ports of services and BMCs.
const PRIVILEGED: RangeInclusive<u16> = 665..=1023;

/// A GET request. Sending it returns the body, or `None` for the status 404.
#[derive(Debug)]
pub struct Get {
    host: String,
    target: String,
    token: Option<String>,
    limit: u64,
}

impl Get {
    /// Makes a request for `target`, which begins with a slash. A body of more than `limit` bytes is an error.
    pub fn new(host: impl Display, target: &str, limit: u64) -> Self {
        Self { host: host.to_string(), target: target.to_owned(), token: None, limit }
    }

    /// Adds a bearer token.
    #[must_use]
    pub fn with_token(self, token: impl Display) -> Self {
        Self { token: Some(token.to_string()), ..self }
    }

    /// Sends the request over `stream`. The caller sets the timeout.
    pub async fn send(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
    ) -> anyhow::Result<Option<String>> {
        found(self.exchange(Connection::new(stream).await?).await?)
    }

    /// Sends the request to `address`, and blocks for at most `timeout`. Async code must not call this.
    pub fn send_blocking(&self, address: SocketAddr, timeout: Duration) -> anyhow::Result<Option<String>> {
        let exchange = async {
            let stream = TcpStream::connect(address).await?;
            self.exchange(Connection::new(stream).await?).await
        };
        found(http_client::block_on(timeout, exchange)?)
    }

    /// Returns the status and the body of the response.
    async fn exchange(&self, mut connection: Connection) -> Result<(u16, String), Error> {
        let mut request = http_client::get_once(&self.host, &self.target);
        if let Some(token) = &self.token {
            request = request.header("Authorization", format!("Bearer {token}"));
        }
        let mut response = connection.send(request, String::new()).await?;
        Ok((response.status(), response.text(self.limit).await?))
    }
}

/// Connects to `address` from a port that only root can bind. Without a `source` address, the kernel chooses one.
pub async fn connect_as_root(source: Option<IpAddr>, address: SocketAddr) -> io::Result<TcpStream> {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    // Choose a random port: a peer may still have a connection from the same port, left from this machine's previous boot.
    let mut ports = Vec::from_iter(PRIVILEGED);
    fastrand::shuffle(&mut ports);
    for port in ports {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        match socket.bind((source.unwrap_or(any), port).into()) {
            Ok(()) => return socket.connect(address).await,
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

/// Returns the body for the status 200, and `None` for 404.
fn found((status, body): (u16, String)) -> anyhow::Result<Option<String>> {
    ensure!(matches!(status, 200 | 404), "HTTP status {status}");
    Ok((status == 200).then_some(body))
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_server_that_never_ends_is_cut_off_at_the_limit() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut endless = b"HTTP/1.1 200 OK\r\n\r\n".chain(std::io::repeat(b'a'));
        std::thread::spawn(move || std::io::copy(&mut endless, &mut listener.accept()?.0));
        let error = Get::new(address, "/", 100).send_blocking(address, Duration::from_secs(60)).unwrap_err();
        assert_eq!(error.to_string(), "the response is longer than 100 bytes");
    }
}
