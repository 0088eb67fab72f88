//! Finds addresses of the pool that unknown hosts use, by ARP probes in the background.
//!
//! Such an address gets a *block*: a temporary lease that keeps it from being offered. The pool is divided into *buckets*, and
//! only the first-ranked node of a bucket, its *leader*, probes the bucket's addresses. A *round* is one pass over the pool.
//!
//! A node that is alone on its link makes a fast round at its start. A node that joins others receives their blocks, so a boot
//! causes no sweep. Slow rounds follow, often enough to renew a block before it expires. In a large pool each round covers
//! the blocked addresses and a part of the remaining ones.
//!
//! An offered address is also probed if the latest round may have missed it.
//! If an answer comes after the offer, the client is refused and starts again. Some firmware gives up then, so
//! its offer waits for the answer.

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::choose::Choice;
use super::{Core, Output, Request, Standing, TAKEN_HOLD};
use crate::dhcp::class::ClientClass;
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Mode, ServedSubnet};
use crate::dhcp::event::{BootEvent, Stage};
use crate::dhcp::lease::{Holder, Lease, LeaseState, compare_counters};
use crate::dhcp::table::Occupancy;
use crate::dhcp::time::Time;

/// A fast round probes 2 addresses every 50 ms: 40 a second. Storm control may shut a port down at 100 broadcasts a second.
const FIRST_STEP: Duration = Duration::from_millis(50);
const FIRST_ADDRESSES: u32 = 2;
/// Slow rounds take half of [`TAKEN_HOLD`].
const STEP: Duration = Duration::from_secs(1);
const ROUND_STEPS: u32 = 300;
/// Most free addresses that a slow round probes: four broadcasts a second on the link, whatever the size of the pool.
const ROUND_ADDRESSES: u32 = 4 * ROUND_STEPS;
/// Most steps that a slow round takes at once, so that an idle node sleeps. It takes no further step once it has found
/// [`BURST`] addresses to probe.
const STEPS_AT_ONCE: u32 = 30;
const BURST: usize = 25;
/// Most ARP probes per second outside of the sweep: a burst of clients must not cause a burst of broadcasts.
const MAX_EXTRA_PROBES: u32 = 200;

/// How long an offer to firmware waits for the answer to a probe.
const ANSWER_TIME: Duration = Duration::from_millis(15);
/// Most addresses that one offer waits for. Together they take less time than a standby waits.
const MAX_WAITS: u32 = 3;

/// An offer that waits for the answer to a probe.
#[derive(Debug, Clone, Copy)]
struct Delayed {
    address: Ipv4Addr,
    since: Time,
    waits: u32,
    as_standby: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pace {
    /// Fast while this node knows of no other one.
    Starting,
    Fast,
    Slow,
}

/// The progress of the sweep.
#[derive(Debug)]
pub(super) struct Sweep {
    next: Option<Time>,
    /// Index of the next address in the link's pool.
    cursor: u32,
    pace: Pace,
    /// The number of complete rounds over this pool.
    rounds: u32,
    /// Start of the current one-second window, and the number of probes outside of the sweep in it.
    asked: (Time, u32),
    /// The offers that were delayed in the last second. Each has sent a probe, which limits their number.
    delayed: BTreeMap<ClientKey, Delayed>,
    /// The only host that has answered for each address of the pool that this node has blocked.
    unknown_hosts: HashMap<Ipv4Addr, ClientKey>,
}

impl Sweep {
    pub(super) fn new(enabled: bool) -> Self {
        let asked = (Time::ZERO, 0);
        Self {
            // The first step leaves time to learn of other nodes.
            next: enabled.then_some(Time::ZERO + FIRST_STEP),
            cursor: 0,
            pace: Pace::Starting,
            rounds: 0,
            asked,
            delayed: BTreeMap::new(),
            unknown_hosts: HashMap::new(),
        }
    }

    /// Starts the first round of a new pool.
    pub(super) fn restart(&mut self, now: Time) {
        self.next = self.next.map(|next| next.min(now));
        self.cursor = 0;
        self.pace = Pace::Fast;
        self.rounds = 0;
    }

    /// Forgets that the pool was probed, because another node may have been responsible for this node's part.
    pub(super) fn forget_rounds(&mut self) {
        self.cursor = 0;
        self.rounds = 0;
    }

    pub(super) fn next_due(&self) -> Option<Time> {
        self.next
    }
}

impl Core {
    /// Probes the addresses that are due.
    pub(super) fn sweep_if_due(&mut self) {
        if self.sweep.next.is_none_or(|at| at > self.now) {
            return;
        }
        let Some(served) = self.settings.subnets.first().filter(|_| self.acting() == Mode::Full) else {
            self.sweep.next = None;
            return;
        };
        if self.sweep.pace == Pace::Starting && !self.is_alone_on_link() {
            self.sweep.pace = Pace::Slow;
            self.sweep.next = Some(self.now + STEP * STEPS_AT_ONCE);
            return;
        }
        let is_fast = self.sweep.pace != Pace::Slow;
        let size = served.pool.size();
        let parts = size.div_ceil(ROUND_ADDRESSES).max(1);
        let is_due = |index: u32, address| {
            index % parts == self.sweep.rounds % parts || self.table.get(&Holder::Foreign(address)).is_some()
        };
        let count = if is_fast { FIRST_ADDRESSES * parts } else { size.div_ceil(ROUND_STEPS) };
        let ranking = self.ranking(served);
        let mut asked = Vec::<Ipv4Addr>::new();
        let mut end = self.sweep.cursor;
        let mut steps = 0;
        let most_steps = if is_fast { 1 } else { STEPS_AT_ONCE };
        while steps == 0 || steps < most_steps && end < size && asked.len() < BURST {
            let start = end;
            end = size.min(start.saturating_add(count));
            steps += 1;
            asked.extend(
                (start..end)
                    .filter(|&index| ranking.leader(served.pool.bucket_of(index)) == Some(self.me))
                    .filter_map(|index| served.pool.nth(index).filter(|&address| is_due(index, address)))
                    .filter(|&address| !self.has_known_user(address)),
            );
        }
        self.packets.extend(asked.into_iter().map(Output::ArpProbe));
        let done = end >= size;
        self.sweep.cursor = if done { 0 } else { end };
        if done {
            self.sweep.pace = Pace::Slow;
            self.sweep.rounds = self.sweep.rounds.saturating_add(1);
        }
        self.sweep.next = Some(self.now + if is_fast { FIRST_STEP } else { STEP * steps });
    }

    /// Whether this node probes the pool of a subnet.
    pub(super) fn sweeps(&self, served: &ServedSubnet) -> bool {
        self.sweep.next.is_some() && self.settings.is_link(served)
    }

    /// Whether a client or node has the address. Addresses of unknown hosts are probed again.
    fn has_known_user(&self, address: Ipv4Addr) -> bool {
        self.table
            .owner(address, self.now)
            .is_some_and(|lease| matches!(lease.state, LeaseState::Bound | LeaseState::Member))
    }

    /// Whether an unknown host may use an address that is about to be offered.
    fn is_in_doubt(&self, address: Ipv4Addr, holder: &Holder) -> bool {
        let stale = || self.table.occupancy(address, holder, self.now) != Occupancy::Free;
        let is_large = self.settings.subnets.first().is_some_and(|link| link.pool.size() > ROUND_ADDRESSES);
        // Among nodes in reserve, the leader of a bucket may be one that runs no DHCP service.
        let is_swept = self.sweep.rounds > 0 && self.standing == Standing::Serving;
        self.sweep.next.is_some() && (!is_swept || is_large || stale())
    }

    /// Probes an address that is about to be offered, if it may be in use.
    pub(super) fn probe_if_in_doubt(&mut self, address: Ipv4Addr, holder: &Holder) {
        if self.is_in_doubt(address, holder) {
            self.send_arp_probe(address);
        }
    }

    /// Decides whether an offer may go out at once, or must wait for a probe.
    ///
    /// Returns `None` if it waits for an ARP probe of a doubtful address, or for a DHCP probe for the site's server. The request
    /// is then queued and decided again. Otherwise returns whether this node makes the offer as a standby.
    pub(super) fn clear_offer(
        &mut self,
        request: &Request,
        choice: &Choice,
        mut as_standby: bool,
    ) -> Option<bool> {
        let now = self.now;
        let address = choice.address;
        if choice.may_be_in_use {
            as_standby = self.free_pool_address(request, address, as_standby)?;
        }
        self.sweep.delayed.retain(|_, offer| now.since(offer.since) < Duration::from_secs(1));
        let earlier = self.sweep.delayed.remove(&request.key());
        let (waits, as_standby) = earlier.map_or((0, as_standby), |offer| (offer.waits, offer.as_standby));
        let is_firmware_on_link =
            request.client.class != ClientClass::Plain && request.packet.giaddr.is_unspecified();
        let may_wait = is_firmware_on_link
            && !choice.may_be_in_use
            && waits < MAX_WAITS
            && earlier.is_none_or(|offer| offer.address != address)
            && self.is_in_doubt(address, &request.holder())
            && !self.has_known_user(address);
        let asks_address = may_wait && self.send_arp_probe(address);
        if !self.probe_before_offer() && !asks_address {
            return Some(as_standby);
        }
        self.sweep
            .delayed
            .insert(request.key(), Delayed { address, since: now, waits: waits + 1, as_standby });
        self.stand_by(now + ANSWER_TIME, request.clone());
        None
    }

    /// Sends an ARP request, unless the address is behind a router or there were too many in this second. Returns whether it did.
    pub(super) fn send_arp_probe(&mut self, address: Ipv4Addr) -> bool {
        if !self.settings.subnet_of(address).is_some_and(|served| self.settings.is_link(served)) {
            return false;
        }
        let (since, count) = &mut self.sweep.asked;
        if self.now.since(*since) >= Duration::from_secs(1) {
            *since = self.now;
            *count = 0;
        }
        *count += 1;
        let may_send = *count <= MAX_EXTRA_PROBES;
        self.packets.extend(may_send.then_some(Output::ArpProbe(address)));
        may_send
    }

    /// Handles an ARP packet that shows `by` using `address`. If `by` has or had a lease of it, its use is confirmed. If
    /// another client or node has one, nothing happens: a forged packet must not cost a client its lease. Otherwise the
    /// address is blocked for a while, and an offer of it withdrawn.
    ///
    /// The answers of a device that [answers for any address](Self::proxy_arp) are ignored.
    pub fn address_taken(&mut self, now: Time, address: Ipv4Addr, by: Option<ClientKey>) {
        self.advance(now);
        let unknown_host = by.filter(|key| !self.is_holder(*key, address));
        if !unknown_host.is_some_and(|key| self.answers_for_any_address(address, key)) {
            self.address_in_use(now, address, by);
        }
    }

    fn is_holder(&self, key: ClientKey, address: Ipv4Addr) -> bool {
        self.table.get(&Holder::Client(key)).is_some_and(|lease| lease.address == address)
    }

    /// Like [`Self::address_taken`], but without the proxy ARP check: for a packet that `by` sent from `address` unprompted.
    pub(in crate::dhcp) fn address_in_use(&mut self, now: Time, address: Ipv4Addr, by: Option<ClientKey>) {
        self.advance(now);
        self.note_defence(address, by);
        if let Some(key) = by.filter(|key| self.is_holder(*key, address)) {
            return self.confirm_by_arp(key, address);
        }
        let pooled = self.settings.subnet_of(address).is_some_and(|served| served.pool.contains(address));
        if !pooled || self.acting() != Mode::Full || address == self.settings.config.server {
            return;
        }
        let owner = self.owner(self.now, address, None).and_then(|holder| self.table.get(&holder)).copied();
        // A confirmed client may have lost its record, for example to a clone of its node. An existing block then counts
        // as the owner; otherwise each ARP packet would write a new block.
        let blocked = self.table.get(&Holder::Foreign(address)).filter(|lease| lease.is_live(self.now));
        let owner = owner.or(blocked.copied());
        if self.sweep.unknown_hosts.get(&address) != by.as_ref() {
            self.sweep.unknown_hosts.remove(&address);
        }
        match owner.map(|lease| lease.state) {
            _ if owner.is_some_and(|lease| lease.address != address) => return,
            Some(LeaseState::Bound | LeaseState::Member) => return,
            Some(LeaseState::Declined) => {
                let expires = owner.and_then(|lease| lease.expires);
                if expires.is_some_and(|end| end.since(self.now) > TAKEN_HOLD / 2) {
                    return;
                }
            }
            Some(_) | None => {
                if let Some(offer) = owner {
                    self.end(offer);
                }
                self.sweep.unknown_hosts.extend(by.map(|key| (address, key)));
                let reason = by.map(|key| format!("{key} uses it"));
                let event = BootEvent::new(Stage::Foreign, Holder::Foreign(address));
                self.emit(BootEvent { address: Some(address), reason, ..event });
            }
        }
        self.block(address);
    }

    /// Whether the address is blocked only because this client uses it. A node that has restarted alone knows no leases.
    pub(super) fn is_blocked_by(&self, key: ClientKey, address: Ipv4Addr) -> bool {
        self.sweep.unknown_hosts.get(&address) == Some(&key)
            && self.owner(self.now, address, None) == Some(Holder::Foreign(address))
    }

    /// Removes the block of an address that a client or node holds.
    ///
    /// A node blocks an address by mistake if it sees the holder's ARP packet before the record of the lease, as happens
    /// just after its start. That block would cost the holder its address at its next DISCOVER.
    pub(super) fn remove_mistaken_block(&mut self, address: Ipv4Addr) {
        let Some(block) = self.table.get(&Holder::Foreign(address)) else { return };
        // After a DECLINE the server ends its lease and blocks the address. Those records may arrive in any order.
        let was_declined = |lease: &Lease| {
            lease.version.author == block.version.author
                && compare_counters(lease.version.counter, block.version.counter).is_lt()
        };
        let is_held = |lease: &Lease| {
            matches!(lease.state, LeaseState::Bound | LeaseState::Member) && lease.is_live(self.now)
        };
        if self.table.at(address).any(|lease| is_held(lease) && !was_declined(lease)) {
            self.table.remove(&Holder::Foreign(address));
        }
    }
}
