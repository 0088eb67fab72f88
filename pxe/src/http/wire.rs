//! The connection below HTTP: plain TCP, or a [`Wrapper`] such as TLS around it.
//!
//! Plain connections use the cheapest calls of Linux (`sendfile(2)`, vectored writes, `TCP_CORK`), wrapped ones a
//! buffer. The caller sets the deadlines.

use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use async_trait::async_trait;
use bytes::BytesMut;
use nix::sys::sendfile::sendfile64;
use nix::sys::socket::{MsgFlags, send};
use socket2::{SockRef, Socket};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest};
use tokio::net::TcpStream;

/// Bytes of a file read at once for a wrapped connection: four TLS records, which rustls takes in one write.
const PIECE: usize = 64 * 1024;

/// Content longer than this needs several system calls to send.
const LONG_ANSWER: u64 = 2 * 1024 * 1024;

/// A connection that is not plain TCP.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// A layer between TCP and HTTP, such as TLS.
#[async_trait]
pub trait Wrapper: Send + Sync + 'static {
    /// Performs the handshake with a client. It has the same deadline as a request head.
    ///
    /// # Errors
    /// If the handshake fails.
    async fn wrap(&self, stream: TcpStream) -> io::Result<Box<dyn ByteStream>>;
}

/// One connection.
pub(super) enum Wire {
    Plain {
        stream: TcpStream,
        /// Whether the kernel holds back partial segments (`TCP_CORK`).
        corked: bool,
        /// Bytes that may wait unsent (`TCP_NOTSENT_LOWAT`).
        unsent: u32,
    },
    Wrapped {
        stream: Box<dyn ByteStream>,
        /// A second handle of the socket below `stream`, for its options.
        socket: Socket,
        unsent: u32,
        piece: Vec<u8>,
    },
}

impl Wire {
    pub(super) fn plain(stream: TcpStream) -> Self {
        Self::Plain { stream, corked: false, unsent: u32::MAX }
    }

    /// Performs the handshake of `wrapper` on `stream`.
    pub(super) async fn wrapped(stream: TcpStream, wrapper: &dyn Wrapper) -> io::Result<Self> {
        let socket = SockRef::from(&stream).try_clone()?;
        Ok(Self::Wrapped { stream: wrapper.wrap(stream).await?, socket, unsent: u32::MAX, piece: Vec::new() })
    }

    /// Limits the unsent bytes in the socket's buffer.
    pub(super) fn limit_unsent(&mut self, bytes: u32) {
        let (socket, unsent) = match self {
            Self::Plain { stream, unsent, .. } => (SockRef::from(&*stream), unsent),
            Self::Wrapped { socket, unsent, .. } => (SockRef::from(&*socket), unsent),
        };
        if *unsent == bytes {
            return;
        }
        if *unsent == u32::MAX {
            // BBR mistakes a burst that an idle link's queue absorbs for the speed of the link. With 31 neighbours
            // at 25 Mbit/s, a node retransmits 13 % of its data with BBR, and 4 % with CUBIC.
            let _ = socket.set_tcp_congestion(b"cubic");
        }
        // If the kernel refuses either option, the answer is only sent less evenly.
        let _ = socket.set_tcp_notsent_lowat(bytes);
        *unsent = bytes;
    }

    /// Reads into the free part of `buffer`. Cancel safe.
    pub(super) async fn read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        match self {
            Self::Plain { stream, .. } => stream.read_buf(buffer).await,
            Self::Wrapped { stream, .. } => stream.read_buf(buffer).await,
        }
    }

    /// Writes some of `bytes`.
    pub(super) async fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain { stream, .. } => {
                stream.async_io(Interest::WRITABLE, || stream.try_write(bytes)).await
            }
            Self::Wrapped { stream, .. } => stream.write(bytes).await,
        }
    }

    /// Writes some of `first` and `second`.
    pub(super) async fn write_two(&mut self, first: &[u8], second: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain { stream, .. } => {
                let slices = [IoSlice::new(first), IoSlice::new(second)];
                stream.async_io(Interest::WRITABLE, || stream.try_write_vectored(&slices)).await
            }
            Self::Wrapped { stream, .. } if first.is_empty() => stream.write(second).await,
            Self::Wrapped { stream, .. } => stream.write(first).await,
        }
    }

    /// Writes some of `head`, to be transmitted together with the `length` bytes of content that follow at once.
    pub(super) async fn write_before_content(&mut self, head: &[u8], length: u64) -> io::Result<usize> {
        match self {
            Self::Plain { stream, corked, .. } => {
                // Cork a long answer until the flush: a push after each `sendfile` makes both ends work on the same
                // connection at once, which costs twice as much. A short answer is pushed only once anyway.
                if length > LONG_ANSWER && !*corked {
                    SockRef::from(&*stream).set_tcp_cork(true)?;
                    *corked = true;
                }
                let more = MsgFlags::from_bits_retain(nix::libc::MSG_MORE);
                let flags = more | MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
                let write = || Ok(send(stream.as_raw_fd(), head, flags)?);
                stream.async_io(Interest::WRITABLE, write).await
            }
            Self::Wrapped { stream, .. } => stream.write(head).await,
        }
    }

    /// Sends up to `step` bytes of `file` from `offset` on; 0 at its end.
    pub(super) async fn send_file(&mut self, file: &File, offset: u64, step: usize) -> io::Result<usize> {
        match self {
            Self::Plain { stream, .. } => {
                let too_far = |_| io::Error::from(io::ErrorKind::InvalidInput);
                let mut at = i64::try_from(offset).map_err(too_far)?;
                let write = || Ok(sendfile64(&*stream, file, Some(&mut at), step)?);
                stream.async_io(Interest::WRITABLE, write).await
            }
            Self::Wrapped { stream, piece, .. } => {
                piece.resize(step.min(PIECE), 0);
                // Usually from the page cache. It may wait for the disk, like `sendfile`.
                let read = file.read_at(piece, offset)?;
                let Some(bytes) = piece.get(..read).filter(|bytes| !bytes.is_empty()) else { return Ok(0) };
                match stream.write(bytes).await? {
                    0 => Err(io::ErrorKind::WriteZero.into()),
                    wrote => Ok(wrote),
                }
            }
        }
    }

    /// Sends all buffered bytes. Call it at the end of an answer.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain { stream, corked, .. } if *corked => {
                *corked = false;
                SockRef::from(&*stream).set_tcp_cork(false)
            }
            Self::Plain { .. } => Ok(()),
            Self::Wrapped { stream, .. } => stream.flush().await,
        }
    }

    /// Closes the sending side.
    pub(super) async fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Self::Plain { stream, .. } => stream.shutdown().await,
            Self::Wrapped { stream, .. } => stream.shutdown().await,
        }
    }
}
