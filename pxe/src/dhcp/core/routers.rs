//! Knows the IPv6 router of the link, and decides which advertisements a machine needs besides.

use std::time::Duration;

use super::super::client::ClientKey;
use super::super::lease::Holder;
use super::super::time::Time;
use super::super::v6::Outgoing;
use super::super::v6::request::Sender;
use super::{Core, Request};
use crate::ipv6::Prefix;
use crate::ra::{self, Purpose, Router};

/// Shortest time between two reports of a router. It advertises itself every few minutes, and anybody can forge one.
const REPORT_AGAIN: Duration = Duration::from_secs(3600);

/// What this node has heard from routers.
#[derive(Debug, Default)]
pub(super) struct Routers {
    /// The latest advertisement, and when it ends.
    latest: Option<(Router, Time)>,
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
    pub(super) fn note_router(&mut self, router: Router, mac: [u8; 6]) {
        self.routers.latest = Some((router, self.now + router.lifetime));
        if router.is_managed || self.routers.reported.is_some_and(|at| self.now.since(at) < REPORT_AGAIN) {
            return;
        }
        self.routers.reported = Some(self.now);
        let key = ClientKey::ethernet(mac);
        let why = format!(
            "the IPv6 router {} ({key}) advertises without the flag M (managed), so iPXE may ask for no address: set that \
             flag on this link",
            router.address
        );
        self.warn(Holder::Client(key), why);
    }

    /// Returns the router of the link.
    pub(super) fn router(&self) -> Option<Router> {
        self.routers.latest.filter(|(_, ends)| self.now < *ends).map(|(router, _)| router)
    }

    /// Sends the advertisement that a client on a link without a router needs before its address.
    pub(super) fn prepare_client(&mut self, request: &Request, prefix: Prefix) {
        let Some(exchange) = &request.ipv6 else { return };
        let Sender::Client(client) = exchange.sender else { return };
        let Some(own) = self.settings.config.own.mac() else { return };
        let names_router = self.settings.subnets.first().is_some_and(|link| !link.subnet.routers.is_empty());
        let class = request.client.class;
        let purpose = if self.device_name(request.key()).is_some() {
            // DHCPv6 gives an address, but no route to its neighbours.
            Purpose::AskForAddress
        } else if class.boots() && !class.is_ipxe() && !names_router {
            Purpose::SkipWait
        } else {
            return;
        };
        if self.router().is_none() {
            self.ipv6.outgoing.push_back(Outgoing::Link(ra::advertise_prefix(own, client, prefix, purpose)));
        }
    }
}
