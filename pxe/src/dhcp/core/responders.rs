//! Tracks the live nodes and their subnets, and computes this node's *rank*: its place in the order of answering a client.
//!
//! The nodes of the client's subnet come first. A node elsewhere sees the client only if it is a *target* of the subnet's
//! DHCP relay. Targets rank after the first local nodes, and are ordered among the targets known to have answered there.
//!
//! A node in [reserve](Standing::Reserve) answers only for subnets without a serving node. It ranks after the serving targets,
//! and is ordered in the same way among the nodes that do not serve. So several reserves share a subnet's clients and pool.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::{Core, MAX_MEMBERS, MEMBER_GRACE, Request, Standing};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Network, ServedSubnet};
use crate::dhcp::lease::{Lease, LeaseState};
use crate::dhcp::rank::{MAX_RANKED, MemberId, Ranking, rank};
use crate::dhcp::time::Time;

/// Most nodes of a subnet that a relay's target waits for. All of them may be dead, or silenced by DHCP snooping.
const LOCAL_FIRST: usize = 4;
/// Most known targets of one subnet's relay. Routers take 8 to 16.
const MAX_TARGETS: usize = 16;
/// How long a node that has just started may take to learn of the others. An emulated machine needs many seconds.
pub(super) const JOIN_TIME: Duration = Duration::from_secs(30);

/// A live node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Node {
    /// The node's id.
    pub id: MemberId,
    /// The node's address. A node without one, or with one outside of all subnets, counts as being on this node's link.
    pub address: Option<Ipv4Addr>,
    /// Whether the node answers DHCP.
    pub answers: bool,
}

/// The live nodes.
#[derive(Debug, Default)]
pub(super) struct Responders {
    /// All live nodes except this one.
    others: BTreeMap<MemberId, Node>,
    /// The addresses of the other nodes.
    addresses: BTreeSet<Ipv4Addr>,
    subnets: BTreeMap<Network, SubnetResponders>,
    /// The computers whose nodes have configured their address themselves.
    leaseless: BTreeSet<ClientKey>,
    /// The other nodes that were live at any moment of [`JOIN_TIME`].
    met: HashSet<MemberId>,
}

/// The nodes that answer for one subnet.
#[derive(Debug)]
struct SubnetResponders {
    /// The subnet's own nodes, in order. If none answers and this node is in reserve, those that do not answer.
    local: Vec<MemberId>,
    has_answering: bool,
    ranking: Ranking,
    /// The nodes elsewhere that have leased out addresses of the subnet.
    targets: BTreeSet<MemberId>,
}

impl Core {
    /// Sets the live members, which are all on this node's link. See [`Core::set_nodes`].
    pub fn set_members(&mut self, now: Time, members: impl IntoIterator<Item = MemberId>) {
        self.set_nodes(now, members.into_iter().map(|id| Node { id, address: None, answers: true }));
    }

    /// Sets the live nodes; this node is always included.
    /// The addresses of nodes that left stay theirs for [`MEMBER_GRACE`].
    pub fn set_nodes(&mut self, now: Time, nodes: impl IntoIterator<Item = Node>) {
        self.advance(now);
        let others = nodes.into_iter().filter(|node| node.id != self.me).take(MAX_MEMBERS);
        let others: BTreeMap<_, _> = others.map(|node| (node.id, node)).collect();
        if self.responders.others == others {
            return;
        }
        if self.is_joining() {
            self.responders.met.extend(others.keys());
        }
        self.responders.addresses = others.values().filter_map(|node| node.address).collect();
        self.responders.others = others;
        self.sort_into_subnets();
        let affected: Vec<_> = self
            .table
            .iter()
            .filter(|lease| lease.state == LeaseState::Member)
            .filter(|lease| lease.expires.is_none() != self.is_member(lease.version.author))
            .copied()
            .collect();
        for lease in affected {
            let expires = self.member_expiry(lease.version.author);
            self.table.put(Lease { expires, ..lease });
        }
        self.forget_dead_rivals();
    }

    /// Sets the computers that get no lease, because their nodes have configured an address themselves.
    ///
    /// The DHCP client of such a computer would replace its default route and its name server. When the lease ends,
    /// the client would remove the node's address.
    pub fn set_leaseless(&mut self, computers: BTreeSet<ClientKey>) {
        self.responders.leaseless = computers;
    }

    /// Whether a request may come from the operating system of a computer whose node has configured its own address.
    /// The firmware of such a computer is served like any other.
    pub(super) fn is_leaseless(&self, request: &Request) -> bool {
        let is_such = self.responders.leaseless.contains(&request.key()) || self.awaits_node_of(request);
        is_such && !request.client.class.boots()
    }

    /// Whether the client's computer runs a node that this one has yet to meet.
    /// After a handover, a node has the leases of its predecessor at once, but meets the other nodes one by one.
    fn awaits_node_of(&self, request: &Request) -> bool {
        let is_known = |node: MemberId| node == self.me || self.responders.met.contains(&node);
        let is_claim = |lease: &Lease| lease.state == LeaseState::Member && !is_known(lease.version.author);
        self.is_joining() && self.table.get(&request.holder()).is_some_and(is_claim)
    }

    fn is_joining(&self) -> bool {
        self.now < Time::ZERO + JOIN_TIME
    }

    /// Ranks the nodes for new settings.
    pub(super) fn rank_members(&mut self) {
        let mut old = std::mem::take(&mut self.responders.subnets);
        for ServedSubnet { subnet, pool } in &self.settings.subnets {
            let targets = old.remove(&subnet.network).map_or_default(|old| old.targets);
            let ranking = Ranking::new(pool.buckets(), &[]);
            let empty = SubnetResponders { local: Vec::new(), has_answering: false, ranking, targets };
            self.responders.subnets.insert(subnet.network, empty);
        }
        self.sort_into_subnets();
    }

    /// Groups the live nodes by subnet, and updates the ranking of each subnet whose nodes have changed.
    pub(super) fn sort_into_subnets(&mut self) {
        let me = Node { id: self.me, address: None, answers: self.standing == Standing::Serving };
        let mut answering = BTreeMap::<Network, Vec<MemberId>>::new();
        let mut reserves = BTreeMap::<Network, Vec<MemberId>>::new();
        for node in self.responders.others.values().chain([&me]) {
            let served = node.address.and_then(|address| self.settings.subnet_of(address));
            let Some(served) = served.or(self.settings.subnets.first()) else { continue };
            if node.answers {
                answering.entry(served.subnet.network).or_default().push(node.id);
            } else if self.standing == Standing::Reserve {
                reserves.entry(served.subnet.network).or_default().push(node.id);
            }
        }
        for (network, known) in &mut self.responders.subnets {
            known.has_answering = answering.contains_key(network);
            let mut local =
                answering.remove(network).or_else(|| reserves.remove(network)).unwrap_or_default();
            local.sort_unstable();
            if known.local != local {
                known.ranking.update(&known.local, &local);
                known.local = local;
            }
        }
    }

    /// Notes that the author of a lease answers for the lease's subnet.
    pub(super) fn note_responder(&mut self, lease: &Lease) {
        let Responders { others, subnets, .. } = &mut self.responders;
        let served = self.settings.subnet_of(lease.address);
        let Some(known) = served.and_then(|served| subnets.get_mut(&served.subnet.network)) else { return };
        let is_given = matches!(lease.state, LeaseState::Offered | LeaseState::Bound);
        if !is_given || known.local.binary_search(&lease.version.author).is_ok() {
            return;
        }
        if known.targets.len() >= MAX_TARGETS {
            known.targets.retain(|id| others.contains_key(id) && known.local.binary_search(id).is_err());
        }
        if known.targets.len() < MAX_TARGETS {
            known.targets.insert(lease.version.author);
        }
    }

    /// Returns this node's rank for a client of a subnet.
    pub(super) fn rank_in(&self, served: Option<&ServedSubnet>, key: &ClientKey) -> usize {
        let Some((served, known)) =
            served.and_then(|served| Some((served, self.responders.subnets.get(&served.subnet.network)?)))
        else {
            return 0;
        };
        let is_reserve = self.standing == Standing::Reserve;
        let waits_for = if is_reserve { self.targets(known, true).count().min(LOCAL_FIRST) } else { 0 };
        if self.settings.is_link(served) {
            return waits_for + known.ranking.rank_of(served.pool.buckets().of(key), self.me);
        }
        let equals: Vec<_> = self.targets(known, !is_reserve).chain([self.me]).collect();
        let before = rank(&equals, key, served.pool.size()).into_iter().take_while(|id| *id != self.me);
        waits_for + known.local.len().min(LOCAL_FIRST) + before.count()
    }

    /// Whether this node is one of the first `count` nodes for a request.
    /// All nodes beyond `MAX_RANKED` share the last rank, so their full order is computed here if it matters.
    pub(super) fn is_among_first(&self, request: &Request, count: usize) -> bool {
        let known_rank = self.rank(request);
        if known_rank >= count || known_rank < MAX_RANKED {
            return known_rank < count;
        }
        let Some(served) = self.settings.subnet_for(&request.packet) else { return true };
        let Some(known) = self.responders.subnets.get(&served.subnet.network) else { return true };
        let ranked = rank(&known.local, &request.key(), served.pool.size());
        ranked.iter().take_while(|id| **id != self.me).count() < count
    }

    /// Returns the other live targets of a subnet's relay: those that answer, or those that do not.
    fn targets(&self, known: &SubnetResponders, answers: bool) -> impl Iterator<Item = MemberId> {
        let remote = known.targets.iter().filter(|id| known.local.binary_search(id).is_err());
        let live = remote.filter_map(|id| self.responders.others.get(id));
        live.filter(move |node| node.answers == answers).map(|node| node.id)
    }

    /// Whether a node that answers lives in a subnet.
    pub(super) fn has_answering_node(&self, served: &ServedSubnet) -> bool {
        self.responders.subnets.get(&served.subnet.network).is_some_and(|known| known.has_answering)
    }

    /// Returns the ranking of the nodes that live in a subnet.
    pub(super) fn ranking(&self, served: &ServedSubnet) -> &Ranking {
        static NONE: Ranking = Ranking::none();
        self.responders.subnets.get(&served.subnet.network).map_or(&NONE, |known| &known.ranking)
    }

    /// Returns the nodes that answer on this node's link.
    pub(super) fn nodes_on_link(&self) -> &[MemberId] {
        let link =
            self.settings.subnets.first().and_then(|link| self.responders.subnets.get(&link.subnet.network));
        link.map_or(&[], |known| &known.local)
    }

    /// Whether this node knows of no other one on its link.
    pub(super) fn is_alone_on_link(&self) -> bool {
        let is_on_link = |address: &Ipv4Addr| {
            self.settings.subnet_of(*address).is_some_and(|served| self.settings.is_link(served))
        };
        self.nodes_on_link().iter().all(|id| *id == self.me)
            && self.table.node_addresses().filter(is_on_link).count() <= 1
    }

    /// Whether another live node says that it has this address. Its lease may have expired in a long partition.
    pub(super) fn is_address_of_a_node(&self, address: Ipv4Addr) -> bool {
        self.responders.addresses.contains(&address)
    }

    /// Returns when the address of a node becomes free: never while it is alive.
    pub(super) fn member_expiry(&self, author: MemberId) -> Option<Time> {
        (!self.is_member(author)).then(|| self.now + MEMBER_GRACE)
    }

    /// Whether a node is live, whether it answers or not.
    pub(super) fn is_member(&self, node: MemberId) -> bool {
        node == self.me || self.responders.others.contains_key(&node)
    }
}
