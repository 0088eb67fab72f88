//! TLS 1.3 between nodes, authenticated by their own keys.
//!
//! The server uses the node's Ed25519 key as a raw public key (RFC 7250). The client accepts only the key that the peer
//! proved on its swarm connection. There are no certificates, so nothing expires, and neither names nor clocks are
//! needed. The client authenticates itself in its requests with a *bulk token*, which the server issued to it for fetching
//! blobs. Sessions are not resumed, because a connection serves many requests.
//!
//! The same key also signs in Noise and members' descriptions. Each use has its own prefix (RFC 8446 section 4.4.3 for
//! TLS), so that a signature cannot be reused elsewhere.
//!
//! Owns the configurations of server and client. Never decides which key to trust: the caller names it.

mod key;
pub mod pass;
mod provider;

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use async_trait::async_trait;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, Error, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use crate::exchange::HttpSource;
use crate::exchange::http::{ByteStream, Secure, TlsAccess};
use crate::id::NodeId;
use crate::swarm::{BulkAccess, NodeKey, NodePublicKey};

/// Bytes that a client reads at once. rustls alone makes a system call for each 4 KiB.
const READ_BUFFER: usize = 128 << 10;

/// Most bytes of content in one record (RFC 8446 section 5.1). None of them can be read before the record is complete.
const MAX_RECORD: usize = 16 << 10;

/// TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
#[error("cannot set up TLS with this node's key")]
pub struct TlsError(#[from] Error);

/// The TLS server of a node.
#[derive(Clone)]
pub struct TlsServer(TlsAcceptor);

impl TlsServer {
    /// Creates the server of the node with `key`.
    ///
    /// # Errors
    /// [`TlsError`], which indicates a bug in this program.
    pub fn new(key: &NodeKey) -> Result<Self, TlsError> {
        let resolver = AlwaysResolvesServerRawPublicKeys::new(Arc::new(key::certified(key)));
        let mut config =
            ServerConfig::builder_with_details(provider::provider(), Arc::new(provider::NoClock))
                .with_protocol_versions(&[&TLS13])?
                .with_no_client_auth()
                .with_cert_resolver(Arc::new(resolver));
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(Self(TlsAcceptor::from(Arc::new(config))))
    }

    /// Runs the handshake with a client; the caller sets the deadline.
    ///
    /// # Errors
    /// If the handshake fails or the connection breaks.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<server::TlsStream<TcpStream>> {
        self.0.accept(stream).await
    }
}

/// Creates a source that fetches from the bulk service at `address`, with a peer's `access`. Needs a tokio runtime.
///
/// # Errors
/// [`TlsError`], which indicates a bug in this program.
pub fn source(address: IpAddr, access: &BulkAccess) -> Result<HttpSource, TlsError> {
    let secure = Arc::new(TlsClient::new(access.key)?);
    Ok(HttpSource::private((address, access.port).into(), TlsAccess { secure, token: access.token.reveal() }))
}

/// A TLS client for one peer.
#[derive(Clone)]
pub struct TlsClient(TlsConnector);

impl TlsClient {
    /// Creates a client that connects only to the node with this key.
    ///
    /// # Errors
    /// [`TlsError`], which indicates a bug in this program.
    pub fn new(peer: NodePublicKey) -> Result<Self, TlsError> {
        Self::for_node(peer.node_id().ok_or_else(|| Error::General("the key is not valid".into()))?)
    }

    /// Creates a client that connects only to the node with this id, which is the hash of its key.
    ///
    /// # Errors
    /// [`TlsError`], which indicates a bug in this program.
    pub fn for_node(peer: NodeId) -> Result<Self, TlsError> {
        let mut config =
            ClientConfig::builder_with_details(provider::provider(), Arc::new(provider::NoClock))
                .with_protocol_versions(&[&TLS13])?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(key::ExpectedKey(peer)))
                .with_no_client_auth();
        config.enable_sni = false;
        config.resumption = Resumption::disabled();
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Runs the handshake with the peer; the caller sets the deadline.
    ///
    /// # Errors
    /// If the server has another key, the handshake fails, or the connection breaks.
    pub async fn connect(&self, stream: TcpStream) -> io::Result<client::TlsStream<BufReader<TcpStream>>> {
        // Neither sent nor checked: the key identifies the peer.
        let unused = ServerName::IpAddress(IpAddr::V4(Ipv4Addr::UNSPECIFIED).into());
        self.0.connect(unused, BufReader::with_capacity(READ_BUFFER, stream)).await
    }
}

impl ByteStream for client::TlsStream<BufReader<TcpStream>> {
    fn socket(&self) -> &TcpStream {
        self.get_ref().0.get_ref()
    }

    fn held_back(&self) -> usize {
        MAX_RECORD
    }
}

#[async_trait]
impl Secure for TlsClient {
    async fn secure(&self, stream: TcpStream) -> io::Result<Box<dyn ByteStream>> {
        Ok(Box::new(self.connect(stream).await?))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    async fn hello(server: TlsServer, client: TlsClient) -> (io::Result<()>, io::Result<Vec<u8>>) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let serve = async {
            let (stream, _) = listener.accept().await?;
            let mut stream = server.accept(stream).await?;
            stream.write_all(b"hello").await?;
            stream.shutdown().await
        };
        let ask = async {
            let mut stream = client.connect(TcpStream::connect(address).await?).await?;
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await?;
            Ok(received)
        };
        tokio::join!(serve, ask)
    }

    #[tokio::test]
    async fn only_the_expected_key_is_accepted() {
        let key = NodeKey::generate();
        let other = NodeKey::generate();
        let server = TlsServer::new(&key).unwrap();
        let (served, received) = hello(server.clone(), TlsClient::new(key.public()).unwrap()).await;
        served.unwrap();
        assert_eq!(received.unwrap(), b"hello");
        let (served, received) = hello(server, TlsClient::new(other.public()).unwrap()).await;
        assert!(served.is_err());
        assert!(received.unwrap_err().to_string().contains("expected key"));
    }

    #[tokio::test]
    async fn a_server_without_the_secret_key_is_refused() {
        let key = NodeKey::generate();
        let other = NodeKey::generate();
        let resolver =
            AlwaysResolvesServerRawPublicKeys::new(Arc::new(key::presenting(&other, key.public())));
        let config = ServerConfig::builder_with_details(provider::provider(), Arc::new(provider::NoClock))
            .with_protocol_versions(&[&TLS13])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(resolver));
        let server = TlsServer(TlsAcceptor::from(Arc::new(config)));
        let (served, received) = hello(server, TlsClient::new(key.public()).unwrap()).await;
        assert!(served.is_err() && received.is_err());
    }
}
