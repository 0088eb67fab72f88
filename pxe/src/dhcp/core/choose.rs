//! Chooses the address that a client is offered.

use std::net::Ipv4Addr;

use super::super::client::ClientKey;
use super::super::config::ServedSubnet;
use super::super::identity::ClientIdentity;
use super::super::lease::{Holder, Lease, LeaseState};
use super::super::packet::OptionCode;
use super::super::table::Occupancy;
use super::{Core, Request};

/// Most addresses searched for one whose lease this node cannot confirm. The search takes 0.2 ms.
const CLAIM_SEARCH: usize = 1024;

/// An address for a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Choice {
    pub(super) address: Ipv4Addr,
    /// The offer of another client that is withdrawn for it.
    pub(super) reclaims: Option<Lease>,
}

impl Core {
    /// Chooses the address to offer; `None` if every address is held.
    pub(super) fn choose(&self, request: &Request, served: &ServedSubnet) -> Option<Choice> {
        let search = Search::new(self, request, served);
        let address = search
            .reserved_or_in_use()
            .or_else(|| search.last_or_just_offered())
            .or_else(|| search.requested())
            .or_else(|| search.first_free())
            .or_else(|| search.longest_expired())
            .or_else(|| search.leased_only_by_others());
        address.map(|address| Choice { address, reclaims: None }).or_else(|| search.oldest_offer())
    }

    /// Whether this node itself wrote a live lease of this address for another holder.
    fn has_own_lease(&self, address: Ipv4Addr, holder: &Holder) -> bool {
        self.table
            .rivals(address, *holder)
            .any(|lease| lease.is_live(self.now) && lease.version.author == self.me)
    }

    /// Whether a client may take or keep an address: it has the strongest claim, or nobody has one and the address is
    /// allowed for it. An address that is now reserved for another client is refused.
    pub(super) fn may_have(&self, request: &Request, address: Ipv4Addr) -> bool {
        let client = request.client.identity();
        if self.settings.is_reserved_for_another(&client, address) {
            return false;
        }
        match self.owner_for(request, address) {
            Some(holder) if holder != request.holder() => false,
            Some(_) if self.has_lease(request, address) => true,
            _ => self.settings.allows(&client, address),
        }
    }

    /// Whether another client was first to request an address that this one does not use yet.
    pub(super) fn is_requested_by_another(&self, request: &Request, address: Ipv4Addr) -> bool {
        let is_bound = |lease: &Lease| lease.address == address && lease.state == LeaseState::Bound;
        self.seen.is_requested_by_another(self.now, &request.key(), address)
            && !self.table.get(&request.holder()).is_some_and(is_bound)
    }

    /// Whether this address is leased to or reserved for another client.
    pub(super) fn is_held_by_another(&self, request: &Request, address: Ipv4Addr) -> bool {
        self.owner_for(request, address).is_some_and(|holder| holder != request.holder())
            || self.settings.is_reserved_for_another(&request.client.identity(), address)
    }

    /// Returns who keeps the address, for the purpose of this request. If the client has reserved the address or is
    /// renewing it, leases that this node cannot confirm do not displace it.
    fn owner_for(&self, request: &Request, address: Ipv4Addr) -> Option<Holder> {
        let reservation = self.settings.reservation(&request.client.identity());
        let reserved = reservation.is_some_and(|reservation| reservation.address == Some(address));
        let renews = request.packet.ciaddr == address
            && (self.has_lease(request, address) || self.is_blocked_by(request.key(), address));
        self.owner(self.now, address, (reserved || renews).then(|| request.key()))
    }

    fn has_lease(&self, request: &Request, address: Ipv4Addr) -> bool {
        let leased = |lease: &Lease| lease.address == address && lease.is_live(self.now);
        self.confirmed.address_of(&request.key()) == Some(address)
            || self.table.get(&request.holder()).is_some_and(leased)
    }
}

/// The search for one client's address: the rules of [`Core::choose`], and then the tests that they share.
struct Search<'a> {
    core: &'a Core,
    request: &'a Request,
    served: &'a ServedSubnet,
    key: ClientKey,
    client: ClientIdentity<'a>,
    holder: Holder,
}

impl<'a> Search<'a> {
    fn new(core: &'a Core, request: &'a Request, served: &'a ServedSubnet) -> Self {
        let client = request.client.identity();
        Self { core, request, served, key: request.key(), client, holder: request.holder() }
    }

    /// Returns the reserved address, or the one that the client is confirmed to use.
    fn reserved_or_in_use(&self) -> Option<Ipv4Addr> {
        let reserved = self.core.settings.reservation(&self.client).and_then(|it| it.address);
        let mut own = reserved.into_iter().chain(self.core.confirmed.address_of(&self.key));
        own.find(|&address| self.may_keep(address) && self.is_unconfirmed(address))
    }

    /// Returns the client's last address, or the one that another node has just offered to it.
    fn last_or_just_offered(&self) -> Option<Ipv4Addr> {
        let mut known = self.last().into_iter().chain(self.core.seen.address_of(self.core.now, &self.key));
        known.find(|&address| self.may_keep(address) && self.is_not_held(address))
    }

    fn requested(&self) -> Option<Ipv4Addr> {
        let requested = self.request.packet.address_option(OptionCode::RequestedIpAddress);
        requested.filter(|&address| self.may_get(address) && self.is_free(address))
    }

    /// Returns the first free address of the client's probe sequence.
    fn first_free(&self) -> Option<Ipv4Addr> {
        let pool = &self.served.pool;
        if self.core.table.is_full(pool) {
            return None;
        }
        let mut sequence = pool.probe(&self.key, self.core.ranking(self.served));
        sequence.find(|&address| self.is_free(address) && self.may_get(address))
    }

    fn longest_expired(&self) -> Option<Ipv4Addr> {
        let is_usable = |address| self.is_not_held(address) && self.may_get(address);
        self.core.table.oldest_stale(self.core.now, is_usable).map(|lease| lease.address)
    }

    /// Returns an address that is leased only according to the records of other nodes.
    fn leased_only_by_others(&self) -> Option<Ipv4Addr> {
        // Only on this link can ARP show that the address is in use after all.
        if !self.core.settings.is_link(self.served) {
            return None;
        }
        let sequence = self.served.pool.probe(&self.key, self.core.ranking(self.served));
        sequence.take(CLAIM_SEARCH).find(|&address| self.is_unconfirmed(address) && self.may_get(address))
    }

    /// Takes the address of the oldest offer that another client has not answered.
    fn oldest_offer(&self) -> Option<Choice> {
        let Core { table, now, .. } = self.core;
        let is_only_offered = |address: Ipv4Addr| {
            let mut live = table.rivals(address, self.holder).filter(|lease| lease.is_live(*now));
            live.all(|lease| lease.state == LeaseState::Offered)
        };
        let offer = table.oldest_offer(*now, |address| self.may_get(address) && is_only_offered(address))?;
        Some(Choice { address: offer.address, reclaims: Some(offer) })
    }

    fn last(&self) -> Option<Ipv4Addr> {
        self.core.table.get(&self.holder).map(|lease| lease.address)
    }

    /// Whether the configuration lets the client stay at an address.
    fn may_keep(&self, address: Ipv4Addr) -> bool {
        let Core { settings, relays, .. } = self.core;
        let network = self.served.subnet.network;
        let is_relay = relays.has(network, address) && !settings.is_reserved(address);
        network.contains(address) && settings.allows(&self.client, address) && !is_relay
    }

    /// Whether the client may get an address that is new to it. That excludes the hosts which the configuration names.
    /// [`Self::may_keep`] allows those, because the client may be such a host.
    fn may_get(&self, address: Ipv4Addr) -> bool {
        self.may_keep(address) && !self.core.settings.config.taken.contains(&address)
    }

    fn is_used_by_another(&self, address: Ipv4Addr) -> bool {
        let Core { seen, confirmed, takeovers, now, .. } = self.core;
        seen.is_offered_to_another(*now, &self.key, address)
            || confirmed.is_used_by_another(address, &self.key)
            || takeovers.is_defended(*now, address)
    }

    /// Returns what the leases say of an address; `None` if it is in use whatever they say.
    fn occupancy(&self, address: Ipv4Addr) -> Option<Occupancy> {
        // A machine that reboots may still be listed as a node.
        let is_of_node = || self.core.is_address_of_a_node(address) && self.last() != Some(address);
        if self.is_used_by_another(address) || is_of_node() {
            return None;
        }
        Some(self.core.table.occupancy(address, &self.holder, self.core.now))
    }

    fn is_free(&self, address: Ipv4Addr) -> bool {
        self.occupancy(address) == Some(Occupancy::Free)
    }

    fn is_not_held(&self, address: Ipv4Addr) -> bool {
        matches!(self.occupancy(address), Some(Occupancy::Free | Occupancy::Stale))
    }

    /// Whether this node has no evidence of its own that another client has the address.
    fn is_unconfirmed(&self, address: Ipv4Addr) -> bool {
        !self.is_used_by_another(address) && !self.core.has_own_lease(address, &self.holder)
    }
}
