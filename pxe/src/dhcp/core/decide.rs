//! Decides how to answer a request, without changing anything.
//!
//! The rules are those of RFC 2131 §4.3 for a server that owns its pool: a client may keep an address of the pool that
//! nobody else holds, and an address of another network is refused.
//!
//! Each node has a *rank* for a client. Rank 0 answers at once; the other nodes, the *standbys*, wait for their turn.

use std::net::Ipv4Addr;

use super::choose::Choice;
use super::{Core, Request};
use crate::dhcp::class::ClientClass;
use crate::dhcp::config::Mode;
use crate::dhcp::lease::{Lease, LeaseState};
use crate::dhcp::packet::{MessageType, OptionCode, Packet};
use crate::dhcp::reply;

/// Why a client is refused an address that nobody holds.
const KEPT_FOR_LISTED: &str = "the remaining addresses are kept for listed machines";
/// Why a client is refused the address of its lease.
const FORBIDDEN_LEASE: &str = "the address is kept for a router, a name server or the network itself";

/// The answer to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Plan {
    /// No answer: another server's client, or the standard demands silence.
    Silent,
    /// No answer, because the configuration has no subnet for the client's relay.
    UnknownRelay,
    /// No answer, because no address is free.
    PoolFull,
    /// Offer an address.
    Offer(Choice),
    /// Offer a boot file without an address.
    ProxyOffer,
    /// Confirm an address.
    Ack(Ipv4Addr),
    /// Confirm to a live node the address that it has claimed.
    NodeAck(Ipv4Addr),
    /// Name the boot file on port 4011.
    ProxyAck,
    /// Answer an INFORM.
    InformAck,
    /// Refuse an address.
    Nak(&'static str),
    /// The client took another server's offer: withdraw this node's offer.
    OtherServerChosen,
}

/// The kinds of REQUEST (RFC 2131 §4.3.2, table 4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    /// The client takes the offer of this server.
    Selecting { server: Ipv4Addr, address: Ipv4Addr },
    /// The client rebooted and remembers an address.
    InitReboot(Ipv4Addr),
    /// The client renews an address, at its server or later at any.
    Extending(Ipv4Addr),
}

impl RequestKind {
    fn of(packet: &Packet) -> Option<Self> {
        let requested = packet.address_option(OptionCode::RequestedIpAddress);
        let in_use = Some(packet.ciaddr).filter(|address| !address.is_unspecified());
        match packet.address_option(OptionCode::ServerIdentifier) {
            Some(server) => Some(Self::Selecting { server, address: requested.or(in_use)? }),
            None => in_use.map(Self::Extending).or(requested.map(Self::InitReboot)),
        }
    }
}

impl Core {
    /// Decides about requests for which the rank does not matter: they name their server, or only this node received
    /// them. `None` for all others.
    pub(super) fn decide_without_rank(&self, request: &Request) -> Option<Plan> {
        let alone = request.came_to_this_node_alone();
        match request.packet.message_type {
            _ if request.arrival.port != 67 => Some(self.decide_4011(request)),
            MessageType::Request => match RequestKind::of(&request.packet) {
                _ if self.acting_for(request) == Mode::Proxy => Some(self.decide_proxy_request(request)),
                None => Some(Plan::Silent),
                // The relay forwards this REQUEST to several nodes, and it names none of them. So the rank decides.
                Some(RequestKind::Selecting { .. }) if self.takes_offer_through_relay(request) => None,
                Some(RequestKind::Selecting { .. }) => Some(self.decide(request)),
                Some(_) => alone.then(|| self.decide(request)),
            },
            // The answer goes to the client's own address, where no standby sees it: only the first rank sends one.
            MessageType::Inform => {
                let answers = alone || self.rank(request) == 0;
                Some(if answers { self.decide(request) } else { Plan::Silent })
            }
            _ => alone.then(|| self.decide(request)),
        }
    }

    /// Decides about a request once it is this node's turn to answer.
    pub(super) fn decide(&self, request: &Request) -> Plan {
        match (self.acting_for(request), request.packet.message_type) {
            (Mode::Full, MessageType::Discover) => self.decide_discover(request),
            (Mode::Full, MessageType::Request) => self.decide_request(request),
            (Mode::Full, MessageType::Inform) => self.decide_inform(request),
            (Mode::Proxy, MessageType::Discover) if self.has_boot_offer(request) => Plan::ProxyOffer,
            _ => Plan::Silent,
        }
    }

    fn decide_discover(&self, request: &Request) -> Plan {
        let Some(served) = self.settings.subnet_for(&request.packet) else {
            return Plan::UnknownRelay;
        };
        self.choose(request, served).map_or(Plan::PoolFull, Plan::Offer)
    }

    fn decide_request(&self, request: &Request) -> Plan {
        match RequestKind::of(&request.packet) {
            None => Plan::Silent,
            Some(RequestKind::Selecting { server, .. })
                if server != self.server() && !self.takes_offer_through_relay(request) =>
            {
                Plan::OtherServerChosen
            }
            Some(RequestKind::Selecting { address, .. }) => self.decide_selecting(request, address),
            Some(RequestKind::InitReboot(address) | RequestKind::Extending(address))
                if address == self.server() && request.key() != self.settings.config.own =>
            {
                Plan::Nak("the server itself has the address")
            }
            Some(RequestKind::InitReboot(address) | RequestKind::Extending(address))
                if self.is_node_at(request, address) =>
            {
                Plan::NodeAck(address)
            }
            Some(RequestKind::InitReboot(address)) => self.decide_init_reboot(request, address),
            Some(RequestKind::Extending(address)) => self.decide_extending(request, address),
        }
    }

    /// Whether the client is a live node with the strongest claim to this address.
    /// Such a node keeps the address until it reboots, even if the configuration assigns the address to another host.
    fn is_node_at(&self, request: &Request, address: Ipv4Addr) -> bool {
        let is_claim = |lease: &Lease| {
            lease.state == LeaseState::Member && lease.address == address && lease.expires.is_none()
        };
        !request.client.class.boots()
            && self.table.get(&request.holder()).is_some_and(is_claim)
            && self.is_on_its_network(request, address)
            && self.owner(self.now, address, None) == Some(request.holder())
    }

    /// Decides about a client that takes this node's offer.
    /// The offer's record does not matter: it may be lost, or two nodes may have offered different addresses.
    fn decide_selecting(&self, request: &Request, address: Ipv4Addr) -> Plan {
        if !self.is_on_its_network(request, address) {
            Plan::Nak("the address belongs to another network")
        } else if !self.leaves_room(request, address) {
            Plan::Nak(KEPT_FOR_LISTED)
        } else if self.may_have(request, address) && !self.is_requested_by_another(request, address) {
            Plan::Ack(address)
        } else {
            Plan::Nak("the address is not available")
        }
    }

    /// Decides about a client that remembers an address (RFC 2131 §4.3.2): refuses a wrong network or address, and is
    /// silent if the client is unknown.
    fn decide_init_reboot(&self, request: &Request, address: Ipv4Addr) -> Plan {
        if !self.is_on_its_network(request, address) {
            return self.refuse_other_network(request);
        }
        let known = self.table.get(&request.holder()).filter(|lease| lease.state != LeaseState::Released);
        match known {
            Some(lease) if lease.address != address => Plan::Nak("this client has another address"),
            Some(_) if !self.leaves_room(request, address) => Plan::Nak(KEPT_FOR_LISTED),
            Some(_) if self.may_have(request, address) => Plan::Ack(address),
            _ if self.is_held_by_another(request, address) => Plan::Nak("another client has the address"),
            _ if self.has_forbidden_lease(request, address) => Plan::Nak(FORBIDDEN_LEASE),
            _ => Plan::Silent,
        }
    }

    /// Decides about a client that renews.
    /// It keeps its address if possible, even if this node does not know the lease: the node may have just started.
    fn decide_extending(&self, request: &Request, address: Ipv4Addr) -> Plan {
        if !self.is_on_its_network(request, address) {
            self.refuse_other_network(request)
        } else if self.may_have(request, address) {
            Plan::Ack(address)
        } else if self.is_held_by_another(request, address) {
            Plan::Nak("another client has the address")
        } else if self.has_forbidden_lease(request, address) {
            Plan::Nak(FORBIDDEN_LEASE)
        } else {
            // The address is outside of the pool: configured by hand, or another server's.
            Plan::Silent
        }
    }

    /// Whether the client has a lease of this address, although the settings no longer allow one.
    fn has_forbidden_lease(&self, request: &Request, address: Ipv4Addr) -> bool {
        let is_bound = |lease: &Lease| lease.state == LeaseState::Bound && lease.address == address;
        self.table.get(&request.holder()).is_some_and(is_bound)
            && !self.settings.allows_lease(&request.client.identity(), address)
    }

    /// Refuses an address of another network, unless another server on the link may have given it.
    fn refuse_other_network(&self, request: &Request) -> Plan {
        if self.may_be_of_others(request) {
            Plan::Silent
        } else {
            Plan::Nak("the address belongs to another network")
        }
    }

    fn is_on_its_network(&self, request: &Request, address: Ipv4Addr) -> bool {
        // A unicast renewal bypasses the relay, so the client's subnet is unknown: accept any served subnet.
        let served = if request.came_to_this_node_alone() {
            self.settings.subnet_of(address)
        } else {
            self.settings.subnet_for(&request.packet)
        };
        served.is_some_and(|served| served.subnet.network.contains(address))
    }

    fn decide_inform(&self, request: &Request) -> Plan {
        let known = self.settings.subnet_of(request.packet.ciaddr).is_some();
        if known { Plan::InformAck } else { Plan::Silent }
    }

    /// Decides about a REQUEST on port 67 as a proxy. Some firmware asks there for its boot file instead of on port
    /// 4011 (else PXE-E55). All other REQUESTs are for the other server.
    ///
    /// Exception: a client may still take an address that this node offered before it yielded. With an answer that has
    /// no address, it would repeat the REQUEST until it gives up.
    fn decide_proxy_request(&self, request: &Request) -> Plan {
        if let Some(RequestKind::Selecting { server, address }) = RequestKind::of(&request.packet)
            && self.site.yielded_to().is_some()
            && server == self.server()
            && request.packet.ciaddr.is_unspecified()
            && self.table.get(&request.holder()).is_some_and(|lease| lease.address == address)
        {
            return self.decide_selecting(request, address);
        }
        let named = request.packet.address_option(OptionCode::ServerIdentifier);
        let ours = named.map_or(request.came_to_this_node_alone(), |server| server == self.server());
        if ours && self.has_boot_offer(request) { Plan::ProxyAck } else { Plan::Silent }
    }

    /// Decides about a packet on port 4011 (PXE 2.1 §2.2.4): a boot client that has a lease asks for its boot file.
    /// EDK2 drops answers without one.
    fn decide_4011(&self, request: &Request) -> Plan {
        let asks = matches!(request.packet.message_type, MessageType::Request | MessageType::Inform);
        if asks && self.acting() != Mode::Off && self.has_boot_offer(request) {
            Plan::ProxyAck
        } else {
            Plan::Silent
        }
    }

    fn has_boot_offer(&self, request: &Request) -> bool {
        request.client.class == ClientClass::RaspberryPi
            || reply::boot_file(&self.settings, &request.client).is_some()
    }
}
