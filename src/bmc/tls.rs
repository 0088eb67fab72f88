//! An open TLS connection to a BMC, with the fingerprint of the key that the BMC has proved to own.
//!
//! It accepts any key: the caller compares the fingerprint before it sends a request.

mod config;

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fabric::http_client::{self, Error};
use ring::digest::{SHA256, digest};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::server::ParsedCertificate;

use crate::failure::Failure;
use ::config::configuration::bmc::{Bmc, FINGERPRINT};

/// A connection whose handshake is complete.
pub(crate) struct Connection {
    pub(crate) http: http_client::Connection,
    pub(crate) fingerprint: String,
}

impl Connection {
    /// Connects to a BMC. Returns `None` if the name lookup or the handshake fails.
    /// curl may then still succeed, because it supports more kinds of TLS and more name services.
    pub(crate) fn open(bmc: &Bmc, timeout: Duration) -> Result<Option<Self>, Failure> {
        let began = Instant::now();
        let (Ok(name), Ok(addresses)) =
            (ServerName::try_from(bmc.address.clone()), bmc.authority().to_socket_addrs())
        else {
            return Ok(None);
        };
        let stream =
            connect(&addresses.collect::<Vec<_>>(), timeout).map_err(|error| match error.kind() {
                ErrorKind::TimedOut => Failure::timeout(timeout),
                _ => Failure::NoAnswer("no connection".to_owned()),
            })?;
        match http_client::block_on(timeout.saturating_sub(began.elapsed()), Self::shake_hands(name, stream))
        {
            Err(Error::Timeout) => Err(Failure::timeout(timeout)),
            connection => Ok(connection.ok()),
        }
    }

    async fn shake_hands(name: ServerName<'static>, stream: TcpStream) -> Result<Self, Error> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let connector = TlsConnector::from(Arc::new(config::config().map_err(io::Error::other)?));
        // The certificate proves nothing until the handshake is complete.
        let stream = connector.connect(name, tokio::net::TcpStream::from_std(stream)?).await?;
        let (_, tls) = stream.get_ref();
        let certificate = tls.peer_certificates().and_then(<[_]>::first);
        let certificate = certificate.ok_or(io::Error::from(ErrorKind::InvalidData))?;
        let key =
            ParsedCertificate::try_from(certificate).map_err(io::Error::other)?.subject_public_key_info();
        let fingerprint = format!("{FINGERPRINT}{}", STANDARD.encode(digest(&SHA256, &key)));
        Ok(Self { http: http_client::Connection::new(stream).await?, fingerprint })
    }
}

/// Connects to the first address that answers. Each gets an equal share of the `timeout`.
fn connect(addresses: &[SocketAddr], timeout: Duration) -> io::Result<TcpStream> {
    let share = timeout / u32::try_from(addresses.len().max(1)).unwrap_or(u32::MAX);
    let none = Err(ErrorKind::NotFound.into());
    addresses
        .iter()
        .fold(none, |found, address| found.or_else(|_| TcpStream::connect_timeout(address, share)))
}
