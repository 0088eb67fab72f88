//! Detects a [twin](crate::swarm::twins), another running node with this node's key, by dialling its possible addresses.
//!
//! Only one of the two stays in the fabric. The other *withdraws*: it drops all connections until its twin is gone.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Instant;

use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};

use super::Driver;
use crate::swarm::address::multiaddr;
use crate::swarm::membership::DisconnectReason;

/// Members that a node remembers when it withdraws, and dials when it returns. Some of them may be gone by then.
const FORMER_PEERS: usize = 16;

impl Driver {
    pub(super) fn act_on_twins(&mut self, now: Instant) {
        if let Some(at) = self.discovery.members.take_other_address().filter(|at| !self.listens_at(*at)) {
            self.discovery.twins.hint(at, now);
        }
        for at in self.discovery.twins.poll(now) {
            // Any other node at that address fails the dial.
            let options = DialOpts::peer_id(*self.swarm.local_peer_id()).condition(PeerCondition::Always);
            if let Err(error) =
                self.swarm.dial(options.addresses(vec![multiaddr(at)]).allocate_new_port().build())
            {
                tracing::debug!(%at, %error, "cannot dial");
            }
        }
        let twin = self.discovery.twins.twin(self.discovery.members.own().info.swarm_address());
        if twin == *self.shared.twin.borrow() {
            return;
        }
        self.shared.twin.send_replace(twin);
        if let Some(twin) = twin {
            tracing::warn!(address = %twin.address, leaving = twin.stays, "another running node has this node's key");
        }
        if self.has_withdrawn() {
            self.withdraw(now);
        } else {
            for (at, node) in std::mem::take(&mut self.discovery.former_peers) {
                self.discovery.members.dial().dial_now(at, node, now);
            }
        }
    }

    /// Whether this node leaves the fabric to its twin.
    pub(super) fn has_withdrawn(&self) -> bool {
        self.shared.twin.borrow().is_some_and(|twin| twin.stays)
    }

    /// Drops all peers without announcing that this node leaves: the announcement would apply to its twin too.
    fn withdraw(&mut self, now: Instant) {
        let members = self.shared.members.borrow().clone();
        let others = members.iter().filter(|member| member.node != self.shared.node);
        let others = others.filter_map(|member| Some((member.swarm_address()?, member.node)));
        let room = FORMER_PEERS.saturating_sub(self.discovery.former_peers.len());
        self.discovery.former_peers.extend(others.take(room));
        for node in self.links.peers.keys().copied().collect::<Vec<_>>() {
            self.drop_peer(node, DisconnectReason::Dropped, now);
        }
        for connection in self.links.connections.keys() {
            self.swarm.close_connection(*connection);
        }
    }

    /// Handles a connection from `remote` that has shown this node's key: the only sign of a twin that has withdrawn.
    pub(super) fn on_own_key_arriving(&mut self, remote: IpAddr, now: Instant) {
        let Some(own) = self.discovery.members.own().info.swarm_address() else { return };
        let at = SocketAddr::new(remote, own.port());
        // The twin at the lower address stays, so only a higher address is noted here. Only a signed description may make
        // this node withdraw, because this connection may be its own dial, seen through NAT.
        if at > own && !self.listens_at(at) {
            self.discovery.twins.hint(at, now);
        }
    }

    /// Whether a dial to this address reaches this process.
    pub(super) fn listens_at(&self, at: SocketAddr) -> bool {
        let is_local = || UdpSocket::bind((at.ip(), 0)).is_ok();
        let mut with_port = self.shared.listening.iter().filter(|own| own.port() == at.port());
        with_port.any(|own| own.ip() == at.ip() || own.ip().is_unspecified() && is_local())
    }
}
