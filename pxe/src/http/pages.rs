//! Answers requests for [pages](crate::pages) without slowing down machines that boot.
//!
//! - Each request needs one of a few permits, called *places*. A request that finds none free gets a 503 at once.
//! - Each answer closes its connection, so browsers keep none between requests.
//! - A connection that serves a page counts as idle, so it is evicted first at the limit of connections.
//! - While large downloads run, all pages together send 2 MB/s at most.
//! - An answer has one deadline, however steadily the client reads, and little of it waits in the kernel.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

use super::RETRY_AFTER;
use super::body::{BodySender, SendError};
use super::downloads::Downloads;
use super::head::{MAX_FIELDS, Method};
use super::status::Status;
use crate::files::Slice;
use crate::pages::Page;
use crate::slots::{Quota, QuotaGuard};

/// Most concurrent requests for pages. A page that is open in a browser has one request under way, and briefly two.
pub const MAX_PAGES: usize = 64;
/// The server's limit of connections is divided by this to get the number of places.
const CONNECTIONS_PER_PAGE: usize = 4;
/// Bytes of a page that are sent in one turn.
const PIECE: usize = 32 * 1024;
/// Pause before each further piece while large downloads run. Pages take these pauses in turn, which limits their total rate.
const TURN: Duration = Duration::from_millis(16);

/// The places of pages, and their turns to send.
pub(super) struct PagePlaces {
    places: Semaphore,
    /// One address gets half of the places.
    quota: Arc<Quota>,
    turn: Mutex<()>,
}

impl PagePlaces {
    pub(super) fn new(max_connections: usize) -> Self {
        let places = (max_connections / CONNECTIONS_PER_PAGE).clamp(1, MAX_PAGES);
        Self { places: Semaphore::new(places), quota: Quota::new(places.div_ceil(2)), turn: Mutex::new(()) }
    }

    /// Takes a place for `client`; `None` if none is free.
    pub(super) fn take(&self, client: IpAddr) -> Option<(QuotaGuard, SemaphorePermit<'_>)> {
        Some((self.quota.take(client)?, self.places.try_acquire().ok()?))
    }

    /// Sends `page`. The caller sets the deadline.
    pub(super) async fn send(
        &self,
        page: &Page,
        method: Method,
        mut sender: BodySender<'_>,
        downloads: &Downloads,
    ) -> Result<(), SendError> {
        sender.head(&head(page)).await?;
        if method == Method::Head {
            return Ok(());
        }
        for (number, piece) in page.content.chunks(PIECE).enumerate() {
            if number > 0 && downloads.load().0 > 0 {
                let _turn = self.turn.lock().await;
                tokio::time::sleep(TURN).await;
            }
            sender.answer(&[], Slice::Bytes(page.content.slice_ref(piece)), piece.len() as u64).await?;
        }
        Ok(())
    }
}

/// Returns the answer to a request that gets no place.
pub(super) fn busy() -> Page {
    let text = format!("too many pages are open on this node; use another one, or retry in {RETRY_AFTER} s");
    Page::error(Status::ServiceUnavailable, &text).with("Retry-After", RETRY_AFTER.to_string())
}

/// Returns the value of the field `name` in a valid request `head`.
pub(super) fn field(head: &[u8], name: &str) -> Option<String> {
    let mut fields = [httparse::EMPTY_HEADER; MAX_FIELDS];
    let mut request = httparse::Request::new(&mut fields);
    request.parse(head).ok()?;
    let field = request.headers.iter().find(|field| field.name.eq_ignore_ascii_case(name))?;
    Some(String::from_utf8_lossy(field.value).trim().to_owned())
}

fn head(page: &Page) -> Vec<u8> {
    let mut head = format!("HTTP/1.1 {} {}\r\n", page.status.code(), page.status.reason());
    let is_valid = |value: &str| !value.trim().is_empty() && !value.contains(char::is_control);
    // Writing to a String cannot fail.
    for (name, value) in page.fields.iter().filter(|(_, value)| is_valid(value)) {
        let _ = write!(head, "{name}: {value}\r\n");
    }
    let _ = write!(head, "Content-Length: {}\r\nConnection: close\r\n\r\n", page.content.len());
    head.into_bytes()
}
