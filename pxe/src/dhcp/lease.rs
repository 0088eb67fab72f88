//! Leases, their records for other nodes, and the order that decides which record wins.
//!
//! Each node keeps one lease per holder. Every change has a [`Version`]: a logical counter later than all counters that
//! its author has seen, and the author. Of two leases of one holder the later version wins, so that merging is
//! commutative, associative and idempotent, and needs no wall clock. If two holders have one address, both leases stay,
//! and [`Lease::claim`] decides who keeps the address, with the same result on every node.

use std::cmp::Ordering;
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::client::ClientKey;
use super::rank::MemberId;
use super::time::Time;

/// Longest remaining time that a record may claim: a day, because no node gives longer leases.
pub const MAX_REMAINING: Duration = Duration::from_hours(24);

/// Lease times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTimes {
    /// Lease time of a boot stage. It is short because boot stages release no addresses. For
    /// [`super::table::STALE_KEEP`] after its end, other clients get the address only if no other one is free.
    pub boot: Duration,
    /// Lease time of an operating system.
    pub plain: Duration,
    /// How long an offer is held: EDK2 collects offers for 4 s before it sends a REQUEST.
    pub offer: Duration,
}

impl Default for LeaseTimes {
    fn default() -> Self {
        Self {
            boot: Duration::from_secs(240),
            plain: Duration::from_secs(3600),
            offer: Duration::from_secs(12),
        }
    }
}

/// The holder of an address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Holder {
    /// A client, or a node by the MAC address of its interface.
    Client(ClientKey),
    /// An unknown host that uses an address of the pool: a client declined it, or ARP shows it.
    Foreign(Ipv4Addr),
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Client(key) => fmt::Display::fmt(key, f),
            Self::Foreign(address) => write!(f, "unknown host at {address}"),
        }
    }
}

impl fmt::Debug for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// State of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LeaseState {
    /// Offered; the client has not requested it yet.
    Offered,
    /// Acknowledged.
    Bound,
    /// Released; kept until the lease would have expired, so that no late record revives it.
    Released,
    /// In use by an unknown host. Only for [`Holder::Foreign`].
    Declined,
    /// A node's own address; does not expire while that node is a live member.
    Member,
}

/// Orders the changes of one lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Version {
    /// Logical counter.
    pub counter: u64,
    /// The node that made the change; decides between equal counters.
    pub author: MemberId,
}

/// Compares two logical counters as serial numbers (RFC 1982): the later one is ahead by less than half the range.
/// Every counter therefore has a later one, and a forged record cannot block further changes of a lease.
#[must_use]
pub fn compare_counters(one: u64, other: u64) -> Ordering {
    one.wrapping_sub(other).cast_signed().cmp(&0)
}

/// A lease as one node knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// The holder.
    pub holder: Holder,
    /// The address.
    pub address: Ipv4Addr,
    /// The lease's state.
    pub state: LeaseState,
    /// The version of this lease.
    pub version: Version,
    /// The counter of the change that gave the holder this address; renewals keep it.
    pub since: u64,
    /// When it expires by this node's time; `None` while the author is a live member ([`LeaseState::Member`] only).
    pub expires: Option<Time>,
}

impl Lease {
    /// Whether other clients cannot have the address at `now`.
    #[must_use]
    pub fn is_live(&self, now: Time) -> bool {
        self.state != LeaseState::Released && !self.is_expired(now)
    }

    /// Whether it has expired.
    #[must_use]
    pub fn is_expired(&self, now: Time) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }

    /// Orders several holders of one address; the smallest keeps it.
    /// A node's own address comes first, then an unknown host that uses the address already, then bound before offered,
    /// then the earlier claim, then the smaller holder. Renewing changes nothing in this order.
    #[must_use]
    pub fn claim(&self) -> impl Ord + use<> {
        let state = match self.state {
            LeaseState::Member => 0,
            LeaseState::Declined => 1,
            LeaseState::Bound => 2,
            LeaseState::Offered => 3,
            LeaseState::Released => 4,
        };
        (state, self.since, self.holder)
    }

    /// Orders leases of one holder; the greatest wins. State and address decide only between records with the same
    /// version: a node that restarts may use a counter twice.
    #[must_use]
    pub fn compare(&self, other: &Self) -> Ordering {
        let rest = |lease: &Self| (lease.version.author, lease.state, lease.address);
        compare_counters(self.version.counter, other.version.counter)
            .then_with(|| rest(self).cmp(&rest(other)))
    }

    /// Returns the record for other nodes; `None` if the lease has expired.
    #[must_use]
    pub fn record(&self, now: Time) -> Option<LeaseRecord> {
        let remaining = match self.expires {
            None => MAX_REMAINING,
            Some(expires) => expires.since(now),
        };
        let remaining_ms = u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX);
        (remaining_ms > 0).then_some(LeaseRecord {
            holder: self.holder,
            address: self.address,
            state: self.state,
            counter: self.version.counter,
            since: self.since,
            author: self.version.author,
            remaining_ms,
        })
    }
}

/// A lease as it is sent to other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRecord {
    /// The holder.
    pub holder: Holder,
    /// The address.
    pub address: Ipv4Addr,
    /// The lease's state.
    pub state: LeaseState,
    /// The counter of the change.
    pub counter: u64,
    /// The counter of the change that gave the holder this address.
    pub since: u64,
    /// The node that made the change.
    pub author: MemberId,
    /// Milliseconds until it expires, at the time of sending.
    pub remaining_ms: u32,
}

impl LeaseRecord {
    /// Converts a record that arrived at `now` to a lease; `None` for records that no correct node sends.
    #[must_use]
    pub fn received(&self, now: Time) -> Option<Lease> {
        let consistent = match self.holder {
            Holder::Client(_) => self.state != LeaseState::Declined,
            Holder::Foreign(address) => self.state == LeaseState::Declined && address == self.address,
        };
        let remaining = Duration::from_millis(u64::from(self.remaining_ms)).min(MAX_REMAINING);
        consistent.then_some(Lease {
            holder: self.holder,
            address: self.address,
            state: self.state,
            version: Version { counter: self.counter, author: self.author },
            since: self.since,
            expires: Some(now + remaining),
        })
    }
}
