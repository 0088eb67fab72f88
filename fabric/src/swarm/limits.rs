//! Limits the connections that others dial, with a share for each IP address.

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};
use std::task::{Context, Poll};

use libp2p::PeerId;
use libp2p::core::transport::PortUse;
use libp2p::core::{Endpoint, Multiaddr};
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent, THandlerOutEvent,
    ToSwarm, dummy,
};

use super::address::socket_addr;
use super::fair::{Permit, Permits};

/// Most connections that others dialled: two for each peer accepted, and those of nodes that are refused.
const MAX_CONNECTIONS: usize = 160;
/// Most inbound handshakes under way at once: each costs some 3 ms of CPU.
const MAX_HANDSHAKES: usize = 64;

/// An address has reached its connection limit.
#[derive(Debug, thiserror::Error)]
#[error("too many connections from {0}")]
struct TooManyConnections(IpAddr);

/// The network behaviour that denies connections beyond the limits.
pub(crate) struct Behaviour {
    handshakes: Permits,
    connections: Permits,
    taken: HashMap<ConnectionId, Permit>,
}

impl Behaviour {
    pub(crate) fn new() -> Self {
        Self {
            handshakes: Permits::new(MAX_HANDSHAKES),
            connections: Permits::new(MAX_CONNECTIONS),
            taken: HashMap::new(),
        }
    }
}

fn take(permits: &Permits, remote: &Multiaddr) -> Result<Permit, ConnectionDenied> {
    let address = socket_addr(remote).map_or(Ipv4Addr::UNSPECIFIED.into(), |remote| remote.ip());
    permits.take(address).ok_or_else(|| ConnectionDenied::new(TooManyConnections(address)))
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = dummy::ConnectionHandler;
    type ToSwarm = Infallible;

    fn handle_pending_inbound_connection(
        &mut self,
        id: ConnectionId,
        _: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        self.taken.insert(id, take(&self.handshakes, remote)?);
        Ok(())
    }

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.taken.insert(id, take(&self.connections, remote)?);
        Ok(dummy::ConnectionHandler)
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(dummy::ConnectionHandler)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionClosed(closed) => {
                self.taken.remove(&closed.connection_id);
            }
            FromSwarm::ListenFailure(failure) => {
                self.taken.remove(&failure.connection_id);
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, _: PeerId, _: ConnectionId, event: THandlerOutEvent<Self>) {
        match event {}
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        Poll::Pending
    }
}
