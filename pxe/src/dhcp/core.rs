//! The DHCP server as a pure state machine.
//!
//! Contract: after each input call [`Core::poll_output`] until it returns [`Output::Deadline`], and call
//! [`Core::handle_timeout`] at that time at the latest. No input makes it panic.
//!
//! Owns the leases, the requests that wait for their turn, and the logical counter. Reads no clock, opens no socket and
//! draws no random numbers. The logical counter is a Lamport clock that orders the versions of a lease.
//!
//! All nodes of a link receive a client's broadcast, and each has a *rank* for that client. Rank 0 answers at once. The
//! others are *standbys*: each waits one `step` per rank, and answers only if it has seen no reply by then.
//! A node's *turn* comes when that wait ends.
//!
//! The *site's server* is a DHCP server outside of the fabric. A node that *yields* to it serves only boot files.

mod authority;
mod bootp;
mod carry_out;
mod choose;
mod chosen;
mod configure;
mod confirmed;
mod decide;
mod devices;
mod fabrics;
mod ignored;
mod ipv6;
mod newcomers;
mod no_ipv4;
mod observe;
mod port;
mod probing;
mod proxy_arp;
mod pxe_requests;
mod recent;
mod relays;
mod replicate;
mod responders;
mod room;
mod routers;
mod site;
mod solicit;
mod standby;
mod standing;
mod sweep;
mod takeover;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use super::class::Client;
use super::client::ClientKey;
use super::config::{Config, ConfigError, Mode, ServedSubnet, Settings};
use super::event::{BootEvent, Counters, ServiceState};
use super::lease::{Holder, Lease, LeaseRecord, LeaseState};
use super::packet::{BOOT_REQUEST, MessageType, OptionCode, Packet, PacketError};
use super::rank::MemberId;
use super::table::Table;
use super::time::Time;

use authority::Unanswered;
use chosen::Discovers;
use configure::ClientMatches;
use confirmed::Confirmed;
use fabrics::Fabrics;
use ipv6::{Exchange, Ipv6};
use observe::Observer;
use port::Port;
use probing::Probing;
use proxy_arp::ProxyArp;
use pxe_requests::PxeRequests;
use recent::Recent;
use relays::Relays;
use responders::Responders;
use routers::Routers;
use site::Site;
use solicit::Booting;
use standby::{SeenReplies, Server, Standby};
use sweep::Sweep;
use takeover::Takeovers;

pub use authority::SiteState;
pub use configure::LeasedClient;
pub use replicate::AddressConflict;
pub use responders::Node;
pub use site::LISTEN_TIME;
pub use standing::Standing;

/// Most records in one [`Output::Replicate`]: a record has at most 100 bytes, and a message of the swarm 32 KiB.
pub const MAX_BATCH: usize = 256;
/// How long an address that an unknown host uses is not offered, unless its use is reported again.
pub const TAKEN_HOLD: Duration = Duration::from_secs(600);
/// How long the address of a node that left stays reserved for it: it may be restarting, or have lost its link.
pub const MEMBER_GRACE: Duration = Duration::from_secs(120);
/// Most live members that are ranked: more than 10,000 machines.
pub const MAX_MEMBERS: usize = 16_384;
/// Shortest time between two reports of a full pool.
const REPORT_FULL_AGAIN: Duration = Duration::from_secs(60);
/// A DISCOVER that arrives at least this long after an offer shows that the client has missed the offer.
/// Duplicates of one DISCOVER arrive sooner, and no client retries sooner.
const MISSED_OFFER: Duration = Duration::from_millis(250);

/// How a packet arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    /// The sender.
    pub source: SocketAddrV4,
    /// Whether the packet was sent to this node's own address rather than broadcast.
    pub unicast: bool,
    /// The port that the packet was sent to: 67 or 4011.
    pub port: u16,
}

impl Arrival {
    /// Returns a broadcast to port 67 by a client without an address: the usual case.
    #[must_use]
    pub const fn broadcast() -> Self {
        Self { source: SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 68), unicast: false, port: 67 }
    }
}

/// What the caller has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a packet.
    Send {
        /// The packet's bytes.
        packet: Vec<u8>,
        /// The destination; 255.255.255.255 means broadcast on the link.
        to: SocketAddrV4,
        /// The source port: 67 or 4011.
        from_port: u16,
    },
    /// Ask the link who uses this address: by ARP, or without IPv4 by neighbour discovery.
    /// Pass an answer to [`Core::address_taken`].
    ArpProbe(Ipv4Addr),
    /// Send these leases to all other nodes at once.
    Replicate(Vec<LeaseRecord>),
    /// Report this to the operator.
    Event(BootEvent),
    /// Wait until then, or for the next input if `None`.
    Deadline(Option<Time>),
}

/// The server. The module's documentation describes the contract.
#[derive(Debug)]
pub struct Core {
    me: MemberId,
    settings: Settings,
    table: Table,
    /// The latest logical counter seen or used.
    counter: u64,
    standing: Standing,
    responders: Responders,
    standby: Standby,
    seen: SeenReplies,
    confirmed: Confirmed,
    identified: ClientMatches,
    booting: Booting,
    pxe_requests: PxeRequests,
    site: Site,
    /// Whether any node has leased an address of the link's subnet since this one started.
    has_leased: bool,
    discovers: Discovers,
    unanswered: Option<Unanswered>,
    fabrics: Fabrics,
    observer: Observer,
    ignored: ignored::Ignored,
    probing: Probing,
    recent: Recent,
    relays: Relays,
    sweep: Sweep,
    port: Port,
    proxy_arp: ProxyArp,
    /// The ARP checks that run before an address moves to another client. Unrelated to `Config::takeovers`.
    takeovers: Takeovers,
    ipv6: Ipv6,
    routers: Routers,
    /// The nodes that have claimed an address for this node's MAC address, and how often.
    rivals: BTreeMap<MemberId, u32>,
    /// The holders whose leases wait to be sent to the other nodes.
    changed: BTreeSet<Holder>,
    packets: VecDeque<Output>,
    events: VecDeque<BootEvent>,
    counters: Counters,
    /// When a full pool was last reported.
    reported_full: Option<Time>,
    /// When a BOOTP client was last reported.
    reported_bootp: Option<Time>,
    /// The latest `now` of any input: remaining lease times count from it.
    now: Time,
}

/// A packet of a client that may be answered.
#[derive(Debug, Clone)]
struct Request {
    packet: Packet,
    client: Client,
    arrival: Arrival,
    /// Whether its client has missed an answer of a node. A switch with DHCP snooping may have dropped that answer.
    is_repeated: bool,
    /// How often the request has waited while this node asked by ARP whether an earlier holder still uses an address.
    waits: u32,
    /// The DHCPv6 message that `packet` was translated from.
    ipv6: Option<Box<Exchange>>,
}

impl Request {
    fn key(&self) -> ClientKey {
        self.client.key
    }

    fn holder(&self) -> Holder {
        Holder::Client(self.client.key)
    }

    /// Whether only this node received it, so that the rank does not matter. A relay sends a copy to each server.
    fn came_to_this_node_alone(&self) -> bool {
        self.arrival.unicast && self.packet.giaddr.is_unspecified()
    }

    fn names_server(&self, server: Ipv4Addr) -> bool {
        self.packet.address_option(OptionCode::ServerIdentifier) == Some(server)
    }

    /// Whether the request names its relay as the server, because the relay overrides the server identifier (RFC 5107).
    fn names_relay(&self) -> bool {
        self.packet.server_override().is_some_and(|relay| self.names_server(relay))
    }
}

impl Core {
    /// Creates the server of member `me` on `config`'s link, and announces its own address to the other nodes.
    ///
    /// # Errors
    /// [`ConfigError`] if the configuration contradicts itself.
    pub fn new(config: Config, me: MemberId) -> Result<Self, ConfigError> {
        let settings = Settings::new(config)?;
        let table = Table::new(settings.subnets.iter().map(|served| served.pool.clone()));
        let site = Site::new(&settings);
        let probing = if site.listening(Time::ZERO).is_some() {
            Probing::starting()
        } else if settings.looks_for_fabrics() {
            Probing::for_other_fabrics()
        } else {
            Probing::default()
        };
        let sweep = Sweep::new(settings.config.sweep && site.acting() == Mode::Full);
        let mut core = Self {
            me,
            settings,
            table,
            counter: 0,
            standing: Standing::default(),
            responders: Responders::default(),
            standby: Standby::default(),
            seen: SeenReplies::default(),
            confirmed: Confirmed::default(),
            identified: ClientMatches::default(),
            booting: Booting::default(),
            pxe_requests: PxeRequests::default(),
            site,
            has_leased: false,
            discovers: Discovers::default(),
            unanswered: None,
            fabrics: Fabrics::default(),
            observer: Observer::default(),
            ignored: ignored::Ignored::default(),
            probing,
            recent: Recent::default(),
            relays: Relays::default(),
            sweep,
            port: Port::default(),
            proxy_arp: ProxyArp::default(),
            takeovers: Takeovers::default(),
            ipv6: Ipv6::default(),
            routers: Routers::default(),
            rivals: BTreeMap::new(),
            changed: BTreeSet::new(),
            packets: VecDeque::new(),
            events: VecDeque::new(),
            counters: Counters::default(),
            reported_full: None,
            reported_bootp: None,
            now: Time::ZERO,
        };
        core.rank_members();
        core.claim_own_address();
        core.probe_if_due();
        core.look_for_routers();
        core.report_remembered_server();
        Ok(core)
    }

    /// Handles a packet that a client or relay sent to port 67 or 4011.
    pub fn handle_packet(&mut self, now: Time, bytes: &[u8], arrival: Arrival) {
        self.advance(now);
        if self.acting() == Mode::Off {
            return;
        }
        let Ok(packet) = Packet::parse(bytes) else {
            self.counters.malformed += 1;
            return self.report_bootp(bytes);
        };
        self.note_relay(&packet, arrival);
        let has_ipv4 = self.families().has_ipv4();
        if has_ipv4 && (self.handle_probe(&packet) || self.observe_boot_file(&packet)) {
            return;
        }
        self.recent.add(self.now, bytes);
        let client = Client::classify(&packet).filter(|_| packet.op == BOOT_REQUEST);
        let Some(client) = client else {
            self.counters.malformed += 1;
            return;
        };
        // The broadcasts of this computer's own DHCP client come back without passing the switch.
        if client.key != self.settings.config.own {
            self.frame_arrived(now);
        }
        let is_repeated = packet.message_type == MessageType::Discover && self.has_missed_offer(client.key);
        let mut request = Request { packet, client, arrival, is_repeated, waits: 0, ipv6: None };
        self.identify(&mut request.client);
        if self.is_left_to_others(&request) {
            self.ignore(&request);
        } else if has_ipv4 {
            self.handle_request(request);
        } else {
            self.handle_without_ipv4(&request);
        }
    }

    /// Handles the request of a client that this fabric serves, in either family.
    fn handle_request(&mut self, request: Request) {
        self.note_boot(&request);
        self.note_pxe_request(&request);
        self.note_starter(&request);
        self.note_waiting(&request);
        match request.packet.message_type {
            MessageType::Discover => {
                self.counters.discovers += 1;
                self.discovers.add(&request);
            }
            MessageType::Request => {
                self.counters.requests += 1;
                self.note_chosen_server(&request);
                self.note_device(&request);
                self.observe_address(&request);
            }
            MessageType::Decline => return self.decline(&request),
            MessageType::Release => return self.release(&request),
            MessageType::Inform => {
                self.counters.informs += 1;
                self.address_in_use(self.now, request.packet.ciaddr, Some(request.key()));
            }
            // Lease queries and the like: no boot client sends them.
            _ => return,
        }
        let chosen = self.chosen_across_relay(&request);
        let key = request.key();
        let xid = request.packet.xid;
        self.answer_in_turn(request);
        if let Some(address) = chosen {
            self.seen.add_requested(self.now, key, xid, address);
        }
    }

    /// Whether the client has an open offer that is at least `MISSED_OFFER` old.
    fn has_missed_offer(&self, key: ClientKey) -> bool {
        let offer = self.table.get(&Holder::Client(key)).filter(|lease| lease.state == LeaseState::Offered);
        let latest = self.now + self.settings.config.times.offer.saturating_sub(MISSED_OFFER);
        offer.and_then(|offer| offer.expires).is_some_and(|end| self.now < end && end <= latest)
    }

    /// Returns the free address that a client requests from another server, if that client or server is behind a router.
    ///
    /// Servers on different links see none of each other's replies, and a partition may block their lease records. But they
    /// all get the REQUESTs, so the first client that requests an address gets it.
    fn chosen_across_relay(&self, request: &Request) -> Option<Ipv4Addr> {
        let packet = Some(&request.packet).filter(|packet| packet.message_type == MessageType::Request)?;
        let server =
            packet.address_option(OptionCode::ServerIdentifier).filter(|named| *named != self.server())?;
        let address = packet.address_option(OptionCode::RequestedIpAddress)?;
        let served = self.settings.subnet_for(packet)?;
        let is_across = !self.settings.is_link(served) || !served.subnet.network.contains(server);
        let is_given = |lease: &Lease| lease.state != LeaseState::Offered && lease.is_live(self.now);
        let is_free = served.subnet.network.contains(address)
            && self.settings.allows(&request.client.identity(), address)
            && !self.table.rivals(address, request.holder()).any(is_given)
            && !self.seen.is_requested_by_another(self.now, &request.key(), address);
        (is_across && is_free).then_some(address)
    }

    /// Answers at once or stands by, depending on this node's rank for the client.
    fn answer_in_turn(&mut self, request: Request) {
        if !self.may_answer(&request) {
            return;
        }
        if let Some(until) = self.held_until(&request) {
            return self.hold(until, request);
        }
        if let Some(plan) = self.decide_without_rank(&request) {
            self.carry_out(&request, &plan, false);
            return;
        }
        let rank = self.rank(&request);
        let answered = self.answered_just_now(&request);
        if rank == 0 {
            // A standby has answered already, because this node was too slow. A reply from a server outside of the
            // fabric is no reason to stay silent.
            if answered == Some(Server::Node) && request.packet.message_type == MessageType::Discover {
                return;
            }
            self.answer(&request, false);
        } else if answered.is_none() {
            self.stand_by(self.now + self.standby_delay(rank), request);
        }
    }

    /// Answers a request whose turn has come.
    fn answer(&mut self, request: &Request, as_standby: bool) {
        if let Some(as_standby) = self.free_reserved_address(request, as_standby) {
            let plan = self.decide_without_rank(request).unwrap_or_else(|| self.decide(request));
            self.carry_out(request, &plan, as_standby);
        }
    }

    fn answered_just_now(&self, request: &Request) -> Option<Server> {
        self.seen.answered_just_now(self.now, request, self.settings.config.step)
    }

    fn stand_by(&mut self, due: Time, request: Request) {
        self.counters.dropped_standbys += u64::from(self.standby.add(self.now, due, request));
    }

    /// Holds a request until it is known whether the link has another DHCP server.
    /// Requests that name this node as their server are answered at once.
    fn hold(&mut self, until: Time, request: Request) {
        if request.names_server(self.settings.config.server) {
            let plan = self.decide_without_rank(&request).unwrap_or(decide::Plan::Silent);
            return self.carry_out(&request, &plan, false);
        }
        if self.answered_just_now(&request) != Some(Server::Node) {
            self.stand_by(until + self.standby_delay(self.rank(&request)), request);
        }
    }

    /// Returns the time that rank r waits: r steps. The cap keeps the last rank within a client's first retry.
    fn standby_delay(&self, rank: usize) -> Duration {
        const LAST_STEP: u32 = 12;
        self.settings.config.step * u32::try_from(rank).unwrap_or(LAST_STEP).min(LAST_STEP)
    }

    fn rank(&self, request: &Request) -> usize {
        self.rank_in(self.settings.subnet_for(&request.packet), &request.key())
    }

    /// Handles a reply that another server sent on the link: records that the client has been answered, and which
    /// address it got.
    ///
    /// # Errors
    /// [`PacketError`] if the bytes are not a DHCP packet; they are ignored then.
    pub fn observe_reply(&mut self, now: Time, bytes: &[u8]) -> Result<(), PacketError> {
        self.advance(now);
        let packet = Packet::parse(bytes)?;
        if !self.families().has_ipv4() {
            return Ok(());
        }
        if packet.address_option(OptionCode::ServerIdentifier) != Some(self.server()) {
            self.recent.add(self.now, bytes);
        }
        if !self.observe_boot_file(&packet) {
            self.learn_reply(&packet);
        }
        Ok(())
    }

    /// Does what is due at `now`.
    pub fn handle_timeout(&mut self, now: Time) {
        self.advance(now);
        while let Some(request) = self.standby.pop_due(self.now) {
            if !self.may_answer(&request) {
                continue;
            }
            // Another fabric may have answered a probe meanwhile.
            if self.is_left_to_others(&request) {
                self.ignore(&request);
                continue;
            }
            match self.held_until(&request) {
                Some(until) => self.hold(until, request),
                None => self.answer(&request, true),
            }
        }
        self.end_check_if_due();
        self.probe_silence_if_due();
        self.probe_if_due();
        self.sweep_if_due();
        self.table.purge(self.now);
        self.seen.purge(self.now);
    }

    /// Returns the next packet to send. Events and lease records wait for [`Core::poll_output`], so that they delay no
    /// reply.
    pub(super) fn poll_packet(&mut self) -> Option<Output> {
        let output = self.packets.pop_front();
        if let Some(Output::Send { packet, .. }) = &output
            && packet.first() != Some(&BOOT_REQUEST)
        {
            self.recent.add(self.now, packet);
        }
        output
    }

    /// Returns the next thing to do; [`Output::Deadline`] when there is nothing more.
    pub fn poll_output(&mut self) -> Output {
        if let Some(output) = self.poll_packet().or_else(|| self.events.pop_front().map(Output::Event)) {
            return output;
        }
        let batch = self.next_batch();
        if !batch.is_empty() {
            return Output::Replicate(batch);
        }
        Output::Deadline(self.deadline())
    }

    /// Returns the time of the next [`Core::handle_timeout`].
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let all = [
            self.standby.next_due(),
            self.table.next_purge(),
            self.site.check_ends(),
            self.probing.next_due(),
            self.sweep.next_due(),
            self.port.next_due(),
        ];
        all.into_iter().flatten().min()
    }

    /// Returns the address that this node answers from.
    #[must_use]
    pub fn server(&self) -> Ipv4Addr {
        self.settings.config.server
    }

    /// Returns the state of the service, for status page and metrics.
    #[must_use]
    pub fn state(&self, now: Time) -> ServiceState {
        let link = self.settings.subnets.first();
        let held = |served: &ServedSubnet| {
            let live = self.table.iter().filter(|lease| lease.is_live(now));
            let addresses: BTreeSet<_> =
                live.map(|lease| lease.address).filter(|address| served.pool.contains(*address)).collect();
            u32::try_from(addresses.len()).unwrap_or(u32::MAX)
        };
        ServiceState {
            acting: self.acting(),
            yielded_to: self.site.yielded_to(),
            pool_size: link.map_or(0, |served| served.pool.size()),
            pool_held: link.map_or(0, held),
            counters: self.counters,
        }
    }

    /// Returns all leases that are live or ended not long ago.
    pub fn leases(&self) -> impl Iterator<Item = &Lease> {
        self.table.iter()
    }

    fn advance(&mut self, now: Time) {
        self.now = self.now.max(now);
        self.confirmed.purge(self.now);
    }

    fn emit(&mut self, event: BootEvent) {
        self.events.push_back(event);
    }
}

#[cfg(test)]
mod tests;
