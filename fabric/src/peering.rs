//! Connects the swarm and the exchange of a node: each peer of the swarm is a neighbour of the exchange.
//!
//! Owns the routes to a peer's chunks: HTTP, or TLS in a private fabric, and the swarm's own streams where that does
//! not work. Messages bypass this module: each session of the swarm delivers them to the exchange, which sends its own
//! directly.
//!
//! Has no task: the caller of [`Peering::next`] drives it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::mpsc;

use crate::exchange::{ChunkSource, Exchange, ExchangeEvent, ExchangeHandle, FallbackSource, HttpSource};
use crate::id::NodeId;
use crate::store::Store;
use crate::swarm::{BulkSource, MemberInfo, SwarmEvent, SwarmHandle};
use crate::tls;

/// An event of the swarm or of the exchange.
#[derive(Debug)]
pub enum PeeringEvent {
    /// An event of the swarm.
    Swarm(SwarmEvent),
    /// An event of the exchange.
    Exchange(ExchangeEvent),
}

/// The connected swarm and exchange of a node.
#[derive(Debug)]
pub struct Peering {
    swarm: SwarmHandle,
    swarm_events: mpsc::Receiver<SwarmEvent>,
    exchange: ExchangeHandle,
    exchange_events: broadcast::Receiver<ExchangeEvent>,
    rack: String,
    /// The HTTP service of each peer.
    http: BTreeMap<NodeId, SocketAddr>,
}

impl Peering {
    /// Starts an exchange over `store` and connects it with `swarm`, inside a tokio runtime.
    ///
    /// `rack` is the name of the node's rack, empty if unknown. Nothing happens before the first call of
    /// [`Peering::next`].
    #[must_use]
    pub fn start(
        store: Store,
        swarm: SwarmHandle,
        swarm_events: mpsc::Receiver<SwarmEvent>,
        rack: String,
    ) -> (ExchangeHandle, Self) {
        let exchange = Exchange::start(store, swarm.clone());
        let exchange_events = exchange.events();
        (
            exchange.clone(),
            Self { swarm, swarm_events, exchange, exchange_events, rack, http: BTreeMap::new() },
        )
    }

    /// Waits for the next event of the swarm or the exchange and applies it to the other; `None` when the swarm has
    /// ended.
    ///
    /// **Must be called again promptly**: the swarm stalls while its events are not read. Cancel safe until an event
    /// arrives.
    pub async fn next(&mut self) -> Option<PeeringEvent> {
        loop {
            let event = tokio::select! {
                event = self.swarm_events.recv() => event?,
                event = self.exchange_events.recv() => match event {
                    Ok(event) => {
                        if let ExchangeEvent::Unheld { .. } = event {
                            self.swarm.more_peers().await;
                        }
                        return Some(PeeringEvent::Exchange(event));
                    }
                    Err(RecvError::Lagged(_)) => continue,
                    // The exchange has ended; the swarm follows.
                    Err(RecvError::Closed) => self.swarm_events.recv().await?,
                },
            };
            match &event {
                SwarmEvent::PeerUp(_, member, remote, channel) => {
                    self.connect(member, member.http_address(*remote)).await;
                    channel.deliver_to(self.exchange.inbox());
                }
                SwarmEvent::PeerDown(peer) => {
                    self.http.remove(peer);
                    self.exchange.peer_down(*peer).await;
                }
                SwarmEvent::Members(members) => self.follow_ports(members).await,
                _ => {}
            }
            return Some(PeeringEvent::Swarm(event));
        }
    }

    /// Lets the exchange fetch from a peer whose HTTP service is at `http`.
    async fn connect(&mut self, member: &MemberInfo, http: SocketAddr) {
        self.http.insert(member.node, http);
        self.exchange
            .peer_up(member.node, self.source(member.node, http), member.hint_from(&self.rack))
            .await;
    }

    /// Replaces the source of each peer that has moved its HTTP service to another port or address.
    async fn follow_ports(&mut self, members: &[MemberInfo]) {
        for member in members {
            if let Some(&known) = self.http.get(&member.node)
                && known != member.http_address(known)
            {
                self.connect(member, member.http_address(known)).await;
            }
        }
    }

    /// Returns the source for the chunks of `peer`, whose HTTP service is at `http`.
    fn source(&self, peer: NodeId, http: SocketAddr) -> Arc<dyn ChunkSource> {
        let stream = Arc::new(BulkSource::new(self.swarm.clone(), peer));
        let secure = self.swarm.bulk_access(peer).map(|access| tls::source(http.ip(), &access));
        let first = match secure {
            Some(Ok(secure)) => secure,
            None if !self.swarm.is_private() => HttpSource::new(http),
            // Blobs of a private fabric are never sent unencrypted.
            None => {
                tracing::debug!(?peer, "a peer offers no TLS, so its chunks come over the encrypted swarm");
                return stream;
            }
            Some(Err(error)) => {
                tracing::warn!(
                    ?peer,
                    ?error,
                    "TLS to a peer fails, so its chunks come over the encrypted swarm"
                );
                return stream;
            }
        };
        Arc::new(FallbackSource::new(peer, Arc::new(first), stream, self.exchange.publisher()))
    }
}
