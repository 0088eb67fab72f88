//! Requests for byte ranges of blobs over the swarm, for peers whose HTTP service cannot be reached.
//!
//! This costs several times the CPU time of HTTP (Noise and Yamux), so it is the second choice. Each request has a
//! stream of its own: the client sends the blob's hash and the start and exclusive end of the range (64 bit each, big
//! endian); the server answers with one byte of status and then the bytes. The receiver's store verifies them.
//!
//! [`BulkSource`](super::bulk_source) is the client; the server reads through a [`BulkReader`], piece by piece.

use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};

use super::fair::Permits;
use crate::exchange::SourceError;
use crate::id::{BlobId, Hash};

/// Longest range of one request: runs are about 1 MiB.
const MAX_BULK: u64 = 16 * 1024 * 1024;
/// Requests served at once, with one [`PIECE`] of memory each. One address gets half of them, which keeps a core busy.
pub(crate) const MAX_SERVING_BULK: usize = 32;
/// Bytes read from the store and written at once.
const PIECE: u64 = 256 * 1024;
/// Bytes read from the stream at once: a few Noise messages.
const READ: usize = 256 * 1024;
/// Timeout for the client to send its request, and to read a piece.
const STALL: Duration = Duration::from_secs(5);
/// The client gives up if fewer than [`MIN_PROGRESS`] bytes arrive in this time.
pub(super) const WINDOW: Duration = Duration::from_secs(3);
/// Fewest bytes per `WINDOW`: a tenth of the rate on the slowest machine over a loaded gigabit link shared by hundreds.
const MIN_PROGRESS: usize = 16 * 1024;
/// Pause before a busy peer is asked again.
const RETRY_AFTER: Duration = Duration::from_millis(300);

const REQUEST_LEN: usize = 48;
// The status byte of the server's answer.
const HELD: u8 = 0;
const NOT_HELD: u8 = 1;
const BUSY: u8 = 2;

/// Reads the blobs that this node holds.
#[async_trait]
pub trait BulkReader: Send + Sync + 'static {
    /// Reads a non-empty prefix of the range `bytes`, which is at most 256 KiB long.
    /// A reader can limit the rate with short reads, because the next read starts only when these bytes are sent.
    ///
    /// # Errors
    /// [`NotHeld`] if any byte of the range is not held or cannot be read.
    async fn read(&self, blob: &BlobId, bytes: Range<u64>) -> Result<Bytes, NotHeld>;
}

/// The bytes are not held, or cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the bytes are not held")]
pub struct NotHeld;

fn request(blob: &BlobId, bytes: &Range<u64>) -> Vec<u8> {
    [blob.0.as_bytes().as_slice(), &bytes.start.to_be_bytes(), &bytes.end.to_be_bytes()].concat()
}

fn parse(request: &[u8; REQUEST_LEN]) -> (BlobId, Range<u64>) {
    let mut hash = [0; 32];
    let mut start = [0; 8];
    let mut end = [0; 8];
    hash.copy_from_slice(&request[..32]);
    start.copy_from_slice(&request[32..40]);
    end.copy_from_slice(&request[40..]);
    (BlobId(Hash::from_bytes(hash)), u64::from_be_bytes(start)..u64::from_be_bytes(end))
}

/// Requests a range over a new stream.
pub(super) async fn ask(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    blob: &BlobId,
    bytes: Range<u64>,
    sink: &mut Vec<u8>,
    window: Duration,
) -> Result<(), SourceError> {
    let wanted = bytes.end.saturating_sub(bytes.start);
    if wanted == 0 {
        return Ok(());
    }
    if wanted > MAX_BULK {
        return Err(SourceError::Protocol(format!("a request for {wanted} bytes exceeds {MAX_BULK}")));
    }
    let unreachable = |error: io::Error| SourceError::Unreachable(error.to_string());
    let asked = async {
        stream.write_all(&request(blob, &bytes)).await?;
        stream.flush().await?;
        let mut status = [0];
        stream.read_exact(&mut status).await.map(|()| status[0])
    };
    let silent = SourceError::Stalled { bytes: 0, window };
    match timeout(window, asked).await.map_err(|_| silent)?.map_err(unreachable)? {
        HELD => {}
        BUSY => return Err(SourceError::Refused { retry_after: RETRY_AFTER }),
        // Later versions may have other reasons.
        _ => return Err(SourceError::NotHeld),
    }
    let mut left = usize::try_from(wanted).unwrap_or(usize::MAX);
    let mut piece = vec![0; left.min(READ)];
    let mut until = Instant::now() + window;
    let mut progress = 0;
    while left > 0 {
        let room = piece.get_mut(..left.min(READ)).unwrap_or_default();
        match timeout_at(until, stream.read(room)).await {
            Ok(Ok(0)) => return Err(SourceError::Unreachable("it closed the stream too early".into())),
            Ok(Ok(read)) => {
                sink.extend_from_slice(piece.get(..read).unwrap_or_default());
                left -= read;
                progress += read;
            }
            Ok(Err(error)) => return Err(unreachable(error)),
            Err(_) if progress >= MIN_PROGRESS => {
                until = Instant::now() + window;
                progress = 0;
            }
            Err(_) => return Err(SourceError::Stalled { bytes: progress as u64, window }),
        }
    }
    Ok(())
}

/// Serves one request from `address`, if one of the `permits` is free.
pub(crate) async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    reader: Arc<dyn BulkReader>,
    address: IpAddr,
    permits: &Permits,
) -> io::Result<()> {
    let mut bytes = [0; REQUEST_LEN];
    timeout(STALL, stream.read_exact(&mut bytes)).await??;
    let (blob, range) = parse(&bytes);
    let Some(_permit) = permits.take(address) else { return write(&mut stream, &[BUSY]).await };
    let sane = range.start < range.end && range.end - range.start <= MAX_BULK;
    let first = if sane { reader.read(&blob, piece(&range, range.start)).await } else { Err(NotHeld) };
    let Ok(mut bytes) = first else { return write(&mut stream, &[NOT_HELD]).await };
    write(&mut stream, &[HELD]).await?;
    let mut at = range.start;
    loop {
        write(&mut stream, &bytes).await?;
        at += bytes.len() as u64;
        if at >= range.end || bytes.is_empty() {
            break;
        }
        bytes = reader.read(&blob, piece(&range, at)).await.map_err(io::Error::other)?;
    }
    stream.close().await?;
    Ok(())
}

fn piece(range: &Range<u64>, at: u64) -> Range<u64> {
    at..range.end.min(at.saturating_add(PIECE))
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    let write = async {
        stream.write_all(bytes).await?;
        stream.flush().await
    };
    timeout(STALL, write).await?
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;
    use tokio_util::compat::TokioAsyncReadCompatExt;

    use super::*;

    /// Holds the first half of one blob.
    struct Half(BlobId, Vec<u8>);

    #[async_trait]
    impl BulkReader for Half {
        async fn read(&self, blob: &BlobId, bytes: Range<u64>) -> Result<Bytes, NotHeld> {
            let range = usize::try_from(bytes.start).unwrap()..usize::try_from(bytes.end).unwrap();
            let held = self.1.get(..self.1.len() / 2).unwrap();
            let bytes = held.get(range).filter(|_| *blob == self.0).ok_or(NotHeld)?;
            Ok(Bytes::copy_from_slice(bytes))
        }
    }

    struct Nothing;

    #[async_trait]
    impl BulkReader for Nothing {
        async fn read(&self, _: &BlobId, bytes: Range<u64>) -> Result<Bytes, NotHeld> {
            assert!(bytes.start < bytes.end);
            Err(NotHeld)
        }
    }

    fn contents() -> Vec<u8> {
        (0..3_000_000u32).map(|n| (n / 7) as u8).collect()
    }

    async fn fetch(range: Range<u64>, permits: usize) -> (Result<(), SourceError>, Vec<u8>) {
        let (asker, holder) = tokio::io::duplex(10_000);
        let blob = BlobId(Hash::of(b"blob"));
        let reader = Arc::new(Half(blob, contents()));
        let permits = Permits::new(permits);
        let address = [10, 0, 0, 1].into();
        let mut sink = Vec::new();
        let serve = async { drop(serve(holder.compat(), reader, address, &permits).await) };
        let (result, ()) = tokio::join!(ask(asker.compat(), &blob, range, &mut sink, WINDOW), serve);
        (result, sink)
    }

    #[tokio::test]
    async fn a_range_is_sent_refused_or_not_held() {
        let (result, bytes) = fetch(1_000..1_200_000, 1).await;
        assert_eq!((result, bytes.as_slice()), (Ok(()), &contents()[1_000..1_200_000]));
        assert_eq!(fetch(2_000_000..2_000_001, 1).await, (Err(SourceError::NotHeld), vec![]));
        assert_matches!(fetch(0..9, 0).await.0, Err(SourceError::Refused { .. }));
        assert_matches!(fetch(0..u64::MAX, 1).await.0, Err(SourceError::Protocol(_)));
    }

    #[tokio::test]
    async fn an_unknown_answer_of_a_later_version_is_no_offence() {
        let (asker, mut holder) = tokio::io::duplex(1000);
        tokio::io::AsyncWriteExt::write_all(&mut holder, &[200]).await.unwrap();
        let asked = ask(asker.compat(), &BlobId(Hash::of(b"blob")), 0..9, &mut Vec::new(), WINDOW).await;
        assert_eq!(asked, Err(SourceError::NotHeld));
    }

    #[tokio::test]
    async fn bytes_before_a_failure_are_correct() {
        let (result, bytes) = fetch(1_000_000..2_000_000, 1).await;
        assert_matches!(result, Err(SourceError::Unreachable(_)));
        assert!(!bytes.is_empty() && contents()[1_000_000..].starts_with(&bytes));
    }

    #[tokio::test]
    async fn a_range_at_the_end_of_the_number_space_is_not_held() {
        let (mut asker, holder) = tokio::io::duplex(10_000);
        let request = request(&BlobId(Hash::of(b"blob")), &(u64::MAX - 10..u64::MAX));
        tokio::io::AsyncWriteExt::write_all(&mut asker, &request).await.unwrap();
        let permits = Permits::new(1);
        serve(holder.compat(), Arc::new(Nothing), [10, 0, 0, 1].into(), &permits).await.unwrap();
        let mut answer = Vec::new();
        tokio::io::AsyncReadExt::read_to_end(&mut asker, &mut answer).await.unwrap();
        assert_eq!(answer, [NOT_HELD]);
    }

    proptest! {
        #[test]
        fn any_bytes_round_trip_as_a_request(bytes in any::<[u8; 24]>(), more in any::<[u8; 24]>()) {
            let mut whole = [0; REQUEST_LEN];
            whole[..24].copy_from_slice(&bytes);
            whole[24..].copy_from_slice(&more);
            let (blob, range) = parse(&whole);
            prop_assert_eq!(request(&blob, &range), whole);
        }
    }
}
