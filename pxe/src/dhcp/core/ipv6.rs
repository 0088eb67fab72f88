//! Serves DHCPv6 by the rules of DHCPv4: translates each message into a request, and encodes its answer.
//!
//! | DHCPv6 | the core gets | answer |
//! |---|---|---|
//! | SOLICIT | DISCOVER | ADVERTISE |
//! | REQUEST, RENEW, REBIND | a REQUEST that renews, and so names no node | REPLY |
//! | DECLINE | DECLINE | success |
//! | RELEASE | nothing, because firmware releases its address just before iPXE needs it | success |
//!
//! Only boot clients, first stages and nodes are answered. Without IPv4, so is every host with a lease or a reservation.
//!
//! Each node has a *rank* for a client. Rank 0 answers at once; later ranks *stand by* and answer after a delay.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddrV6};
use std::time::Duration;

use super::{Arrival, Core, Request};
use crate::dhcp::class::Client;
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Mode, ServedSubnet, Subnet};
use crate::dhcp::lease::Holder;
use crate::dhcp::packet::FIRST_USER_PORT;
use crate::dhcp::packet::{MessageType as V4, OptionCode};
use crate::dhcp::reply::boot_url;
use crate::dhcp::time::Time;
use crate::dhcp::v6::grant::Grant;
use crate::dhcp::v6::reply::{self, Answer};
use crate::dhcp::v6::request::{self, Sender, is_relayed};
use crate::dhcp::v6::{CLIENT_PORT, MessageType, Outgoing, SERVER_PORT, server_id};
use crate::ipv6::packet::{self, Packet, Target};
use crate::ipv6::{Families, Prefix, neighbour};
use crate::ra::Router;

/// The ranks that stand by for the first packet of a boot client on the link. Replies reach the client alone, and not
/// every answer causes a lease record, so each of these nodes may answer.
pub(super) const FIRST_RANKS: usize = 4;
/// The factor by which the number of ranks that stand by grows with each second that a client has been waiting.
const MORE_RANKS: usize = 4;
/// Shortest time between two reports of clients that cannot be identified.
const REPORT_AGAIN: Duration = Duration::from_secs(300);

const NO_NUMBERS: &str = "it asks over IPv6, but nodes give no IPv6 addresses while another DHCP server gives the IPv4 \
                          addresses: boot it over IPv4, or set `ipv4 = false`";
const OTHER_SERVER: &str = "it has chosen another DHCPv6 server: make that one ignore the vendor classes PXEClient and \
                            HTTPClient";
const NO_ADDRESS_WANTED: &str = "it asks DHCPv6 for no address, because a router's advertisement lacks the flag M \
                                 (managed): set that flag";

/// The DHCPv6 message behind a request.
#[derive(Debug, Clone)]
pub(super) struct Exchange {
    pub(super) message: request::Request,
    pub(super) sender: Sender,
}

/// What the core keeps for IPv6.
#[derive(Debug, Default)]
pub(super) struct Ipv6 {
    pub(super) outgoing: VecDeque<Outgoing>,
    reported_unknown: Option<Time>,
}

impl Core {
    /// Returns the kinds of addresses that this node has.
    #[must_use]
    pub fn families(&self) -> Families {
        self.settings.config.families
    }

    /// Returns the next IPv6 packet to send. Call it after each input, as [`Core::poll_output`].
    pub fn poll_ipv6(&mut self) -> Option<Outgoing> {
        self.ipv6.outgoing.pop_front()
    }

    /// Returns the prefix of this node's link, if the node has its address there.
    pub(super) fn own_prefix(&self) -> Option<Prefix> {
        let link = self.settings.subnets.first()?;
        link.subnet.ipv6.filter(|prefix| self.families().prefix() == Some(*prefix))
    }

    /// Handles an IPv6 packet from the Ethernet address `source`: DHCPv6, or an advertisement of a router or a neighbour.
    pub fn handle_ipv6_frame(&mut self, now: Time, bytes: &[u8], source: [u8; 6]) {
        self.advance(now);
        let Some(prefix) = self.own_prefix() else { return };
        let Some(packet) = Packet::parse(bytes) else { return };
        if let Some(message) = packet.datagram(SERVER_PORT) {
            // The messages of relays also arrive at port 547, which can route the answer.
            let is_from_user = packet.source_port().is_some_and(|port| port >= FIRST_USER_PORT);
            if !is_relayed(message) && !packet.source.is_unspecified() && !is_from_user {
                self.handle_message(message, Sender::Client(Target { mac: source, address: packet.source }));
            }
        } else if let Some(router) = Router::parse(&packet, prefix) {
            self.note_router(router, source, prefix);
        } else if let Some(number) =
            neighbour::advertised(bytes).and_then(|address| prefix.number_of(address))
        {
            self.address_taken(now, number, Some(ClientKey::ethernet(source)));
        }
    }

    /// Handles a UDP datagram to port 547 if a relay sent it. A direct client's datagram does not show its MAC address.
    pub fn handle_relayed_ipv6(&mut self, now: Time, bytes: &[u8], relay: SocketAddrV6) {
        self.advance(now);
        if self.own_prefix().is_some() && is_relayed(bytes) {
            self.handle_message(bytes, Sender::Relay(relay));
        }
    }

    fn handle_message(&mut self, bytes: &[u8], sender: Sender) {
        let Ok(message) = request::Request::parse(bytes) else {
            self.counters.malformed += 1;
            return;
        };
        let Some(request) = self.translate(message.clone(), sender) else { return };
        let is_for_fabric =
            message.server_id.as_ref().map(|id| *id == server_id(self.settings.config.fabric));
        if matches!(message.kind, MessageType::Release | MessageType::Decline) {
            // Clients may send these without a vendor or user class.
            if is_for_fabric == Some(true) {
                self.note_return(&request, message.kind);
            }
            return;
        }
        if !request.client.class.boots()
            && !message.is_from_machine()
            && !self.serves_plain_ipv6(request.key())
        {
            return;
        }
        if self.is_left_to_others(&request) {
            self.ignore(&request);
            return;
        }
        let obstacle = match message.kind {
            _ if self.acting_for(&request) != Mode::Full => NO_NUMBERS.to_owned(),
            MessageType::InformationRequest => NO_ADDRESS_WANTED.to_owned(),
            _ if is_for_fabric == Some(false) => OTHER_SERVER.to_owned(),
            _ => match message.relay_link().filter(|_| self.subnet_of_client(&message).is_none()) {
                Some(relay) => format!("no subnet has the IPv6 prefix of its relay {relay}: set `ipv6`"),
                None if message.wants_address() => return self.handle_request(request),
                None => return,
            },
        };
        self.report_obstacle(&request, &obstacle);
    }

    /// Returns the request that means the same as a `message`; `None` if there is none.
    fn translate(&mut self, message: request::Request, sender: Sender) -> Option<Request> {
        let kind = match message.kind {
            MessageType::Solicit => V4::Discover,
            MessageType::Request | MessageType::Renew | MessageType::Rebind => V4::Request,
            MessageType::Decline => V4::Decline,
            MessageType::Release => V4::Release,
            MessageType::InformationRequest => V4::Inform,
            _ => return None,
        };
        let mac = message.mac(sender);
        let mut packet = message.translated(kind, mac.unwrap_or([2, 0, 0, 0, 0, 0]));
        let mut client = Client::classify(&packet)?;
        if mac.is_none() {
            self.report_unknown(&client);
            return None;
        }
        if let Some(ServedSubnet { subnet, .. }) = self.subnet_of_client(&message) {
            if matches!(sender, Sender::Relay(_)) {
                packet.giaddr = subnet.network.address();
            }
            let number =
                subnet.ipv6.zip(message.address()).and_then(|(prefix, address)| prefix.number_of(address));
            match number {
                Some(number) if kind == V4::Request => packet.ciaddr = number,
                Some(number) => packet.add_option(OptionCode::RequestedIpAddress, &number.octets()),
                None => {}
            }
        }
        if kind == V4::Decline {
            packet.add_option(OptionCode::ServerIdentifier, &self.server().octets());
        }
        self.identify(&mut client);
        let is_repeated = match kind {
            V4::Discover => self.has_missed_offer(client.key),
            // A REQUEST names no node, so the first rank answers it even if another node has made the offer.
            _ => !message.elapsed.is_zero(),
        };
        let ipv6 = Some(Box::new(Exchange { message, sender }));
        Some(Request { packet, client, arrival: Arrival::broadcast(), is_repeated, waits: 0, ipv6 })
    }

    fn subnet_of_client(&self, message: &request::Request) -> Option<&ServedSubnet> {
        match message.relay_link() {
            Some(link) => {
                self.settings.subnets.iter().find(|served| served.subnet.ipv6 == Some(Prefix::of(link)))
            }
            None => self.settings.subnets.first(),
        }
    }

    /// Answers a RELEASE or a DECLINE. Firmware waits for the answer before it starts its loader.
    fn note_return(&mut self, request: &Request, kind: MessageType) {
        if !self.may_answer(request) {
            return;
        }
        if kind == MessageType::Decline {
            self.decline(request);
        } else {
            self.counters.releases += 1;
        }
        self.send_ipv6(request, Answer::Done);
    }

    /// Whether this node may answer a request that has come over IPv6, now or as a standby.
    pub(super) fn takes_part(&self, request: &Request, exchange: &Exchange) -> bool {
        if self.acting_for(request) != Mode::Full {
            return false;
        }
        // A router relays to few targets. A switch that relays has no address, and sends to all nodes of the link.
        if matches!(exchange.sender, Sender::Relay(_)) && exchange.message.relay_link().is_some() {
            return true;
        }
        // The first ranks may be dead, or too old to support DHCPv6.
        let seconds = (exchange.message.elapsed + Duration::from_millis(500)).as_secs();
        let factor = MORE_RANKS.saturating_pow(u32::try_from(seconds).unwrap_or(u32::MAX));
        let first = if exchange.message.is_from_machine() { 1 } else { FIRST_RANKS };
        self.is_among_first(request, first.saturating_mul(factor))
    }

    /// Sends the offer or the lease of `number`.
    pub(super) fn send_ipv6_lease(&mut self, request: &Request, number: Ipv4Addr, lifetime: Duration) {
        let Some(subnet) = self.settings.subnet_of(number).map(|served| served.subnet.clone()) else {
            return;
        };
        let Some(prefix) = subnet.ipv6 else { return };
        self.prepare_client(request, prefix);
        let url = boot_url(&self.settings, &request.client);
        let name_servers = &subnet.ipv6_name_servers;
        self.send_ipv6(
            request,
            Answer::Lease { address: prefix.address(number), lifetime, url, name_servers },
        );
    }

    /// Sends an answer, if the request has come over IPv6.
    pub(super) fn send_ipv6(&mut self, request: &Request, answer: Answer<'_>) {
        let Some(exchange) = &request.ipv6 else { return };
        let Some(own) = self.settings.config.own.mac() else { return };
        let subnet = self.subnet_of_client(&exchange.message).filter(|_| exchange.message.is_from_machine());
        let grant = subnet.and_then(|served| self.grant(request, &served.subnet));
        let message = reply::write(&exchange.message, self.settings.config.fabric, answer, grant);
        self.ipv6.outgoing.push_back(match exchange.sender {
            Sender::Client(client) => {
                Outgoing::Link(packet::datagram(own, client, [SERVER_PORT, CLIENT_PORT], &message))
            }
            Sender::Relay(from) => Outgoing::Relay { message, to: exchange.message.relay_address(from) },
        });
    }

    /// Returns the extra network settings (prefix length, IPv4 router, name) for a machine's first stage or node.
    fn grant(&self, request: &Request, subnet: &Subnet) -> Option<Grant> {
        let has_ipv4 = self.families().has_ipv4();
        let reservation = self.settings.reservation(&request.client.identity());
        let own = reservation.and_then(|reservation| reservation.address);
        let is_router = own.is_some_and(|own| subnet.routers.contains(&own));
        Some(Grant {
            server: self.families().ipv6(self.server())?,
            bits: subnet.network.prefix(),
            has_ipv4,
            router: subnet.routers.first().copied().filter(|_| has_ipv4 && !is_router),
            name: reservation.and_then(|reservation| reservation.name.clone()),
        })
    }

    /// Whether a client gets an IPv6 address although it neither boots nor is a node. Such a client is a device, or a system
    /// that a machine has booted from a third-party image or from its disk. If the fabric has IPv4, these clients use IPv4.
    pub(super) fn serves_plain_ipv6(&self, key: ClientKey) -> bool {
        let has_lease = self.table.get(&Holder::Client(key)).is_some_and(|lease| lease.is_live(self.now));
        !self.families().has_ipv4() && (has_lease || self.reservation_of(key).is_some())
    }

    /// Reports why a machine does not boot. Only one node does so.
    pub(super) fn report_obstacle(&mut self, request: &Request, why: &str) {
        let subnet = self.settings.subnet_for(&request.packet);
        let is_on_link = request.packet.giaddr.is_unspecified();
        if request.client.class.boots() && self.serves(subnet) && (!is_on_link || self.rank(request) == 0) {
            self.leave_unanswered(request, why);
        }
    }

    /// Reports a boot client whose MAC address is missing from its relayed message.
    fn report_unknown(&mut self, client: &Client) {
        if !client.class.boots()
            || self.ipv6.reported_unknown.is_some_and(|at| self.now.since(at) < REPORT_AGAIN)
        {
            return;
        }
        self.ipv6.reported_unknown = Some(self.now);
        let why = "a DHCPv6 relay forwards a machine whose MAC address is not known, so it cannot boot: turn on the \
                   relay's option 79 (client link-layer address)";
        self.warn(Holder::Foreign(Ipv4Addr::UNSPECIFIED), why.to_owned());
    }
}
