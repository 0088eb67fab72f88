//! The table of all leases that one node knows, indexed by holder, address and time.
//!
//! Owns the indexes and merges single leases. Does not decide who gets an address.
//!
//! A *holder* is the client, node or unknown host that a lease belongs to. An address can have several leases, its
//! *claims*, of which the strongest wins. An address is *stale* while its expired lease is still remembered.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::client::ClientKey;
use super::lease::{Holder, Lease, LeaseState};
use super::pool::Pool;
use super::rank::MemberId;
use super::time::Time;

/// How long an expired lease is remembered. Its holder gets the same address again, and other clients get it only if no
/// other one is free: iPXE never renews, and may still load a kernel when its lease has expired.
pub const STALE_KEEP: Duration = Duration::from_secs(3600);
/// Most leases of one address.
/// Several arise when a switch is split and joined again. The limit bounds the table by the size of its subnets.
pub const MAX_CLAIMS: usize = 8;
/// Most expired leases, or offers, that are searched for an address when no other one is free.
const RECLAIM_SEARCH: usize = 64;

/// The result of merging a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    /// The table had this version of the lease, or a newer one: nothing changed.
    Known,
    /// The lease was stored.
    Applied {
        /// Whether the holder had no live lease of this address before.
        new_claim: bool,
    },
    /// The address has too many leases.
    Refused,
}

/// The use of an address by other clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Occupancy {
    /// No other client has or had it.
    Free,
    /// The lease of another client expired not long ago.
    Stale,
    /// This holder has it.
    Held(Holder),
}

/// Leases by the time at which they expire.
type Schedule = BTreeSet<(Time, Holder)>;

/// All leases.
#[derive(Debug, Clone, Default)]
pub struct Table {
    leases: BTreeMap<Holder, Lease>,
    by_address: BTreeSet<(Ipv4Addr, Holder)>,
    /// Released and declined leases in the order in which they expire.
    ended: Schedule,
    /// Offers in the order in which they expire.
    offers: Schedule,
    /// Bound leases and the nodes' own, in the order in which they expire. Their addresses are stale afterwards.
    given: Schedule,
    /// The lease of each node's own address. Each node has only one, so that it cannot exhaust the pool.
    nodes: BTreeMap<MemberId, Holder>,
    usage: Vec<Usage>,
}

/// The number of addresses of a pool that have a lease which was not released.
#[derive(Debug, Clone)]
struct Usage {
    pool: Pool,
    used: u32,
}

impl Table {
    /// Makes an empty table that counts the used addresses of these pools.
    #[must_use]
    pub fn new(pools: impl IntoIterator<Item = Pool>) -> Self {
        let usage = pools.into_iter().map(|pool| Usage { pool, used: 0 }).collect();
        Self { usage, ..Self::default() }
    }

    /// Replaces the pools whose used addresses are counted.
    pub fn set_pools(&mut self, pools: impl IntoIterator<Item = Pool>) {
        let addresses: BTreeSet<_> =
            self.leases.values().filter(|lease| is_used(lease)).map(|lease| lease.address).collect();
        let used = |pool: &Pool| addresses.iter().filter(|&&address| pool.contains(address)).count();
        let count = |pool: Pool| Usage { used: u32::try_from(used(&pool)).unwrap_or(u32::MAX), pool };
        self.usage = pools.into_iter().map(count).collect();
    }

    /// Whether no address of this pool is [`Occupancy::Free`], so that a search through it can be skipped.
    #[must_use]
    pub fn is_full(&self, pool: &Pool) -> bool {
        self.usage.iter().any(|usage| usage.pool == *pool && usage.used >= pool.size())
    }

    /// Returns the lease of a holder; it may have expired.
    #[must_use]
    pub fn get(&self, holder: &Holder) -> Option<&Lease> {
        self.leases.get(holder)
    }

    /// Returns the nodes' own addresses.
    pub(super) fn node_addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.nodes.values().filter_map(|holder| Some(self.get(holder)?.address))
    }

    /// Returns all leases by holder.
    pub fn iter(&self) -> impl Iterator<Item = &Lease> {
        self.leases.values()
    }

    /// Returns all leases of an address.
    pub fn at(&self, address: Ipv4Addr) -> impl Iterator<Item = &Lease> {
        self.holders(address).filter_map(|holder| self.leases.get(holder))
    }

    /// Returns the leases of an address, except that of `holder`. Usually there are none.
    pub fn rivals(&self, address: Ipv4Addr, holder: Holder) -> impl Iterator<Item = &Lease> {
        self.holders(address)
            .filter(move |other| **other != holder)
            .filter_map(|other| self.leases.get(other))
    }

    fn holders(&self, address: Ipv4Addr) -> impl Iterator<Item = &Holder> {
        let from = (address, Holder::Client(ClientKey::LOWEST));
        self.by_address.range(from..).map_while(move |(at, holder)| (*at == address).then_some(holder))
    }

    /// Returns the addresses that unknown hosts use.
    pub fn foreign(&self) -> impl Iterator<Item = &Lease> {
        self.leases.range(Holder::Foreign(Ipv4Addr::UNSPECIFIED)..).map(|(_, lease)| lease)
    }

    /// Returns the live lease with the strongest claim to an address.
    #[must_use]
    pub fn owner(&self, address: Ipv4Addr, now: Time) -> Option<&Lease> {
        self.at(address).filter(|lease| lease.is_live(now)).min_by_key(|lease| lease.claim())
    }

    /// Whether another holder has a stronger live claim to an address.
    #[must_use]
    pub fn is_disputed(&self, address: Ipv4Addr, holder: Holder, now: Time) -> bool {
        self.rivals(address, holder).next().is_some()
            && self.owner(address, now).is_some_and(|lease| lease.holder != holder)
    }

    /// Returns how clients other than `holder` use `address`.
    #[must_use]
    pub fn occupancy(&self, address: Ipv4Addr, holder: &Holder, now: Time) -> Occupancy {
        let mut result = Occupancy::Free;
        for lease in self.rivals(address, *holder) {
            if lease.is_live(now) {
                return Occupancy::Held(lease.holder);
            }
            if lease.state != LeaseState::Released {
                result = Occupancy::Stale;
            }
        }
        result
    }

    /// Finds the offer that expires first and whose address `usable` accepts.
    /// It is withdrawn when the pool is full, so that DISCOVERs alone cannot use up the pool.
    #[must_use]
    pub fn oldest_offer(&self, now: Time, usable: impl Fn(Ipv4Addr) -> bool) -> Option<Lease> {
        let offers =
            self.offers.iter().take(RECLAIM_SEARCH).filter_map(|(_, holder)| self.leases.get(holder));
        offers.filter(|lease| lease.is_live(now)).find(|lease| usable(lease.address)).copied()
    }

    /// Finds the lease that expired first and whose address `usable` accepts.
    #[must_use]
    pub fn oldest_stale(&self, now: Time, usable: impl Fn(Ipv4Addr) -> bool) -> Option<Lease> {
        let expired = self.given.iter().take_while(|(expires, _)| *expires <= now).take(RECLAIM_SEARCH);
        expired.filter_map(|(_, holder)| self.leases.get(holder)).find(|lease| usable(lease.address)).copied()
    }

    /// Merges a lease. Keeps the newer version of a holder's lease, and only the newest of a node's own addresses.
    /// For equal versions it keeps the earlier expiry: each record arrives with a delay, so records that nodes pass on
    /// would otherwise prolong the lease.
    pub fn merge(&mut self, lease: Lease, now: Time) -> Merge {
        let known = self.leases.get(&lease.holder).copied();
        if let Some(known) = known {
            match lease.compare(&known) {
                Ordering::Less => return Merge::Known,
                Ordering::Equal => {
                    if let (Some(old), Some(new)) = (known.expires, lease.expires)
                        && new < old
                    {
                        self.put(lease);
                    }
                    return Merge::Known;
                }
                Ordering::Greater => {}
            }
        }
        if lease.state == LeaseState::Member
            && let Some(other) =
                self.nodes.get(&lease.version.author).and_then(|holder| self.get(holder)).copied()
            && other.holder != lease.holder
        {
            if lease.compare(&other) == Ordering::Less {
                return Merge::Known;
            }
            self.remove(&other.holder);
        }
        let same_address = known.is_some_and(|known| known.address == lease.address);
        if !same_address && !self.make_room(&lease, now) {
            return Merge::Refused;
        }
        let had_claim = same_address && known.is_some_and(|known| known.is_live(now));
        self.put(lease);
        Merge::Applied { new_claim: lease.is_live(now) && !had_claim }
    }

    /// Removes expired leases of an address. If there are too many, removes the oldest released one, else one of the node
    /// that wrote the most. Returns whether there is room for `newcomer`.
    fn make_room(&mut self, newcomer: &Lease, now: Time) -> bool {
        let address = newcomer.address;
        let here: Vec<_> = self.at(address).copied().collect();
        for lease in here.iter().filter(|lease| lease.is_expired(now)) {
            self.remove(&lease.holder);
        }
        let released =
            here.iter().filter(|lease| lease.state == LeaseState::Released && !lease.is_expired(now));
        if let Some(first) = released.min_by_key(|lease| lease.expires)
            && self.at(address).count() >= MAX_CLAIMS
        {
            self.remove(&first.holder);
        }
        if self.at(address).count() >= MAX_CLAIMS {
            // Evict only from a node that would still have written more leases of this address than the newcomer's author.
            let by = |author| here.iter().filter(|lease| lease.version.author == author).count();
            let share = by(newcomer.version.author) + 1;
            let others = here.iter().filter(|lease| by(lease.version.author) > share);
            if let Some(one) = others.max_by_key(|lease| (by(lease.version.author), lease.claim())) {
                self.remove(&one.holder);
            }
        }
        self.at(address).count() < MAX_CLAIMS
    }

    /// Stores a lease; it replaces any other lease of its holder.
    pub fn put(&mut self, lease: Lease) {
        // Most changes keep the address: then only the times change.
        if let Some(known) = self.leases.get_mut(&lease.holder)
            && known.address == lease.address
            && is_used(known) == is_used(&lease)
        {
            let old = std::mem::replace(known, lease);
            self.unschedule(&old);
            self.schedule(&lease);
            return;
        }
        self.remove(&lease.holder);
        self.count(lease.address, |table| {
            table.by_address.insert((lease.address, lease.holder));
            table.leases.insert(lease.holder, lease);
        });
        self.schedule(&lease);
    }

    /// Adds a lease to its expiry schedule, and to `nodes` if it is a node's own address.
    fn schedule(&mut self, lease: &Lease) {
        if lease.state == LeaseState::Member {
            self.nodes.insert(lease.version.author, lease.holder);
        }
        if let Some(expires) = lease.expires {
            self.schedule_of(lease).insert((expires, lease.holder));
        }
    }

    fn unschedule(&mut self, lease: &Lease) {
        if self.nodes.get(&lease.version.author) == Some(&lease.holder) {
            self.nodes.remove(&lease.version.author);
        }
        if let Some(expires) = lease.expires {
            self.schedule_of(lease).remove(&(expires, lease.holder));
        }
    }

    fn schedule_of(&mut self, lease: &Lease) -> &mut Schedule {
        match lease.state {
            LeaseState::Offered => &mut self.offers,
            LeaseState::Bound | LeaseState::Member => &mut self.given,
            LeaseState::Released | LeaseState::Declined => &mut self.ended,
        }
    }

    /// Removes the lease of a holder.
    pub fn remove(&mut self, holder: &Holder) -> Option<Lease> {
        let lease = *self.leases.get(holder)?;
        self.count(lease.address, |table| {
            table.leases.remove(holder);
            table.by_address.remove(&(lease.address, lease.holder));
        });
        self.unschedule(&lease);
        Some(lease)
    }

    /// Changes the leases of an address, and updates the number of used addresses.
    fn count(&mut self, address: Ipv4Addr, change: impl FnOnce(&mut Self)) {
        let before = self.at(address).any(is_used);
        change(self);
        let after = self.at(address).any(is_used);
        if before != after
            && let Some(usage) = self.usage.iter_mut().find(|usage| usage.pool.contains(address))
        {
            usage.used = if after { usage.used + 1 } else { usage.used.saturating_sub(1) };
        }
    }

    /// Removes leases that expired long ago.
    pub fn purge(&mut self, now: Time) {
        while let Some((at, &holder)) = self.next_removal()
            && at <= now
        {
            self.remove(&holder);
        }
    }

    /// Returns when [`Table::purge`] is due.
    #[must_use]
    pub fn next_purge(&self) -> Option<Time> {
        self.next_removal().map(|(at, _)| at)
    }

    /// Returns the next lease to remove, and when. Only bound and member leases are kept after they expire.
    fn next_removal(&self) -> Option<(Time, &Holder)> {
        [(&self.offers, Duration::ZERO), (&self.ended, Duration::ZERO), (&self.given, STALE_KEEP)]
            .into_iter()
            .filter_map(|(leases, keep)| leases.first().map(|(expires, holder)| (*expires + keep, holder)))
            .min()
    }
}

/// Whether a lease counts in [`Usage`].
fn is_used(lease: &Lease) -> bool {
    lease.state != LeaseState::Released
}

#[cfg(test)]
mod tests;
