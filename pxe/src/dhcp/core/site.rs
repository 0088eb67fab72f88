//! Detects other DHCP servers on this link: the site's own one, to which mode auto yields, and those of other fabrics.
//!
//! A node sends a DISCOVER of its own ([`probe`](super::super::probe)). No node of a fabric answers it with an address,
//! only the site's server does. The node probes at its start, while it holds the clients' requests; then every few
//! minutes; and at once when an unknown server is named on the link. A server that ignores unknown clients is detected
//! by the clients that choose it. A node that has yielded stays a proxy: if the site's server fails for an hour, its
//! clients must not be moved to another network.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use super::super::client::ClientKey;
use super::super::config::Mode;
use super::super::event::{BootEvent, Stage, yielded_reason};
use super::super::lease::{Holder, LeaseState};
use super::super::packet::{MessageType, Packet};
use super::super::probe;
use super::super::time::Time;
use super::{Core, Output, Request};

/// How long the clients' requests are held at the start. Most servers offer within milliseconds.
/// A server that pings the address first takes longer; the node then yields when that OFFER arrives.
pub const LISTEN_TIME: Duration = Duration::from_millis(500);
/// Time between the first two probes: the first may be lost.
const SECOND_PROBE: Duration = Duration::from_millis(200);
/// Time between two probes of a node that gives addresses.
const PROBE_EVERY: Duration = Duration::from_secs(300);
/// Shortest time between two probes that are sent because an unknown server was named.
const PROBE_AGAIN: Duration = Duration::from_secs(2);
/// Number of recent probes whose answers are accepted. They cover at least 16 s.
const MAX_PROBES: usize = 8;
/// Number of clients that must choose a server that answers no probe before this node yields to it.
const CONVINCING_CLIENTS: usize = 3;
/// Shortest time from first seeing such a server to yielding to it. Within this time, a node that has just joined this
/// fabric is recognised as one.
const CONVINCING_TIME: Duration = Duration::from_secs(30);
/// Time until another server is reported again.
const REPORT_AGAIN: Duration = Duration::from_secs(300);
/// Most servers remembered. A link has one, or a few by mistake.
const MAX_SERVERS: usize = 16;

/// A server that is not a node of this fabric.
#[derive(Debug, Clone)]
struct OtherServer {
    first: Time,
    reported: Time,
    clients: BTreeSet<ClientKey>,
    /// Whether it is a node of another fabric.
    fabric: bool,
}

/// What this node knows of other servers, and how it acts because of them.
#[derive(Debug)]
pub(super) struct Site {
    acting: Mode,
    yielded_to: Option<Ipv4Addr>,
    /// End of the initial period in which the clients' requests are held.
    listening: Option<Time>,
    /// When the latest probe was sent.
    probed: Option<Time>,
    /// The transactions of the latest probes, the newest last.
    /// A server that pings first, or is busy, answers an older one.
    probes: VecDeque<u32>,
    next_probe: Option<Time>,
    others: BTreeMap<Ipv4Addr, OtherServer>,
}

impl Site {
    pub(super) fn new(mode: Mode, on_its_subnet: bool) -> Self {
        let (acting, listens) = match mode {
            Mode::Auto if on_its_subnet => (Mode::Full, true),
            Mode::Auto => (Mode::Proxy, false),
            other => (other, false),
        };
        Self {
            acting,
            yielded_to: None,
            listening: listens.then_some(Time::ZERO + LISTEN_TIME),
            probed: None,
            probes: VecDeque::new(),
            next_probe: listens.then_some(Time::ZERO),
            others: BTreeMap::new(),
        }
    }

    /// Returns the effective mode: full, proxy or off.
    pub(super) fn acting(&self) -> Mode {
        self.acting
    }

    /// Returns the site's server that this node yielded to.
    pub(super) fn yielded_to(&self) -> Option<Ipv4Addr> {
        self.yielded_to
    }

    /// Returns when this node stops holding the clients' requests; `None` if it does not hold them.
    pub(super) fn listening(&self, now: Time) -> Option<Time> {
        self.listening.filter(|&until| now < until)
    }

    pub(super) fn next_due(&self) -> Option<Time> {
        self.next_probe
    }
}

impl Core {
    /// Returns the mode in which this node acts. In mode auto it is full until the node has yielded to another server.
    #[must_use]
    pub fn acting(&self) -> Mode {
        self.site.acting()
    }

    /// Sends the probe that is due.
    pub(super) fn probe_if_due(&mut self) {
        if self.site.next_probe.is_none_or(|at| at > self.now) {
            return;
        }
        let first = self.site.probed.is_none();
        self.send_probe();
        let again = if first { SECOND_PROBE } else { PROBE_EVERY };
        self.site.next_probe = (self.settings.config.mode == Mode::Auto).then_some(self.now + again);
    }

    fn send_probe(&mut self) {
        let Some(mac) = self.settings.config.own.mac() else { return };
        self.counter = self.counter.wrapping_add(1);
        let xid = probe::transaction(self.me, self.counter);
        self.site.probed = Some(self.now);
        if self.site.probes.len() >= MAX_PROBES {
            self.site.probes.pop_front();
        }
        self.site.probes.push_back(xid);
        let packet = probe::discover(mac, xid, self.settings.config.fabric, self.settings.config.server);
        let to = SocketAddrV4::new(Ipv4Addr::BROADCAST, 67);
        self.packets.push_back(Output::Send { packet, to, from_port: 67 });
    }

    /// Handles a probe; returns false for other packets. Nodes of the sender's fabric stay silent. In another fabric
    /// the node with the first rank answers, so that both fabrics know of each other.
    pub(super) fn handle_probe(&mut self, packet: &Packet) -> bool {
        let Some((fabric, server)) = probe::sender(packet) else { return false };
        let config = &self.settings.config;
        if fabric == config.fabric
            || self.acting() == Mode::Off
            || packet.message_type != MessageType::Discover
        {
            return true;
        }
        let link = self.settings.subnets.first();
        if ClientKey::of(packet).is_some_and(|key| self.rank_in(link, &key) == 0) {
            let packet = probe::answer(packet, config.server, config.fabric);
            let to = SocketAddrV4::new(Ipv4Addr::BROADCAST, 68);
            self.packets.push_back(Output::Send { packet, to, from_port: 67 });
        }
        self.note_fabric(server);
        true
    }

    /// Handles a reply to this node's own probe; returns false for other packets.
    pub(super) fn handle_probe_answer(&mut self, packet: &Packet, server: Ipv4Addr) -> bool {
        let own = self.settings.config.own.mac();
        if !self.site.probes.contains(&packet.xid) || own.is_none_or(|mac| packet.chaddr() != mac) {
            return false;
        }
        if probe::sender(packet).is_some() {
            self.note_fabric(server);
        } else if packet.message_type == MessageType::Offer && !packet.yiaddr.is_unspecified() {
            self.report(server, Stage::OtherServer, "another DHCP server gives addresses on this link");
            self.yield_to(server);
        }
        true
    }

    /// Whether another node of this fabric has this address.
    pub(super) fn is_node(&self, server: Ipv4Addr) -> bool {
        self.table.at(server).any(|lease| lease.state == LeaseState::Member)
    }

    /// Notes that `server` gave an address, or that `client` chose it.
    /// If it is not a node of this fabric, this node probes the link and may yield.
    pub(super) fn note_server(&mut self, server: Ipv4Addr, client: Option<ClientKey>) {
        if self.is_node(server) || server == self.settings.config.server {
            return;
        }
        let why = "another DHCP server gives addresses on this link: stop it, or run this fabric's nodes with --dhcp proxy";
        self.report(server, Stage::OtherServer, why);
        if self.settings.config.mode != Mode::Auto || self.acting() != Mode::Full {
            return;
        }
        let now = self.now;
        let Some(other) = self.site.others.get_mut(&server).filter(|other| !other.fabric) else { return };
        if other.clients.len() < CONVINCING_CLIENTS {
            other.clients.extend(client);
        }
        let convinced =
            other.clients.len() >= CONVINCING_CLIENTS && now.since(other.first) >= CONVINCING_TIME;
        if convinced {
            self.yield_to(server);
        } else if self.site.probed.is_none_or(|at| now.since(at) >= PROBE_AGAIN) {
            self.send_probe();
        }
    }

    fn note_fabric(&mut self, server: Ipv4Addr) {
        let why = "another fabric is on this link: run the nodes of one of the two with --dhcp off, or separate the links";
        self.report(server, Stage::OtherFabric, why);
        if let Some(other) = self.site.others.get_mut(&server) {
            other.fabric = true;
        }
    }

    /// Becomes a proxy. Clients keep the addresses that this node gave them until their leases expire.
    fn yield_to(&mut self, server: Ipv4Addr) {
        if self.settings.config.mode != Mode::Auto || self.acting() != Mode::Full {
            return;
        }
        self.site.acting = Mode::Proxy;
        self.site.yielded_to = Some(server);
        self.site.listening = None;
        self.site.next_probe = None;
        let reason = Some(yielded_reason(server));
        let event = BootEvent::new(Stage::Yielded, Holder::Foreign(server));
        self.emit(BootEvent { address: Some(server), reason, ..event });
    }

    /// Remembers another server, and reports it from time to time.
    fn report(&mut self, server: Ipv4Addr, stage: Stage, why: &str) {
        let now = self.now;
        if let Some(other) = self.site.others.get_mut(&server) {
            let known = stage != Stage::OtherFabric || other.fabric;
            if other.fabric && stage == Stage::OtherServer
                || known && now.since(other.reported) < REPORT_AGAIN
            {
                return;
            }
            other.reported = now;
        } else {
            if self.site.others.len() >= MAX_SERVERS {
                let oldest = self.site.others.iter().min_by_key(|(_, other)| other.reported);
                if let Some(oldest) = oldest.map(|(&server, _)| server) {
                    self.site.others.remove(&oldest);
                }
            }
            let other = OtherServer { first: now, reported: now, clients: BTreeSet::new(), fabric: false };
            self.site.others.insert(server, other);
        }
        let event = BootEvent::new(stage, Holder::Foreign(server));
        self.emit(BootEvent { address: Some(server), reason: Some(why.to_owned()), ..event });
    }

    /// Whether the client is unknown and unknown clients belong to another fabric.
    pub(super) fn is_left_to_others(&self, request: &Request) -> bool {
        !self.settings.config.answer_unknown && !self.knows(request)
    }

    /// Whether another server answers DHCP on this link.
    pub(super) fn is_link_shared(&self) -> bool {
        !self.site.others.is_empty()
    }

    /// Whether the client may belong to another server.
    pub(super) fn may_be_of_others(&self, request: &Request) -> bool {
        self.is_link_shared() && !self.knows(request)
    }

    fn knows(&self, request: &Request) -> bool {
        self.settings.reservation(&request.client.identity()).is_some()
            || self.table.get(&request.holder()).is_some()
    }
}
