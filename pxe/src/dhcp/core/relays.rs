//! Remembers the addresses of relays, so that no client gets one, and knows the relays that pose as the server.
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

/// Most relays remembered in the pool of one subnet. It has two or four, and anybody can forge more.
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
    /// Notes the addresses of the relay that has forwarded `packet`, and withdraws an offer of one.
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

    /// Whether a client on this link takes such an offer. Its broadcast has not passed the relay, which is a router.
    pub(super) fn takes_offer_through_router(&self, request: &Request, server: Ipv4Addr) -> bool {
        self.is_router(server) && self.requests_own_lease(request)
    }

    /// Returns the server that has sent a reply. If a node's reply names a router, the node is the next server.
    pub(super) fn server_of(&self, reply: &Packet) -> Option<Ipv4Addr> {
        let named = reply.address_option(OptionCode::ServerIdentifier)?;
        let is_of_node = probe::marked_fabric(reply).is_some() && !reply.siaddr.is_unspecified();
        Some(if is_of_node && self.is_router(named) { reply.siaddr } else { named })
    }

    fn requests_own_lease(&self, request: &Request) -> bool {
        let requested = request.packet.address_option(OptionCode::RequestedIpAddress);
        self.table.get(&request.holder()).is_some_and(|lease| Some(lease.address) == requested)
    }

    fn is_router(&self, address: Ipv4Addr) -> bool {
        self.settings.subnets.first().is_some_and(|link| link.subnet.routers.contains(&address))
    }
}
