//! Requests for objects (signed statements, indexes) by hash.
//!
//! Each request has a stream of its own. The client sends the 32 bytes of the hash. The server answers with one byte of
//! status and, if it has the object, its length (32 bit, big endian) and its bytes. The client verifies the hash. Every
//! step has a deadline. If a peer is slow or lies, another one is asked; a busy peer is asked again after a pause.
//!
//! A client that has a similar object asks for a [`patch`], with a protocol of its own. It sends the length and the bytes
//! of its fingerprints after the hash, and the answer has the patch in place of the object.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::fair::Permits;
use super::patch::{self, Base, FINGERPRINT, MAX_CHUNKS, MAX_PATCH};
use crate::id::{Hash, NodeId, ObjectId};
use crate::store::{MAX_OBJECT, Store};

/// Objects sent at once; each may take [`MAX_OBJECT`] bytes of memory.
pub(crate) const MAX_SERVING: usize = 8;
/// Requests under way at once; further ones are refused.
pub(crate) const MAX_REQUESTS: usize = 64;
/// How long a request waits for a free permit; the client's timeout is longer.
const TURN: Duration = Duration::from_secs(3);
/// Pauses before busy or failed peers are asked again. The first is short: when two nodes dial each other at once,
/// requests over the connection that they give up fail, and the other connection works.
pub(crate) const PAUSES: [Duration; 3] =
    [Duration::from_millis(50), Duration::from_millis(300), Duration::from_millis(600)];
/// Objects fetched at once; each may take [`MAX_OBJECT`] bytes of memory.
pub(crate) const MAX_FETCHING: usize = 8;
/// Time for the next byte of a request or an answer.
const STALL: Duration = Duration::from_secs(5);
/// Timeout for a whole object: 8 MiB at 1 MiB/s, plus a margin.
const WHOLE: Duration = Duration::from_secs(20);
/// Time to open a stream for a request.
pub(crate) const OPEN: Duration = STALL;
/// Bytes per read.
const PIECE: usize = 64 * 1024;

// The status byte of the server's answer.
const HELD: u8 = 0;
const NOT_HELD: u8 = 1;
const BUSY: u8 = 2;

/// The form in which a client asks for an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Whole,
    Patch,
}

/// Provides a node's own objects. Called on a thread that may block.
pub trait ObjectSource: Send + Sync + 'static {
    /// Returns the object if this node has it; at most [`MAX_OBJECT`] bytes.
    fn object(&self, id: &ObjectId) -> Option<Bytes>;
}

impl ObjectSource for Store {
    fn object(&self, id: &ObjectId) -> Option<Bytes> {
        Self::object(self, id)
    }
}

/// Why an object was not fetched.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    /// There are no peers.
    #[error("object {0} is not in the store, and there is no peer to ask")]
    NoPeers(ObjectId),
    /// No peer sent it.
    #[error("none of the {asked} peers sent object {id}")]
    NotFound {
        /// The object.
        id: ObjectId,
        /// Number of peers asked.
        asked: usize,
    },
    /// The swarm has shut down.
    #[error("the swarm has shut down")]
    Closed,
}

/// Why one peer did not send an object.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("the peer does not have it")]
    NotHeld,
    #[error("the peer is busy")]
    Busy,
    #[error("the peer is too slow")]
    Slow,
    #[error("the stream broke")]
    Io(#[from] io::Error),
    #[error("the peer sent a different object")]
    WrongHash,
    #[error("the peer violated the protocol")]
    Protocol,
}

impl RequestError {
    /// Whether the same peer may send it later.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Self::Busy | Self::Slow | Self::Io(_))
    }

    /// Whether the peer lied.
    pub(crate) fn is_offence(&self) -> bool {
        matches!(self, Self::WrongHash | Self::Protocol)
    }
}

/// Orders the peers to ask: `first`, which should have the object, then the others in an order that differs from node
/// to node and from object to object.
pub(crate) fn ask_order(
    me: NodeId,
    id: &ObjectId,
    first: Option<NodeId>,
    mut peers: Vec<NodeId>,
) -> VecDeque<NodeId> {
    peers.sort_by_cached_key(|node| {
        let order = Hash::of(&[id.0.as_bytes().as_slice(), me.0.as_bytes(), node.0.as_bytes()].concat());
        (Some(*node) != first, order)
    });
    peers.into()
}

/// Requests an object over a new stream; with a `base`, as a patch of that.
pub(crate) async fn fetch(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    id: &ObjectId,
    base: Option<&Base>,
) -> Result<Bytes, RequestError> {
    timeout(WHOLE, ask(stream, id, base)).await.unwrap_or(Err(RequestError::Slow))
}

async fn ask(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    id: &ObjectId,
    base: Option<&Base>,
) -> Result<Bytes, RequestError> {
    stream.write_all(id.0.as_bytes()).await?;
    if let Some(base) = base {
        write_with_length(&mut stream, &base.fingerprints).await?;
    }
    stream.flush().await?;
    let mut status = [0];
    read_exact(&mut stream, &mut status).await?;
    match status {
        [HELD] => {}
        [BUSY] => return Err(RequestError::Busy),
        // Later versions may have other reasons.
        _ => return Err(RequestError::NotHeld),
    }
    let object = match base {
        Some(base) => {
            base.apply(&read_with_length(&mut stream, MAX_PATCH).await?).ok_or(RequestError::Protocol)?
        }
        None => read_with_length(&mut stream, MAX_OBJECT).await?,
    };
    if Hash::of(&object) == id.0 { Ok(object.into()) } else { Err(RequestError::WrongHash) }
}

async fn write_with_length(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes()).await?;
    stream.write_all(bytes).await
}

async fn read_with_length(
    stream: &mut (impl AsyncRead + Unpin),
    most: usize,
) -> Result<Vec<u8>, RequestError> {
    let mut length = [0; 4];
    read_exact(stream, &mut length).await?;
    let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if length > most {
        return Err(RequestError::Protocol);
    }
    let mut bytes = Vec::new();
    while bytes.len() < length {
        let start = bytes.len();
        bytes.resize(length.min(start + PIECE), 0);
        read_exact(stream, bytes.get_mut(start..).unwrap_or_default()).await?;
    }
    Ok(bytes)
}

async fn read_exact(stream: &mut (impl AsyncRead + Unpin), buffer: &mut [u8]) -> Result<(), RequestError> {
    Ok(timeout(STALL, stream.read_exact(buffer)).await.map_err(|_| RequestError::Slow)??)
}

/// Answers one request from `address`, as soon as one of the `permits` is free.
pub(crate) async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    form: Form,
    address: IpAddr,
    source: Arc<dyn ObjectSource>,
    permits: &Permits,
) -> Result<(), RequestError> {
    let mut id = [0; 32];
    read_exact(&mut stream, &mut id).await?;
    let id = ObjectId(Hash::from_bytes(id));
    let fingerprints = match form {
        Form::Whole => None,
        Form::Patch => Some(read_with_length(&mut stream, MAX_CHUNKS * FINGERPRINT).await?),
    };
    let permit = timeout(TURN, permits.wait(address)).await;
    let send = async {
        if permit.is_err() {
            stream.write_all(&[BUSY]).await?;
            return stream.close().await;
        }
        let prepare = move || {
            let object = source.object(&id).filter(|object| object.len() <= MAX_OBJECT)?;
            match fingerprints {
                Some(fingerprints) => patch::make(&object, &fingerprints).map(Bytes::from),
                None => Some(object),
            }
        };
        match tokio::task::spawn_blocking(prepare).await.ok().flatten() {
            Some(answer) => {
                stream.write_all(&[HELD]).await?;
                write_with_length(&mut stream, &answer).await?;
            }
            None => stream.write_all(&[NOT_HELD]).await?,
        }
        stream.close().await
    };
    Ok(timeout(WHOLE, send).await.map_err(|_| RequestError::Slow)??)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio_util::compat::TokioAsyncReadCompatExt;

    use super::*;
    use crate::swarm::fair::Permit;

    struct One(ObjectId, Bytes);

    impl ObjectSource for One {
        fn object(&self, id: &ObjectId) -> Option<Bytes> {
            (*id == self.0).then(|| self.1.clone())
        }
    }

    fn address(n: u8) -> IpAddr {
        [10, 0, 0, n].into()
    }

    async fn exchange(held: One, busy: bool, ask_for: ObjectId) -> Result<Bytes, RequestError> {
        let (asker, holder) = tokio::io::duplex(1000);
        let permits = Permits::new(usize::from(!busy));
        let serve = serve(holder.compat(), Form::Whole, address(0), Arc::new(held), &permits);
        tokio::join!(fetch(asker.compat(), &ask_for, None), serve).0
    }

    #[tokio::test]
    async fn an_object_is_sent_refused_or_rejected() {
        let object = Bytes::from(vec![7; 200_000]);
        let id = ObjectId(Hash::of(&object));
        let other = ObjectId(Hash::of(b"other"));
        assert_eq!(exchange(One(id, object.clone()), false, id).await.unwrap(), object);
        assert_matches!(exchange(One(id, object.clone()), false, other).await, Err(RequestError::NotHeld));
        assert_matches!(exchange(One(id, object.clone()), true, id).await, Err(RequestError::Busy));
        assert_matches!(exchange(One(other, object), false, other).await, Err(RequestError::WrongHash));
    }

    #[tokio::test]
    async fn unknown_answers_and_longer_requests_of_later_versions_are_no_offence() {
        let (asker, mut holder) = tokio::io::duplex(1000);
        let answer = async {
            tokio::io::AsyncReadExt::read_exact(&mut holder, &mut [0; 32]).await.unwrap();
            tokio::io::AsyncWriteExt::write_all(&mut holder, &[200, 1, 2, 3]).await.unwrap();
        };
        let id = ObjectId(Hash::of(b"any"));
        let (result, ()) = tokio::join!(fetch(asker.compat(), &id, None), answer);
        assert_matches!(&result, Err(error @ RequestError::NotHeld) if !error.is_offence());

        let object = Bytes::from_static(b"object");
        let id = ObjectId(Hash::of(&object));
        let (mut asker, holder) = tokio::io::duplex(1000);
        let request = [id.0.as_bytes().as_slice(), b"options of a later version"].concat();
        tokio::io::AsyncWriteExt::write_all(&mut asker, &request).await.unwrap();
        let permits = Permits::new(1);
        serve(holder.compat(), Form::Whole, address(0), Arc::new(One(id, object)), &permits).await.unwrap();
        let mut answer = Vec::new();
        tokio::io::AsyncReadExt::read_to_end(&mut asker, &mut answer).await.unwrap();
        assert_eq!(answer, b"\0\0\0\0\x06object");
    }

    #[test]
    fn the_suggested_peer_is_asked_first() {
        let peers: Vec<NodeId> = (0..9u8).map(|n| NodeId(Hash::of(&[n]))).collect();
        let id = ObjectId(Hash::of(b"o"));
        let order = ask_order(peers[0], &id, Some(peers[5]), peers.clone());
        assert_eq!((order[0], order.len()), (peers[5], 9));
        assert_ne!(
            order,
            ask_order(peers[1], &id, Some(peers[5]), peers.clone()),
            "each node has its own order"
        );
    }

    #[tokio::test]
    async fn slow_readers_at_one_address_leave_permits_for_others() {
        let object = Bytes::from(vec![7; 10_000]);
        let id = ObjectId(Hash::of(&object));
        let held: Arc<dyn ObjectSource> = Arc::new(One(id, object.clone()));
        let permits = Permits::new(MAX_SERVING);
        let slow: Vec<Permit> = std::iter::from_fn(|| permits.take(address(1))).collect();
        let (asker, holder) = tokio::io::duplex(1000);
        let serve = serve(holder.compat(), Form::Whole, address(2), held, &permits);
        assert_eq!(tokio::join!(fetch(asker.compat(), &id, None), serve).0.unwrap(), object);
        assert!(!slow.is_empty());
    }
}
