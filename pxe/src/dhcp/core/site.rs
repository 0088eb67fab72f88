//! Detects other DHCP servers on this link. In mode auto, a node that finds the site's own server *yields*: it stops
//! assigning addresses and becomes a proxy, which serves only boot files. It never yields to a [fabric](super::fabrics).
//!
//! A node sends a DISCOVER of its own ([`probe`]). No node of a fabric answers it with an address,
//! only the site's server does. The node holds the clients' requests while it probes at its start;
//! [`probing`](super::probing) says when it probes later. A server that ignores unknown clients is detected by the clients
//! that [choose](super::chosen) it.
//!
//! A node that has yielded stays a proxy: if the site's server fails for an hour, its clients must not be
//! moved to another network. Only two things end the yielding: a server that answered no probe proves to be a node, or a
//! [check](Core::check_site_server) finds the server silent.
//!
//! A server that appears where nodes [have leased addresses](super::newcomers) is a *newcomer*. The nodes yield to it
//! only if it offers the link's subnet; otherwise they report it as a *rival*. A *takeover* is an operator's request that
//! the nodes give addresses again, and starts a check.
//!
//! Yielding outlasts restarts. The caller may store the server for the next start, and a node that has yielded answers the
//! probes of its fabric with a notice. A notice does not count if it is older than the latest takeover, or about
//! another subnet: a laptop may remember the server of an office.

use std::collections::{BTreeMap, HashSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use super::probing::{Probing, Purpose};
use super::sweep::Sweep;
use super::{Core, Output, Request};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Authority, Mode, Settings};
use crate::dhcp::event::{BootEvent, EXPECTED_SERVER, Stage, yielded_reason};
use crate::dhcp::find_server::ServerOffer;
use crate::dhcp::lease::{Holder, LeaseState};
use crate::dhcp::packet::{MessageType, Packet};
use crate::dhcp::probe::{self, ProbeKind, SiteServerNotice};
use crate::dhcp::time::Time;

/// How long the clients' requests are held at the start. Most servers offer within milliseconds.
/// A server that pings the address first takes longer; the node then yields when that OFFER arrives.
pub const LISTEN_TIME: Duration = Duration::from_millis(500);
/// Number of clients that must choose a server that answers no probe before this node yields to it.
const CONVINCING_CLIENTS: usize = 3;
/// Shortest time from first seeing such a server to yielding to it. Within this time, a node that has just joined this
/// fabric is recognised as one.
const CONVINCING_TIME: Duration = Duration::from_secs(30);
/// Time after which the count of such a server's clients starts again.
const COUNT_LASTS: Duration = Duration::from_secs(600);
/// How long a check waits for a sign of the site's server. The last probe leaves it ten seconds to answer.
const CHECK_TIME: Duration = Duration::from_secs(30);
/// Time until another server is reported again.
pub(super) const REPORT_AGAIN: Duration = Duration::from_secs(300);
/// Most servers remembered. A link has one, or a few by mistake.
const MAX_SERVERS: usize = 16;
/// Number of ranks that answer a probe with a [`SiteServerNotice`]. One is not enough: that node may be dead, run an
/// older program, or be the one that asks.
const REMINDING_RANKS: usize = 3;
/// The reason in the event about another server.
const OTHER_SERVER: &str = "another DHCP server gives addresses on this link";
/// The reason in that event while this node gives addresses too.
const RIVAL_SERVER: &str =
    "another DHCP server gives addresses on this link: stop it, or set `dhcp = \"site\"` for this subnet";

/// A server that is not known to be a node of a fabric.
#[derive(Debug, Clone)]
struct OtherServer {
    /// Since when its clients are counted.
    first: Option<Time>,
    reported: Time,
    clients: HashSet<ClientKey>,
    /// Whether it has answered a probe, and this node has not yielded.
    is_rival: bool,
}

/// The server that this node has yielded to.
#[derive(Debug, Clone, Copy)]
struct Yielded {
    server: Ipv4Addr,
    /// Whether it has offered an address to a probe, which no node does.
    is_certain: bool,
    /// Whether the nodes gave the addresses before it appeared.
    is_newcomer: bool,
    /// When the yielding ends, unless the server is seen before.
    check_ends: Option<Time>,
    /// The number of takeovers when the server was last known to exist.
    takeovers: u64,
}

/// What this node knows of other servers, and how it acts because of them.
#[derive(Debug)]
pub(super) struct Site {
    acting: Mode,
    yielded: Option<Yielded>,
    /// End of the initial period in which the clients' requests are held.
    listening: Option<Time>,
    others: BTreeMap<Ipv4Addr, OtherServer>,
    /// The latest answer to a probe.
    offer: Option<ServerOffer>,
    /// How often operators have asked the nodes to take over.
    takeovers: u64,
    /// The last other server that was seen and to which the nodes do not yield, and when.
    pub(super) rival: Option<(Ipv4Addr, Time)>,
}

impl Site {
    pub(super) fn new(settings: &Settings) -> Self {
        let takeovers = settings.config.takeovers;
        let offer = settings.config.site_server.filter(|_| settings.link_mode() != Mode::Full);
        let (acting, listens) = match settings.link_mode() {
            Mode::Auto if settings.is_on_its_subnet() && offer.is_none() => (Mode::Full, true),
            Mode::Auto => (Mode::Proxy, false),
            other => (other, false),
        };
        Self {
            acting,
            yielded: offer.map(|offer| Yielded {
                server: offer.server,
                is_certain: false,
                is_newcomer: false,
                check_ends: None,
                takeovers,
            }),
            listening: listens.then_some(Time::ZERO + LISTEN_TIME),
            others: BTreeMap::new(),
            offer,
            takeovers,
            rival: None,
        }
    }

    /// Returns the takeover count when the server that this node has yielded to was last seen, else the current count.
    pub(super) fn outlasted_takeovers(&self) -> u64 {
        self.yielded.map_or(self.takeovers, |yielded| yielded.takeovers)
    }

    /// Returns the effective mode: full, proxy or off.
    pub(super) fn acting(&self) -> Mode {
        self.acting
    }

    /// Returns the site's server that this node yielded to.
    pub(super) fn yielded_to(&self) -> Option<Ipv4Addr> {
        self.yielded.map(|yielded| yielded.server)
    }

    /// Whether the server that this node yielded to has appeared where the nodes gave the addresses.
    pub(super) fn has_yielded_to_newcomer(&self) -> bool {
        self.yielded.is_some_and(|yielded| yielded.is_newcomer)
    }

    /// Whether the server that this node yielded to has answered a probe. If it never has, its silence proves little.
    pub(super) fn answers_probes(&self) -> bool {
        self.yielded.is_some_and(|yielded| yielded.is_certain)
    }

    /// Returns when the check of the site's server ends; `None` if none runs.
    pub(super) fn check_ends(&self) -> Option<Time> {
        self.yielded?.check_ends
    }

    /// Whether a server outside of the fabric has been named on the link.
    pub(super) fn has_other_server(&self) -> bool {
        !self.others.is_empty()
    }

    /// Forgets which clients have chosen the other servers, which may be nodes of a fabric that has just appeared.
    pub(super) fn forget_clients(&mut self) {
        for other in self.others.values_mut() {
            other.first = None;
            other.clients.clear();
        }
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

    /// Returns the offer of the server that this node has yielded to, which shows the site's network.
    /// For a server that answers no probe, its own address stands for the offered one.
    #[must_use]
    pub fn site_offer(&self) -> Option<ServerOffer> {
        let server = self.site.yielded_to()?;
        let offer = self.site.offer.filter(|offer| offer.server == server);
        Some(offer.unwrap_or(ServerOffer { server, address: server }))
    }

    /// Checks whether the server that this node has yielded to is still there. The node probes for it, and gives
    /// addresses again if 30 s pass in which the server does not answer and no client chooses it.
    pub fn check_site_server(&mut self, now: Time) {
        self.advance(now);
        if let Some(yielded) = self.site.yielded.as_mut().filter(|yielded| yielded.check_ends.is_none()) {
            yielded.check_ends = Some(self.now + CHECK_TIME);
            self.plan_check();
        }
    }

    /// Sets how often operators have asked the nodes to take over. Each new request starts a
    /// [check](Self::check_site_server).
    pub fn set_takeovers(&mut self, now: Time, takeovers: u64) {
        if takeovers != self.site.takeovers {
            self.site.takeovers = takeovers;
            self.check_site_server(now);
        }
    }

    /// Looks for the site's server as at the start, unless the node has yielded. Call it before a silent node answers
    /// again: a server may have started meanwhile.
    pub fn look_for_site_server(&mut self, now: Time) {
        self.advance(now);
        if self.settings.link_mode() == Mode::Auto {
            self.follow_link_mode();
        }
    }

    /// Reports at the start that this node has yielded in an earlier run.
    pub(super) fn report_remembered_server(&mut self) {
        if let Some(server) = self.site.yielded_to().filter(|_| self.settings.link_mode() == Mode::Auto) {
            self.emit_about(server, Stage::Yielded, yielded_reason(server));
        }
    }

    pub(super) fn end_check_if_due(&mut self) {
        if self.site.check_ends().is_some_and(|at| at <= self.now) {
            self.resume("no longer answers");
        }
    }

    /// Starts or stops giving addresses, as the settings and the yielding demand.
    pub(super) fn follow_link_mode(&mut self) {
        let mode = self.settings.link_mode();
        if mode == Mode::Full && self.site.yielded.is_some() {
            return self.resume("has no authority over this subnet");
        }
        let looks = mode == Mode::Auto && self.site.yielded.is_none() && self.settings.is_on_its_subnet();
        self.site.acting = match mode {
            Mode::Auto if looks => Mode::Full,
            Mode::Auto => Mode::Proxy,
            other => other,
        };
        self.site.listening = looks.then_some(self.now + LISTEN_TIME);
        if looks {
            self.probing = Probing::starting();
        } else if self.site.check_ends().is_none() {
            self.stop_looking();
        }
        if self.acting() == Mode::Full {
            self.unanswered = None;
            self.sweep = Sweep::new(self.settings.config.sweep);
            self.claim_own_address();
        }
    }

    /// Whether this node gives addresses until it finds the site's server.
    pub(super) fn may_yield(&self) -> bool {
        self.settings.link_mode() == Mode::Auto && self.acting() == Mode::Full
    }

    /// Handles a probe; returns false for other packets. Nodes of the sender's fabric may remind it of the site's server.
    /// If the probe is from another fabric, rank 0 answers, so that both fabrics know of each other.
    pub(super) fn handle_probe(&mut self, packet: &Packet) -> bool {
        let Some((fabric, server)) = probe::sender(packet) else { return false };
        if self.acting() == Mode::Off || packet.message_type != MessageType::Discover {
            return true;
        }
        let config = &self.settings.config;
        if fabric == config.fabric {
            self.handle_own_fabric_probe(packet);
            self.note_fabric(fabric, server);
            self.remind(packet);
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
        self.note_fabric(fabric, server);
        true
    }

    /// Answers a `probe` with a notice that names the server this node has yielded to. Sends none during a check.
    fn remind(&mut self, probe: &Packet) {
        let Some(offer) = self.site_offer().filter(|_| self.site.check_ends().is_none()) else { return };
        let link = self.settings.subnets.first();
        let is_first = |key| self.rank_in(link, &key) < REMINDING_RANKS;
        let is_looking = ProbeKind::of(probe) != ProbeKind::Yielded && probe.giaddr.is_unspecified();
        if is_looking && self.serves(link) && ClientKey::of(probe).is_some_and(is_first) {
            let takeovers = self.site.outlasted_takeovers();
            let notice =
                SiteServerNotice { offer, takeovers, is_newcomer: self.site.has_yielded_to_newcomer() };
            let packet = notice.answer(probe, self.server(), self.settings.config.fabric);
            let to = SocketAddrV4::new(Ipv4Addr::BROADCAST, 68);
            self.packets.push_back(Output::Send { packet, to, from_port: 67 });
        }
    }

    /// Handles a reply to this node's own probe, or to a shared one; returns false for other packets.
    pub(super) fn handle_probe_answer(&mut self, packet: &Packet, server: Ipv4Addr) -> bool {
        let Some(kind) = self.answered_probe(packet, server) else { return false };
        if let Some((fabric, _)) = probe::sender(packet) {
            self.note_fabric(fabric, server);
            if let Some(notice) =
                SiteServerNotice::of(packet).filter(|_| fabric == self.settings.config.fabric)
            {
                self.handle_notice(notice);
            }
        } else if packet.message_type == MessageType::Offer && !packet.yiaddr.is_unspecified() {
            if kind == ProbeKind::Own && self.probing.purpose == Purpose::OtherFabrics {
                return true;
            }
            let is_at_start = kind == ProbeKind::Own && self.probing.purpose == Purpose::Start;
            let is_newcomer = !is_at_start && self.may_yield() && self.has_served_link();
            if is_newcomer && !self.is_in_link_subnet(packet.yiaddr) {
                self.note_rival(server);
                return true;
            }
            self.site.offer = Some(ServerOffer { server, address: packet.yiaddr });
            let is_expected = self.settings.link_authority() == Authority::Site;
            self.report(server, if is_expected { EXPECTED_SERVER } else { OTHER_SERVER });
            if kind == ProbeKind::Shared && self.may_yield() && self.is_for_this_node(packet) {
                // The server or a switch may have sent the answer to this node alone.
                self.send_probe(ProbeKind::Yielded);
            }
            self.yield_to(server, true);
            if is_newcomer {
                self.mark_newcomer(server);
            }
        }
        true
    }

    fn handle_notice(&mut self, SiteServerNotice { offer, takeovers, is_newcomer }: SiteServerNotice) {
        if takeovers < self.site.takeovers || !self.is_in_link_subnet(offer.address) {
            return;
        }
        if self.may_yield() {
            self.site.offer = Some(offer);
            self.yield_to(offer.server, false);
        }
        if is_newcomer && self.mark_newcomer(offer.server) {
            // The caller may have stored the server already.
            self.emit_about(offer.server, Stage::Yielded, yielded_reason(offer.server));
        }
    }

    /// Notes that the nodes gave the addresses before `server` appeared. Returns whether this changed the state.
    fn mark_newcomer(&mut self, server: Ipv4Addr) -> bool {
        match &mut self.site.yielded {
            Some(yielded) if yielded.server == server && !yielded.is_newcomer => {
                yielded.is_newcomer = true;
                true
            }
            _ => false,
        }
    }

    /// Reports a server to which this node does not yield.
    fn note_rival(&mut self, server: Ipv4Addr) {
        self.report(server, RIVAL_SERVER);
        self.site.rival = Some((server, self.now));
        if let Some(other) = self.site.others.get_mut(&server) {
            other.is_rival = true;
        }
    }

    /// Whether another node of this fabric has this address.
    pub(super) fn is_node(&self, server: Ipv4Addr) -> bool {
        // On the link's subnet only a node's claim in the lease table counts. Elsewhere the list of nodes counts too.
        self.is_address_of_a_node(server)
            && !self.settings.subnet_of(server).is_some_and(|served| self.settings.is_link(served))
            || self.table.at(server).any(|lease| lease.state == LeaseState::Member)
    }

    /// Whether this node or another node of this fabric has this address.
    pub(super) fn is_of_fabric(&self, address: Ipv4Addr) -> bool {
        address == self.server() || self.is_node(address)
    }

    /// Notes that `server` gave `address`, or that `client` chose it.
    /// If it is not known as a node of a fabric, this node probes the link and may yield.
    pub(super) fn note_server(&mut self, server: Ipv4Addr, address: Ipv4Addr, client: Option<ClientKey>) {
        let now = self.now;
        if self.is_of_fabric(server) {
            return;
        }
        if self.fabrics.has_node(now, server) {
            return self.report_unconnected_node(server);
        }
        self.unanswered = None;
        let is_rival = self.site.others.get(&server).is_some_and(|other| other.is_rival);
        if self.may_yield() && !self.is_in_link_subnet(address) && (is_rival || self.has_neighbours()) {
            return self.note_rival(server);
        }
        let authority = self.settings.link_authority();
        self.site.rival = (authority == Authority::Fabric).then_some((server, now));
        if authority == Authority::Site {
            self.report(server, EXPECTED_SERVER);
        } else if self.acting() == Mode::Full {
            self.report(server, RIVAL_SERVER);
        } else {
            self.report(server, OTHER_SERVER);
        }
        if self.site.yielded_to() == Some(server) || self.count_client(server, client) {
            self.yield_to(server, false);
        } else if self.may_yield() {
            self.probe_soon();
        }
    }

    /// Counts a client of another server. Returns whether enough have chosen it to take it for the site's.
    fn count_client(&mut self, server: Ipv4Addr, client: Option<ClientKey>) -> bool {
        if self.fabrics.may_have_unknown_nodes(self.now) {
            return false;
        }
        let Some(other) = self.site.others.get_mut(&server) else { return false };
        if other.first.take_if(|first| self.now.since(*first) > COUNT_LASTS).is_some() {
            other.clients.clear();
        }
        let first = *other.first.get_or_insert(self.now);
        if other.clients.len() < CONVINCING_CLIENTS {
            other.clients.extend(client);
        }
        other.clients.len() >= CONVINCING_CLIENTS && self.now.since(first) >= CONVINCING_TIME
    }

    /// Forgets a server that has proved to be a node, and takes back a yielding to it.
    pub(super) fn forget_server(&mut self, server: Ipv4Addr) {
        match self.site.yielded.filter(|yielded| yielded.server == server) {
            Some(Yielded { is_certain: true, .. }) => return,
            Some(_) => self.resume("is a node of a fabric"),
            None => {}
        }
        self.site.others.remove(&server);
        self.site.rival.take_if(|(rival, _)| *rival == server);
    }

    /// Becomes a proxy, or stays one and ends any check. `is_certain` means that `server` has offered an address to a probe.
    fn yield_to(&mut self, server: Ipv4Addr, is_certain: bool) {
        let takeovers = self.site.takeovers;
        if let Some(old) = self.site.yielded {
            let kept = if old.is_certain && !is_certain { old.server } else { server };
            let is_certain = is_certain || old.is_certain;
            self.site.yielded =
                Some(Yielded { server: kept, is_certain, check_ends: None, takeovers, ..old });
            if old.check_ends.is_some() {
                self.stop_looking();
                self.emit_about(kept, Stage::Yielded, yielded_reason(kept));
            }
        } else if self.may_yield() {
            self.site.acting = Mode::Proxy;
            self.site.yielded =
                Some(Yielded { server, is_certain, is_newcomer: false, check_ends: None, takeovers });
            self.site.listening = None;
            self.stop_looking();
            self.emit_about(server, Stage::Yielded, yielded_reason(server));
        }
    }

    /// Ends the yielding. The node looks for servers as at its start.
    fn resume(&mut self, why: &str) {
        let Some(Yielded { server, .. }) = self.site.yielded.take() else { return };
        self.follow_link_mode();
        let result = if self.acting() == Mode::Full { "assigns addresses again" } else { "forgets it" };
        let reason = format!("the DHCP server {server} {why}; this node {result}");
        self.emit_about(server, Stage::Resumed, reason);
    }

    /// Remembers another server, and reports it from time to time.
    fn report(&mut self, server: Ipv4Addr, why: &str) {
        let now = self.now;
        if let Some(other) = self.site.others.get_mut(&server) {
            if now.since(other.reported) < REPORT_AGAIN {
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
            let other = OtherServer { first: None, reported: now, clients: HashSet::new(), is_rival: false };
            self.site.others.insert(server, other);
        }
        self.emit_about(server, Stage::OtherServer, why.to_owned());
    }

    /// Emits an event about another server.
    pub(super) fn emit_about(&mut self, server: Ipv4Addr, stage: Stage, reason: String) {
        let event = BootEvent::new(stage, Holder::Foreign(server));
        self.emit(BootEvent { address: Some(server), reason: Some(reason), ..event });
    }

    /// Warns the operator about another host on the network.
    pub(super) fn warn(&mut self, host: Holder, reason: String) {
        self.emit(BootEvent { reason: Some(reason), ..BootEvent::new(Stage::Foreign, host) });
    }

    /// Whether the client is unknown and unknown clients belong to another fabric.
    pub(super) fn is_left_to_others(&self, request: &Request) -> bool {
        if self.answers_unknown() {
            return false;
        }
        // A machine that has gone back to the site's server may still have a lease, which is no reason to boot it.
        if self.acting_for(request) == Mode::Proxy && request.client.class.boots() {
            return self.settings.reservation(&request.client.identity()).is_none();
        }
        !self.knows(request)
    }

    /// Whether another server answers DHCP on this link.
    pub(super) fn is_link_shared(&self) -> bool {
        self.site.has_other_server() || self.fabrics.has_other(self.now)
    }

    /// Whether the client may belong to another server.
    pub(super) fn may_be_of_others(&self, request: &Request) -> bool {
        self.is_link_shared() && !self.knows(request)
    }

    /// Whether the client has a reservation, or an entry in the lease table.
    pub(super) fn knows(&self, request: &Request) -> bool {
        self.settings.reservation(&request.client.identity()).is_some()
            || self.table.get(&request.holder()).is_some()
    }
}
