//! Decides which addresses to dial, and when.
//!
//! Addresses come from the operator or the boot script (first peers), from members and from mDNS. While there are fewer
//! peers than wanted, the policy dials known addresses in an order that differs from node to node without randomness:
//! by the hash of (own node id, address). Each address has an exponential backoff after failures.
//!
//! Two nodes should not dial each other at the same time. So the newcomer dials at once: it got the address in the member
//! list of a peer that it dialled. The older node learns of the newcomer by gossip (*news*) and waits for [`YIELD`], or
//! twice as long if its id is higher.
//!
//! Inbound peers cannot take all places: the node [always dials some peers itself](MIN_DIALLED_PART), from
//! as many IP addresses as possible. So one machine with many keys cannot eclipse it.
//!
//! Nodes of the same rack (*mates*) are counted separately: a node wants [nearly all of them](rack_degree), so that the rack
//! imports each chunk once, and at least half of its usual number of peers elsewhere.
//!
//! Two kinds of dials happen however many peers there are: to this node's successor in the ring of ids, and now and then
//! to the address of a member that is gone, so that the parts of a split fabric [find each other](DialPolicy::reunite).
//!
//! Never owns: sockets, timers, peer ids of libp2p, the list of members.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::fair::eviction_victim;
use crate::id::{Hash, NodeId};

/// Peers wanted.
/// With 32 of them rarest-first is within 10 % of the optimum (simulated), and up to 33 nodes form a full mesh.
pub(crate) const TARGET_DEGREE: usize = 32;
/// This node dials at least one in this many of the peers wanted, however many peers dialled it.
const MIN_DIALLED_PART: usize = 4;
/// Most peers wanted while no peer has the needed content.
const MOST_SOUGHT: usize = 128;
/// Peers by which the number wanted grows each time that no peer has the needed content.
const SOUGHT: usize = 16;
/// How long `seek` raises the number of peers wanted; the next request for more peers comes much earlier.
const SEEKING: Duration = Duration::from_secs(10);
/// Most addresses known: there is no time to try those of all members.
pub(crate) const MAX_ADDRESSES: usize = 1024;
/// Most first peers: a boot script names a handful.
pub(crate) const MAX_FIRST_PEERS: usize = 64;
/// Dials under way at once: a handshake costs about 3 ms of CPU, on machines that are busy booting.
const MAX_DIALING: usize = 8;
/// Most dials under way to addresses that failed before: those of dead machines take seconds to fail again.
const MAX_RETRYING: usize = 4;
/// Most dials under way to unknown nodes: anybody on the network can invent them.
const MAX_DIALING_UNKNOWN: usize = 4;
/// How long a node waits for another one to dial it; twice as long if its own id is higher.
/// Longer than a handshake takes on a busy machine, because two connections between two nodes are wasted work.
const YIELD: Duration = Duration::from_secs(1);
/// First pause after a failed dial, doubled each time.
const BACK_OFF: Duration = Duration::from_millis(500);
/// Longest pause between dials of a first peer, which may be switched on later.
const LONGEST_BACK_OFF: Duration = Duration::from_secs(30);
/// Pause while this node waits for an operator to admit it.
/// A member dials the node as soon as it is admitted, so these retries only keep the node on the waiting list.
const WAIT: Duration = Duration::from_secs(10);
/// Pause after another fabric, or another program, was found at an address.
const FOREIGN_PAUSE: Duration = Duration::from_secs(600);
/// Failures after which an unknown node is forgotten, and a member's address is only dialled to reunite a split fabric.
/// They take a quarter of an hour.
const MAX_FAILURES: u32 = 32;
/// Dials to lost addresses that the whole fabric makes in each [`REUNITE_EVERY`], on average.
const REUNITING: u64 = 4;
const REUNITE_EVERY: Duration = Duration::from_secs(10);

/// Returns how many peers a node wants in its own rack, if it wants `degree` without racks: 40 for 32.
pub(crate) fn rack_degree(degree: usize) -> usize {
    degree + degree / 4
}

/// Returns how many peers a node wants in other racks, if it has `mates` peers in its own.
pub(crate) fn degree_elsewhere(degree: usize, mates: usize) -> usize {
    degree - mates.min(degree / 2)
}

/// Two counts of nodes: `[in other racks, in this node's rack]`. Indexed by `usize::from(mate)`.
type BySide = [usize; 2];

/// Where an address comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// The configuration; never forgotten.
    First,
    /// The member list of a peer that this node dialled: the member was there before this node.
    Listed(NodeId),
    /// News of a member, or the member list of a peer that dialled this node: the member may be newer than this node.
    News(NodeId),
    /// mDNS, and the node is not a known member: it may belong to another fabric, or to the other half of a split
    /// one. To find that half, this node dials it however many peers there are.
    Unknown(NodeId),
}

#[derive(Debug)]
struct Address {
    /// Whether the address is that of a first peer (`Source::First`).
    first: bool,
    /// Whether the address last came from `Source::Unknown`.
    is_unknown: bool,
    /// Whether the node at this address is in this node's rack.
    mate: bool,
    /// Whether the next dial happens regardless of the number of peers.
    urgent: bool,
    /// The sort key of the address: a hash that differs from node to node.
    order: u64,
    node: Option<NodeId>,
    failures: u32,
    not_before: Instant,
    dialing: bool,
    ourselves: bool,
}

#[derive(Debug, Clone, Copy)]
struct Peer {
    /// Whether this node dialled the peer.
    dialled: bool,
    mate: bool,
}

/// The dial policy.
#[derive(Debug)]
pub(crate) struct DialPolicy {
    me: NodeId,
    target: usize,
    /// A higher number of peers that is wanted, and until when.
    sought: Option<(BySide, Instant)>,
    addresses: HashMap<SocketAddr, Address>,
    connected: HashMap<NodeId, Peer>,
    /// Nodes that dialled this one and have not greeted it yet.
    arriving: HashSet<NodeId>,
    /// When to draw next whether this node dials a lost address, and the number of draws so far.
    reunite_at: Option<Instant>,
    draws: u64,
}

impl DialPolicy {
    pub(crate) fn new(me: NodeId, target: usize) -> Self {
        let (addresses, connected, arriving) = Default::default();
        Self { me, target, sought: None, addresses, connected, arriving, reunite_at: None, draws: 0 }
    }

    /// Returns a pseudo-random number: the hash of this node's id and `what`.
    fn draw(&self, what: &[u8]) -> u64 {
        Hash::of(&[self.me.0.as_bytes().as_slice(), what].concat()).first_bits()
    }

    /// Learns an address. If it is known, only its node and its source may change.
    pub(crate) fn learn(&mut self, at: SocketAddr, source: Source, now: Instant) {
        self.add(at, source, false, now);
    }

    /// Learns the address of a member, and whether it is in this node's rack.
    pub(crate) fn learn_member(&mut self, at: SocketAddr, source: Source, is_mate: bool, now: Instant) {
        self.add(at, source, is_mate, now);
        if let Some(address) = self.addresses.get_mut(&at) {
            address.mate = is_mate;
        }
    }

    /// Dials a member once, however many peers this node has.
    pub(crate) fn insist(&mut self, at: SocketAddr, node: NodeId, now: Instant) {
        self.add(at, Source::News(node), true, now);
        if let Some(address) = self.addresses.get_mut(&at) {
            address.urgent = true;
            address.not_before = address.not_before.min(now + 2 * YIELD);
        }
    }

    /// Now and then schedules a dial to a *lost* address: that of a first peer or of a member that is not live.
    /// The more `members` there are, the less often each node does so. Returns whether an address was chosen.
    /// No timer is needed: a node with peers wakes at least as often as this is due.
    pub(crate) fn reunite(&mut self, members: usize, is_live: impl Fn(NodeId) -> bool, now: Instant) -> bool {
        if self.reunite_at.is_some_and(|at| now < at) {
            return false;
        }
        self.reunite_at = Some(now + REUNITE_EVERY - YIELD);
        self.draws += 1;
        if self.draw(&self.draws.to_be_bytes()) % (members.max(1) as u64) >= REUNITING {
            return false;
        }
        let is_lost = |address: &Address| {
            !address.is_unknown && address.not_before <= now && !address.node.is_some_and(&is_live)
        };
        let lost = self.candidates_that(is_lost);
        let next = lost.min_by_key(|(_, address)| (address.failures, address.order)).map(|(at, _)| *at);
        next.and_then(|at| self.addresses.get_mut(&at)).map(|address| address.urgent = true).is_some()
    }

    /// Adds or updates an address. A new one that `is_needed` displaces another from a full table whatever its `order`.
    fn add(&mut self, at: SocketAddr, source: Source, is_needed: bool, now: Instant) {
        let node = match source {
            Source::Listed(node) | Source::News(node) | Source::Unknown(node) if node == self.me => return,
            Source::Listed(node) | Source::News(node) | Source::Unknown(node) => Some(node),
            Source::First => None,
        };
        let wait = match source {
            Source::News(node) if node < self.me => 2 * YIELD,
            Source::News(_) => YIELD,
            Source::Unknown(node) if node < self.me => YIELD,
            Source::First | Source::Listed(_) | Source::Unknown(_) => Duration::ZERO,
        };
        if let Some(known) = self.addresses.get_mut(&at) {
            if known.failures >= MAX_FAILURES && !known.first && node.is_some() {
                // The machine at this address is back.
                known.failures = 0;
                known.not_before = now + wait;
            }
            if matches!(source, Source::Listed(_)) && known.failures == 0 {
                known.not_before = known.not_before.min(now);
            }
            known.first |= source == Source::First;
            known.is_unknown = matches!(source, Source::Unknown(_));
            known.node = node.or(known.node);
            return;
        }
        let order = self.draw(at.to_string().as_bytes());
        if at.port() == 0 || at.ip().is_unspecified() || !self.make_room(at.ip(), order, is_needed) {
            return;
        }
        self.addresses.insert(
            at,
            Address {
                first: source == Source::First,
                is_unknown: matches!(source, Source::Unknown(_)),
                mate: false,
                urgent: false,
                order,
                node,
                failures: 0,
                not_before: now + wait,
                dialing: false,
                ourselves: false,
            },
        );
    }

    /// Finds room for an address; false if there is none. A full table evicts an entry of an IP address with more entries than
    /// `newcomer`. Failing that, it keeps the addresses with the lowest `order`, so that nodes know different members.
    fn make_room(&mut self, newcomer: IpAddr, order: u64, is_needed: bool) -> bool {
        if self.addresses.len() < MAX_ADDRESSES {
            return true;
        }
        let removable = || {
            self.addresses.iter().filter(|(_, address)| !address.first && !address.dialing && !address.urgent)
        };
        if removable().next().is_none() {
            return false;
        }
        let ips: HashSet<IpAddr> = self.addresses.keys().map(SocketAddr::ip).collect();
        let entries = removable().map(|(at, address)| (at.ip(), (address.failures, *at)));
        let crowded = (ips.len() < self.addresses.len()).then(|| eviction_victim(entries, &newcomer));
        let last = || {
            let (at, last) = removable().max_by_key(|(_, address)| {
                (address.failures >= MAX_FAILURES, !address.mate, address.order)
            })?;
            let is_better = !ips.contains(&newcomer) && (order < last.order || last.failures >= MAX_FAILURES);
            (is_needed || is_better).then_some(*at)
        };
        let evicted = crowded.flatten().map(|(_, at)| at).or_else(last);
        evicted.is_some_and(|at| self.addresses.remove(&at).is_some())
    }

    /// Notes that a node has dialled this one and is about to greet it: it is not dialled meanwhile.
    pub(crate) fn arriving(&mut self, node: NodeId) {
        self.arriving.insert(node);
    }

    /// Notes that the last connection of an arriving node has ended.
    pub(crate) fn left(&mut self, node: NodeId) {
        self.arriving.remove(&node);
    }

    /// Notes a new peer; `dialled` is its address if this node dialled it.
    pub(crate) fn connected(&mut self, node: NodeId, dialled: Option<SocketAddr>) {
        // A peer may be known already, if this node dialled it while it dialled this node.
        let peer = self.connected.entry(node).or_insert(Peer { dialled: dialled.is_some(), mate: false });
        if let Some(address) = dialled.and_then(|at| self.addresses.get_mut(&at)) {
            address.node = Some(node);
            address.failures = 0;
            address.dialing = false;
        }
        for address in self.addresses.values_mut().filter(|address| address.node == Some(node)) {
            address.urgent = false;
            peer.mate |= address.mate;
        }
    }

    /// Notes that a peer is gone. It is dialled again after a short pause, or a long one if it turned this node away.
    pub(crate) fn disconnected(&mut self, node: NodeId, turned_away: bool, now: Instant) {
        self.connected.remove(&node);
        let pause = if turned_away { LONGEST_BACK_OFF } else { BACK_OFF };
        let wait = if node < self.me { pause + YIELD } else { pause };
        for address in self.addresses.values_mut().filter(|address| address.node == Some(node)) {
            address.not_before = address.not_before.max(now + wait);
        }
    }

    /// Notes that a dial ended without a greeting.
    pub(crate) fn failed(&mut self, at: SocketAddr, now: Instant) {
        let Some(address) = self.addresses.get_mut(&at) else { return };
        address.dialing = false;
        address.failures += 1;
        let doublings = address.failures.saturating_sub(1).min(16);
        let pause = (BACK_OFF * (1 << doublings)).min(LONGEST_BACK_OFF);
        address.not_before = address.not_before.max(now + pause);
        if address.failures >= MAX_FAILURES && address.is_unknown && !address.first && !address.ourselves {
            self.addresses.remove(&at);
        }
    }

    /// Notes that the node at this address has not admitted this one yet: it is dialled again soon, without backoff.
    pub(crate) fn waits(&mut self, at: SocketAddr, now: Instant) {
        if let Some(address) = self.addresses.get_mut(&at) {
            address.failures = 0;
            address.not_before = now + WAIT;
        }
    }

    /// Makes all addresses due at once: this node has become a member.
    pub(crate) fn retry_all(&mut self, now: Instant) {
        for address in self.addresses.values_mut() {
            address.not_before = address.not_before.min(now);
        }
    }

    /// Makes an address due at once, in spite of earlier failures.
    pub(crate) fn dial_now(&mut self, at: SocketAddr, node: NodeId, now: Instant) {
        self.learn(at, Source::Listed(node), now);
        if let Some(address) = self.addresses.get_mut(&at) {
            address.failures = 0;
            address.not_before = now;
        }
    }

    /// Notes that an address is this node's own.
    pub(crate) fn ourselves(&mut self, at: SocketAddr) {
        if let Some(address) = self.addresses.get_mut(&at) {
            address.dialing = false;
            address.ourselves = true;
        }
    }

    /// Notes that an address belongs to another fabric or to another program.
    pub(crate) fn foreign(&mut self, at: SocketAddr, now: Instant) {
        if let Some(address) = self.addresses.get_mut(&at) {
            address.dialing = false;
            address.not_before = now + FOREIGN_PAUSE;
        }
    }

    /// Raises the number of peers wanted for a while. Peers that connect meanwhile are kept.
    pub(crate) fn seek(&mut self, now: Instant) {
        self.sought =
            Some((self.peers(|_| true).map(|peers| (peers + SOUGHT).min(MOST_SOUGHT)), now + SEEKING));
    }

    /// Returns the addresses to dial now; each counts as being dialled until its outcome is noted.
    pub(crate) fn poll(&mut self, now: Instant) -> Vec<SocketAddr> {
        self.sought = self.sought.filter(|&(_, until)| until > now);
        let mut wanted = self.wanted();
        let mut budget = self.budget();
        let mut due: Vec<_> = self.possible().filter(|(_, address)| address.not_before <= now).collect();
        due.sort_by_key(|(_, address)| (rank(address), address.order));
        // The second address of a machine comes after the first addresses of all others.
        let mut earlier: HashMap<IpAddr, usize> = HashMap::new();
        due.sort_by_cached_key(|(at, address)| {
            let earlier = earlier.entry(at.ip()).or_default();
            *earlier += 1;
            (rank(address), *earlier)
        });
        due.retain(|(_, address)| {
            let wanted = &mut wanted[usize::from(address.mate)];
            let take = address.urgent || (address.is_unknown || *wanted > 0) && budget.take(address);
            if take && !address.is_unknown {
                *wanted = wanted.saturating_sub(1);
            }
            take
        });
        let due: Vec<SocketAddr> = due.into_iter().map(|(at, _)| *at).collect();
        for at in &due {
            if let Some(address) = self.addresses.get_mut(at) {
                address.dialing = true;
                address.urgent = false;
            }
        }
        due
    }

    /// Returns when [`poll`](Self::poll) may return more, if nothing else happens.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.possible().map(|(_, address)| address.not_before).min()
    }

    /// Returns the addresses that may be dialled as soon as their `not_before` has passed.
    fn possible(&self) -> impl Iterator<Item = (&SocketAddr, &Address)> {
        let wanted = self.wanted();
        let budget = self.budget();
        let is_possible = move |address: &Address| {
            let is_wanted =
                wanted[usize::from(address.mate)] > 0 && (address.failures < MAX_FAILURES || address.first);
            address.urgent || (is_wanted || address.is_unknown) && budget.has(address)
        };
        self.candidates_that(is_possible)
    }

    fn dialing(&self, which: impl Fn(&Address) -> bool) -> usize {
        self.addresses.values().filter(|address| address.dialing && which(address)).count()
    }

    fn budget(&self) -> DialBudget {
        DialBudget {
            any: MAX_DIALING.saturating_sub(self.dialing(|_| true)),
            retries: MAX_RETRYING.saturating_sub(self.dialing(|address| address.failures > 0)),
            unknown: MAX_DIALING_UNKNOWN.saturating_sub(self.dialing(|address| address.is_unknown)),
        }
    }

    fn peers(&self, which: impl Fn(&Peer) -> bool) -> BySide {
        [false, true]
            .map(|mate| self.connected.values().filter(|peer| peer.mate == mate && which(peer)).count())
    }

    /// Returns how many more nodes to dial.
    fn wanted(&self) -> BySide {
        let peers = self.peers(|_| true);
        let dialled = self.peers(|peer| peer.dialled);
        let targets = [degree_elsewhere(self.target, peers[1]), rack_degree(self.target)];
        let sought = self.sought.map_or([0; 2], |(sought, _)| sought);
        [false, true].map(|mate| {
            let side = usize::from(mate);
            let missing = targets[side].max(sought[side]).saturating_sub(peers[side]);
            let missing_dialled = (self.target / MIN_DIALLED_PART).saturating_sub(dialled[side]);
            missing.max(missing_dialled).saturating_sub(self.dialing(|address| address.mate == mate))
        })
    }

    /// Returns the addresses that `fit`, and with whose nodes there is no connection.
    fn candidates_that(
        &self,
        fit: impl Fn(&Address) -> bool,
    ) -> impl Iterator<Item = (&SocketAddr, &Address)> {
        let under_way: HashSet<NodeId> = self
            .addresses
            .values()
            .filter(|address| address.dialing)
            .filter_map(|address| address.node)
            .collect();
        self.addresses.iter().filter(move |(_, address)| {
            let known = |node| {
                self.connected.contains_key(&node)
                    || self.arriving.contains(&node)
                    || under_way.contains(&node)
            };
            fit(address) && !address.dialing && !address.ourselves && !address.node.is_some_and(known)
        })
    }
}

/// Returns the sort key for dialling. It prefers, in this order: unknown nodes, addresses without failures, first peers.
fn rank(address: &Address) -> (bool, bool, bool) {
    (!address.is_unknown, address.failures > 0, !address.first)
}

/// How many more dials of each kind may start.
#[derive(Debug, Clone, Copy)]
struct DialBudget {
    any: usize,
    retries: usize,
    unknown: usize,
}

impl DialBudget {
    fn has(self, address: &Address) -> bool {
        self.any > 0
            && (address.failures == 0 || self.retries > 0)
            && (!address.is_unknown || self.unknown > 0)
    }

    fn take(&mut self, address: &Address) -> bool {
        let has = self.has(address);
        if has {
            self.any -= 1;
            self.retries -= usize::from(address.failures > 0);
            self.unknown -= usize::from(address.is_unknown);
        }
        has
    }
}

#[cfg(test)]
mod tests;
