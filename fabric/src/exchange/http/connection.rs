//! The task of one [`HttpSource`](super::HttpSource): one connection, whose answers come in the order of the requests.
//!
//! Owns the socket. When a connection breaks, the request whose answer was due fails; those written after it are
//! written again on the next connection. If the connection broke between two answers, the peer may just have closed
//! it as idle, so the request whose answer was due gets one more attempt too.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use bytes::BufMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::head::{self, Answer, MAX_HEAD, RequestHead};
use super::watermark::Watermark;
use super::{ByteStream, HttpTimeouts, PIPELINE, TlsAccess};
use crate::exchange::source::SourceError;
use crate::id::BlobId;

/// The longest body of an error that is read to keep the connection: about a page of text.
const MAX_REFUSAL_BODY: u64 = 64 * 1024;

/// Buffers are multiples of this size, so that they fit the next request of about the same length too.
const BUFFER_STEP: usize = 64 * 1024;

/// The result of a request, and its buffer.
pub(super) type Answered = (Vec<u8>, Result<(), SourceError>);

/// A range to fetch, and the buffer for its bytes.
#[derive(Debug)]
pub(super) struct Request {
    blob: BlobId,
    bytes: Range<u64>,
    /// The peer must verify the bytes first.
    checked: bool,
    buffer: Vec<u8>,
    reply: oneshot::Sender<Answered>,
    /// Whether the request was sent before, on a connection that broke without an answer.
    retried: bool,
}

impl Request {
    pub(super) fn new(
        blob: BlobId,
        bytes: Range<u64>,
        checked: bool,
        buffer: Vec<u8>,
        reply: oneshot::Sender<Answered>,
    ) -> Self {
        Self { blob, bytes, checked, buffer, reply, retried: false }
    }

    fn length(&self) -> usize {
        usize::try_from(self.bytes.end.saturating_sub(self.bytes.start)).unwrap_or(usize::MAX)
    }

    fn finish(self, result: Result<(), SourceError>) {
        // Fails if the caller has given up.
        let _ = self.reply.send((self.buffer, result));
    }
}

/// Why a connection broke.
struct Broken {
    error: SourceError,
    /// The peer closed it while it was idle: after an answer, and before any byte of the next.
    stale: bool,
}

/// Carries out requests until the source is dropped. `abandoned` notifies of a cancelled request.
pub(super) async fn serve(
    address: SocketAddr,
    private: Option<TlsAccess>,
    timeouts: HttpTimeouts,
    mut queue: mpsc::Receiver<Request>,
    abandoned: Arc<Notify>,
) {
    let head = RequestHead::new(address, private.as_ref().map(|private| private.token.as_str()));
    let mut waiting: VecDeque<Request> = VecDeque::new();
    loop {
        waiting.retain(|request| !request.reply.is_closed());
        while waiting.is_empty() {
            match queue.recv().await {
                // A connection for cancelled requests alone would delay the others.
                Some(request) if request.reply.is_closed() => {}
                Some(request) => waiting.push_back(request),
                None => return,
            }
        }
        let stream = match connect(address, private.as_ref(), &timeouts).await {
            Ok(stream) => stream,
            Err(error) => {
                // All requests made meanwhile fail too: with one attempt for each, the timeouts would add up.
                waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()));
                waiting.drain(..).for_each(|request| request.finish(Err(error.clone())));
                continue;
            }
        };
        let mut connection = Connection::new(stream, &head, timeouts);
        match connection.run(&mut waiting, &mut queue, &abandoned).await {
            Ok(Next::Reconnect) => {}
            Ok(Next::Shutdown) => return,
            Err(Broken { error, stale }) => {
                if let Some(mut first) = waiting.pop_front() {
                    if stale && !first.retried {
                        first.retried = true;
                        waiting.push_front(first);
                    } else {
                        first.finish(Err(error));
                    }
                }
            }
        }
        // Incomplete answers are requested again from their beginning.
        waiting.iter_mut().for_each(|request| request.buffer.clear());
    }
}

async fn connect(
    address: SocketAddr,
    private: Option<&TlsAccess>,
    timeouts: &HttpTimeouts,
) -> Result<Box<dyn ByteStream>, SourceError> {
    let unreachable = |cause: String| SourceError::Unreachable(format!("{address}: {cause}"));
    let stream = timeout(timeouts.connect, TcpStream::connect(address))
        .await
        .map_err(|_| unreachable("no answer to the connection request".into()))?
        .map_err(|error| unreachable(error.to_string()))?;
    stream.set_nodelay(true).map_err(|error| unreachable(error.to_string()))?;
    let Some(private) = private else { return Ok(Box::new(stream)) };
    timeout(timeouts.connect, private.secure.secure(stream))
        .await
        .map_err(|_| unreachable("the handshake timed out".into()))?
        .map_err(|error| unreachable(error.to_string()))
}

/// What follows a connection that ended without an error.
enum Next {
    /// The connection was idle, the peer closes it, or a request on it was cancelled.
    Reconnect,
    /// The source was dropped.
    Shutdown,
}

struct Connection<'a> {
    stream: Box<dyn ByteStream>,
    request_head: &'a RequestHead,
    timeouts: HttpTimeouts,
    /// Bytes read after the current answer: the beginning of the next.
    ahead: Vec<u8>,
    /// The answer that is arriving, once its head is complete.
    current: Option<IncomingAnswer>,
    /// How many requests at the front of the queue have been written.
    written: usize,
    /// Whether a complete answer has arrived on this connection.
    answered: bool,
    /// The time by which `min_progress` bytes must have arrived, and the bytes so far. With fewer, the peer has stalled.
    window: (Instant, u64),
    watermark: Watermark,
}

impl<'a> Connection<'a> {
    fn new(stream: Box<dyn ByteStream>, request_head: &'a RequestHead, timeouts: HttpTimeouts) -> Self {
        let window = (Instant::now() + timeouts.stall, 0);
        Self {
            stream,
            request_head,
            timeouts,
            ahead: Vec::new(),
            current: None,
            written: 0,
            answered: false,
            window,
            watermark: Watermark::new(),
        }
    }

    /// Writes requests and reads answers until the connection ends.
    /// Unanswered requests stay in `waiting`, in their order.
    async fn run(
        &mut self,
        waiting: &mut VecDeque<Request>,
        queue: &mut mpsc::Receiver<Request>,
        abandoned: &Notify,
    ) -> Result<Next, Broken> {
        loop {
            self.forget_unwritten(waiting);
            if waiting.front().is_some_and(|request| request.reply.is_closed()) {
                // The request was cancelled, and its answer would still arrive: only a new connection avoids that.
                waiting.pop_front();
                return Ok(Next::Reconnect);
            }
            self.write_ahead(waiting).await?;
            if waiting.is_empty() {
                match timeout(self.timeouts.idle, queue.recv()).await {
                    Ok(Some(request)) => waiting.push_back(request),
                    Ok(None) => return Ok(Next::Shutdown),
                    Err(_) => return Ok(Next::Reconnect),
                }
                self.window = (Instant::now() + self.timeouts.stall, 0);
                continue;
            }
            let to_come = self.bytes_due(waiting).saturating_sub(self.stream.held_back());
            self.watermark.expect(self.stream.socket(), to_come);
            let lower = self.watermark.deadline().filter(|&at| at < self.window.0);
            tokio::select! {
                request = queue.recv(), if waiting.len() < PIPELINE => match request {
                    Some(request) => waiting.push_back(request),
                    None => return Ok(Next::Shutdown),
                },
                // The next round drops the cancelled request.
                () = abandoned.notified() => {}
                () = sleep_until(lower.unwrap_or(self.window.0)), if lower.is_some() => self.watermark.lower(self.stream.socket()),
                read = timeout_at(self.window.0, read_some(&mut self.stream, &mut self.ahead, self.current.as_ref(), waiting)) => {
                    self.received(read)?;
                    if !self.advance(waiting)? {
                        return Ok(Next::Reconnect);
                    }
                }
            }
        }
    }

    /// Returns how many bytes of the current answer are still to come; 1 if its head is incomplete.
    fn bytes_due(&self, waiting: &VecDeque<Request>) -> usize {
        match (&self.current, waiting.front()) {
            (Some(current), Some(request)) if self.ahead.is_empty() => current.due(request),
            _ => 1,
        }
    }

    /// Drops requests that were cancelled before they were written.
    fn forget_unwritten(&self, waiting: &mut VecDeque<Request>) {
        let mut written = (0..waiting.len()).map(|at| at < self.written);
        waiting.retain(|request| written.next().unwrap_or_default() || !request.reply.is_closed());
    }

    async fn write_ahead(&mut self, waiting: &VecDeque<Request>) -> Result<(), Broken> {
        let mut heads = String::new();
        for request in waiting.iter().take(PIPELINE).skip(self.written) {
            heads.push_str(&self.request_head.of(&request.blob, &request.bytes, request.checked));
            self.written += 1;
        }
        if heads.is_empty() {
            return Ok(());
        }
        let write = async {
            self.stream.write_all(heads.as_bytes()).await?;
            self.stream.flush().await
        };
        match timeout(self.timeouts.stall, write).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(self.broken(SourceError::Unreachable(error.to_string()))),
            Err(_) => Err(self.broken(SourceError::Stalled { bytes: 0, window: self.timeouts.stall })),
        }
    }

    fn received(
        &mut self,
        read: Result<std::io::Result<usize>, tokio::time::error::Elapsed>,
    ) -> Result<(), Broken> {
        match read {
            Ok(Ok(0)) => Err(self.broken(SourceError::Unreachable("the peer closed the connection".into()))),
            Ok(Ok(count)) => {
                self.window.1 += count as u64;
                self.watermark.came();
                Ok(())
            }
            Ok(Err(error)) => Err(self.broken(SourceError::Unreachable(error.to_string()))),
            Err(_) if self.window.1 >= self.timeouts.min_progress => {
                self.window = (Instant::now() + self.timeouts.stall, 0);
                Ok(())
            }
            Err(_) => {
                let error = SourceError::Stalled { bytes: self.window.1, window: self.timeouts.stall };
                Err(Broken { error, stale: false })
            }
        }
    }

    fn broken(&self, error: SourceError) -> Broken {
        Broken { error, stale: self.answered && self.current.is_none() && self.ahead.is_empty() }
    }

    /// Parses the bytes received and finishes complete answers. False if the connection must not be used any more.
    fn advance(&mut self, waiting: &mut VecDeque<Request>) -> Result<bool, Broken> {
        while let Some(request) = waiting.front_mut() {
            let current = match &mut self.current {
                Some(current) => current,
                None => {
                    let fatal = |error| Broken { error, stale: false };
                    let Some(answer) = head::answer(&self.ahead, &request.bytes).map_err(fatal)? else {
                        return Ok(true);
                    };
                    if let (Err(refusal), true) = (&answer.verdict, answer.body > MAX_REFUSAL_BODY) {
                        return Err(fatal(refusal.clone()));
                    }
                    self.ahead.drain(..answer.head);
                    self.current.insert(IncomingAnswer::new(answer, request))
                }
            };
            let take = current.due(request).min(self.ahead.len());
            match &mut current.skip {
                Some(skip) => *skip -= take,
                None => request.buffer.extend_from_slice(self.ahead.get(..take).unwrap_or_default()),
            }
            self.ahead.drain(..take);
            if current.due(request) > 0 {
                return Ok(true);
            }
            let verdict = current.answer.verdict.clone();
            let keep_alive = current.answer.keep_alive;
            self.current = None;
            self.answered = true;
            self.written = self.written.saturating_sub(1);
            self.window = (Instant::now() + self.timeouts.stall, 0);
            if let Some(request) = waiting.pop_front() {
                request.finish(verdict);
            }
            if !keep_alive {
                return Ok(false);
            }
        }
        // Bytes after the last answer: the peer broke the protocol.
        Ok(self.ahead.is_empty())
    }
}

/// The answer that is arriving.
struct IncomingAnswer {
    answer: Answer,
    /// Bytes of an error's body that are still to be skipped; `None` for a requested range.
    skip: Option<usize>,
}

impl IncomingAnswer {
    fn new(answer: Answer, request: &mut Request) -> Self {
        let skip = answer.verdict.is_err().then(|| usize::try_from(answer.body).unwrap_or(usize::MAX));
        if skip.is_none() {
            // The head was checked against the request: the peer does not choose this length.
            let length = request.length();
            if request.buffer.capacity() < length {
                request.buffer.reserve_exact(length.next_multiple_of(BUFFER_STEP));
            }
        }
        Self { answer, skip }
    }

    /// Returns how many bytes of the body are still to come.
    fn due(&self, request: &Request) -> usize {
        self.skip.unwrap_or_else(|| request.length().saturating_sub(request.buffer.len()))
    }
}

/// Reads once: into the request's buffer while its body arrives, else into `ahead`. Cancel safe.
async fn read_some(
    stream: &mut Box<dyn ByteStream>,
    ahead: &mut Vec<u8>,
    current: Option<&IncomingAnswer>,
    waiting: &mut VecDeque<Request>,
) -> std::io::Result<usize> {
    match (current, waiting.front_mut()) {
        (Some(current), Some(request)) if current.skip.is_none() && ahead.is_empty() => {
            let due = current.due(request);
            stream.read_buf(&mut (&mut request.buffer).limit(due)).await
        }
        _ => {
            ahead.reserve(MAX_HEAD);
            stream.read_buf(&mut ahead.limit(MAX_HEAD)).await
        }
    }
}
