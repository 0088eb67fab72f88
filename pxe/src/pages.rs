//! Pages for browsers, which the HTTP service answers beside the boot files.
//!
//! Unlike a file, a page sees the request's `Host` and `Origin`, chooses its own header fields, and may delay its answer.
//! Only a few requests for pages run at once, and boot downloads have priority: see `http/pages.rs`. TFTP serves no pages.

use std::net::SocketAddr;

use bytes::Bytes;

use crate::http::status::Status;

/// A request for a page.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PageRequest {
    /// The name, as in [`FileRequest`](crate::files::FileRequest).
    pub name: String,
    /// The query, undecoded.
    pub query: String,
    /// The `Host` field; an HTTP/1.0 client may send none.
    pub host: Option<String>,
    /// The `Origin` field, which a browser sends when the script of another site asks.
    pub origin: Option<String>,
    /// The address that the client connected to.
    pub local: SocketAddr,
}

impl PageRequest {
    /// Returns a request without query and fields.
    #[must_use]
    pub fn new(name: impl Into<String>, local: SocketAddr) -> Self {
        Self { name: name.into(), query: String::new(), host: None, origin: None, local }
    }
}

/// The answer to a [`PageRequest`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Page {
    /// The status.
    pub status: Status,
    /// Header fields, without `Content-Length` and `Connection`. One with an empty or unprintable value is not sent.
    pub fields: Vec<(&'static str, String)>,
    /// The content.
    pub content: Bytes,
}

impl Page {
    /// Returns a successful answer.
    #[must_use]
    pub fn new(content_type: &str, content: impl Into<Bytes>) -> Self {
        Self {
            status: Status::Ok,
            fields: vec![("Content-Type", content_type.to_owned())],
            content: content.into(),
        }
    }

    /// Returns an error; `text` explains what to do.
    #[must_use]
    pub fn error(status: Status, text: &str) -> Self {
        let text = format!("{} {}: {text}\n", status.code(), status.reason());
        Self { status, ..Self::new("text/plain; charset=utf-8", text) }
    }

    /// Adds a header field.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.fields.push((name, value.into()));
        self
    }
}
