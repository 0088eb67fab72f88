//! Adapts a stream to servers that hyper would refuse: those that answer early, and those that do not end TLS.

use std::fmt;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

trait Duplex: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Duplex for T {}

/// A stream of any type. The box keeps the program from containing hyper once for each type.
pub(super) struct Stream {
    inner: Pin<Box<dyn Duplex>>,
    has_written: bool,
}

impl Stream {
    pub(super) fn new(inner: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        Self { inner: Box::pin(inner), has_written: false }
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Stream").finish_non_exhaustive()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // hyper discards what arrives before the request, such as the refusal of a busy server or an SSH banner.
        if !self.has_written {
            return Poll::Pending;
        }
        match self.inner.as_mut().poll_read(context, buffer) {
            // Many servers close the socket without TLS's close_notify. hyper still detects a body that is too short.
            Poll::Ready(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            other => other,
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if !self.has_written {
            self.has_written = true;
            // The same task has tried to read, and must now try again.
            context.waker().wake_by_ref();
        }
        self.inner.as_mut().poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner.as_mut().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner.as_mut().poll_shutdown(context)
    }
}
