//! HTTP/1.1 for boot files (RFC 9110, 9112): GET and HEAD, single ranges, keep-alive, pipelining, `Content-Length`
//! always.
//!
//! A request passes through `server.rs` (accept), `connection.rs` (read, answer), [`head`] (parse),
//! [`BootFiles::open`](crate::files::BootFiles::open) (find the file or generate the page), [`answer`] (status and
//! head), `downloads.rs` and `turns.rs` (when it may be sent), `body.rs` and `wire.rs` (send).
//! `pages.rs` limits the concurrency and the bandwidth of [pages for browsers](crate::pages).
//! A *head* is the request line or status line with the header fields.
//!
//! Statuses that peers distinguish: 403 access denied, 404 no such file, 409 this node does not hold these
//! bytes (ask another node), 503 this node is at a limit.

pub mod answer;
mod body;
mod connection;
mod connections;
mod counters;
mod downloads;
pub mod head;
mod pages;
pub mod range;
pub mod rate;
mod server;
mod shared;
pub mod status;
pub mod target;
mod turns;
mod upload;
mod wire;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

pub use counters::{HttpCounters, HttpStats};
pub use downloads::slots::LONGEST_WAIT;
pub use downloads::{LARGE_DOWNLOAD, NO_PROGRESS, slots as download_slots};
pub use pages::MAX_PAGES;
pub use server::HttpServer;
pub use upload::UploadLimit;
pub use wire::{ByteStream, Wrapper};

use crate::service_event::EventSink;

/// Connections served at once. An idle one costs about 3 KiB; an active one also has a kernel socket buffer of up to
/// 4 MiB. A thousand peers and clients are more than one link can feed.
pub const MAX_CONNECTIONS: usize = 1024;
/// Longest time between two requests. Firmware keeps its connection for all files of a boot, a peer for all runs.
pub const IDLE: Duration = Duration::from_secs(75);
/// Longest time from a head's first byte to its last: heads fit in one packet.
pub const HEAD_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout for a client that accepts no data: firmware that writes to slow memory pauses for some seconds.
pub const STALL: Duration = Duration::from_secs(30);
/// Timeout for a stream that yields no data.
pub const SOURCE_STALL: Duration = Duration::from_secs(20);
/// How long answers may continue after the service is stopped: a 30 MB initramfs at 10 Mbit/s.
pub const DRAIN: Duration = Duration::from_secs(30);
/// `Retry-After` of a busy node, in seconds: about the download time of a kernel on a gigabit link.
pub const RETRY_AFTER: u32 = 2;

/// Most large downloads at once: each may hold a socket buffer of 4 MiB. Only a fast link gets more than eight.
pub const MAX_DOWNLOADS: usize = 128;

/// Settings of the service.
#[derive(Clone)]
pub struct HttpConfig {
    /// Connections at once. Above it, the client with the most connections loses one to a new client.
    pub max_connections: usize,
    /// Most answers of at least [`LARGE_DOWNLOAD`] bytes at once; `None` for no limit.
    /// Further clients wait as long as they request (`?wait=SECONDS`, at most [`LONGEST_WAIT`]), then get a 503.
    pub max_downloads: Option<usize>,
    /// Limits the bytes sent in all answers together, and in other services that share it; `None` for no limit.
    pub upload_limit: Option<Arc<UploadLimit>>,
    /// Counts the bytes sent. Services on one link must share it: downloads are paced by how full that link is.
    pub sent: Arc<AtomicU64>,
    /// Longest time between two requests.
    pub idle: Duration,
    /// Longest time for a head to arrive.
    pub head_deadline: Duration,
    /// Timeout for a client that accepts no data.
    pub stall: Duration,
    /// A layer between TCP and HTTP, such as TLS.
    pub wrapper: Option<Arc<dyn Wrapper>>,
    /// Receives the events.
    pub events: EventSink,
}

impl Default for HttpConfig {
    fn default() -> Self {
        Self {
            max_connections: MAX_CONNECTIONS,
            max_downloads: Some(MAX_DOWNLOADS),
            upload_limit: None,
            sent: Arc::default(),
            idle: IDLE,
            head_deadline: HEAD_DEADLINE,
            stall: STALL,
            wrapper: None,
            events: Arc::new(drop),
        }
    }
}
