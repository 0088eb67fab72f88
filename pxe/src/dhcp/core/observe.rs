//! Detects what may keep a client of this node from booting, and reports it as [observations](Observation).
//!
//! A boot file from the site's server competes with a proxy's offer. Broadcast replies show that file, but a server may
//! send its replies to the client alone. The client's REQUEST still names the server, so the node then asks that server
//! with an INFORM, which takes no address from its pool (RFC 2131 §3.4). The INFORM has the client's MAC address
//! and classes, because the file may depend on them, and this node's address, to which the answer goes.

use std::collections::{HashMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};

use dhcproto::v4::{DhcpOption, Message, UnknownOption};

use super::decide::Plan;
use super::{Core, Output, Request};
use crate::dhcp::class::is_u_boot;
use crate::dhcp::client::ClientKey;
use crate::dhcp::observation::Observation;
use crate::dhcp::packet::{
    BOOT_REPLY, IPXE_OPTIONS, MAX_ECHOED_OPTION, MessageType, OptionCode, Packet, SERVER_PORT, encode_padded,
};
use crate::dhcp::probe;

/// Most clients whose boot files are watched; the oldest is forgotten first. An exchange takes seconds.
const MAX_WATCHED: usize = 1024;
/// Most observations that wait for the caller; the oldest is dropped first. One input makes two at most.
const MAX_WAITING: usize = 256;
/// Longest name of a boot file that is reported, in bytes: that of the `file` field (RFC 2131 §2).
const MAX_FILE: usize = 128;
/// The options of a client by which servers choose its boot file.
const DESCRIBING: [OptionCode; 8] = [
    OptionCode::ParameterRequestList,
    OptionCode::ClassIdentifier,
    OptionCode::ClientIdentifier,
    OptionCode::UserClass,
    OptionCode::ClientSystemArchitecture,
    OptionCode::ClientNetworkInterface,
    OptionCode::ClientMachineIdentifier,
    IPXE_OPTIONS,
];

/// The clients that have a proxy's offer from this node, and the observations that wait.
#[derive(Debug, Default)]
pub(super) struct Observer {
    watched: HashMap<ClientKey, Exchange>,
    /// The oldest first.
    order: VecDeque<ClientKey>,
    waiting: VecDeque<Observation>,
}

/// The latest exchange of a client.
#[derive(Debug)]
struct Exchange {
    xid: u32,
    /// Whether this node has seen the reply of the server that assigns the address, or has sent that server an INFORM.
    needs_no_inform: bool,
    is_reported: bool,
}

impl Exchange {
    /// Returns the transaction of the INFORM. It differs from the client's, so that the client ignores the answer.
    fn inform_xid(&self) -> u32 {
        !self.xid
    }
}

impl Observer {
    fn watch(&mut self, client: ClientKey, xid: u32) {
        if self.watched.insert(client, Exchange { xid, needs_no_inform: false, is_reported: false }).is_none()
        {
            self.order.push_back(client);
        }
        if self.order.len() > MAX_WATCHED
            && let Some(oldest) = self.order.pop_front()
        {
            self.watched.remove(&oldest);
        }
    }

    fn report(&mut self, observation: Observation) {
        if self.waiting.len() >= MAX_WAITING {
            self.waiting.pop_front();
        }
        self.waiting.push_back(observation);
    }
}

impl Core {
    /// Returns the next observation. Call it when [`Core::poll_output`] has no more events.
    pub fn poll_observation(&mut self) -> Option<Observation> {
        self.observer.waiting.pop_front()
    }

    /// Starts to watch a client that gets a proxy offer, and reports a client that runs U-Boot.
    pub(super) fn observe_request(&mut self, request: &Request, plan: &Plan) {
        if *plan == Plan::ProxyOffer {
            self.observer.watch(request.key(), request.packet.xid);
        }
        let is_offer = matches!(plan, Plan::Offer(_) | Plan::ProxyOffer);
        if is_offer && request.client.class.boots() && is_u_boot(&request.packet) {
            self.observer.report(Observation::UBoot { client: request.key() });
        }
    }

    /// Reports the address that a client requests in the exchange in which this node has made a proxy's offer.
    pub(super) fn observe_address(&mut self, request: &Request) {
        let client = request.key();
        let is_watched =
            self.observer.watched.get(&client).is_some_and(|known| known.xid == request.packet.xid);
        if is_watched
            && request.arrival.port == SERVER_PORT
            && let Some(address) = request.packet.address_option(OptionCode::RequestedIpAddress)
        {
            self.observer.report(Observation::AddressElsewhere { client, address });
        }
    }

    /// Asks the `server` that a client has chosen for its boot file, unless this node has seen the reply.
    pub(super) fn ask_for_boot_file(&mut self, request: &Request, server: Ipv4Addr) {
        let is_one_host = !(server.is_broadcast() || server.is_multicast() || server.is_loopback());
        if !request.client.class.boots() || !is_one_host || self.is_of_fabric(server) {
            return;
        }
        let own = self.server();
        let Some(mac) = request.key().mac() else { return };
        let Some(exchange) = self.observer.watched.get_mut(&request.key()) else { return };
        if exchange.needs_no_inform {
            return;
        }
        exchange.needs_no_inform = true;
        let packet = inform(&request.packet, mac, exchange.inform_xid(), own);
        let to = SocketAddrV4::new(server, SERVER_PORT);
        self.packets.push_back(Output::Send { packet, to, from_port: SERVER_PORT });
    }

    /// Looks for a boot file in another server's reply. Returns whether the packet answers this node's INFORM.
    pub(super) fn observe_boot_file(&mut self, reply: &Packet) -> bool {
        if reply.op != BOOT_REPLY || probe::marked_fabric(reply).is_some() {
            return false;
        }
        let Some(client) = ClientKey::of(reply) else { return false };
        let Some(server) = reply.address_option(OptionCode::ServerIdentifier) else { return false };
        let Some(exchange) = self.observer.watched.get(&client) else { return false };
        let answers_inform = reply.xid == exchange.inform_xid();
        if !answers_inform && reply.xid != exchange.xid || self.is_of_fabric(server) {
            return false;
        }
        let observation = boot_file(reply).map(|file| {
            if self.points_at_fabric(reply, &file) {
                Observation::FileAtNode { client, server, file }
            } else {
                Observation::OtherBootFile { client, server, file }
            }
        });
        let Some(exchange) = self.observer.watched.get_mut(&client) else { return false };
        exchange.needs_no_inform |= !reply.yiaddr.is_unspecified();
        if let Some(observation) = observation.filter(|_| !exchange.is_reported) {
            // A later reply may still lead away from the fabric.
            exchange.is_reported = matches!(observation, Observation::OtherBootFile { .. });
            self.observer.report(observation);
        }
        answers_inform
    }

    /// Whether a reply sends its client to a node for `file`.
    fn points_at_fabric(&self, reply: &Packet, file: &str) -> bool {
        let is_node = |host: &str| host.parse().is_ok_and(|address| self.is_of_fabric(address));
        match file.split_once("://") {
            Some((_, rest)) => rest.split([':', '/']).next().is_some_and(is_node),
            None => {
                let named = reply.option(OptionCode::TFTPServerName).map(text);
                self.is_of_fabric(reply.siaddr) || named.is_some_and(|host| is_node(&host))
            }
        }
    }
}

/// Returns the boot file of a reply; an empty name if it has a boot menu instead.
fn boot_file(reply: &Packet) -> Option<String> {
    let names = [reply.option(OptionCode::BootfileName).unwrap_or_default(), &reply.file];
    let file = names.into_iter().map(text).find(|name| !name.is_empty());
    let is_pxe =
        reply.option(OptionCode::ClassIdentifier).is_some_and(|class| class.starts_with(b"PXEClient"));
    // Firmware prefers any PXE server to a proxy, even one with an empty menu.
    file.or_else(|| is_pxe.then(String::new))
}

/// Returns the text of a field or an option, which may end with a NUL.
fn text(bytes: &[u8]) -> String {
    let bytes: Vec<u8> = bytes.iter().copied().take(MAX_FILE).take_while(|byte| *byte != 0).collect();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Encodes the INFORM by which the node at `own` asks what the sender of `request` gets.
fn inform(request: &Packet, mac: [u8; 6], xid: u32, own: Ipv4Addr) -> Vec<u8> {
    let none = Ipv4Addr::UNSPECIFIED;
    let mut message = Message::new_with_id(xid, own, none, none, none, &mac);
    message.opts_mut().insert(DhcpOption::MessageType(MessageType::Inform));
    for code in DESCRIBING {
        if let Some(value) = request.option(code).filter(|value| value.len() <= MAX_ECHOED_OPTION) {
            message.opts_mut().insert(DhcpOption::Unknown(UnknownOption::new(code, value.to_vec())));
        }
    }
    encode_padded(&message)
}
