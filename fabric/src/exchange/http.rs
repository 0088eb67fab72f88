//! An HTTP/1.1 client for range requests on one kept-alive connection per peer.
//!
//! Owns the connection, the order of requests on it and the strict parsing of answers. Never verifies content and never
//! chooses the peer. Between members a [`Secure`] encrypts the connection, and each request carries a token; all
//! else is the same.
//!
//! Task: one per [`HttpSource`], owned by it; dropping the source ends it. Channel: requests, bounded by `QUEUE`. Up
//! to `PIPELINE` requests are written before the first is answered, so that the peer's sender never waits for a round
//! trip (RFC 9112 §9.3.2). Cancel safety: a dropped `fetch` leaves the queue at once. If its answer is already
//! arriving, the connection is closed: reading the rest would cost more than a new connection.

mod connection;
#[doc(hidden)]
pub mod fuzz;
mod head;
mod watermark;

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, oneshot};

use super::source::{ChunkSource, SourceError};
use crate::id::BlobId;

/// The query of a request for one chunk that the peer must verify before it sends it.
pub const CHECK: &str = "check";

/// Requests in the queue of a connection. The exchange never has more under way with one peer.
const QUEUE: usize = 64;

/// Requests written before the first of them is answered.
/// Two hide the round trip; a few more keep a fast link busy while a run is verified.
const PIPELINE: usize = 4;

/// The timeouts of a connection.
#[derive(Debug, Clone, Copy)]
pub struct HttpTimeouts {
    /// For the connection, and again for the TLS handshake.
    /// A neighbour on the same switch answers in milliseconds, or after 1 s if the first packet was lost (RFC 6298
    /// section 2.1). The timeout of a request is longer, so that it can still take the other route.
    pub connect: Duration,
    /// The window in which at least [`min_progress`](Self::min_progress) bytes must arrive.
    pub stall: Duration,
    /// Fewest bytes per window.
    pub min_progress: u64,
    /// A connection without requests is closed after this time.
    pub idle: Duration,
}

impl Default for HttpTimeouts {
    fn default() -> Self {
        Self {
            connect: Duration::from_millis(1500),
            stall: Duration::from_secs(5),
            min_progress: 4096,
            idle: Duration::from_secs(30),
        }
    }
}

/// The byte stream that carries HTTP: TCP or TLS.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {
    /// Returns the TCP connection below it.
    fn socket(&self) -> &TcpStream;

    /// Returns how many bytes the stream may buffer before it yields any, as with an incomplete TLS record.
    fn held_back(&self) -> usize {
        0
    }
}

impl ByteStream for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }
}

/// Encrypts a connection and checks the key of the peer.
#[async_trait]
pub trait Secure: Send + Sync + 'static {
    /// Performs the handshake; the caller sets the timeout.
    ///
    /// # Errors
    /// If the peer has another key, or closes the connection.
    async fn secure(&self, stream: TcpStream) -> io::Result<Box<dyn ByteStream>>;
}

/// The TLS connector and the token that are needed to fetch from a member.
pub struct TlsAccess {
    /// Encrypts the connection.
    pub secure: Arc<dyn Secure>,
    /// The bearer token of each request (RFC 6750 section 2.1). Never logged.
    pub token: String,
}

impl fmt::Debug for TlsAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsAccess")
    }
}

/// Fetches ranges of `http://ADDRESS/blob/HASH` from one peer.
#[derive(Debug)]
pub struct HttpSource {
    requests: mpsc::Sender<connection::Request>,
    abandoned: Arc<Notify>,
}

/// Waits for an answer; notifies the connection if it is dropped first.
struct PendingAnswer<'a> {
    answer: oneshot::Receiver<connection::Answered>,
    abandoned: &'a Notify,
    over: bool,
}

impl Drop for PendingAnswer<'_> {
    fn drop(&mut self) {
        if !self.over {
            self.answer.close();
            self.abandoned.notify_one();
        }
    }
}

impl HttpSource {
    /// Creates a source for the HTTP service at `address`.
    /// Connects at the first request. Must be called inside a tokio runtime.
    #[must_use]
    pub fn new(address: SocketAddr) -> Self {
        Self::with_timeouts(address, None, HttpTimeouts::default())
    }

    /// Creates a source for the service of a member.
    #[must_use]
    pub fn private(address: SocketAddr, private: TlsAccess) -> Self {
        Self::with_timeouts(address, Some(private), HttpTimeouts::default())
    }

    /// Creates a source with other timeouts.
    #[must_use]
    pub fn with_timeouts(address: SocketAddr, private: Option<TlsAccess>, timeouts: HttpTimeouts) -> Self {
        let (requests, queue) = mpsc::channel(QUEUE);
        let abandoned = Arc::new(Notify::new());
        tokio::spawn(connection::serve(address, private, timeouts, queue, Arc::clone(&abandoned)));
        Self { requests, abandoned }
    }

    async fn get(
        &self,
        blob: &BlobId,
        bytes: Range<u64>,
        checked: bool,
        sink: &mut Vec<u8>,
    ) -> Result<(), SourceError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let (reply, answer) = oneshot::channel();
        let request = connection::Request::new(*blob, bytes, checked, std::mem::take(sink), reply);
        let gone = || SourceError::Unreachable("the connection's task has ended".into());
        self.requests.send(request).await.map_err(|_| gone())?;
        let mut waiting = PendingAnswer { answer, abandoned: &self.abandoned, over: false };
        let answered = (&mut waiting.answer).await;
        waiting.over = true;
        let (buffer, result) = answered.map_err(|_| gone())?;
        *sink = buffer;
        result
    }
}

#[async_trait]
impl ChunkSource for HttpSource {
    async fn fetch(&self, blob: &BlobId, bytes: Range<u64>, sink: &mut Vec<u8>) -> Result<(), SourceError> {
        self.get(blob, bytes, false, sink).await
    }

    async fn fetch_checked(
        &self,
        blob: &BlobId,
        bytes: Range<u64>,
        sink: &mut Vec<u8>,
    ) -> Result<(), SourceError> {
        self.get(blob, bytes, true, sink).await
    }
}
