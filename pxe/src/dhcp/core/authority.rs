//! Decides for each subnet whether this node assigns addresses, and notices when clients wait for the site's server.
//!
//! The configuration [may name who assigns the addresses](Authority). Otherwise [`site`](super::site) finds that out.
//!
//! The *site's server* is a DHCP server outside of the fabric. A node that *yields* to it serves only boot files.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::{Core, Request};
use crate::dhcp::config::{Authority, Mode, ServedSubnet};
use crate::dhcp::find_server::ServerOffer;
use crate::dhcp::packet::{MessageType, OptionCode};
use crate::dhcp::time::Time;

/// How long clients must ask in vain until they count as waiting. dnsmasq pings an address for 3 s before it offers it.
const LONG_WAIT: Duration = Duration::from_secs(6);
/// Time after the last DISCOVER until no client counts as waiting. The longest pause of a client is about a minute.
const GIVEN_UP: Duration = Duration::from_secs(120);
/// How long another server counts as present after it has given an address.
const RIVAL_LASTS: Duration = Duration::from_secs(300);

/// What a node knows of the site's DHCP server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SiteState {
    /// Who assigns the addresses of the node's link, according to the configuration.
    pub authority: Authority,
    /// The offer of the server that the node has yielded to: see [`Core::site_offer`].
    pub offer: Option<ServerOffer>,
    /// How often operators had asked the nodes to take over when the site's server was last seen.
    pub takeovers: u64,
    /// Whether machines ask for addresses, and get none from the site's server.
    pub has_waiting_clients: bool,
    /// Another server that has lately given an address, and to which the nodes do not yield.
    pub rival: Option<Ipv4Addr>,
    /// Whether the nodes assigned the addresses before the server of `offer` appeared.
    /// The caller must not store such a server for the next start.
    pub is_newcomer: bool,
    /// Whether the node answers only listed machines, because another fabric was on the link first.
    pub defers_to_fabric: bool,
}

/// The times of the first and the last DISCOVER left to the site's server since that server last assigned an address.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unanswered {
    first: Time,
    last: Time,
}

impl Core {
    /// Returns what this node knows of the site's server.
    #[must_use]
    pub fn site_state(&self, now: Time) -> SiteState {
        let is_long =
            |wait: Unanswered| wait.last.since(wait.first) >= LONG_WAIT && now.since(wait.last) < GIVEN_UP;
        let authority = self.settings.link_authority();
        let is_rival = |(server, seen): &(Ipv4Addr, Time)| {
            (authority == Authority::Fabric || self.may_yield())
                && now.since(*seen) < RIVAL_LASTS
                && !self.is_of_fabric(*server)
        };
        SiteState {
            authority,
            rival: self.site.rival.filter(is_rival).map(|(server, _)| server),
            offer: self.site_offer(),
            is_newcomer: self.site.has_yielded_to_newcomer(),
            defers_to_fabric: self.defers_to_fabric(now),
            takeovers: self.site.outlasted_takeovers(),
            has_waiting_clients: self.unanswered.is_some_and(is_long),
        }
    }

    /// Returns the mode in which this node answers the clients of a subnet.
    pub(super) fn acting_in(&self, served: Option<&ServedSubnet>) -> Mode {
        let may_assign = matches!(self.settings.config.mode, Mode::Auto | Mode::Full);
        match served.filter(|_| may_assign).map(|served| served.subnet.authority) {
            Some(Authority::Site) => Mode::Proxy,
            Some(Authority::Fabric) if self.settings.is_on_its_subnet() => Mode::Full,
            _ => self.acting(),
        }
    }

    /// Returns the mode in which this node answers a request.
    pub(super) fn acting_for(&self, request: &Request) -> Mode {
        self.acting_in(self.subnet_of_request(request))
    }

    /// Returns the subnet of a request's client. A client that has an address bypasses its relay.
    pub(super) fn subnet_of_request(&self, request: &Request) -> Option<&ServedSubnet> {
        let own =
            self.settings.subnet_of(request.packet.ciaddr).filter(|_| request.came_to_this_node_alone());
        own.or_else(|| self.settings.subnet_for(&request.packet))
    }

    /// Notes whether a machine looks for the site's server, or has found it.
    pub(super) fn note_waiting(&mut self, request: &Request) {
        let now = self.now;
        if let Some(server) = request.packet.address_option(OptionCode::ServerIdentifier) {
            if !self.is_of_fabric(server) {
                self.unanswered = None;
            }
        } else if request.packet.message_type == MessageType::Discover
            && self.acting_for(request) == Mode::Proxy
            && (request.client.class.boots() || self.knows(request))
        {
            let earlier = self.unanswered.filter(|earlier| now.since(earlier.last) < GIVEN_UP);
            let first = earlier.map_or(now, |earlier| earlier.first);
            self.unanswered = Some(Unanswered { first, last: now });
            if now.since(first) >= LONG_WAIT {
                self.check_newcomer();
            }
        }
    }
}
