//! Counts the probes of hundreds of nodes in mode auto on one link, where a site's server appears and goes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::SECOND;
use crate::dhcp::bpdu::Bpdu;
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Config, Mode, Network, Subnet};
use crate::dhcp::core::{Arrival, Core, Output};
use crate::dhcp::fixtures::{self, Build, DISCOVER, OFFER};
use crate::dhcp::packet::{BOOT_REQUEST, OptionCode, Packet};
use crate::dhcp::probe;
use crate::dhcp::rank::MemberId;
use crate::dhcp::time::Time;

const NODES: u16 = 300;
const FABRIC: [u8; 8] = [1; 8];
const SITE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const POOL: Ipv4Addr = Ipv4Addr::new(10, 0, 16, 0);
/// A pool with one bucket, so that ranking hundreds of nodes is quick.
const SMALL: u32 = 4;
/// Delay of a frame, with the time until a busy node reads it.
const DELAY: Duration = Duration::from_millis(2);
const FIVE_MINUTES: Duration = Duration::from_secs(300);

/// How the site's server treats a DISCOVER.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Server {
    Absent,
    Broadcasts,
    /// The server's offer reaches only the client, as behind a switch with DHCP snooping.
    Unicasts,
    /// The server answers one node, and no other client.
    Knows(u16),
    /// The server pings for three seconds before it answers, and then answers the client alone.
    Pings,
}

struct Node {
    core: Core,
    started: Time,
}

struct Link {
    now: Time,
    /// The number of addresses in the pool.
    pool: u32,
    server: Server,
    nodes: BTreeMap<u16, Node>,
    /// Frames by their arrival, with the only node that gets them.
    frames: BTreeMap<(Time, usize), (Vec<u8>, Option<u16>)>,
    sent: usize,
    probes: usize,
    /// The answers of nodes to probes.
    notices: usize,
    arp: Vec<Ipv4Addr>,
    /// The nodes that have offered an address.
    offers: Vec<Ipv4Addr>,
}

fn mac(node: u16) -> [u8; 6] {
    let [high, low] = node.to_be_bytes();
    [2, 0, 0, 0, high, low]
}

fn member(node: u16) -> MemberId {
    MemberId::new(*blake3::hash(&mac(node)).as_bytes())
}

fn address(node: u16) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(SITE) + 1 + u32::from(node))
}

impl Link {
    /// Starts nodes, and waits until they are at rest.
    fn new(nodes: u16, pool: u32) -> Self {
        let mut link = Self {
            now: Time::ZERO,
            pool,
            server: Server::Absent,
            nodes: BTreeMap::new(),
            frames: BTreeMap::new(),
            sent: 0,
            probes: 0,
            notices: 0,
            arp: Vec::new(),
            offers: Vec::new(),
        };
        link.start(0..nodes);
        link.run(SECOND);
        link.probes = 0;
        link.arp = Vec::new();
        link
    }

    /// Starts nodes. All nodes learn of each other at once.
    fn start(&mut self, numbers: std::ops::Range<u16>) {
        let ranges = vec![(POOL, Ipv4Addr::from(u32::from(POOL) + self.pool - 1))];
        let subnet = Subnet { ranges, ..Subnet::whole(Network::new(SITE, 15).unwrap()) };
        for number in numbers {
            let config = Config::new(address(number), ClientKey::ethernet(mac(number)), subnet.clone());
            let core =
                Core::new(Config { mode: Mode::Auto, fabric: FABRIC, ..config }, member(number)).unwrap();
            self.nodes.insert(number, Node { core, started: self.now });
        }
        let members: Vec<_> = self.nodes.keys().copied().map(member).collect();
        let own_lease = |node: &Node| {
            node.core.leases().find(|lease| lease.address == node.core.server())?.record(Time::ZERO)
        };
        let leases: Vec<_> = self.nodes.values().filter_map(own_lease).collect();
        self.each(None, |core, now| {
            core.set_members(now, members.iter().copied());
            core.merge(now, &leases);
        });
    }

    /// Calls one node or all with their own time, and carries out what they do.
    fn each(&mut self, only: Option<u16>, call: impl Fn(&mut Core, Time)) {
        let mut sent = Vec::new();
        for (_, node) in self.nodes.range_mut(only.unwrap_or(0)..=only.unwrap_or(u16::MAX)) {
            call(&mut node.core, Time::from_start(self.now.since(node.started)));
            loop {
                match node.core.poll_output() {
                    Output::Send { packet, .. } => sent.push(packet),
                    Output::ArpProbe(address) => self.arp.push(address),
                    Output::Deadline(_) => break,
                    Output::Replicate(_) | Output::Event(_) => {}
                }
            }
        }
        for bytes in sent {
            let packet = Packet::parse(&bytes).unwrap();
            let count = if packet.op == BOOT_REQUEST { &mut self.probes } else { &mut self.notices };
            *count += usize::from(probe::sender(&packet).is_some());
            let server = packet.address_option(OptionCode::ServerIdentifier);
            self.offers.extend(server.filter(|_| !packet.yiaddr.is_unspecified()));
            self.send(bytes, None);
        }
    }

    fn send(&mut self, bytes: Vec<u8>, only: Option<u16>) {
        self.sent += 1;
        self.frames.insert((self.now + DELAY, self.sent), (bytes, only));
    }

    fn deliver(&mut self, bytes: &[u8], only: Option<u16>) {
        let packet = Packet::parse(bytes).unwrap();
        if packet.op != BOOT_REQUEST {
            return self.each(only, |core, now| core.observe_reply(now, bytes).unwrap());
        }
        self.each(only, |core, now| core.handle_packet(now, bytes, Arrival::broadcast()));
        let client: [u8; 6] = packet.chaddr().try_into().unwrap();
        let only = match self.server {
            Server::Broadcasts => None,
            Server::Unicasts => Some(u16::from_be_bytes([client[4], client[5]])),
            Server::Pings => {
                self.sent += 1;
                let offer =
                    (site_offer(client, packet.xid), Some(u16::from_be_bytes([client[4], client[5]])));
                self.frames.insert((self.now + 3 * SECOND, self.sent), offer);
                return;
            }
            Server::Knows(node) if client == mac(node) => Some(node),
            Server::Knows(_) | Server::Absent => return,
        };
        self.send(site_offer(client, packet.xid), only);
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let due = |(number, node): (&u16, &Node)| {
                Some((node.started + node.core.deadline()?.since_start(), Some(*number)))
            };
            let frame = self.frames.keys().next().map(|(at, _)| (*at, None));
            let next = self.nodes.iter().filter_map(due).chain(frame).min();
            let Some((at, node)) = next.filter(|(at, _)| *at <= end) else { break };
            self.now = self.now.max(at);
            if node.is_some() {
                self.each(node, Core::handle_timeout);
            } else {
                let (_, (bytes, only)) = self.frames.pop_first().unwrap();
                self.deliver(&bytes, only);
            }
        }
        self.now = end;
    }

    fn proxies(&self) -> usize {
        self.nodes.values().filter(|node| node.core.acting() == Mode::Proxy).count()
    }

    /// Lets a client ask for an address. Returns the nodes that offer one.
    fn ask(&mut self) -> Vec<Ipv4Addr> {
        self.send(fixtures::plain(DISCOVER, mac(u16::MAX)).end(), None);
        self.run(SECOND);
        std::mem::take(&mut self.offers)
    }
}

fn site_offer(client: [u8; 6], xid: u32) -> Vec<u8> {
    let offer = Build::new(OFFER, client).field(0, &[2]).field(16, &[10, 1, 255, 9]);
    offer.xid(xid).address(OptionCode::ServerIdentifier, SITE).end()
}

#[test]
fn a_link_at_rest_carries_one_probe_in_five_minutes_whichever_nodes_die() {
    let mut link = Link::new(NODES, SMALL);
    for _ in 0..4 {
        link.run(FIVE_MINUTES);
        let probes = std::mem::take(&mut link.probes);
        assert!((1..=3).contains(&probes), "{probes} probes of {} nodes", link.nodes.len());
        // Nobody notices.
        link.nodes.split_off(&u16::try_from(link.nodes.len() / 2).unwrap());
    }
    assert_eq!((link.proxies(), link.ask().len()), (0, 1));
}

#[test]
fn all_nodes_yield_within_five_minutes_to_a_server_that_appears() {
    for (server, most_probes) in [(Server::Broadcasts, 4), (Server::Unicasts, usize::from(NODES) + 4)] {
        let mut link = Link::new(NODES, SMALL);
        link.server = server;
        link.run(FIVE_MINUTES);
        assert_eq!(link.proxies(), link.nodes.len(), "{server:?}");
        link.run(FIVE_MINUTES);
        assert!(link.probes <= most_probes, "{server:?}: {} probes", link.probes);
        assert!(link.notices <= 3 * link.probes, "{server:?}: {} reminders", link.notices);

        // A new node finds the server itself. When the server has gone, the proxies stay proxies until a machine asks, and
        // tell a new node.
        link.start(NODES..NODES + 1);
        assert_eq!((link.ask(), link.proxies()), (vec![], link.nodes.len()));
        link.server = Server::Absent;
        link.start(NODES + 1..NODES + 2);
        link.run(FIVE_MINUTES);
        assert_eq!(link.proxies(), link.nodes.len());
    }
}

#[test]
fn few_nodes_probe_when_an_unknown_server_is_named() {
    for server in [Server::Absent, Server::Broadcasts] {
        for is_first_dead in [false, true] {
            let mut link = Link::new(NODES, SMALL);
            link.run(10 * SECOND);
            let is_first = |core: &Core| core.rank_in(core.settings.subnets.first(), &ClientKey::LOWEST) == 0;
            link.nodes.retain(|_, node| !(is_first_dead && is_first(&node.core)));
            link.server = server;
            link.send(site_offer(mac(u16::MAX), 7), None);
            link.run(3 * SECOND);
            assert!((1..=6).contains(&link.probes), "{} probes", link.probes);
            assert_eq!(link.proxies(), if server == Server::Absent { 0 } else { link.nodes.len() });
        }
    }
}

#[test]
fn a_node_that_left_the_probes_to_others_probes_before_it_offers() {
    let mut link = Link::new(NODES, SMALL);
    let [responder] = link.ask()[..] else { panic!("not one offer") };
    let number = (0..NODES).find(|node| address(*node) == responder).unwrap();
    link.run(FIVE_MINUTES);
    link.server = Server::Knows(number);
    assert!(!link.ask().contains(&responder));
    assert_eq!(link.nodes[&number].core.acting(), Mode::Proxy);
}

/// A released node does not say when it yields, and the answer to a relayed probe goes to another link.
#[test]
fn released_and_relayed_probes_put_off_no_probe() {
    let mut link = Link::new(20, SMALL);
    link.server = Server::Unicasts;
    let released = probe::discover(mac(999), 7, FABRIC, address(999));
    let mut relayed = probe::discover_as(probe::ProbeKind::Shared, mac(998), 7, FABRIC, address(998));
    relayed[24..28].copy_from_slice(&[10, 9, 0, 1]);
    for _ in 0..30 {
        link.send(released.clone(), None);
        link.send(relayed.clone(), None);
        link.run(10 * SECOND);
    }
    assert_eq!(link.proxies(), 20);
}

#[test]
fn a_node_that_joins_sends_two_probes_and_sweeps_nothing() {
    for (nodes, pool) in [(1, 1000), (1, 60_000), (NODES, SMALL)] {
        let mut link = Link::new(nodes, pool);
        link.start(nodes..nodes + 1);
        link.nodes = link.nodes.split_off(&nodes);
        link.run(25 * SECOND);
        assert_eq!((link.probes, link.arp.len()), (2, 0), "{nodes} nodes, {pool} addresses");
    }
}

#[test]
fn a_large_pool_is_swept_in_parts_and_each_offer_is_probed() {
    let mut link = Link::new(3, 8000);
    let used = Ipv4Addr::new(10, 0, 20, 20);
    link.run(30 * SECOND);
    let mut all = BTreeSet::new();
    for _ in 0..7 {
        link.each(None, |core, now| core.address_taken(now, used, Some(ClientKey::ethernet([9; 6]))));
        link.run(FIVE_MINUTES);
        let asked = std::mem::take(&mut link.arp);
        assert!(asked.len() <= 1300 && asked.contains(&used), "{} probes", asked.len());
        all.extend(asked);
    }
    assert_eq!(all.len(), 8000);
    link.send(fixtures::plain(DISCOVER, mac(u16::MAX)).end(), None);
    link.run(10 * DELAY);
    assert_eq!(link.arp.len(), 1);
}

#[test]
fn after_a_reboot_of_the_switch_no_node_offers_an_address_before_a_slow_server_has_answered() {
    let bpdu = Bpdu::Classic { forward_delay: 15 * SECOND };
    for millis in (0..5000).step_by(700) {
        let mut link = Link::new(8, SMALL);
        link.each(None, |core, now| {
            core.link_came_up(now, &[]);
            core.bpdu_arrived(now, bpdu);
        });
        // Probes on blocked ports reach no server.
        link.run(30 * SECOND);
        link.frames.clear();
        link.server = Server::Pings;
        link.run(Duration::from_millis(millis));
        for _ in 0..10 {
            assert_eq!(link.ask(), [] as [Ipv4Addr; 0], "{millis} ms after the ports have opened");
        }
        assert_eq!(link.proxies(), 8);
    }
}
