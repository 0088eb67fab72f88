//! Remembers the addresses of relays, so that no client gets one, and recognises messages that name a relay as the server.
//!
//! Behind a relay a node sees no ARP, and routers that share a gateway each relay from an address of their own.
//! A relay with a *server identifier override* (RFC 5107) wants its own address in the replies, so that renewals pass
//! through it too. A client's REQUEST then names no node.

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;

use super::{Arrival, Core, Request};
use crate::dhcp::config::Network;
use crate::dhcp::packet::{OptionCode, Packet};
use crate::dhcp::probe;

/// Most relays remembered in the pool of one subnet. A subnet has two or four relays, and anybody can forge more.
const MAX_RELAYS: usize = 8;

/// The relays whose addresses lie in a pool, by subnet. The one that has relayed last comes last.
#[derive(Debug, Default)]
pub(super) struct Relays(BTreeMap<Network, VecDeque<Ipv4Addr>>);

impl Relays {
    fn add(&mut self, network: Network, address: Ipv4Addr) {
        let known = self.0.entry(network).or_default();
        known.retain(|other| *other != address);
        known.push_back(address);
        if known.len() > MAX_RELAYS {
            known.pop_front();
        }
    }

    pub(super) fn has(&self, network: Network, address: Ipv4Addr) -> bool {
        self.0.get(&network).is_some_and(|known| known.contains(&address))
    }
}

impl Core {
    /// Remembers those addresses of the relay of `packet` that lie in a pool, and withdraws any offer of such an address.
    pub(super) fn note_relay(&mut self, packet: &Packet, arrival: Arrival) {
        if packet.giaddr.is_unspecified() {
            return;
        }
        for address in [packet.giaddr, *arrival.source.ip()].into_iter().chain(packet.server_override()) {
            let Some(served) = self.settings.subnet_of(address) else { continue };
            if served.pool.contains(address) && !self.settings.is_reserved(address) {
                self.relays.add(served.subnet.network, address);
                self.address_taken(self.now, address, None);
            }
        }
    }

    /// Whether a client takes an offer of this fabric, and names the relay as its server.
    pub(super) fn takes_offer_through_relay(&self, request: &Request) -> bool {
        request.names_relay() && self.requests_own_lease(request)
    }

    /// Whether a client on this link takes an offer of this fabric, and names a router of the link as its `server`.
    ///
    /// The client's broadcast has not passed the relay on that router, so it carries no server identifier override.
    pub(super) fn takes_offer_through_router(&self, request: &Request, server: Ipv4Addr) -> bool {
        self.is_router(server) && self.requests_own_lease(request)
    }

    /// Returns the address of the server that has sent `reply`, which is usually its server identifier.
    ///
    /// If a node's reply has a router of this link as its server identifier, the result is `siaddr` ("next server").
    pub(super) fn server_of(&self, reply: &Packet) -> Option<Ipv4Addr> {
        let named = reply.address_option(OptionCode::ServerIdentifier)?;
        let is_of_node = probe::marked_fabric(reply).is_some() && !reply.siaddr.is_unspecified();
        Some(if is_of_node && self.is_router(named) { reply.siaddr } else { named })
    }

    /// Whether the client requests the address that the lease table holds for it.
    fn requests_own_lease(&self, request: &Request) -> bool {
        let requested = request.packet.address_option(OptionCode::RequestedIpAddress);
        self.table.get(&request.holder()).is_some_and(|lease| Some(lease.address) == requested)
    }

    /// Whether `address` is a router of this node's own link, whose subnet is the first in the settings.
    fn is_router(&self, address: Ipv4Addr) -> bool {
        self.settings.subnets.first().is_some_and(|link| link.subnet.routers.contains(&address))
    }
}
