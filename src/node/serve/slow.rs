//! Makes booting machines turn to other nodes while this one is slow.
//!
//! iPXE stays with a server as long as any bytes arrive, and tries the next only if a download fails. So a slow node aborts it.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use async_trait::async_trait;
use pxe::files::{FileBody, FileError, ServedFile, Slice};
use tokio::io::{AsyncRead, ReadBuf};

use crate::subjects::{FaultSource, Faults, Member, Reader};

/// Knows whether machines boot faster from other nodes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Slowness {
    pub(crate) faults: Reader<Faults>,
    pub(crate) members: Reader<Arc<[Member]>>,
}

impl Slowness {
    /// Whether this node is slow, and another one boots machines.
    pub(crate) fn applies(&self) -> bool {
        self.faults.read(|faults| faults.of(FaultSource::Speed).is_some())
            && self.members.read(|members| members.iter().any(|member| member.info.boots))
    }

    /// Makes the download of `file` end early if the node turns out to be slow.
    ///
    /// A client that comes although the node is slow has found no other, and gets the whole file.
    pub(crate) fn abort_if_slow(&self, file: ServedFile) -> ServedFile {
        if self.applies() {
            return file;
        }
        ServedFile { body: Arc::new(AbortIfSlow { inner: file.body, slowness: self.clone() }), ..file }
    }
}

/// A file or a stream that ends when the node is slow.
struct AbortIfSlow<T> {
    inner: T,
    slowness: Slowness,
}

#[async_trait]
impl FileBody for AbortIfSlow<Arc<dyn FileBody>> {
    fn len(&self) -> u64 {
        self.inner.len()
    }

    async fn slice(&self, range: Range<u64>) -> Result<Slice, FileError> {
        Ok(match self.inner.slice(range).await? {
            Slice::Stream(inner) => {
                Slice::Stream(Box::new(AbortIfSlow { inner, slowness: self.slowness.clone() }))
            }
            // Only short ranges are not sent as streams, and they end soon anyway.
            short => short,
        })
    }
}

impl AsyncRead for AbortIfSlow<Box<dyn AsyncRead + Send + Unpin>> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.slowness.applies() {
            return Poll::Ready(Err(io::Error::other("this node is slow, and others boot the machine")));
        }
        Pin::new(&mut self.inner).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use fabric::swarm::MemberInfo;
    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::subjects::{Fault, FaultOutput, Writer};

    struct Endless;

    #[async_trait]
    impl FileBody for Endless {
        fn len(&self) -> u64 {
            u64::MAX
        }

        async fn slice(&self, _: Range<u64>) -> Result<Slice, FileError> {
            Ok(Slice::Stream(Box::new(tokio::io::repeat(7))))
        }
    }

    async fn download(slowness: &Slowness) -> Box<dyn AsyncRead + Send + Unpin> {
        let file =
            slowness.abort_if_slow(ServedFile { content_type: None, etag: None, body: Arc::new(Endless) });
        let Ok(Slice::Stream(stream)) = file.body.slice(0..u64::MAX).await else { panic!("no stream") };
        stream
    }

    #[tokio::test]
    async fn a_download_ends_once_and_only_if_another_node_serves() {
        let faults = Arc::new(Writer::<Faults>::default());
        let fault = FaultOutput::new(&faults, FaultSource::Speed);
        let members = Writer::<Arc<[Member]>>::default();
        let slowness = Slowness { faults: faults.reader(), members: members.reader() };
        let mut first = download(&slowness).await;
        fault.set(Some(Fault::Slow { bytes_per_second: 1 }));
        assert!(first.read_u8().await.is_ok(), "the last node serves as well as it can");
        let info = MemberInfo { boots: true, ..MemberInfo::new("other", [10, 0, 0, 2].into()) };
        members.set([Member { info }].into());
        assert!(first.read_u8().await.is_err());
        assert!(download(&slowness).await.read_u8().await.is_ok(), "a client that returns has no other node");
    }
}
