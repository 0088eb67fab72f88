//! Keeps the buffers of a connection small.
//!
//! Noise encrypts all that is written before a flush as one frame, and both ends keep buffers for the largest frame that they
//! have seen. Without a limit, one list of members or records would cost a connection 100 kB until it closes.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::io::{AsyncRead, AsyncWrite};
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade, UpgradeInfo};
use libp2p::yamux;

/// Most bytes in a frame. It fits the buffers with which a connection begins.
const MAX_FRAME: usize = 4096;

/// A connection that is flushed after every [`MAX_FRAME`] bytes.
pub(crate) struct SmallFrames<C> {
    io: C,
    unflushed: usize,
}

impl<C: AsyncRead + Unpin> AsyncRead for SmallFrames<C> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for SmallFrames<C> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.unflushed == MAX_FRAME {
            ready!(self.as_mut().poll_flush(cx))?;
        }
        let (part, _) = bytes.split_at(bytes.len().min(MAX_FRAME - self.unflushed));
        let written = ready!(Pin::new(&mut self.io).poll_write(cx, part))?;
        self.unflushed += written;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.io).poll_flush(cx))?;
        self.unflushed = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_close(cx)
    }
}

/// Sets up Yamux over [`SmallFrames`]. The other end notices no difference.
#[derive(Clone)]
pub(crate) struct Multiplexer(pub(crate) yamux::Config);

/// The streams of a connection.
pub(crate) type Streams<C> = yamux::Muxer<SmallFrames<C>>;

impl UpgradeInfo for Multiplexer {
    type Info = <yamux::Config as UpgradeInfo>::Info;
    type InfoIter = <yamux::Config as UpgradeInfo>::InfoIter;

    fn protocol_info(&self) -> Self::InfoIter {
        self.0.protocol_info()
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> InboundConnectionUpgrade<C> for Multiplexer {
    type Output = Streams<C>;
    type Error = io::Error;
    type Future = <yamux::Config as InboundConnectionUpgrade<SmallFrames<C>>>::Future;

    fn upgrade_inbound(self, io: C, info: Self::Info) -> Self::Future {
        self.0.upgrade_inbound(SmallFrames { io, unflushed: 0 }, info)
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> OutboundConnectionUpgrade<C> for Multiplexer {
    type Output = Streams<C>;
    type Error = io::Error;
    type Future = <yamux::Config as OutboundConnectionUpgrade<SmallFrames<C>>>::Future;

    fn upgrade_outbound(self, io: C, info: Self::Info) -> Self::Future {
        self.0.upgrade_outbound(SmallFrames { io, unflushed: 0 }, info)
    }
}

#[cfg(test)]
mod tests {
    use futures::AsyncWriteExt;
    use futures::io::BufWriter;

    use super::*;

    #[test]
    fn no_more_than_a_frame_waits_for_a_flush() {
        let bytes: Vec<u8> = (0..=250).cycle().take(10 * MAX_FRAME).collect();
        let mut frames = SmallFrames { io: BufWriter::with_capacity(1 << 20, Vec::new()), unflushed: 0 };
        futures::executor::block_on(async {
            for part in bytes.chunks(MAX_FRAME * 3 / 2) {
                frames.write_all(part).await.unwrap();
                assert!(frames.io.buffer().len() <= MAX_FRAME);
            }
            frames.flush().await.unwrap();
        });
        assert_eq!(frames.io.into_inner(), bytes);
    }
}
