//! Decides whether a REQUEST that names another server shows that this server is on the link.
//!
//! A server may send its replies to the client alone, so that a node sees only the client. A client that takes an offer
//! has sent a DISCOVER with the same transaction id (RFC 2131 §4.3.1, §4.4.1). Without that DISCOVER the REQUEST proves
//! nothing: a laptop may name the router of its home.

use std::collections::VecDeque;

use crate::dhcp::client::ClientKey;
use crate::dhcp::core::{Core, Request};
use crate::dhcp::packet::OptionCode;

/// Most DISCOVERs remembered. If more clients ask at once, the REQUESTs of the quickest clients still count.
const MAX_DISCOVERS: usize = 1024;

/// The client and the transaction of the latest DISCOVERs, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Discovers(VecDeque<(ClientKey, u32)>);

impl Discovers {
    pub(super) fn add(&mut self, discover: &Request) {
        if self.0.len() >= MAX_DISCOVERS {
            self.0.pop_front();
        }
        self.0.push_back((discover.key(), discover.packet.xid));
    }

    /// Whether a remembered DISCOVER began the transaction of `request`.
    fn began(&self, request: &Request) -> bool {
        self.0.contains(&(request.key(), request.packet.xid))
    }
}

impl Core {
    /// Notes the server that a client chose: its REQUEST names it to the whole link.
    pub(super) fn note_chosen_server(&mut self, request: &Request) {
        let Some(server) = request.packet.address_option(OptionCode::ServerIdentifier) else { return };
        let is_on_link = request.packet.giaddr.is_unspecified() && !request.arrival.unicast;
        if !is_on_link || self.is_of_fabric(server) || self.takes_offer_through_router(request, server) {
            return;
        }
        if self.discovers.began(request) {
            let address = request.packet.address_option(OptionCode::RequestedIpAddress).unwrap_or(server);
            self.note_server(server, address, Some(request.key()));
        } else if self.may_yield() {
            self.probe_soon();
        }
        self.ask_for_boot_file(request, server);
    }
}
