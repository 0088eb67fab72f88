//! Chooses the address that a client is offered.
//!
//! In order of preference: its reserved or current address, an available one, one that only other nodes' records show as
//! leased, and that of the oldest open offer. A client's use of an address is *confirmed* if this node has sent or seen the
//! ACK, or has seen the client answer ARP.

use std::net::Ipv4Addr;

use super::room::PoolCapacity;
use super::{Core, Request};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::ServedSubnet;
use crate::dhcp::identity::ClientIdentity;
use crate::dhcp::lease::{Holder, Lease, LeaseState};
use crate::dhcp::packet::OptionCode;
use crate::dhcp::table::Occupancy;

/// Most addresses searched for one whose lease this node cannot confirm. The search takes 0.2 ms.
const CLAIM_SEARCH: usize = 1024;
/// Most times that one DISCOVER waits for an ARP answer: two seconds in all. Its client repeats it after that.
const MAX_WAITS: u32 = 20;

/// An address for a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Choice {
    pub(super) address: Ipv4Addr,
    /// The offer of another client that is withdrawn for it.
    pub(super) reclaims: Option<Lease>,
    /// Whether another host may use the address. It is offered only after ARP probes have had no answer.
    pub(super) may_be_in_use: bool,
}

impl Choice {
    fn of(address: Ipv4Addr) -> Self {
        Self { address, reclaims: None, may_be_in_use: false }
    }
}

impl Core {
    /// Chooses the address to offer; `None` if every address is held, or kept for listed machines.
    pub(super) fn choose(&self, request: &Request, served: &ServedSubnet) -> Option<Choice> {
        let search = Search::new(self, request, served);
        if let Some(address) = search.reserved_or_in_use() {
            return Some(Choice::of(address));
        }
        let room = self.room_for(request, served);
        let available = match room {
            PoolCapacity::Spare => search.available(),
            PoolCapacity::Exact => None,
            PoolCapacity::Short => return None,
        };
        available.or_else(|| search.leased_only_by_others(room)).or_else(|| search.oldest_offer())
    }

    /// Counts the addresses of a pool that nobody but this client holds, up to `most`.
    pub(super) fn count_available(&self, request: &Request, served: &ServedSubnet, most: usize) -> usize {
        let search = Search::new(self, request, served);
        let addresses = served.pool.probe(&search.key, self.ranking(served));
        addresses.filter(|&address| search.is_not_held(address) && search.may_get(address)).take(most).count()
    }

    /// Whether this node itself wrote a live lease of this address for another holder.
    fn has_own_lease(&self, address: Ipv4Addr, holder: &Holder) -> bool {
        self.table
            .rivals(address, *holder)
            .any(|lease| lease.is_live(self.now) && lease.version.author == self.me)
    }

    /// Whether a client may take or keep an address: nobody else has a stronger claim, and the settings allow it.
    pub(super) fn may_have(&self, request: &Request, address: Ipv4Addr) -> bool {
        let client = request.client.identity();
        match self.owner_for(request, address) {
            Some(holder) if holder != request.holder() => false,
            Some(_) if self.has_lease(request, address) => self.settings.allows_lease(&client, address),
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

    /// Returns who keeps the address, for the purpose of this request. If the address is reserved for the client, or the
    /// client is renewing it, leases that this node cannot confirm do not displace the client.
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

/// The search for one client's address. Its methods are the steps of [`Core::choose`] and their shared predicates.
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
        let reserved =
            self.core.settings.reservation(&self.client).and_then(|reservation| reservation.address);
        let mut own = reserved.into_iter().chain(self.core.confirmed.address_of(&self.key));
        own.find(|&address| self.may_keep(address) && self.is_unconfirmed(address))
    }

    /// Chooses an address that nobody else holds.
    fn available(&self) -> Option<Choice> {
        if let Some(address) = self.last_or_just_offered() {
            return Some(Choice::of(address));
        }
        let is_swept = self.core.sweeps(self.served);
        match self.requested().or_else(|| self.first_free()) {
            Some(address) if is_swept && self.core.has_most_blocks(self.served) => self.after_probes(address),
            Some(address) => Some(Choice::of(address)),
            // iPXE and nodes go on using an address whose lease has ended.
            None if is_swept => self.after_probes(self.longest_expired()?),
            None => self.longest_expired().map(Choice::of),
        }
    }

    /// Chooses an address that ARP must check before the offer; `None` if the request has waited `MAX_WAITS` times.
    fn after_probes(&self, address: Ipv4Addr) -> Option<Choice> {
        (self.request.waits < MAX_WAITS).then_some(Choice { may_be_in_use: true, ..Choice::of(address) })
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

    /// Returns the first free address in the client's search order of the pool.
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

    /// Chooses an address that is leased only according to the records of other nodes.
    fn leased_only_by_others(&self, room: PoolCapacity) -> Option<Choice> {
        // Only on this link can ARP show that the address is in use after all.
        if !self.core.settings.is_link(self.served) {
            return None;
        }
        let sequence = self.served.pool.probe(&self.key, self.core.ranking(self.served));
        let mut candidates = sequence
            .take(CLAIM_SEARCH)
            .filter(|&address| room == PoolCapacity::Spare || !self.is_not_held(address));
        let address = candidates.find(|&address| self.is_unconfirmed(address) && self.may_take(address))?;
        self.after_probes(address)
    }

    /// Takes the address of the oldest offer that another client has not answered.
    fn oldest_offer(&self) -> Option<Choice> {
        let Core { table, now, .. } = self.core;
        let is_only_offered = |address: Ipv4Addr| {
            let mut live = table.rivals(address, self.holder).filter(|lease| lease.is_live(*now));
            live.all(|lease| lease.state == LeaseState::Offered)
        };
        let offer = table.oldest_offer(*now, |address| self.may_take(address) && is_only_offered(address))?;
        Some(Choice { reclaims: Some(offer), ..Choice::of(offer.address) })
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

    /// Whether the client may get an address that another one holds. Nodes and listed machines keep theirs while they reboot.
    fn may_take(&self, address: Ipv4Addr) -> bool {
        let core = self.core;
        let is_kept = |lease: &Lease| lease.is_live(core.now) && core.listed_name(lease).is_some();
        self.may_get(address)
            && !core.is_address_of_a_node(address)
            && !core.table.rivals(address, self.holder).any(is_kept)
    }

    fn is_used_by_another(&self, address: Ipv4Addr) -> bool {
        let Core { seen, confirmed, takeovers, now, .. } = self.core;
        seen.is_offered_to_another(*now, &self.key, address)
            || confirmed.is_used_by_another(address, &self.key)
            || takeovers.is_defended(*now, address)
    }

    /// Returns the state of an address in the lease table; `None` if other evidence shows that it is in use.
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
