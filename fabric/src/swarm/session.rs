//! The channel to one peer: a task that reads and writes frames over one stream.
//!
//! The node that dialled opens the stream, and both ends use it. Each sends its [`Hello`] first and then other frames.
//! The task runs a reader and a writer side by side, so that neither waits for the other:
//!
//! - The writer sends the contents of the [`Outbox`], many frames in one write. If the peer accepts nothing for
//!   [`WRITE_STALL`], the session ends.
//! - The reader passes messages about chunks to the *exchange*, which transfers blobs, and other frames to the *driver*,
//!   the task that owns the swarm. Both go over bounded channels.
//!   If one is full the reader waits, and TCP slows the peer down. The reader answers pings itself, and reads at most
//!   [`FRAMES_PER_SECOND`] in the long run.
//!
//! Aborting the task loses only the contents of the outbox. The driver decides which nodes are peers.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce, mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::frame::{Frame, FrameError, Goodbye, Hello, LENGTH_LEN, MAX_FRAME, MAX_HELLO};
use super::member::{Description, MemberError};
use super::membership::DisconnectReason;
use super::outbox::{Outbox, Outgoing, TooSlow};
use super::pace::TokenBucket;
use super::protocol::{FabricTag, ProtocolRange};
use super::streams::{OpenError, Opened, Stream};
use crate::exchange::message::Message;
use crate::id::NodeId;

/// Timeout for the stream and the greeting, on a machine that is busy booting.
pub(crate) const GREETING: Duration = Duration::from_secs(10);
/// How long a peer has to read the goodbye and close the channel.
const LINGER: Duration = GREETING;
/// Timeout of a write.
const WRITE_STALL: Duration = Duration::from_secs(20);
/// Bytes of frames joined into one write: a few Noise messages.
const COALESCE: usize = 64 * 1024;
/// Frames per second that a peer may send in the long run. Updates on thirty blobs, 20 times a second, take 600.
const FRAMES_PER_SECOND: u32 = 2000;
/// Frames that a peer may send at once: the answer to a pull and the state of many blobs.
const FRAME_BURST: u32 = 4000;
/// Size of the read buffer (bytes).
const READ_BUFFER: usize = 8 * 1024;

/// Identifies a session; never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct SessionId(pub(crate) u64);

/// The channel to a peer, until one side closes it.
#[derive(Debug, Clone)]
pub struct Channel(pub(super) Arc<Link>);

impl PartialEq for Channel {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Channel {
    /// Delivers the peer's messages for the exchange to `inbox`, in their order.
    /// Until then they wait, and with them all later frames.
    pub fn deliver_to(&self, inbox: mpsc::Sender<(NodeId, Message)>) {
        // Fails if this method was called before: the first inbox counts.
        let _ = self.0.inbox.set(inbox);
    }
}

/// The part of a session that others use: its outbox, and when the peer last sent something.
#[derive(Debug)]
pub(crate) struct Link {
    outbox: Mutex<Outbox>,
    inbox: SetOnce<mpsc::Sender<(NodeId, Message)>>,
    wake: Notify,
    finishing: AtomicBool,
    started: Instant,
    /// The time from `started` to the peer's last frame.
    /// Precise enough that an answer never seems older than its ping.
    received_nanos: AtomicU64,
    /// Whether the reader waits for this node, not for the peer.
    blocked: AtomicBool,
    pings_sent: AtomicU64,
    pongs_received: watch::Sender<u64>,
    cancel: CancellationToken,
}

impl Link {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            outbox: Mutex::default(),
            inbox: SetOnce::new(),
            wake: Notify::new(),
            finishing: AtomicBool::new(false),
            started: now,
            received_nanos: AtomicU64::new(0),
            blocked: AtomicBool::new(false),
            pings_sent: AtomicU64::new(0),
            pongs_received: watch::Sender::new(0),
            cancel: CancellationToken::new(),
        }
    }

    pub(crate) fn send_frame(&self, frame: Bytes) -> Result<(), TooSlow> {
        self.push(|outbox| outbox.push_frame(frame))
    }

    /// Sends an encoded ping, and returns its number.
    pub(crate) fn send_ping(&self, ping: Bytes) -> u64 {
        // A peer that is too slow never answers, and its session ends by itself.
        let _ = self.send_frame(ping);
        self.pings_sent.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Waits until the peer has answered the ping with this number. It has then read all frames before that ping.
    pub(crate) async fn answered(&self, ping: u64) {
        // The sender lives as long as `self`.
        let _ = self.pongs_received.subscribe().wait_for(|pongs| *pongs >= ping).await;
    }

    pub(crate) fn send_exchange(&self, message: Message) -> Result<(), TooSlow> {
        self.push(|outbox| outbox.push_exchange(message))
    }

    /// Sends the queued frames, and ends the session when the peer closes it or [`LINGER`] has passed.
    pub(crate) fn finish(&self) {
        self.finishing.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    /// Ends the session at once.
    pub(crate) fn cancel(&self) {
        self.cancel.cancel();
    }

    /// Returns when the peer last sent something; `now` while this node does not read.
    pub(crate) fn last_received(&self, now: Instant) -> Instant {
        if self.blocked.load(Ordering::Relaxed) {
            return now;
        }
        self.started + Duration::from_nanos(self.received_nanos.load(Ordering::Relaxed))
    }

    fn push(&self, push: impl FnOnce(&mut Outbox) -> Result<(), TooSlow>) -> Result<(), TooSlow> {
        let result = push(&mut self.outbox.lock());
        match result {
            Ok(()) => self.wake.notify_one(),
            Err(TooSlow) => self.cancel.cancel(),
        }
        result
    }

    fn note_received(&self) {
        let nanos = u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.received_nanos.store(nanos, Ordering::Relaxed);
    }

    /// Takes frames from the outbox, up to about [`COALESCE`] bytes.
    fn take(&self) -> Result<Vec<u8>, FrameError> {
        let mut outbox = self.outbox.lock();
        let mut batch = Vec::new();
        while batch.len() < COALESCE {
            match outbox.pop() {
                Some(Outgoing::Frame(frame)) => batch.extend_from_slice(&frame),
                Some(Outgoing::Exchange(message)) => {
                    batch.extend_from_slice(&Frame::Exchange(message).encode()?);
                }
                None => break,
            }
        }
        Ok(batch)
    }
}

/// A message from a session to the driver.
#[derive(Debug)]
pub(crate) enum FromSession {
    /// The peer sent its greeting, which is verified.
    Greeted(Box<Greeting>),
    /// The peer sent a frame after its greeting.
    Frame(Frame),
}

/// A verified [`Hello`].
#[derive(Debug)]
pub(crate) struct Greeting {
    pub(crate) hello: Hello,
    pub(crate) member: Arc<Description>,
}

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Ended {
    #[error("the peer said goodbye ({0:?})")]
    Goodbye(Goodbye),
    #[error("the peer closed the channel")]
    Closed,
    #[error("this node closed the channel")]
    Cancelled,
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("timeout waiting for the greeting")]
    NoGreeting,
    #[error("no common protocol version: the peer supports {0}")]
    Version(ProtocolRange),
    #[error("the peer accepts no data")]
    Stalled,
    #[error("the channel broke")]
    Io(#[from] io::Error),
    #[error("the peer violated the protocol")]
    Frame(#[from] FrameError),
    #[error("the greeting of the peer is not valid")]
    Member(#[from] MemberError),
}

impl Ended {
    /// Classifies the end for the membership: the peer is full, this node dropped it, or it may be dead.
    pub(crate) fn disconnect_reason(&self) -> DisconnectReason {
        match self {
            Self::Goodbye(Goodbye::Full) => DisconnectReason::Full,
            Self::Cancelled => DisconnectReason::Dropped,
            _ => DisconnectReason::Broken,
        }
    }

    /// Whether the peer is hostile. One that sends something unknown may have a later version.
    pub(crate) fn is_offence(&self) -> bool {
        match self {
            Self::Frame(error) => matches!(error, FrameError::Length { .. }),
            Self::Member(error) => error.is_offence(),
            _ => false,
        }
    }
}

/// A session about to start.
pub(crate) struct Session {
    pub(crate) id: SessionId,
    pub(crate) node: NodeId,
    pub(crate) tag: FabricTag,
    pub(crate) link: Arc<Link>,
    pub(crate) hello: Bytes,
    pub(crate) to_driver: mpsc::Sender<(SessionId, FromSession)>,
}

/// The origin of a session's stream.
pub(crate) enum Origin {
    /// The peer opened it.
    Accepted(Stream),
    /// This node requested it.
    Dialled(Opened),
}

impl Session {
    /// Runs until one side ends it.
    pub(crate) async fn run(self, origin: Origin) -> Ended {
        let link = self.link.clone();
        tokio::select! {
            () = link.cancel.cancelled() => Ended::Cancelled,
            result = self.talk(origin) => result.map_or_else(|ended| ended, |()| Ended::Closed),
        }
    }

    async fn talk(self, origin: Origin) -> Result<(), Ended> {
        let stream = match origin {
            Origin::Accepted(stream) => stream,
            Origin::Dialled(opened) => timeout(GREETING, opened)
                .await
                .map_err(|_| Ended::NoGreeting)?
                .map_err(|_| OpenError::Failed)??,
        };
        let (reader, mut writer) = stream.split();
        let mut reader = BufReader::with_capacity(READ_BUFFER, reader);
        let hello = self.hello.clone();
        let link = self.link.clone();
        let write = async {
            write(&mut writer, &hello).await?;
            while let Some(batch) = next_batch(&link).await? {
                write(&mut writer, &batch).await?;
            }
            writer.close().await.map_err(Ended::from)
        };
        tokio::select! {
            written = write => written?,
            ended = self.read(&mut reader) => return ended,
        }
        // The driver closes the connection next, which can lose what the peer has not read. So the peer closes first.
        let _ = timeout(LINGER, futures::io::copy_buf(reader, &mut futures::io::sink())).await;
        Ok(())
    }

    async fn read(self, mut reader: impl AsyncRead + Unpin) -> Result<(), Ended> {
        let first = timeout(GREETING, read_frame(&mut reader, MAX_HELLO)).await;
        let Some(first) = first.map_err(|_| Ended::NoGreeting)?? else { return Ok(()) };
        let greeting = self.greeting(&first)?;
        self.pass(FromSession::Greeted(Box::new(greeting))).await?;
        let pong = Frame::Pong.encode()?;
        let mut pace = TokenBucket::new(FRAMES_PER_SECOND, FRAME_BURST);
        while let Some(frame) = read_frame(&mut reader, MAX_FRAME).await? {
            self.link.note_received();
            let wait = pace.take(Instant::now());
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }
            match Frame::decode(&frame) {
                Ok(None) => {
                    tracing::debug!(node = ?self.node, kind = frame.first(), "skipping a frame of an unknown kind");
                }
                // A later version may have changed it.
                Err(error) => {
                    tracing::debug!(node = ?self.node, %error, "skipping a frame that cannot be read");
                }
                Ok(Some(Frame::Goodbye(why))) => return Err(Ended::Goodbye(why)),
                Ok(Some(Frame::Exchange(message))) => {
                    let inbox = match self.link.inbox.get() {
                        Some(inbox) => inbox,
                        None => self.blocked(self.link.inbox.wait()).await,
                    };
                    self.send(inbox, (self.node, message)).await;
                }
                Ok(Some(frame)) => {
                    if matches!(frame, Frame::Ping { .. }) && self.link.send_frame(pong.clone()).is_err() {
                        return Err(Ended::Stalled);
                    }
                    if frame == Frame::Pong {
                        self.link.pongs_received.send_modify(|pongs| *pongs += 1);
                    }
                    self.pass(FromSession::Frame(frame)).await?;
                }
            }
        }
        Ok(())
    }

    fn greeting(&self, frame: &[u8]) -> Result<Greeting, Ended> {
        let hello = Hello::decode(frame)?.ok_or(Ended::NoGreeting)?;
        if hello.protocols.common(ProtocolRange::OURS).is_none() {
            return Err(Ended::Version(hello.protocols));
        }
        let member = hello.member.verify(self.tag)?;
        if member.info.node != self.node {
            return Err(MemberError::OtherNode.into());
        }
        self.link.note_received();
        Ok(Greeting { hello, member })
    }

    async fn pass(&self, what: FromSession) -> Result<(), Ended> {
        if self.send(&self.to_driver, (self.id, what)).await { Ok(()) } else { Err(Ended::Cancelled) }
    }

    /// Sends to another task of this node; false if that has ended.
    async fn send<T>(&self, to: &mpsc::Sender<T>, what: T) -> bool {
        match to.try_send(what) {
            Ok(()) => true,
            Err(mpsc::error::TrySendError::Full(what)) => self.blocked(to.send(what)).await.is_ok(),
            Err(mpsc::error::TrySendError::Closed(_)) => false,
        }
    }

    /// Awaits another task of this node. The peer counts as alive meanwhile.
    async fn blocked<T>(&self, wait: impl Future<Output = T>) -> T {
        self.link.blocked.store(true, Ordering::Relaxed);
        let done = wait.await;
        self.link.note_received();
        self.link.blocked.store(false, Ordering::Relaxed);
        done
    }
}

/// Waits for something to send; `None` when everything is sent and the session must end.
async fn next_batch(link: &Link) -> Result<Option<Vec<u8>>, FrameError> {
    loop {
        // Read before the outbox: the driver queues its last frames, and then sets this.
        let is_finishing = link.finishing.load(Ordering::Acquire);
        let batch = link.take()?;
        if !batch.is_empty() {
            return Ok(Some(batch));
        }
        if is_finishing {
            return Ok(None);
        }
        link.wake.notified().await;
    }
}

async fn write(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<(), Ended> {
    let write = async {
        writer.write_all(bytes).await?;
        writer.flush().await
    };
    Ok(timeout(WRITE_STALL, write).await.map_err(|_| Ended::Stalled)??)
}

/// Reads one frame without its length; `None` at the end of the stream. Allocates no more than what has arrived.
async fn read_frame(reader: &mut (impl AsyncRead + Unpin), max: usize) -> Result<Option<Vec<u8>>, Ended> {
    let mut length = [0; LENGTH_LEN];
    match reader.read_exact(&mut length).await {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error.into()),
    }
    let len = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if len > max {
        return Err(FrameError::Length { len, max }.into());
    }
    let mut frame = Vec::new();
    let limit = u64::try_from(len).unwrap_or(u64::MAX);
    if reader.take(limit).read_to_end(&mut frame).await? < len {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    Ok(Some(frame))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn an_answer_never_seems_older_than_its_ping() {
        let link = Link::new(Instant::now());
        for _ in 0..10_000 {
            let asked = Instant::now();
            link.note_received();
            assert!(link.last_received(asked) >= asked);
        }
    }

    #[tokio::test]
    async fn frames_are_read_whole_and_bounded() {
        let mut bytes: &[u8] = &[0, 0, 0, 2, 7, 8, 0, 0, 0, 9, 1];
        assert_eq!(read_frame(&mut bytes, 10).await.unwrap(), Some(vec![7, 8]));
        assert_matches!(read_frame(&mut bytes, 10).await, Err(Ended::Io(_)));
        let mut bytes: &[u8] = &[0, 0, 0, 11];
        assert_matches!(
            read_frame(&mut bytes, 10).await,
            Err(Ended::Frame(FrameError::Length { len: 11, .. }))
        );
        assert_matches!(read_frame(&mut &[][..], 10).await, Ok(None));
    }
}
