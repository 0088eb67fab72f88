//! Handles libp2p events: connections, inbound streams, nodes of other fabrics.
//!
//! A *twin* is another running node with this node's key. A node that has *withdrawn* in favour of its twin keeps no connections.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use libp2p::core::ConnectedPoint;
use libp2p::swarm::dial_opts::DialOpts;
use libp2p::swarm::{ConnectionId, DialError, ListenError, SwarmEvent as Libp2pEvent};
use libp2p::{PeerId, identify};

use super::{Connection, Driver, SessionState};
use crate::swarm::address::{multiaddr, socket_addr};
use crate::swarm::behaviour::BehaviourEvent;
use crate::swarm::bulk;
use crate::swarm::frame::Hello;
use crate::swarm::key::node_id;
use crate::swarm::objects;
use crate::swarm::objects::Form;
use crate::swarm::protocol::{Identity, ProtocolRange};
use crate::swarm::session::{GREETING, Link, Origin, Session, SessionId};
use crate::swarm::streams::{Inbound, Stream};
use crate::swarm::{Incompatibility, SwarmEvent};

/// How long a connection to a node of another fabric stays open, so that the other node can detect the mismatch too.
const LINGER: Duration = Duration::from_secs(1);

impl Driver {
    pub(super) fn on_swarm_event(&mut self, event: Libp2pEvent<BehaviourEvent>, now: Instant) {
        match event {
            Libp2pEvent::Behaviour(BehaviourEvent::Streams(inbound)) => self.on_inbound(inbound, now),
            Libp2pEvent::Behaviour(BehaviourEvent::Identify(identify::Event::Received {
                connection_id,
                info,
                ..
            })) => self.on_identity(connection_id, &info.protocol_version, now),
            Libp2pEvent::Behaviour(_) => {}
            Libp2pEvent::ConnectionEstablished { peer_id, connection_id, endpoint, .. } => {
                self.on_connected(peer_id, connection_id, &endpoint, now);
            }
            Libp2pEvent::ConnectionClosed { connection_id, .. } => self.on_disconnected(connection_id, now),
            Libp2pEvent::OutgoingConnectionError { connection_id, error, .. } => {
                if let DialError::LocalPeerId { address } = &error
                    && let Some(at) = socket_addr(address)
                {
                    self.discovery.twins.prove(at, now);
                }
                if let Some(at) = self.links.dials.remove(&connection_id) {
                    tracing::debug!(%at, %error, "dial failed");
                    match error {
                        DialError::LocalPeerId { .. } if self.listens_at(at) => {
                            self.discovery.members.dial().ourselves(at);
                        }
                        _ => self.discovery.members.dial().failed(at, now),
                    }
                }
            }
            Libp2pEvent::IncomingConnectionError {
                send_back_addr,
                error: ListenError::LocalPeerId { .. },
                ..
            } => {
                if let Some(remote) = socket_addr(&send_back_addr) {
                    self.on_own_key_arriving(remote.ip(), now);
                }
            }
            Libp2pEvent::NewListenAddr { listener_id, address } => {
                self.discovery.listeners.send_modify(|all| all.push((listener_id, address)));
            }
            Libp2pEvent::ExpiredListenAddr { listener_id, address } => {
                let expired = (listener_id, address);
                self.discovery.listeners.send_modify(|all| all.retain(|listener| *listener != expired));
            }
            _ => {}
        }
    }

    pub(super) fn dial_at(&mut self, at: SocketAddr, now: Instant) {
        if self.has_withdrawn() {
            return self.discovery.members.dial().failed(at, now);
        }
        let options = DialOpts::unknown_peer_id().address(multiaddr(at)).allocate_new_port().build();
        let connection = options.connection_id();
        match self.swarm.dial(options) {
            Ok(()) => {
                self.links.dials.insert(connection, at);
            }
            Err(error) => {
                tracing::debug!(%at, %error, "cannot dial");
                self.discovery.members.dial().failed(at, now);
            }
        }
    }

    fn on_connected(&mut self, peer: PeerId, id: ConnectionId, endpoint: &ConnectedPoint, now: Instant) {
        let dialled = self.links.dials.remove(&id);
        let remote = socket_addr(endpoint.get_remote_address());
        let node = node_id(&peer);
        let stays = !self.shared.bans.lock().has(node, now) && self.admits(node);
        let Some(remote) = remote.filter(|_| stays) else {
            self.swarm.close_connection(id);
            if let Some(at) = dialled {
                self.discovery.members.dial().foreign(at, now);
            }
            return;
        };
        if self.has_withdrawn() {
            self.swarm.close_connection(id);
            if let Some(at) = dialled {
                self.discovery.members.dial().failed(at, now);
            }
            return;
        }
        let greet_by = now + GREETING;
        self.links
            .connections
            .insert(id, Connection { peer, node, remote, dialled, session: None, greet_by });
        if endpoint.is_dialer() {
            let channel = self.names.channel.clone();
            let opened = self.swarm.behaviour_mut().streams.open(peer, id, channel);
            self.start_session(id, Origin::Dialled(opened), now);
        } else {
            self.discovery.members.dial().arriving(node);
        }
    }

    fn on_disconnected(&mut self, id: ConnectionId, now: Instant) {
        let Some(connection) = self.links.connections.remove(&id) else { return };
        if !self.links.connections.values().any(|other| other.node == connection.node) {
            self.discovery.members.dial().left(connection.node);
        }
        if let Some(at) = connection.dialled
            && self.links.peers.get(&connection.node).is_none_or(|peer| peer.connection != id)
        {
            self.discovery.members.dial().failed(at, now);
        }
    }

    fn on_inbound(&mut self, Inbound { connection, protocol, stream }: Inbound, now: Instant) {
        let Some(known) = self.links.connections.get(&connection) else { return };
        if protocol == self.names.channel {
            if known.session.is_none() && known.dialled.is_none() {
                self.start_session(connection, Origin::Accepted(stream), now);
            }
        } else if self.is_peer(connection) {
            let address = known.remote.ip();
            if protocol == self.names.object {
                self.serve_object(address, stream, Form::Whole);
            } else if protocol == self.names.patch {
                self.serve_object(address, stream, Form::Patch);
            } else if protocol == self.names.bulk {
                self.serve_bulk(address, stream);
            }
        }
        // Any other stream is reset by dropping it: only peers are served.
    }

    fn is_peer(&self, connection: ConnectionId) -> bool {
        let node = self.links.connections.get(&connection).map(|known| known.node);
        node.and_then(|node| self.links.peers.get(&node)).is_some_and(|peer| peer.connection == connection)
    }

    fn serve_object(&mut self, address: IpAddr, stream: Stream, form: Form) {
        let Some(request) = self.serving.requests.take(address) else { return };
        let source = self.shared.objects.clone();
        let permits = self.serving.objects.clone();
        self.serving.tasks.spawn(async move {
            let _request = request;
            if let Err(error) = objects::serve(stream, form, address, source, &permits).await {
                tracing::debug!(%error, "a request for an object was not served");
            }
        });
    }

    fn serve_bulk(&mut self, address: IpAddr, stream: Stream) {
        let Some(reader) = self.shared.bulk.get().cloned() else { return };
        let Some(request) = self.serving.requests.take(address) else { return };
        let permits = self.serving.bulk.clone();
        self.serving.tasks.spawn(async move {
            let _request = request;
            if let Err(error) = bulk::serve(stream, reader, address, &permits).await {
                tracing::debug!(%error, "a request for a blob was not served");
            }
        });
    }

    fn start_session(&mut self, connection: ConnectionId, origin: Origin, now: Instant) {
        let digests = self.digests();
        let own = self.discovery.members.own();
        let Some(known) = self.links.connections.get_mut(&connection) else { return };
        let hello = Hello { protocols: ProtocolRange::OURS, member: own.signed.clone(), digests };
        let hello = match hello.encode() {
            Ok(hello) => hello,
            Err(error) => return tracing::warn!(%error, "the greeting cannot be sent"),
        };
        self.links.next_session += 1;
        let id = SessionId(self.links.next_session);
        let node = known.node;
        known.session = Some(id);
        let link = Arc::new(Link::new(now));
        let revision = own.revision;
        self.links.sessions.insert(id, SessionState { node, connection, revision, link: link.clone() });
        let session = Session { id, node, tag: self.tag, link, hello, to_driver: self.to_driver.clone() };
        self.links.tasks.spawn(async move { (id, session.run(origin).await) });
    }

    /// Checks the fabric and protocol versions that a node reports in `identify`. A mismatch ends the connection after `LINGER`.
    fn on_identity(&mut self, id: ConnectionId, text: &str, now: Instant) {
        let Some(connection) = self.links.connections.get_mut(&id) else { return };
        let node = connection.node;
        let address = connection.remote;
        let dialled = connection.dialled;
        let why = match text.parse::<Identity>() {
            Ok(identity) if identity.tag != self.tag => Some(Incompatibility::OtherFabric(identity.tag)),
            Ok(identity) if identity.protocols.common(ProtocolRange::OURS).is_none() => {
                Some(Incompatibility::OtherProtocol(identity.protocols))
            }
            Ok(_) => return,
            Err(_) => None,
        };
        connection.greet_by = now + LINGER;
        if let Some(at) = dialled {
            self.discovery.members.dial().foreign(at, now);
        }
        match why {
            Some(why) if self.discovery.met.add(node, (), now) => {
                tracing::warn!(?node, %address, ?why, "found a node of another fabric or version");
                self.emit(SwarmEvent::Incompatible { peer: node, address, why });
            }
            _ => tracing::debug!(?node, %address, text, "not a node of this fabric"),
        }
    }
}
