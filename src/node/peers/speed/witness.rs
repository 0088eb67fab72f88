//! Acts as a *witness*: at the request of another node, the *asker*, measures how fast the asker and further nodes send.
//!
//! A witness downloads only from members of its own subnet and rack, and serves one asker at a time.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fabric::http_client::{Connection, Error, get_once, within};
use pxe::files::{FileError, ServedFile};
use pxe::http::RETRY_AFTER;
use tokio::net::TcpStream;
use tokio::sync::Mutex;

use super::mates;
use super::rules::{FAST_ENOUGH, Measured, is_far_slower};
use crate::serve::route::SPEED_SAMPLE;
use crate::subjects::{Member, Options, Reader};

/// Bytes of a sample: several times what the queue of an idle link accepts at once.
const SAMPLE: usize = 512 * 1024;
/// Longest download of a sample. What has arrived by then gives the rate.
const SAMPLE_TIME: Duration = Duration::from_secs(2);
/// Longest wait for the asker's first byte. A slow link that is in use holds each packet in its queue for seconds.
const ASKER_WAIT: Duration = Duration::from_secs(6);
/// Most other nodes that are compared with the asker. Some of them may be slow or busy too.
const MAX_OTHERS: usize = 3;
/// Pause between two measurements. It bounds the traffic that askers cause.
const PAUSE: Duration = Duration::from_secs(1);
/// Timeout for a witness's answer: all samples, and as long as the asker's for the request itself.
pub(super) const ANSWER_TIMEOUT: Duration =
    ASKER_WAIT.saturating_mul(2).saturating_add(SAMPLE_TIME.saturating_mul(MAX_OTHERS as u32));

pub(crate) struct Witness {
    options: Arc<Options>,
    members: Reader<Arc<[Member]>>,
    /// When the last measurement ended. Locked during a measurement.
    last: Mutex<Option<Instant>>,
}

impl Witness {
    pub(crate) fn new(options: Arc<Options>, members: Reader<Arc<[Member]>>) -> Self {
        Self { options, members, last: Mutex::default() }
    }

    /// Returns the file that witnesses download.
    pub(crate) fn sample() -> ServedFile {
        ServedFile::memory("application/octet-stream", vec![0; SAMPLE])
    }

    /// Measures the node at the address `asker`.
    pub(crate) async fn measure(&self, asker: IpAddr) -> Result<ServedFile, FileError> {
        let mut others = mates(&self.options, &self.members.get());
        let position = others.iter().position(|mate| asker == mate.ip());
        let refused = || FileError::Forbidden("only nodes of this subnet and rack are measured".into());
        let asker = others.swap_remove(position.ok_or_else(refused)?);
        let busy = FileError::Busy { retry_after: RETRY_AFTER };
        let Ok(mut last) = self.last.try_lock() else { return Err(busy) };
        if last.is_some_and(|at| at.elapsed() < PAUSE) {
            return Err(busy);
        }
        let measured = compare(asker, &others).await;
        *last = Some(Instant::now());
        let measured = measured.ok_or_else(|| FileError::Io("the asker has sent no sample".into()))?;
        Ok(ServedFile::memory("application/json", serde_json::json!(measured).to_string()))
    }
}

/// Measures `asker`, and if it is not fast enough, `others` until one is far faster.
async fn compare(asker: SocketAddr, others: &[SocketAddr]) -> Option<Measured> {
    let mut measured = Measured { asker: rate_of(asker, ASKER_WAIT).await?, other: None };
    for other in others.iter().take(MAX_OTHERS) {
        let is_beaten = measured.other.is_some_and(|rate| is_far_slower(measured.asker, rate));
        if measured.asker >= FAST_ENOUGH || is_beaten {
            break;
        }
        measured.other = measured.other.max(rate_of(*other, SAMPLE_TIME).await);
    }
    Some(measured)
}

/// Downloads a node's sample, which must begin within `wait`. Returns the bytes per second; `None` if it sends none.
async fn rate_of(node: SocketAddr, wait: Duration) -> Option<u64> {
    let began = Instant::now();
    let connect = async { Connection::new(TcpStream::connect(node).await?).await };
    let mut connection = within(wait, connect).await.ok()?;
    let request = get_once(&node.to_string(), &format!("/{SPEED_SAMPLE}"));
    let ask = connection.send(request, String::new());
    let mut response = within(wait.saturating_sub(began.elapsed()), ask).await.ok()?;
    if response.status() != 200 {
        return None;
    }
    let mut bytes = 0;
    while bytes < SAMPLE {
        // Bytes that have arrived count, even if no time is left.
        match within(SAMPLE_TIME.saturating_sub(began.elapsed()), response.next_bytes()).await {
            Ok(Some(next)) => bytes += next.len(),
            Err(Error::Timeout) => break,
            Ok(None) | Err(_) => return None,
        }
        if began.elapsed() >= SAMPLE_TIME {
            break;
        }
    }
    (bytes > 0).then(|| super::per_second(bytes as u64, began.elapsed()))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use async_trait::async_trait;
    use pxe::files::{BootFiles, FileRequest};
    use pxe::http::{HttpConfig, HttpServer, UploadLimit};
    use tokio::io::AsyncWriteExt;
    use tokio_util::sync::CancellationToken;

    use super::*;

    struct Files {
        has_sample: bool,
    }

    #[async_trait]
    impl BootFiles for Files {
        async fn open(&self, request: &FileRequest) -> Result<ServedFile, FileError> {
            (self.has_sample && request.name == SPEED_SAMPLE).then(Witness::sample).ok_or(FileError::NotFound)
        }
    }

    fn node(has_sample: bool, bytes_per_second: Option<u64>) -> (SocketAddr, HttpServer) {
        let listener = pxe::bind::tcp((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let upload_limit = bytes_per_second.map(|rate| Arc::new(UploadLimit::new(rate)));
        let config = HttpConfig { upload_limit, ..HttpConfig::default() };
        let files = Arc::new(Files { has_sample });
        let server = HttpServer::serve(listener, files, config, CancellationToken::new()).unwrap();
        (server.local_addr(), server)
    }

    #[tokio::test]
    async fn an_asker_is_measured_although_its_queue_delays_the_first_byte() {
        let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let asker = listener.local_addr().unwrap();
        let answer = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            tokio::time::sleep(SAMPLE_TIME + Duration::from_millis(100)).await;
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\nsample").await.unwrap();
            stream
        };
        let (measured, _stream) = tokio::join!(compare(asker, &[]), answer);
        assert!(measured.is_some_and(|measured| measured.asker < FAST_ENOUGH), "{measured:?}");
    }

    #[tokio::test]
    async fn a_slow_node_is_compared_with_those_that_have_a_sample() {
        let slow = node(true, Some(10_000));
        let old = node(false, None);
        let fast = node(true, None);
        let measured = compare(slow.0, &[old.0, fast.0]).await.unwrap();
        assert!(is_far_slower(measured.asker, measured.other.unwrap()), "{measured:?}");
        assert_eq!(compare(old.0, &[fast.0]).await, None);
    }
}
