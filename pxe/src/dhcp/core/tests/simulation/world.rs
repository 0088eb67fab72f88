//! The simulated switch, with its nodes, clients and packets.

mod clients;
mod layout;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use crate::dhcp::client::ClientKey;
use crate::dhcp::core::tests::bench::member;
use crate::dhcp::core::{Arrival, Core, Node as Member, Output};
use crate::dhcp::event::Stage;
use crate::dhcp::lease::LeaseRecord;
use crate::dhcp::packet::{MessageType, Packet};
use crate::dhcp::rank::MemberId;
use crate::dhcp::time::Time;
pub(super) use clients::Client;
pub(super) use layout::Layout;

/// Delay of a frame.
const LINK: Duration = Duration::from_micros(200);
/// Delay of records between nodes.
const PEER: Duration = Duration::from_millis(2);
#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    /// A node dies, unless it is the last on its side; the others do not notice yet.
    Kill(usize),
    /// A dead node restarts without its leases, if there is another node to get them from.
    Restart(usize),
    /// All nodes notice which others are alive on their side.
    Notice,
    /// The switch is split into two halves; the nodes notice.
    Split,
    /// The halves are joined; the nodes notice and exchange all leases.
    Heal,
    PowerOn(usize),
    PowerOnAll,
    /// Frames lost from now on, in percent.
    Loss(u8),
    /// DISCOVERs lost from now on, in percent.
    LossOfDiscovers(u8),
    /// The router fails, and its relay with it; the nodes notice.
    SpineDown,
    /// The nodes of different racks lose each other, but the relay reaches all its targets.
    SwarmCut,
}

struct Node {
    core: Core,
    alive: bool,
    deadline: Option<Time>,
}

enum Event {
    Packet {
        node: usize,
        bytes: Vec<u8>,
        unicast: bool,
    },
    Observe {
        node: usize,
        bytes: Vec<u8>,
    },
    Records {
        node: usize,
        records: Vec<LeaseRecord>,
    },
    Reply {
        client: usize,
        bytes: Vec<u8>,
    },
    /// A client answers a node's ARP request.
    Arp {
        node: usize,
        address: Ipv4Addr,
        client: usize,
    },
    /// A client's timer; it counts only if the transaction is still the same.
    Timer {
        client: usize,
        xid: u32,
    },
}

pub(super) struct World {
    now: Time,
    random: u64,
    loss: u8,
    loss_of_discovers: u8,
    split: bool,
    spine_down: bool,
    swarm_cut: bool,
    layout: Layout,
    pool: u8,
    nodes: Vec<Node>,
    clients: Vec<Client>,
    queue: BTreeMap<(Time, u64), Event>,
    sequence: u64,
    conflicts: BTreeSet<Ipv4Addr>,
    pub(super) discovers: u64,
    pub(super) offers: u64,
    pub(super) violations: Vec<String>,
}

impl World {
    /// Makes nodes that know each other, clients that are off, and a pool of 100 addresses.
    pub(super) fn new(seed: u64, nodes: usize, clients: usize) -> Self {
        Self::with_pool(seed, nodes, clients, 100)
    }

    pub(super) fn with_pool(seed: u64, nodes: usize, clients: usize, pool: u8) -> Self {
        Self::laid_out(seed, nodes, clients, pool, Layout::flat())
    }

    pub(super) fn laid_out(seed: u64, nodes: usize, clients: usize, pool: u8, layout: Layout) -> Self {
        let mut world = Self {
            now: Time::ZERO,
            random: seed,
            loss: 0,
            loss_of_discovers: 0,
            split: false,
            spine_down: false,
            swarm_cut: false,
            pool,
            nodes: (0..nodes).map(|node| layout.new_node(node, pool)).collect(),
            layout,
            clients: (0..clients).map(Client::new).collect(),
            queue: BTreeMap::new(),
            sequence: 0,
            conflicts: BTreeSet::new(),
            discovers: 0,
            offers: 0,
            violations: Vec::new(),
        };
        (0..nodes).for_each(|node| world.drain(node));
        world.notice();
        world
    }

    pub(super) fn clients(&self) -> impl Iterator<Item = &Client> {
        self.clients.iter()
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.clients.iter().filter_map(Client::address)
    }

    pub(super) fn bound(&self) -> usize {
        self.addresses().count()
    }

    /// Addresses of which a node reported a conflict.
    pub(super) fn conflicts(&self) -> &BTreeSet<Ipv4Addr> {
        &self.conflicts
    }

    pub(super) fn held_twice_on_one_side(&self) -> Vec<Ipv4Addr> {
        let mut seen = BTreeSet::new();
        let held =
            self.clients.iter().enumerate().filter_map(|(n, client)| Some((self.side(n), client.address()?)));
        held.filter(|held| !seen.insert(*held)).map(|(_, address)| address).collect()
    }

    pub(super) fn power_on_all(&mut self) {
        (0..self.clients.len()).for_each(|client| self.power_on(client));
    }

    pub(super) fn fault(&mut self, fault: Fault) {
        match fault {
            Fault::Kill(node) => {
                self.nodes[node].alive = self.nodes[node].alive && self.peers_of(node) == [node];
            }
            Fault::Restart(node) if !self.nodes[node].alive && !self.peers_of(node).is_empty() => {
                self.nodes[node] = self.layout.new_node(node, self.pool);
                self.drain(node);
                self.notice();
                self.exchange_all_leases();
            }
            Fault::Restart(_) => {}
            Fault::Notice => self.notice(),
            Fault::Split => {
                self.split = true;
                self.notice();
            }
            Fault::Heal => {
                self.split = false;
                self.spine_down = false;
                self.swarm_cut = false;
                self.notice();
                self.exchange_all_leases();
            }
            Fault::PowerOn(client) => self.power_on(client),
            Fault::PowerOnAll => self.power_on_all(),
            Fault::Loss(percent) => self.loss = percent,
            Fault::LossOfDiscovers(percent) => self.loss_of_discovers = percent,
            Fault::SpineDown | Fault::SwarmCut => {
                *if matches!(fault, Fault::SpineDown) { &mut self.spine_down } else { &mut self.swarm_cut } =
                    true;
                self.notice();
            }
        }
    }

    /// The half of the switch that the nth node or client is plugged into.
    fn side(&self, n: usize) -> bool {
        self.split && n % 2 == 1
    }

    fn reachable(&self, from: bool) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&n| self.nodes[n].alive && self.side(n) == from).collect()
    }

    fn notice(&mut self) {
        for node in 0..self.nodes.len() {
            let member =
                |n| Member { id: member_of(n), address: Some(self.layout.address_of(n)), answers: true };
            let members: Vec<Member> = self.peers_of(node).into_iter().map(member).collect();
            let now = self.now;
            self.nodes[node].core.set_nodes(now, members);
            self.drain(node);
        }
    }

    fn exchange_all_leases(&mut self) {
        for from in 0..self.nodes.len() {
            if !self.nodes[from].alive {
                continue;
            }
            let core = &self.nodes[from].core;
            let records: Vec<_> = core.leases().filter_map(|lease| lease.record(self.now)).collect();
            self.replicate(from, &records);
        }
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.step(end) {}
        self.now = end;
    }

    pub(super) fn run_until(&mut self, reached: impl Fn(&Self) -> bool) {
        let end = self.now + Duration::from_secs(100);
        while !reached(self) {
            assert!(self.step(end), "never reached");
        }
    }

    /// Handles the next event before `end`; false if there is none.
    fn step(&mut self, end: Time) -> bool {
        let event = self.queue.keys().next().map(|&(at, _)| at);
        let live = self.nodes.iter().enumerate().filter(|(_, node)| node.alive);
        let timer = live.filter_map(|(n, node)| Some((node.deadline?.max(self.now), n))).min();
        match (event, timer) {
            (event, Some((at, node))) if at <= end && event.is_none_or(|event| at < event) => {
                self.now = at;
                self.nodes[node].core.handle_timeout(at);
                self.drain(node);
            }
            (Some(at), _) if at <= end => {
                let (_, event) = self.queue.pop_first().unwrap();
                self.now = at;
                self.handle(event);
            }
            _ => return false,
        }
        true
    }

    fn handle(&mut self, event: Event) {
        let now = self.now;
        match event {
            Event::Packet { node, bytes, unicast } if self.nodes[node].alive => {
                let arrival = Arrival { unicast, ..Arrival::broadcast() };
                self.nodes[node].core.handle_packet(now, &bytes, arrival);
                self.drain(node);
            }
            Event::Observe { node, bytes } if self.nodes[node].alive => {
                self.nodes[node].core.observe_reply(now, &bytes).unwrap();
                self.drain(node);
            }
            Event::Records { node, records } if self.nodes[node].alive => {
                self.nodes[node].core.merge(now, &records);
                self.drain(node);
            }
            Event::Arp { node, address, client } if self.nodes[node].alive => {
                let by = ClientKey::ethernet(self.clients[client].mac);
                self.nodes[node].core.address_taken(now, address, Some(by));
                self.drain(node);
            }
            Event::Reply { client, bytes } => self.client_reply(client, &bytes),
            Event::Timer { client, xid } if self.clients[client].xid == xid => self.client_timer(client),
            _ => {}
        }
    }

    fn drain(&mut self, node: usize) {
        loop {
            match self.nodes[node].core.poll_output() {
                Output::Send { packet, to, .. } => self.node_sends(node, packet, to),
                Output::Replicate(records) => self.replicate(node, &records),
                Output::Event(event) if matches!(event.stage, Stage::Conflict) => {
                    self.conflicts.extend(event.address);
                }
                Output::ArpProbe(address) => {
                    let users = (0..self.clients.len()).filter(|&client| {
                        self.clients[client].address() == Some(address)
                            && self.link_of(client).contains(&node)
                    });
                    for client in users.collect::<Vec<_>>() {
                        self.send(2 * LINK, Event::Arp { node, address, client });
                    }
                }
                Output::Event(_) => {}
                Output::Deadline(deadline) => {
                    self.nodes[node].deadline = deadline;
                    return;
                }
            }
        }
    }

    fn node_sends(&mut self, node: usize, bytes: Vec<u8>, to: SocketAddrV4) {
        let packet = Packet::parse(&bytes).unwrap();
        self.offers += u64::from(packet.message_type == MessageType::Offer);
        let client = self.clients.iter().position(|client| client.mac[..] == *packet.chaddr()).unwrap();
        let is_routed = self.layout.rack_of_node(node) != self.layout.rack_of_client(client);
        if self.layout.trusted.is_some_and(|trusted| trusted != node) || is_routed && self.spine_down {
            return;
        }
        // A relay sends the reply to the client alone.
        if to.ip().is_broadcast() {
            let is_near = |other: &usize| {
                *other != node && self.layout.rack_of_node(*other) == self.layout.rack_of_node(node)
            };
            for other in self.reachable(self.side(node)).into_iter().filter(is_near).collect::<Vec<_>>() {
                self.send(LINK, Event::Observe { node: other, bytes: bytes.clone() });
            }
        }
        if self.side(client) == self.side(node) {
            self.send(LINK, Event::Reply { client, bytes });
        }
    }

    /// Sends records to the other nodes. They use reliable connections, so that none is lost.
    fn replicate(&mut self, node: usize, records: &[LeaseRecord]) {
        for other in self.peers_of(node).into_iter().filter(|&other| other != node) {
            self.schedule(PEER, Event::Records { node: other, records: records.to_vec() });
        }
    }

    fn send(&mut self, after: Duration, event: Event) {
        if self.roll(100) >= u64::from(self.loss) {
            self.schedule(after, event);
        }
    }

    fn schedule(&mut self, after: Duration, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.now + after, self.sequence), event);
    }

    /// The next number below `below` (`SplitMix64`).
    fn roll(&mut self, below: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % below
    }
}

fn number(n: usize) -> u8 {
    u8::try_from(n + 1).unwrap()
}

fn member_of(n: usize) -> MemberId {
    member(number(n))
}
