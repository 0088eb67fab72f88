//! One connection: reads requests and answers them in order.
//!
//! Runs as one task, owned by the server. Aborting it closes the connection.
//!
//! Before it is sent, a large download waits for a *slot* (`downloads.rs`), and a short file for a *turn* (`turns.rs`).
//! Both are permits that limit how many answers are sent at once.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use tokio::time::{timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::RETRY_AFTER;
use super::answer::{Answer, Content, FileMeta, content_follows};
use super::body::{BodySender, SendError};
use super::downloads::slots::DownloadRequest;
use super::downloads::{DownloadPermit, pace};
use super::head::{Agent, MAX_HEAD, Method, Parsed, Refusal, RequestHead, parse};
use super::pages;
use super::shared::Shared;
use super::status::Status;
use super::turns::{self, SendPermit, SendQueue};
use super::wire::Wire;
use crate::files::{FileError, FileRequest, Service, Slice, content_type_of};
use crate::ipv6::counted_as;
use crate::pages::PageRequest;
use crate::service_event::{Finished, Outcome};

/// Initial size of a connection's buffer: most heads fit, and 1,024 idle connections hold 1 MiB.
const BUFFER: usize = 1024;
/// How long the connection is still read after the last answer: closing it with unread bytes would reset it before the
/// client has read the answer.
const LINGER: Duration = Duration::from_secs(2);
/// Most bytes read in that time.
const LINGER_BYTES: usize = 64 * 1024;

/// Interval at which a large download must show progress to keep its slot.
const SLOW_CHECK: Duration = Duration::from_secs(5);
/// Bytes that it must send per interval. Each of eight downloads that share a link of 50 Mbit/s sends more.
const SLOW_BYTES: u64 = 3 * 1024 * 1024;

/// An answer, and whether all of it was sent.
type Sent = (Answer, Result<(), SendError>);

/// Why a connection has no further request.
enum End {
    /// Closed, reset or silent between requests.
    Quiet,
    /// An answer was cut short.
    Broken,
    /// The last answer was sent. The client needs time to read it.
    Answered,
}

/// One client's connection.
pub(super) struct Connection {
    pub(super) wire: Wire,
    pub(super) shared: Arc<Shared>,
    pub(super) client: SocketAddr,
    pub(super) local: SocketAddr,
    /// Set while a request is answered.
    pub(super) answering: Arc<AtomicBool>,
    /// Content bytes of the current answer that the socket accepted.
    pub(super) sent: AtomicU64,
    /// Set when the service stops: an idle connection closes, a busy one after its answer.
    pub(super) stop: CancellationToken,
}

impl Connection {
    /// Serves the connection to its end.
    pub(super) async fn run(mut self) {
        let mut buffer = BytesMut::with_capacity(BUFFER);
        loop {
            let end = match self.next_request(&mut buffer).await {
                Ok(Next::Request(head)) => {
                    self.answering.store(true, Ordering::Relaxed);
                    let end = self.respond(&head).await;
                    self.answering.store(false, Ordering::Relaxed);
                    end
                }
                Ok(Next::Page(method, request)) => Err(self.send_page(method, &request).await),
                Ok(Next::Refused(refusal)) => self.refuse(&refusal).await,
                Err(end) => Err(end),
            };
            match end {
                Ok(()) => {}
                Err(End::Answered) => return self.linger().await,
                Err(End::Quiet | End::Broken) => return,
            }
        }
    }

    /// Returns the next request, which may be in the buffer already (pipelining).
    async fn next_request(&mut self, buffer: &mut BytesMut) -> Result<Next, End> {
        let mut deadline = None;
        loop {
            if !buffer.is_empty() {
                match parse(buffer) {
                    Parsed::Request { head, .. } if self.shared.files.is_page(&head.name) => {
                        let host = pages::field(buffer, "host");
                        let origin = pages::field(buffer, "origin");
                        let RequestHead { method, name, query, .. } = head;
                        return Ok(Next::Page(
                            method,
                            PageRequest { name, query, host, origin, local: self.local },
                        ));
                    }
                    Parsed::Request { head, .. } if self.is_rebound(&head.name, buffer) => {
                        let reason =
                            format!("a browser gets this only by the node's address: http://{}/", self.local);
                        return Ok(Next::Refused(Refusal { status: Status::Forbidden, reason }));
                    }
                    Parsed::Request { head, consumed } => {
                        buffer.advance(consumed);
                        return Ok(Next::Request(head));
                    }
                    Parsed::Refused(refusal) => return Ok(Next::Refused(refusal)),
                    Parsed::Incomplete => {}
                }
            }
            let config = &self.shared.config;
            let read = if buffer.is_empty() {
                tokio::select! {
                    read = timeout(config.idle, read_some(&mut self.wire, buffer)) => read.map_err(|_| End::Quiet)?,
                    () = self.stop.cancelled() => return Err(End::Quiet),
                }
            } else {
                // One deadline for the whole head, however slowly its bytes arrive.
                let until =
                    *deadline.get_or_insert_with(|| tokio::time::Instant::now() + config.head_deadline);
                match timeout_at(until, read_some(&mut self.wire, buffer)).await {
                    Ok(read) => read,
                    Err(_) => return Ok(Next::Refused(slow_head(config.head_deadline))),
                }
            };
            match read {
                Ok(0) | Err(_) => return Err(End::Quiet),
                Ok(_) => {}
            }
        }
    }

    /// Detects DNS rebinding: a browser asks for the file `name` by a host name that another site may have pointed here.
    fn is_rebound(&self, name: &str, head: &[u8]) -> bool {
        let files = &self.shared.files;
        // Browsers send this field with every request, and a script cannot remove it. It can change `User-Agent`.
        files.checks_host(name)
            && pages::field(head, "accept-language").is_some()
            && pages::field(head, "host").is_some_and(|host| !files.accepts_host(&host))
    }

    /// Answers one request. `Ok` if the connection stays open.
    async fn respond(&mut self, head: &RequestHead) -> Result<(), End> {
        let started = Instant::now();
        let request = FileRequest {
            name: head.name.clone(),
            query: head.query.clone(),
            bearer: head.bearer.clone(),
            client: self.client,
            local: self.local,
        };
        let keep_alive = head.keep_alive && !self.stop.is_cancelled();
        self.sent.store(0, Ordering::Relaxed);
        let (answer, result) = match self.send_file(head, &request, keep_alive).await {
            Ok(sent) => sent,
            Err(error) => self.send_text(Answer::file_error(&head.name, &error), head, keep_alive).await,
        };
        self.finish(request.name, &answer, started, &result);
        match result {
            Ok(()) if keep_alive => Ok(()),
            Ok(()) => Err(End::Answered),
            Err(_) => Err(End::Broken),
        }
    }

    /// Sends the requested file. After a [`FileError`] nothing has been sent.
    async fn send_file(
        &mut self,
        head: &RequestHead,
        request: &FileRequest,
        keep_alive: bool,
    ) -> Result<Sent, FileError> {
        let file = self.shared.files.open_over(Service::Http, request).await?;
        let meta = FileMeta {
            len: file.body.len(),
            content_type: file.content_type.unwrap_or_else(|| content_type_of(&head.name)),
            etag: file.etag.as_deref(),
        };
        let answer = Answer::file(head, meta);
        let Some(range) = content_follows(&answer, head.method) else {
            return Ok(self.send_text(answer, head, keep_alive).await);
        };
        let length = range.end - range.start;
        // A client that will not retry is treated like firmware, which is served even if no slot becomes free.
        let agent = if self.shared.files.is_retried(&head.name) { head.agent } else { Agent::Firmware };
        let ask = DownloadRequest::new(counted_as(self.client.ip()), agent, &head.query);
        let slot = tokio::select! {
            admitted = self.shared.downloads.admit(length, ask) => admitted,
            () = self.stop.cancelled() => Err(FileError::Busy { retry_after: RETRY_AFTER }),
        }?;
        let content = file.body.slice(range).await?;
        // Only files take turns: content in memory is small, and a stream may have to wait for its source.
        let short = matches!(content, Slice::File { .. }) && SendQueue::applies_to(length);
        let pace = slot.as_ref().and_then(|(slot, _)| slot.pace());
        let unsent = if pace.is_some() { pace::UNSENT } else { u32::MAX };
        self.wire.limit_unsent(if short { turns::UNSENT } else { unsent });
        let turn = if short { self.shared.turns.next(counted_as(self.client.ip())).await } else { None };
        let head = answer.encode(false, head.http_1_0, keep_alive);
        let waits_for_client = give_back_if_slow(turn, slot, &self.sent);
        let counters = [&self.sent, &self.shared.counters.bytes];
        let mut sender =
            BodySender::new(&mut self.wire, counted_as(self.client.ip()), counters, &self.shared.config);
        sender.pace = pace;
        let result = tokio::select! {
            result = sender.answer(&head, content, length) => result,
            never = waits_for_client => never,
        };
        Ok((answer, result))
    }

    /// Answers a request for a page, and ends the connection. Updates the counters, but emits no event.
    async fn send_page(&mut self, method: Method, request: &PageRequest) -> End {
        let shared = Arc::clone(&self.shared);
        let place = shared.pages.take(counted_as(self.client.ip()));
        let page = tokio::select! {
            page = shared.files.page(request), if place.is_some() => page,
            () = std::future::ready(()), if place.is_none() => pages::busy(),
            () = self.stop.cancelled() => return End::Quiet,
        };
        self.wire.limit_unsent(turns::UNSENT);
        let deadline = 2 * shared.config.stall;
        let sent =
            timeout(deadline, shared.pages.send(&page, method, self.sender(), &shared.downloads)).await;
        let (outcome, end) = match sent.unwrap_or(Err(SendError::Stalled(deadline))) {
            Ok(()) => (Outcome::Complete, End::Answered),
            Err(error) => (Outcome::ClientLeft(error.to_string()), End::Broken),
        };
        shared.counters.finished(page.status, &outcome);
        end
    }

    async fn send_text(&mut self, answer: Answer, head: &RequestHead, keep_alive: bool) -> Sent {
        let answer = answer.for_agent(head.agent);
        let bytes = answer.encode(head.method == Method::Head, head.http_1_0, keep_alive);
        let result = self.sender().head(&bytes).await;
        (answer, result)
    }

    /// Answers an invalid request. The connection must be closed then.
    async fn refuse(&mut self, refusal: &Refusal) -> Result<(), End> {
        let started = Instant::now();
        self.sent.store(0, Ordering::Relaxed);
        let answer = Answer::error(refusal.status, &refusal.reason);
        let result = self.sender().head(&answer.encode(false, false, false)).await;
        self.finish(String::new(), &answer, started, &result);
        Err(if result.is_ok() { End::Answered } else { End::Broken })
    }

    fn sender(&mut self) -> BodySender<'_> {
        let counters = [&self.sent, &self.shared.counters.bytes];
        BodySender::new(&mut self.wire, counted_as(self.client.ip()), counters, &self.shared.config)
    }

    /// Counts a finished answer, and emits its event.
    fn finish(&self, name: String, answer: &Answer, started: Instant, result: &Result<(), SendError>) {
        let outcome = match result {
            Ok(()) if answer.status.is_success() => Outcome::Complete,
            Ok(()) if answer.status == Status::InternalServerError => Outcome::Failed(text_of(answer)),
            Ok(()) => Outcome::Refused(text_of(answer)),
            Err(error @ (SendError::ClientLeft(_) | SendError::Stalled(_))) => {
                Outcome::ClientLeft(error.to_string())
            }
            Err(error) => Outcome::Failed(error.to_string()),
        };
        self.shared.counters.finished(answer.status, &outcome);
        (self.shared.config.events)(Finished {
            service: Service::Http,
            client: self.client,
            name,
            status: Some(answer.status.code()),
            bytes: self.sent.load(Ordering::Relaxed),
            elapsed: started.elapsed(),
            outcome,
        });
    }

    /// Closes the sending side and reads what the client still sends, within limits.
    async fn linger(mut self) {
        let drain = async {
            if self.wire.shutdown().await.is_err() {
                return;
            }
            let mut buffer = BytesMut::with_capacity(BUFFER);
            let mut left = LINGER_BYTES;
            while let Ok(read @ 1..) = self.wire.read(&mut buffer).await {
                left = left.saturating_sub(read);
                if left == 0 {
                    break;
                }
                buffer.clear();
            }
        };
        let _ = timeout(LINGER, drain).await;
    }
}

enum Next {
    Request(RequestHead),
    Page(Method, PageRequest),
    Refused(Refusal),
}

/// Reads into `buffer`, at most the length of a head.
async fn read_some(wire: &mut Wire, buffer: &mut BytesMut) -> io::Result<usize> {
    let room = MAX_HEAD.saturating_sub(buffer.len()).min(BUFFER.max(buffer.len()));
    buffer.reserve(room);
    wire.read(buffer).await
}

/// Releases an answer's turn after [`turns::HOLD`], and its slot as soon as the client is slow. Other answers can
/// then start, while this one continues. Never returns.
async fn give_back_if_slow(turn: Option<SendPermit>, slot: Option<DownloadPermit>, sent: &AtomicU64) -> ! {
    if turn.is_some() {
        tokio::time::sleep(turns::HOLD).await;
        drop(turn);
    }
    let Some((slot, _guard)) = slot else { std::future::pending().await };
    let mut before = 0;
    loop {
        tokio::time::sleep(SLOW_CHECK).await;
        let now = sent.load(Ordering::Relaxed);
        if !slot.has_paused() && now - before < SLOW_BYTES {
            break;
        }
        before = now;
    }
    drop(slot);
    // Keep the quota guard until the download ends, so that one address cannot pile up slow downloads.
    std::future::pending().await
}

fn slow_head(deadline: Duration) -> Refusal {
    Refusal {
        status: Status::RequestTimeout,
        reason: format!("the request head did not arrive within {} s", deadline.as_secs()),
    }
}

fn text_of(answer: &Answer) -> String {
    match &answer.content {
        Content::Text(text) => text.trim_end().to_owned(),
        Content::None | Content::File { .. } => answer.status.reason().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::downloads::Downloads;
    use crate::http::head::Agent;

    #[tokio::test(start_paused = true)]
    async fn a_slow_download_gives_its_place_back() {
        let downloads = Downloads::new(Some(1), 5);
        let ask = DownloadRequest::new([192, 0, 2, 1].into(), Agent::Other, "");
        let slot = downloads.admit(u64::MAX, ask).await.unwrap();
        let sent = AtomicU64::new(0);
        let mut holds = std::pin::pin!(give_back_if_slow(None, slot, &sent));
        for _ in 0..3 {
            sent.fetch_add(SLOW_BYTES, Ordering::Relaxed);
            assert!(timeout(SLOW_CHECK, &mut holds).await.is_err());
            assert_eq!(downloads.load().0, 1, "it is fast enough");
        }
        assert!(timeout(SLOW_CHECK * 2, &mut holds).await.is_err());
        assert_eq!(downloads.load().0, 0);
        let (slot, _guard) = downloads.admit(u64::MAX, ask).await.unwrap().unwrap();
        drop(slot);
        assert!(downloads.admit(u64::MAX, ask).await.is_err(), "slow downloads count for their address");
    }
}
