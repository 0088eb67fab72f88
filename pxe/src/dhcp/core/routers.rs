//! Tracks the IPv6 routers of the link, and sends a client the router advertisement that it needs if no router does.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::time::Duration;

use super::{Core, Request};
use crate::dhcp::client::ClientKey;
use crate::dhcp::lease::Holder;
use crate::dhcp::time::Time;
use crate::dhcp::v6::Outgoing;
use crate::dhcp::v6::request::Sender;
use crate::ipv6::Prefix;
use crate::ra::{self, Purpose, Router};

/// Shortest time between two reports of a router. It advertises itself every few minutes, and anybody can forge one.
const REPORT_AGAIN: Duration = Duration::from_secs(3600);
/// Most routers remembered. A link has one or two.
const MAX_ROUTERS: usize = 8;

/// What this node has received from routers.
#[derive(Debug, Default)]
pub(super) struct Routers {
    /// The latest advertisement of each, and when it ends.
    latest: BTreeMap<Ipv6Addr, (Router, Time)>,
    reported: Option<Time>,
}

impl Core {
    /// Asks the routers of the link to advertise themselves, if this node has IPv6.
    pub(super) fn look_for_routers(&mut self) {
        if let Some(own) = self.settings.config.own.mac().filter(|_| self.own_prefix().is_some()) {
            self.ipv6.outgoing.push_back(Outgoing::Link(ra::solicit(own)));
        }
    }

    /// Notes the advertisement of the `router` with this Ethernet address, and reports one that keeps iPXE from booting.
    pub(super) fn note_router(&mut self, router: Router, mac: [u8; 6], prefix: Prefix) {
        let now = self.now;
        self.routers.latest.retain(|address, (_, ends)| now < *ends && *address != router.address);
        if router.lifetime.is_zero() || self.routers.latest.len() >= MAX_ROUTERS {
            return;
        }
        self.routers.latest.insert(router.address, (router, now + router.lifetime));
        if router.lets_ipxe_boot() || self.routers.reported.is_some_and(|at| now.since(at) < REPORT_AGAIN) {
            return;
        }
        self.routers.reported = Some(now);
        let key = ClientKey::ethernet(mac);
        let fault = if router.is_managed {
            format!(
                "does not advertise {prefix} as on-link, so iPXE may reach no node: add that prefix there"
            )
        } else {
            "advertises without the flag M (managed), so iPXE may ask for no address: set that flag on this link"
                .to_owned()
        };
        self.warn(Holder::Client(key), format!("the IPv6 router {} ({key}) {fault}", router.address));
    }

    /// Returns the routers of the link.
    pub(super) fn routers(&self) -> impl Iterator<Item = &Router> {
        self.routers.latest.values().filter(|(_, ends)| self.now < *ends).map(|(router, _)| router)
    }

    /// Sends the advertisement that a client needs before its address, unless a router does.
    pub(super) fn prepare_client(&mut self, request: &Request, prefix: Prefix) {
        let Some(exchange) = &request.ipv6 else { return };
        let Sender::Client(client) = exchange.sender else { return };
        let Some(own) = self.settings.config.own.mac() else { return };
        let names_router = self.settings.subnets.first().is_some_and(|link| !link.subnet.routers.is_empty());
        let class = request.client.class;
        let purpose = if !class.boots() && !exchange.message.is_from_machine() {
            // DHCPv6 gives an address, but no route to its neighbours.
            Purpose::AskForAddress
        } else if class.boots() && !class.is_ipxe() && !names_router && self.routers().next().is_none() {
            Purpose::SkipWait
        } else {
            return;
        };
        if !self.routers().any(|router| router.has_prefix) {
            self.ipv6.outgoing.push_back(Outgoing::Link(ra::advertise_prefix(own, client, prefix, purpose)));
        }
    }
}
