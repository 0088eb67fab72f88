//! Detects other DHCP servers on this link: the site's own one, to which mode auto yields, and those of other fabrics.
//!
//! A node sends a DISCOVER of its own ([`probe`](super::super::probe)). No node of a fabric answers it with an address,
//! only the site's server does. The node holds the clients' requests while it probes at its start;
//! [`probing`](super::probing) says when it probes later. A server that ignores unknown clients is detected by the clients
//! that choose it. A node that has yielded stays a proxy: if the site's server fails for an hour, its clients must not be
//! moved to another network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use super::super::client::ClientKey;
use super::super::config::Mode;
use super::super::event::{BootEvent, Stage, yielded_reason};
use super::super::lease::{Holder, LeaseState};
use super::super::packet::{MessageType, Packet};
use super::super::probe::{self, Kind};
use super::super::time::Time;
use super::probing::Probing;
use super::sweep::Sweep;
use super::{Core, Output, Request};

/// How long the clients' requests are held at the start. Most servers offer within milliseconds.
/// A server that pings the address first takes longer; the node then yields when that OFFER arrives.
pub const LISTEN_TIME: Duration = Duration::from_millis(500);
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
}

impl Core {
    /// Returns the mode in which this node acts. In mode auto it is full until the node has yielded to another server.
    #[must_use]
    pub fn acting(&self) -> Mode {
        self.site.acting()
    }

    /// Returns the addresses of the nodes of other fabrics that were seen on the link lately.
    #[must_use]
    pub fn other_fabrics(&self, now: Time) -> Vec<Ipv4Addr> {
        let is_recent = |other: &OtherServer| other.fabric && now.since(other.reported) < 2 * REPORT_AGAIN;
        self.site.others.iter().filter(|(_, other)| is_recent(other)).map(|(server, _)| *server).collect()
    }

    /// Starts or stops giving addresses, because the subnet of this node's address was added or removed.
    pub(super) fn follow_own_subnet(&mut self) {
        if self.settings.config.mode != Mode::Auto || self.site.yielded_to.is_some() {
            return;
        }
        if self.settings.is_on_its_subnet() {
            (self.site.acting, self.site.listening) = (Mode::Full, Some(self.now + LISTEN_TIME));
            (self.probing, self.sweep) = (Probing::starting(), Sweep::new(self.settings.config.sweep));
            self.claim_own_address();
        } else {
            (self.site.acting, self.site.listening) = (Mode::Proxy, None);
            self.probing.stop();
        }
    }

    /// Whether this node gives addresses until it finds the site's server.
    pub(super) fn may_yield(&self) -> bool {
        self.settings.config.mode == Mode::Auto && self.acting() == Mode::Full
    }

    /// Handles a probe; returns false for other packets. Nodes of the sender's fabric stay silent. In another fabric
    /// the node with the first rank answers, so that both fabrics know of each other.
    pub(super) fn handle_probe(&mut self, packet: &Packet) -> bool {
        let Some((fabric, server)) = probe::sender(packet) else { return false };
        if self.acting() == Mode::Off || packet.message_type != MessageType::Discover {
            return true;
        }
        let config = &self.settings.config;
        if fabric == config.fabric {
            self.hear_probe(packet);
            return true;
        }
        if !packet.giaddr.is_unspecified() {
            // That fabric is on another link.
            return true;
        }
        let link = self.settings.subnets.first();
        if self.serves(link) && ClientKey::of(packet).is_some_and(|key| self.rank_in(link, &key) == 0) {
            let packet = probe::answer(packet, config.server, config.fabric);
            let to = SocketAddrV4::new(Ipv4Addr::BROADCAST, 68);
            self.packets.push_back(Output::Send { packet, to, from_port: 67 });
        }
        self.note_fabric(server);
        true
    }

    /// Handles a reply to this node's own probe, or to a shared one; returns false for other packets.
    pub(super) fn handle_probe_answer(&mut self, packet: &Packet, server: Ipv4Addr) -> bool {
        let Some(kind) = self.answered_probe(packet, server) else { return false };
        if probe::sender(packet).is_some() {
            self.note_fabric(server);
        } else if packet.message_type == MessageType::Offer && !packet.yiaddr.is_unspecified() {
            self.report(server, Stage::OtherServer, "another DHCP server gives addresses on this link");
            if kind == Kind::Shared && self.may_yield() && self.is_for_this_node(packet) {
                // The server or a switch may have sent the answer to this node alone.
                self.send_probe(Kind::Yielded);
            }
            self.yield_to(server);
        }
        true
    }

    /// Whether another node of this fabric has this address.
    pub(super) fn is_node(&self, server: Ipv4Addr) -> bool {
        self.is_address_of_a_node(server)
            && !self.settings.subnet_of(server).is_some_and(|it| self.settings.is_link(it))
            || self.table.at(server).any(|lease| lease.state == LeaseState::Member)
    }

    /// Notes that `server` gave an address, or that `client` chose it.
    /// If it is not a node of this fabric, this node probes the link and may yield.
    pub(super) fn note_server(&mut self, server: Ipv4Addr, client: Option<ClientKey>) {
        if self.is_node(server) || server == self.settings.config.server {
            return;
        }
        let why = "another DHCP server gives addresses on this link: stop it, or run this fabric's nodes with --dhcp proxy";
        self.report(server, Stage::OtherServer, why);
        if !self.may_yield() {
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
        } else {
            self.probe_soon();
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
        if !self.may_yield() {
            return;
        }
        self.site.acting = Mode::Proxy;
        self.site.yielded_to = Some(server);
        self.site.listening = None;
        self.probing.stop();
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
