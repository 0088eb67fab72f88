//! Gives a client an address that another host had, once that host has stayed silent at ARP probes.
//!
//! The probes for one address are a *check*. A check frees a reserved address, as when a machine is replaced or boots from
//! its other NIC: the lease of the earlier holder may last for hours. ARP does not reach a subnet behind a relay. There the
//! node ends the lease only of a node that has left, or of the same machine.
//!
//! A check also frees an address of a full pool that [may be in use](super::choose::Choice::may_be_in_use).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::{Core, Request};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::Mode;
use crate::dhcp::event::Stage;
use crate::dhcp::lease::{Holder, LeaseState};
use crate::dhcp::packet::MessageType;
use crate::dhcp::time::Time;

/// Probes that must stay unanswered, and the time for each answer. Together they take less than any client's first retry.
const PROBES: u32 = 3;
/// Probes that must stay unanswered for an address of the pool. Its holder may be a phone, which answers late.
const POOL_PROBES: u32 = 6;
const PAUSE: Duration = Duration::from_millis(100);
/// How long a check is kept after its last probe. The limit on probes thus limits the number of checks.
const LIFETIME: Duration = Duration::from_secs(1);
/// How long a client may take until it answers ARP for a new address: the client probes the address for up to 7 s
/// (RFC 5227 §2.1).
const SETTLE: Duration = Duration::from_secs(10);

/// The ARP probes that find out whether a host uses an address.
#[derive(Debug, Clone, Copy)]
struct Check {
    client: ClientKey,
    probes: u32,
    last_probe: Time,
    is_answered: bool,
    as_standby: bool,
}

/// What this node has lately learnt about the addresses that it takes over.
#[derive(Debug, Default)]
pub(super) struct Takeovers {
    /// The checks of the last second.
    checks: BTreeMap<Ipv4Addr, Check>,
    /// For each reserved address, the NIC that last sent a DISCOVER for it, and when.
    starters: HashMap<Ipv4Addr, (ClientKey, Time)>,
}

impl Takeovers {
    /// Whether a host has just answered for an address.
    pub(super) fn is_defended(&self, now: Time, address: Ipv4Addr) -> bool {
        self.checks
            .get(&address)
            .is_some_and(|check| check.is_answered && now.since(check.last_probe) < LIFETIME)
    }

    /// Whether this node has an ARP check of an address.
    pub(super) fn has(&self, address: Ipv4Addr) -> bool {
        self.checks.contains_key(&address)
    }

    /// Forgets who was getting the reserved addresses, because they may belong to others now.
    pub(super) fn forget_starters(&mut self) {
        self.starters.clear();
    }

    /// Whether another NIC of the client's machine may be about to use an address.
    fn is_starting_elsewhere(&self, now: Time, address: Ipv4Addr, client: ClientKey) -> bool {
        self.starters.get(&address).is_some_and(|(key, at)| *key != client && now.since(*at) < SETTLE)
    }

    /// Forgets the check of an address, because its answer came from a device with proxy ARP.
    pub(super) fn ask_again(&mut self, address: Ipv4Addr) {
        self.checks.remove(&address);
    }
}

impl Core {
    /// Records the DISCOVER of a client that has a reserved address, whichever node answers it.
    pub(super) fn note_starter(&mut self, request: &Request) {
        if let Some(address) = self.reserved_for(request)
            && !self.takeovers.is_starting_elsewhere(self.now, address, request.key())
        {
            self.takeovers.starters.insert(address, (request.key(), self.now));
        }
    }

    /// Frees the reserved address of a client that looks for one, unless an earlier holder still uses it.
    /// Returns `None` if the request must wait for a probe. Otherwise returns whether this node answers as a standby.
    pub(super) fn free_reserved_address(&mut self, request: &Request, as_standby: bool) -> Option<bool> {
        let Some(address) = self.reserved_for(request) else { return Some(as_standby) };
        let now = self.now;
        let client = request.key();
        let holders = self.other_holders(address, client);
        // Firmware tries one NIC after the other, but an operating system may ask on all at once.
        let is_second =
            !request.client.class.boots() && self.takeovers.is_starting_elsewhere(now, address, client);
        if holders.is_empty() || is_second {
            return Some(as_standby);
        }
        if !request.packet.giaddr.is_unspecified() && !self.is_on_link(address) {
            if !self.is_address_of_a_node(address)
                && holders.iter().all(|holder| self.has_left(*holder, address))
            {
                self.evict(&holders, address);
            }
            return Some(as_standby);
        }
        self.evict_if_silent(request, address, PROBES, as_standby)
    }

    /// Frees an address of the pool that may be in use. Returns the same as [`Self::free_reserved_address`].
    pub(super) fn free_pool_address(
        &mut self,
        request: &Request,
        address: Ipv4Addr,
        as_standby: bool,
    ) -> Option<bool> {
        self.evict_if_silent(request, address, POOL_PROBES, as_standby)
    }

    /// Ends the other leases of an address once this many `probes` have had no answer. Until then the request waits.
    /// After an answer the address [is defended](Takeovers::is_defended), and the client gets another one.
    fn evict_if_silent(
        &mut self,
        request: &Request,
        address: Ipv4Addr,
        probes: u32,
        as_standby: bool,
    ) -> Option<bool> {
        let now = self.now;
        let client = request.key();
        self.takeovers.checks.retain(|_, check| now.since(check.last_probe) < LIFETIME);
        let known = self.takeovers.checks.get(&address).copied();
        let new = Check { client, probes: 0, last_probe: now, is_answered: false, as_standby };
        let mut check = known.unwrap_or(new);
        if check.is_answered {
            return Some(check.as_standby);
        }
        let is_due = check.probes == 0 || now.since(check.last_probe) >= PAUSE;
        if is_due && check.probes >= probes {
            self.takeovers.checks.remove(&address);
            self.evict(&self.other_holders(address, client), address);
            return Some(check.as_standby);
        }
        if is_due && self.send_arp_probe(address) {
            check.probes += 1;
            check.last_probe = now;
            self.takeovers.checks.insert(address, check);
        }
        self.stand_by(now + PAUSE, Request { waits: request.waits.saturating_add(1), ..request.clone() });
        None
    }

    /// Marks the check of an address as answered by the host `by`. Reports that host if the address is reserved.
    pub(super) fn note_defence(&mut self, address: Ipv4Addr, by: Option<ClientKey>) {
        let Some(check) = self.takeovers.checks.get_mut(&address) else { return };
        let Some(by) = by.filter(|by| *by != check.client && !check.is_answered) else { return };
        check.is_answered = true;
        if self.settings.is_reserved(address) {
            let reason = format!("{by} uses it, although it is reserved for {}", check.client);
            self.emit_about(address, Stage::Foreign, reason);
        }
    }

    /// Returns the reserved address that a DISCOVER could be offered.
    fn reserved_for(&self, request: &Request) -> Option<Ipv4Addr> {
        if self.acting_for(request) != Mode::Full || request.packet.message_type != MessageType::Discover {
            return None;
        }
        let client = request.client.identity();
        let address = self.settings.reservation(&client)?.address?;
        let network = self.settings.subnet_for(&request.packet)?.subnet.network;
        (network.contains(address) && self.settings.allows(&client, address)).then_some(address)
    }

    fn is_on_link(&self, address: Ipv4Addr) -> bool {
        self.settings.subnet_of(address).is_some_and(|served| self.settings.is_link(served))
    }

    /// Returns all holders of an address except `client`, according to leases, confirmed use and other servers' replies.
    fn other_holders(&self, address: Ipv4Addr, client: ClientKey) -> BTreeSet<Holder> {
        let leased = self.table.at(address).filter(|lease| lease.is_live(self.now)).map(|lease| lease.holder);
        let observed = self.confirmed.at(address).chain(self.seen.client_at(self.now, address));
        leased
            .chain(observed.map(Holder::Client))
            .filter(|holder| *holder != Holder::Client(client))
            .collect()
    }

    /// Whether a holder is known to have left an address, without asking it.
    fn has_left(&self, holder: Holder, address: Ipv4Addr) -> bool {
        let Holder::Client(key) = holder else { return false };
        let is_same_machine =
            self.reservation_of(key).is_some_and(|reservation| reservation.address == Some(address));
        match self.table.get(&holder).filter(|lease| lease.address == address) {
            Some(lease) if lease.state == LeaseState::Member => !self.is_member(lease.version.author),
            Some(lease) => is_same_machine || !lease.is_live(self.now),
            None => true,
        }
    }

    fn evict(&mut self, holders: &BTreeSet<Holder>, address: Ipv4Addr) {
        for holder in holders {
            let lease = self.table.get(holder).copied();
            if let Some(mut lease) = lease.filter(|lease| lease.address == address && lease.is_live(self.now))
            {
                // The lease of a node has no end, but the record of its release needs one.
                lease.expires.get_or_insert(self.now + super::MEMBER_GRACE);
                self.end(lease);
            }
            if let Holder::Client(key) = holder {
                self.confirmed.end(key, address);
            }
        }
        if let Some(key) = self.seen.client_at(self.now, address) {
            self.seen.forget_address(&key);
        }
    }
}
