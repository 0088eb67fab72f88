//! Keeps machines booting when a rogue DHCP server (a *newcomer*) appears on the link of a working fabric.
//!
//! A node that *yields* to a server stops assigning addresses. A *rival* is a server to which the nodes do not yield.
//! A *takeover* is an operator's request that the nodes assign addresses again.
//!
//! | the server | mode auto |
//! |---|---|
//! | answers the probes of the start, or appears before the first lease | [yields](super::site) until a takeover |
//! | appears later, and offers another subnet | does not yield, and reports a rival |
//! | appears later, and offers the link's subnet | yields, because both would give the same addresses |
//!
//! A node that has yielded checks the server by itself when machines wait for an address, unless the server may be the
//! site's own. The site's server may fail for an hour, and its clients must not move to the fabric's pool meanwhile.

use std::net::Ipv4Addr;

use super::Core;
use crate::dhcp::config::Mode;
use crate::dhcp::lease::{Holder, Lease, LeaseState};

impl Core {
    /// Notes a lease that this node has written or received.
    pub(super) fn note_lease(&mut self, lease: &Lease) {
        if !self.has_leased && lease.state == LeaseState::Bound && self.is_in_link_subnet(lease.address) {
            self.has_leased = true;
        }
    }

    /// Whether `address` belongs to the subnet that the configuration has for this node's link.
    pub(super) fn is_in_link_subnet(&self, address: Ipv4Addr) -> bool {
        self.settings.subnets.first().is_some_and(|link| link.subnet.network.contains(address))
    }

    /// Whether nodes have leased an address of the link's subnet, or other nodes run in it.
    pub(super) fn has_served_link(&self) -> bool {
        self.has_leased || self.has_neighbours()
    }

    /// Whether another node has an address of the link's subnet. Its `Member` lease outlasts the lease with which it booted.
    pub(super) fn has_neighbours(&self) -> bool {
        let own = Holder::Client(self.settings.config.own);
        self.table.iter().any(|lease| {
            lease.state == LeaseState::Member && lease.holder != own && self.is_in_link_subnet(lease.address)
        })
    }

    /// Starts a [check](Self::check_site_server) of the server that this node has yielded to, unless it may be the site's own.
    /// Called when machines have waited in vain for an address from that server.
    pub(super) fn check_newcomer(&mut self) {
        let Some(offer) = self.site_offer().filter(|_| self.site.check_ends().is_none()) else { return };
        if self.settings.link_mode() != Mode::Auto || !self.settings.is_on_its_subnet() {
            return;
        }
        // A node that starts while a home router is plugged in takes it for the site's server.
        let is_misplaced =
            self.site.answers_probes() && !self.is_in_link_subnet(offer.address) && self.has_served_link();
        if is_misplaced || self.site.has_yielded_to_newcomer() {
            self.check_site_server(self.now);
        }
    }
}
