//! Sends an answer: its head, and its content in the cheapest way.
//!
//! Content in memory is sent in one vectored write with the head. A file is sent by `sendfile(2)`, without a copy in
//! this process, and the kernel holds the head back for it (`MSG_MORE`, `TCP_CORK`). A stream passes through one
//! buffer. Each wait for the client has a deadline. If the future is dropped, the connection must be closed.

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes};
use nix::errno::Errno;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

use super::downloads::pace::Pace;
use super::wire::Wire;
use super::{HttpConfig, SOURCE_STALL, UploadLimit};
use crate::files::Slice;

/// Bytes offered to the socket in one call: about the size of its buffer.
/// It also limits how long a call may wait for the disk.
const STEP: usize = 2048 * 1024;
/// Bytes after which the task yields, even if the socket never blocks: some milliseconds of sending.
/// Each yield makes the runtime wake another thread.
const YIELD_EVERY: usize = 16 * STEP;
/// Buffer of a stream.
const STREAM_BUFFER: usize = 64 * 1024;

/// Why an answer was cut short. The connection must be closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error("{0}")]
    ClientLeft(io::Error),
    #[error("the client accepted no data for {} s", .0.as_secs())]
    Stalled(Duration),
    #[error("the source ended early")]
    Short,
    #[error("the source delivered no data for {} s", SOURCE_STALL.as_secs())]
    SourceStalled,
    #[error("cannot read: {0}")]
    Source(io::Error),
}

/// Sends one answer.
pub(super) struct BodySender<'a> {
    wire: &'a mut Wire,
    limit: Option<&'a UploadLimit>,
    client: IpAddr,
    /// Timeout for a client that accepts no data.
    stall: Duration,
    /// Bytes that the upload limit permits and that are not sent yet.
    granted: usize,
    since_yield: usize,
    /// Counters of the content bytes that the socket accepted.
    counters: [&'a AtomicU64; 2],
    pub(super) pace: Option<Pace>,
}

impl<'a> BodySender<'a> {
    pub(super) fn new(
        wire: &'a mut Wire,
        client: IpAddr,
        counters: [&'a AtomicU64; 2],
        config: &'a HttpConfig,
    ) -> Self {
        let limit = config.upload_limit.as_deref();
        Self { wire, limit, client, stall: config.stall, granted: 0, since_yield: 0, counters, pace: None }
    }

    /// Sends a head, or an answer that is whole in memory.
    pub(super) async fn head(&mut self, mut head: &[u8]) -> Result<(), SendError> {
        while !head.is_empty() {
            let wrote = within(self.stall, self.wire.write(head)).await?;
            head = head.get(wrote..).unwrap_or_default();
        }
        self.flush().await
    }

    /// Sends the head, then exactly `length` bytes of content.
    pub(super) async fn answer(&mut self, head: &[u8], content: Slice, length: u64) -> Result<(), SendError> {
        self.content(head, content, length).await?;
        self.flush().await
    }

    async fn content(&mut self, head: &[u8], content: Slice, length: u64) -> Result<(), SendError> {
        match content {
            Slice::Bytes(bytes) => {
                if bytes.len() as u64 != length {
                    return Err(SendError::Short);
                }
                self.memory(head, bytes).await
            }
            Slice::File { file, range } => {
                if range.end.checked_sub(range.start) != Some(length) {
                    return Err(SendError::Short);
                }
                self.head_before_content(head, length).await?;
                self.file(&file, range).await
            }
            Slice::Stream(stream) => {
                self.head(head).await?;
                self.relay(stream, length).await
            }
        }
    }

    async fn memory(&mut self, mut head: &[u8], mut content: Bytes) -> Result<(), SendError> {
        while !head.is_empty() || content.has_remaining() {
            let step = self.step(content.remaining()).await;
            let piece = content.get(..step).unwrap_or_default();
            let wrote = within(self.stall, self.wire.write_two(head, piece)).await?;
            let of_head = wrote.min(head.len());
            head = head.get(of_head..).unwrap_or_default();
            content.advance(wrote - of_head);
            self.account(wrote - of_head).await;
        }
        Ok(())
    }

    /// Sends a head that the kernel holds back, to transmit it together with the content.
    async fn head_before_content(&mut self, mut head: &[u8], length: u64) -> Result<(), SendError> {
        while !head.is_empty() {
            let wrote = within(self.stall, self.wire.write_before_content(head, length)).await?;
            head = head.get(wrote..).unwrap_or_default();
        }
        Ok(())
    }

    async fn file(&mut self, file: &File, range: Range<u64>) -> Result<(), SendError> {
        let mut offset = range.start;
        while offset < range.end {
            let step = self.step(usize::try_from(range.end - offset).unwrap_or(usize::MAX)).await;
            let wrote = match within(self.stall, self.wire.send_file(file, offset, step)).await {
                Err(SendError::ClientLeft(error)) if is_read_error(&error) => Err(SendError::Source(error)),
                other => other,
            }?;
            if wrote == 0 {
                // The file is shorter than it was when its length was promised.
                return Err(SendError::Short);
            }
            offset += wrote as u64;
            self.account(wrote).await;
        }
        Ok(())
    }

    /// Copies `length` bytes from `stream` to the client.
    async fn relay(
        &mut self,
        mut stream: Box<dyn AsyncRead + Send + Unpin>,
        length: u64,
    ) -> Result<(), SendError> {
        let mut buffer = vec![0; usize::try_from(length).unwrap_or(usize::MAX).min(STREAM_BUFFER)];
        let mut left = length;
        while left > 0 {
            let room = usize::try_from(left).unwrap_or(usize::MAX).min(buffer.len());
            let read =
                match timeout(SOURCE_STALL, stream.read(buffer.get_mut(..room).unwrap_or_default())).await {
                    Err(_) => return Err(SendError::SourceStalled),
                    Ok(Err(error)) => return Err(SendError::Source(error)),
                    Ok(Ok(0)) => return Err(SendError::Short),
                    Ok(Ok(read)) => read,
                };
            let mut piece = buffer.get(..read).unwrap_or_default();
            while !piece.is_empty() {
                let step = self.step(piece.len()).await;
                let write = self.wire.write(piece.get(..step).unwrap_or_default());
                let wrote = within(self.stall, write).await?;
                piece = piece.get(wrote..).unwrap_or_default();
                self.account(wrote).await;
            }
            left -= read as u64;
        }
        Ok(())
    }

    /// Waits for pace and upload limit, and returns how many of `left` bytes to offer to the socket.
    async fn step(&mut self, left: usize) -> usize {
        if let Some(pace) = &mut self.pace {
            pace.wait().await;
        }
        let Some(limit) = self.limit else { return left.min(STEP) };
        if self.granted == 0 {
            self.granted = limit.turn(self.client, left).await;
        }
        left.min(self.granted)
    }

    /// Counts `wrote` content bytes as sent, and yields to the runtime after every `YIELD_EVERY` bytes.
    async fn account(&mut self, wrote: usize) {
        for counter in self.counters {
            counter.fetch_add(wrote as u64, Ordering::Relaxed);
        }
        if let Some(pace) = &self.pace {
            pace.count(wrote as u64);
        }
        self.granted = self.granted.saturating_sub(wrote);
        self.since_yield += wrote;
        if self.since_yield >= YIELD_EVERY {
            self.since_yield = 0;
            tokio::task::yield_now().await;
        }
    }

    async fn flush(&mut self) -> Result<(), SendError> {
        within(self.stall, self.wire.flush()).await
    }
}

/// Whether an error of `sendfile(2)` comes from the file, and not from the connection.
fn is_read_error(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(Errno::EIO | Errno::EBADF | Errno::EINVAL | Errno::ESTALE))
}

/// Runs a write on the connection, with `stall` as its timeout.
async fn within<T>(stall: Duration, step: impl Future<Output = io::Result<T>>) -> Result<T, SendError> {
    match timeout(stall, step).await {
        Ok(result) => result.map_err(SendError::ClientLeft),
        Err(_) => Err(SendError::Stalled(stall)),
    }
}
