//! The admission handshake as the last step of setting up a libp2p connection, before Yamux.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::io::{AsyncRead, AsyncWrite};
use libp2p::StreamProtocol;
use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade, UpgradeInfo};

use super::control::{AdmissionControl, ConnectionGuard, Remote};
use super::handshake::{self, HandshakeError};
use crate::swarm::key::NodePublicKey;
use crate::swarm::small_frames::{Multiplexer, Streams};

/// Sets up one connection.
#[derive(Clone)]
pub(crate) struct AdmissionUpgrade {
    pub(crate) control: Arc<AdmissionControl>,
    pub(crate) protocol: StreamProtocol,
    pub(crate) streams: Multiplexer,
    /// `None` for a peer whose key is not an Ed25519 key.
    pub(crate) remote: Option<Remote>,
}

impl AdmissionUpgrade {
    fn remote(&self) -> Result<Remote, HandshakeError> {
        self.remote.ok_or(HandshakeError::NotMember(super::Refusal::NotAdmitted))
    }
}

/// Describes the other end, whose key Noise proved.
pub(crate) fn remote(peer: &libp2p::PeerId, at: Option<SocketAddr>) -> Option<Remote> {
    let key = NodePublicKey::of_peer(peer)?;
    Some(Remote { node: key.node_id()?, key, at })
}

impl UpgradeInfo for AdmissionUpgrade {
    type Info = StreamProtocol;
    type InfoIter = std::iter::Once<StreamProtocol>;

    fn protocol_info(&self) -> Self::InfoIter {
        std::iter::once(self.protocol.clone())
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> InboundConnectionUpgrade<C> for AdmissionUpgrade {
    type Output = GuardedMuxer<Streams<C>>;
    type Error = HandshakeError;
    type Future = BoxFuture<'static, Result<Self::Output, HandshakeError>>;

    fn upgrade_inbound(self, mut io: C, _: StreamProtocol) -> Self::Future {
        Box::pin(async move {
            let guard = handshake::listen(&self.control, self.remote()?, &mut io).await?;
            let muxer = self.streams.upgrade_inbound(io, "").await?;
            Ok(GuardedMuxer { muxer, _guard: guard })
        })
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> OutboundConnectionUpgrade<C> for AdmissionUpgrade {
    type Output = GuardedMuxer<Streams<C>>;
    type Error = HandshakeError;
    type Future = BoxFuture<'static, Result<Self::Output, HandshakeError>>;

    fn upgrade_outbound(self, mut io: C, _: StreamProtocol) -> Self::Future {
        Box::pin(async move {
            let guard = handshake::dial(&self.control, self.remote()?, &mut io).await?;
            let muxer = self.streams.upgrade_outbound(io, "").await?;
            Ok(GuardedMuxer { muxer, _guard: guard })
        })
    }
}

/// A connection's streams, with the guard that is dropped together with them.
pub(crate) struct GuardedMuxer<M> {
    muxer: M,
    _guard: ConnectionGuard,
}

impl<M: StreamMuxer + Unpin> StreamMuxer for GuardedMuxer<M> {
    type Substream = M::Substream;
    type Error = M::Error;

    fn poll_inbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Self::Substream, Self::Error>> {
        Pin::new(&mut self.muxer).poll_inbound(cx)
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Self::Substream, Self::Error>> {
        Pin::new(&mut self.muxer).poll_outbound(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Pin::new(&mut self.muxer).poll_close(cx)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<StreamMuxerEvent, Self::Error>> {
        Pin::new(&mut self.muxer).poll(cx)
    }
}
