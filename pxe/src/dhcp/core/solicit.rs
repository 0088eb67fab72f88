//! Decides which router solicitations this node answers: those of machines that it boots.
//!
//! iPXE waits 13 s for IPv6 autoconfiguration unless a router advertisement ends the wait. Over IPv6 it even asks
//! for no address without one. Only booting clients get one, and only while this node acts as a full DHCP server.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use super::{Core, Request};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::Mode;
use crate::dhcp::lease::Holder;
use crate::dhcp::time::Time;
use crate::ipv6::packet::Target;
use crate::ra::{self, Advertisement, Purpose, Router, Solicitation};

/// How long after its last boot packet a client counts as booting.
const BOOT_WINDOW: Duration = Duration::from_secs(180);
/// Most booting clients remembered. The oldest are forgotten first; they wait 13 s longer.
const MAX_BOOTING: usize = 4096;
/// Number of solicitations left to the router before a node answers, in case the router is dead.
/// iPXE sends five within 2 s, and then gives up.
const ROUTER_TURNS: usize = 4;
/// Longest time between two solicitations of one attempt.
const ONE_ATTEMPT: Duration = Duration::from_secs(2);

/// A client that boots.
#[derive(Debug, Clone, Copy)]
struct Boot {
    seen: Time,
    /// How many solicitations it has sent since.
    solicitations: usize,
    last_solicitation: Option<Time>,
    uses_ipv6: bool,
}

/// The booting clients.
#[derive(Debug, Default)]
pub(super) struct Booting {
    clients: HashMap<ClientKey, Boot>,
    by_age: BTreeSet<(Time, ClientKey)>,
}

impl Booting {
    fn note(&mut self, now: Time, key: ClientKey, uses_ipv6: bool) {
        let boot = Boot { seen: now, solicitations: 0, last_solicitation: None, uses_ipv6 };
        if let Some(earlier) = self.clients.insert(key, boot) {
            self.by_age.remove(&(earlier.seen, key));
        }
        self.by_age.insert((now, key));
        if self.clients.len() > MAX_BOOTING
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.clients.remove(&oldest);
        }
    }

    fn get_mut(&mut self, now: Time, key: &ClientKey) -> Option<&mut Boot> {
        self.clients.get_mut(key).filter(|boot| now.since(boot.seen) <= BOOT_WINDOW)
    }
}

impl Core {
    pub(super) fn note_boot(&mut self, request: &Request) {
        if request.client.class.boots() {
            let uses_ipv6 = request.ipv6.is_some() || !self.families().has_ipv4();
            self.booting.note(self.now, request.key(), uses_ipv6);
        }
    }

    /// Notes a DHCPv4 request of iPXE in a fabric without IPv4. iPXE sends these between its solicitations.
    pub(super) fn note_ipxe(&mut self, request: &Request) {
        let last = self.booting.get_mut(self.now, &request.key()).and_then(|boot| boot.last_solicitation);
        if last.is_none_or(|at| self.now.since(at) >= ONE_ATTEMPT) {
            self.note_boot(request);
        }
    }

    /// Returns this node's answer to a router solicitation from this Ethernet address.
    pub fn advertisement(&mut self, now: Time, mac: [u8; 6], asked: Solicitation) -> Option<Advertisement> {
        let own = self.settings.config.own.mac()?;
        let key = ClientKey::ethernet(mac);
        // Some devices and installers ask for no address without an advertisement either.
        if self.serves_plain_ipv6(key) && self.booting.get_mut(now, &key).is_none() {
            self.booting.note(now, key, true);
        }
        if !self.answers_solicitation(now, mac) {
            return None;
        }
        let uses_ipv6 = self.booting.get_mut(now, &key)?.uses_ipv6;
        Some(match self.own_prefix().filter(|_| uses_ipv6) {
            Some(prefix) => ra::advertise_prefix(
                own,
                Target { mac, address: asked.source },
                prefix,
                Purpose::AskForAddress,
            ),
            None => ra::advertise(own, mac, asked),
        })
    }

    /// Whether this node answers a router solicitation from this Ethernet address. The node that gave the client its
    /// lease answers the first one; each further rank waits for one more, in case that node is gone.
    pub fn answers_solicitation(&mut self, now: Time, mac: [u8; 6]) -> bool {
        self.advance(now);
        if self.acting() != Mode::Full || !self.serves(self.settings.subnets.first()) {
            return false;
        }
        let key = ClientKey::ethernet(mac);
        let has_good_router = self.routers().any(Router::lets_ipxe_boot);
        let turns = self.turns_before(&key);
        let Some(boot) = self.booting.get_mut(self.now, &key) else { return false };
        let earlier = boot.solicitations;
        boot.solicitations += 1;
        boot.last_solicitation = Some(self.now);
        // iPXE takes only the first advertisement, and that of a router gives it a route too.
        earlier >= if boot.uses_ipv6 && has_good_router { turns.max(ROUTER_TURNS) } else { turns }
    }

    /// Returns how many solicitations of a client this node leaves to other nodes before it answers.
    fn turns_before(&self, key: &ClientKey) -> usize {
        let lease = self.table.get(&Holder::Client(*key)).filter(|lease| lease.is_live(self.now));
        let author =
            lease.map(|lease| lease.version.author).filter(|author| self.nodes_on_link().contains(author));
        let rank = self.rank_in(self.settings.subnets.first(), key);
        match author {
            Some(author) if author == self.me => 0,
            Some(_) => rank + 1,
            None => rank,
        }
    }
}
