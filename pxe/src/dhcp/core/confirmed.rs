//! The addresses whose use this node has confirmed itself: this node sent the client's ACK, saw that ACK on the
//! link, or saw the client answer ARP.
//!
//! Lease records come from other nodes, and anybody can write them. They decide which addresses a client is offered, but
//! they never take an address from a client whose use of it is confirmed.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::Ipv4Addr;

use super::{Core, TAKEN_HOLD};
use crate::dhcp::client::ClientKey;
use crate::dhcp::lease::{Holder, Lease, LeaseState};
use crate::dhcp::rank::MemberId;
use crate::dhcp::time::Time;

/// Most clients remembered: enough for a large network. The entry that expires first is evicted first.
const MAX_CONFIRMED: usize = 16_384;

/// Most refused clients remembered; they ask again within seconds.
const MAX_REFUSED: usize = 1024;

/// A client's confirmed use of an address.
#[derive(Debug, Clone, Copy)]
struct ConfirmedUse {
    address: Ipv4Addr,
    until: Time,
    /// The server that sent the ACK; `None` if ARP showed the use.
    server: Option<Ipv4Addr>,
}

/// The confirmed address of each client.
#[derive(Debug, Default)]
pub(super) struct Confirmed {
    clients: HashMap<ClientKey, ConfirmedUse>,
    by_address: BTreeSet<(Ipv4Addr, ClientKey)>,
    by_end: BTreeSet<(Time, ClientKey)>,
    /// Clients that were refused an address because of a lease that this node cannot confirm.
    refused: HashSet<ClientKey>,
}

impl Confirmed {
    /// Notes that a client was refused an address. Nothing happens if another client is known to use it.
    pub(super) fn refused(&mut self, key: ClientKey, address: Ipv4Addr) {
        if !self.is_used_by_another(address, &key) {
            if self.refused.len() >= MAX_REFUSED {
                self.refused.clear();
            }
            self.refused.insert(key);
        }
    }

    /// Notes that `server` gave `address` to a client, valid until `until`.
    pub(super) fn acked(&mut self, key: ClientKey, address: Ipv4Addr, until: Time, server: Ipv4Addr) {
        self.put(key, ConfirmedUse { address, until, server: Some(server) });
    }

    fn put(&mut self, key: ClientKey, new: ConfirmedUse) {
        // A renewal keeps the address, so only the expiry index changes.
        if let Some(old) = self.clients.get_mut(&key).filter(|old| old.address == new.address) {
            self.by_end.remove(&(old.until, key));
            self.by_end.insert((new.until, key));
            *old = new;
            return;
        }
        self.remove(&key);
        if self.clients.len() >= MAX_CONFIRMED
            && let Some(&(_, first)) = self.by_end.first()
        {
            self.remove(&first);
        }
        self.by_address.insert((new.address, key));
        self.by_end.insert((new.until, key));
        self.clients.insert(key, new);
    }

    pub(super) fn remove(&mut self, key: &ClientKey) {
        if let Some(old) = self.clients.remove(key) {
            self.by_address.remove(&(old.address, *key));
            self.by_end.remove(&(old.until, *key));
        }
    }

    /// Forgets a client's use of this address.
    pub(super) fn end(&mut self, key: &ClientKey, address: Ipv4Addr) {
        if self.address_of(key) == Some(address) {
            self.remove(key);
        }
    }

    pub(super) fn purge(&mut self, now: Time) {
        while let Some(&(until, key)) = self.by_end.first()
            && until <= now
        {
            self.remove(&key);
        }
    }

    pub(super) fn address_of(&self, key: &ClientKey) -> Option<Ipv4Addr> {
        self.clients.get(key).map(|used| used.address)
    }

    /// Returns the end of the lease in the latest ACK to a client.
    pub(super) fn acked_until(&self, key: &ClientKey) -> Option<Time> {
        self.clients.get(key).filter(|used| used.server.is_some()).map(|used| used.until)
    }

    /// Returns the clients that use an address.
    pub(super) fn at(&self, address: Ipv4Addr) -> impl Iterator<Item = ClientKey> {
        let all = (address, ClientKey::LOWEST)..;
        self.by_address.range(all).take_while(move |(at, _)| *at == address).map(|(_, key)| *key)
    }

    /// Whether a client other than `key` uses an address.
    pub(super) fn is_used_by_another(&self, address: Ipv4Addr, key: &ClientKey) -> bool {
        self.at(address).any(|other| other != *key)
    }
}

impl Core {
    /// Confirms the address of a client that answered ARP, if its lease names the address.
    /// An earlier confirmation, such as an ACK of another address, takes precedence.
    pub(super) fn confirm_by_arp(&mut self, key: ClientKey, address: Ipv4Addr) {
        if self.confirmed.address_of(&key).is_none() {
            let lease = self.table.get(&Holder::Client(key)).filter(|lease| lease.is_live(self.now));
            let until = lease.and_then(|lease| lease.expires).unwrap_or(self.now + TAKEN_HOLD);
            self.confirmed.put(key, ConfirmedUse { address, until, server: None });
        }
    }

    /// Prolongs or ends the confirmed use of an address because of a lease record, if the record comes from the node that
    /// gave the address.
    pub(super) fn compare_with_use(&mut self, key: ClientKey, lease: &Lease) {
        let bound = lease.expires.filter(|_| lease.state == LeaseState::Bound);
        let Some(used) = self.confirmed.clients.get(&key).copied() else {
            if let Some(until) = bound.filter(|_| lease.version.author == self.me) {
                // Signed by this node before it restarted.
                self.confirmed.acked(key, lease.address, until, self.server());
            }
            return;
        };
        let from_server = used.server.is_some_and(|server| self.is_address_of(server, lease.version.author));
        match bound.filter(|_| lease.address == used.address) {
            _ if !from_server || lease.state == LeaseState::Offered => {}
            Some(until) => self.confirmed.put(key, ConfirmedUse { until: until.max(used.until), ..used }),
            None => self.confirmed.remove(&key),
        }
    }

    /// Whether the address `server` belongs to `node`, and no other node claims it.
    fn is_address_of(&self, server: Ipv4Addr, node: MemberId) -> bool {
        let mut nodes = self.table.at(server).filter(|lease| lease.state == LeaseState::Member).peekable();
        nodes.peek().is_some() && nodes.all(|lease| lease.version.author == node)
    }

    /// Treats an offered address as confirmed if another lease disputes it, or if such a lease made this node refuse
    /// the client's last request. The other lease takes effect again if its holder answers ARP.
    pub(super) fn hold_offer(&mut self, key: ClientKey, address: Ipv4Addr, until: Time) {
        let again = self.confirmed.refused.remove(&key);
        let disputed = || self.table.is_disputed(address, Holder::Client(key), self.now);
        if self.confirmed.address_of(&key) != Some(address) && (again || disputed()) {
            self.confirmed.acked(key, address, until, self.server());
        }
    }

    /// Returns who keeps an address: the confirmed client with the strongest claim, else the holder of the strongest
    /// lease. `user` is a further client to treat as confirmed.
    pub(super) fn owner(&self, now: Time, address: Ipv4Addr, user: Option<ClientKey>) -> Option<Holder> {
        let claim = |key: &ClientKey| {
            let lease = self.table.get(&Holder::Client(*key)).filter(|lease| lease.address == address);
            (lease.is_none(), lease.map(Lease::claim), *key)
        };
        let confirmed = self.confirmed.at(address).chain(user).min_by(|a, b| claim(a).cmp(&claim(b)));
        let leased = || self.table.owner(address, now).map(|lease| lease.holder);
        confirmed.map(Holder::Client).or_else(leased)
    }
}
