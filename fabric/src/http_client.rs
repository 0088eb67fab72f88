//! The HTTP/1 client for small requests: hyper on a stream that the caller has opened.
//!
//! The caller chooses the stream, so it can check a TLS key first, or connect in another network namespace.
//! A [`Connection`] spawns no task: it makes progress only while one of its methods is awaited.
//! Chunks have their own client in [`exchange`](crate::exchange), which pipelines its requests.

mod stream;

use std::error::Error as _;
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::ext::ReasonPhrase;
use hyper::http::request::Builder;
use hyper::{HeaderMap, Request};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::{self, Runtime};

use self::stream::Stream;

/// Most bytes of the head of a response. A BMC sends about one kilobyte.
const MAX_HEAD: usize = 64 << 10;

/// Reads and writes the stream. `None` after the connection has ended.
type Driver = Option<http1::Connection<TokioIo<Stream>, String>>;

/// Why a request has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The target or a header field has a character that HTTP forbids.
    #[error("invalid HTTP request")]
    InvalidRequest(#[from] hyper::http::Error),
    /// The server has sent something else than HTTP/1.
    #[error("invalid HTTP response")]
    InvalidResponse(#[source] hyper::Error),
    /// The connection has ended before the response was complete.
    #[error("the connection was closed")]
    Closed(#[source] hyper::Error),
    /// The body has more bytes than this limit.
    #[error("the response is longer than {0} bytes")]
    TooLong(u64),
    /// The time given to [`within`] has passed.
    #[error("timeout")]
    Timeout,
    /// The socket or the runtime cannot be set up.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<hyper::Error> for Error {
    fn from(error: hyper::Error) -> Self {
        // hyper reports a malformed chunk as an I/O error.
        let cause = error.source().and_then(|cause| cause.downcast_ref()).map(io::Error::kind);
        if error.is_parse() || matches!(cause, Some(ErrorKind::InvalidData | ErrorKind::InvalidInput)) {
            Self::InvalidResponse(error)
        } else {
            Self::Closed(error)
        }
    }
}

/// Begins a request for `target`, which begins with a slash.
pub fn request(method: &str, host: &str, target: &str) -> Builder {
    Request::builder().method(method).uri(target).header("Host", host)
}

/// Begins a GET request after which the server closes the connection.
pub fn get_once(host: &str, target: &str) -> Builder {
    request("GET", host, target).header("Connection", "close")
}

/// A connection to one server, for one request after another.
#[derive(Debug)]
pub struct Connection {
    sender: http1::SendRequest<String>,
    driver: Driver,
}

impl Connection {
    /// Takes over a connected `stream`. Sends nothing yet.
    ///
    /// # Errors
    /// If hyper cannot set up the connection.
    pub async fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Result<Self, Error> {
        // Some BMCs know header names only in title case, and some send sloppy headers.
        let (sender, driver) = http1::Builder::new()
            .title_case_headers(true)
            .allow_spaces_after_header_name_in_responses(true)
            .ignore_invalid_headers_in_responses(true)
            .max_header_size(MAX_HEAD)
            .handshake(TokioIo::new(Stream::new(stream)))
            .await?;
        Ok(Self { sender, driver: Some(driver) })
    }

    /// Sends a request with this `body`, which may be empty, and waits for the head of the response.
    ///
    /// # Errors
    /// Also [`Error::Closed`] if the server has closed the connection after an earlier response.
    pub async fn send(&mut self, request: Builder, body: String) -> Result<Response<'_>, Error> {
        let Self { sender, driver } = self;
        let request = request.body(body)?;
        drive(driver, sender.ready()).await?;
        let response = drive(driver, sender.send_request(request)).await?;
        Ok(Response { response, driver })
    }
}

/// A response whose head has arrived.
#[derive(Debug)]
pub struct Response<'a> {
    response: hyper::Response<Incoming>,
    driver: &'a mut Driver,
}

impl Response<'_> {
    /// Returns the status code.
    #[must_use]
    pub fn status(&self) -> u16 {
        self.response.status().as_u16()
    }

    /// Returns the text after the status code.
    #[must_use]
    pub fn reason(&self) -> &str {
        match self.response.extensions().get::<ReasonPhrase>() {
            Some(unusual) => str::from_utf8(unusual.as_bytes()).unwrap_or_default(),
            None => self.response.status().canonical_reason().unwrap_or_default(),
        }
    }

    /// Returns the header fields.
    #[must_use]
    pub fn headers(&self) -> &HeaderMap {
        self.response.headers()
    }

    /// Waits for the next bytes of the body; `None` at its end. Cancel safe.
    ///
    /// # Errors
    /// If the body is malformed, or shorter than announced.
    pub async fn next_bytes(&mut self) -> Result<Option<Bytes>, Error> {
        let frame = drive(self.driver, self.response.body_mut().frame()).await.transpose()?;
        // Trailers are the only other kind of frame, and they come last.
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }

    /// Reads the whole body, which may have `limit` bytes. Replaces invalid UTF-8.
    ///
    /// # Errors
    /// If the body is malformed, shorter than announced, or too long.
    pub async fn text(&mut self, limit: u64) -> Result<String, Error> {
        let mut body = Vec::new();
        while let Some(bytes) = self.next_bytes().await? {
            body.extend_from_slice(&bytes);
            if body.len() as u64 > limit {
                return Err(Error::TooLong(limit));
            }
        }
        Ok(String::from_utf8_lossy_owned(body))
    }
}

/// Runs the connection until `work` is done.
async fn drive<T>(driver: &mut Driver, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    if let Some(running) = driver {
        tokio::select! {
            biased;
            result = &mut work => return result,
            // hyper passes each error that affects a request on to `work`.
            _ = running => *driver = None,
        }
    }
    work.await
}

/// Gives `work` at most the time `timeout`.
///
/// # Errors
/// [`Error::Timeout`], or the error of `work`.
pub async fn within<T>(timeout: Duration, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::time::timeout(timeout, work).await.map_err(|_| Error::Timeout)?
}

/// Runs `work` on the calling thread for at most `timeout`, for callers that have no runtime.
///
/// All threads share one runtime, which has no thread of its own. So a connection can outlive a call, and hundreds of
/// threads need no more file descriptors than their sockets.
///
/// # Errors
/// As [`within`], and if the runtime cannot be created.
///
/// # Panics
/// If async code calls it.
pub fn block_on<T>(timeout: Duration, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    let runtime = if let Some(runtime) = RUNTIME.get() {
        runtime
    } else {
        let new = runtime::Builder::new_current_thread().enable_all().build()?;
        RUNTIME.get_or_init(|| new)
    };
    runtime.block_on(within(timeout, work))
}

#[cfg(test)]
mod tests;
