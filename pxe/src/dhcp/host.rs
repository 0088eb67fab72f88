//! The DHCP client of a machine, as a state machine without I/O (RFC 2131 §3.1, §3.2, §4.4).
//!
//! Contract: call [`Client::poll`] after each input, and at [`Client::deadline`] at the latest. Times are those of one
//! monotonic clock. [`socket`] sends and receives the packets of a running machine.
//!
//! A change of the address breaks all connections of a machine, so the client departs from the RFC in two ways:
//!
//! - It keeps an address whose lease has ended, and continues to ask. An offline server cannot reassign the address.
//! - It gives up only an address of the site, when a site's server refuses that address or offers another. So neither a
//!   router that somebody has plugged in, nor a change of the configuration, moves the machines of a fabric.
//!
//! A *site's server* is any DHCP server that is no node. Whose answers count depends on the [`Authority`] that the caller sets:
//!
//! | authority | leases come from | the address is the site's |
//! |---|---|---|
//! | auto | any server, but only nodes while a node's lease lasts | if a site's server has leased it |
//! | fabric | nodes | never |
//! | site | any server except nodes | always |
//!
//! Before a site has leased the address, one NAK proves nothing: an authoritative server refuses even a reserved address
//! until the client has asked with a DISCOVER, and a home router refuses all addresses of other networks.

mod message;
pub mod socket;
mod terms;
#[cfg(test)]
mod tests;

use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::message::{Details, Message};
pub use self::message::{Identity, Outgoing};
pub use self::terms::{Lease, Route, Terms, domain_names, routes, search_list};
use super::packet::{BOOT_REPLY, MessageType, OptionCode, Packet};
use super::probe::marked_fabric;
use super::subnet::{Authority, Network};

/// Seconds between the packets of a client without a confirmed lease; the last pause repeats.
/// dnsmasq pings an address for 3 s before it offers it.
const PAUSES: [u64; 11] = [1, 2, 4, 4, 4, 4, 8, 8, 16, 32, 64];
/// Requests for the present address before the first DISCOVER. They outlast the 30 s of spanning tree.
const CONFIRMATIONS: usize = 8;
/// REQUESTs for an offer after which the client looks for another server.
const MAX_REQUESTS: u32 = 3;
/// How long the client waits for an ACK after a NAK: a server refuses the addresses of another one on its link.
const REFUSAL_WAIT: Duration = Duration::from_secs(1);
/// Time for the machine to remove a refused address. Until then the address would answer a server's ping, and seem taken.
const WITHDRAWAL_WAIT: Duration = Duration::from_secs(1);
/// Pause between two *claims*: REQUESTs for the present address, sent to a server that has offered another address.
const CLAIM_PAUSE: Duration = Duration::from_secs(3600);
/// Pause after a DECLINE (RFC 2131 §3.1).
const DECLINE_PAUSE: Duration = Duration::from_secs(10);

/// A machine's lease, and whether a server has refused its address. Saved, so that the next process continues with it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientLease {
    /// The last lease, even if it has ended.
    pub lease: Option<Lease>,
    /// The server that has refused the address since then.
    pub refused_by: Option<Ipv4Addr>,
    /// Whether the machine must not use the address any more.
    pub is_withdrawn: bool,
    /// Whether the lease is a site's, but has the routes and name servers that the nodes gave before.
    #[serde(default)]
    pub has_fabric_network: bool,
    /// Whether the server had offered another address, and has granted this one only once.
    #[serde(default)]
    pub is_claimed: bool,
}

impl ClientLease {
    /// Returns the last lease, if a server outside of all fabrics has granted it.
    #[must_use]
    pub fn site_lease(&self) -> Option<&Lease> {
        self.lease.as_ref().filter(|lease| !lease.terms.is_from_node)
    }

    /// Returns the last lease, if a node has granted it.
    #[must_use]
    pub fn node_lease(&self) -> Option<&Lease> {
        self.lease.as_ref().filter(|lease| lease.terms.is_from_node)
    }
}

/// The states of RFC 2131 §4.4, figure 5. INIT and INIT-REBOOT end with their first packet, so they need no variants.
///
/// [`Client::state`] derives the state, because time and a new [`Policy`] change it too. Unlike in the RFC, replies count
/// in every state: a running machine alternates between REBOOTING and SELECTING, and either packet may be answered late.
#[derive(Debug, Clone, Copy)]
enum State<'a> {
    /// INIT and SELECTING: broadcasts DISCOVERs, and waits for an offer.
    Selecting,
    /// REQUESTING: broadcasts REQUESTs for the chosen offer.
    Requesting(Offer),
    /// INIT-REBOOT and REBOOTING: asks any server to confirm the address that the machine uses.
    Rebooting(Ipv4Addr),
    /// BOUND: sends nothing until T1.
    Bound(&'a Lease),
    /// RENEWING: from T1, asks the server of the lease to extend it.
    Renewing(&'a Lease, Ipv4Addr),
    /// REBINDING: from T2, asks any server to extend the lease.
    Rebinding(&'a Lease, Ipv4Addr),
}

/// The offer that the client has chosen.
#[derive(Debug, Clone, Copy)]
struct Offer {
    server: Ipv4Addr,
    address: Ipv4Addr,
    /// Whether the client asks for its present address in place of the offered one.
    is_claim: bool,
    requests: u32,
}

/// A NAK that an ACK of another server may still overrule.
#[derive(Debug, Clone, Copy)]
struct Nak {
    server: Ipv4Addr,
    is_from_node: bool,
    /// Whether this NAK suffices to withdraw the address, provided that its server has the authority.
    is_final: bool,
}

/// What the node tells the client about its machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policy {
    /// Who assigns the machine's address.
    pub authority: Authority,
    /// Whether the routes and name servers that nodes have given stay when another server takes the lease over.
    pub keeps_fabric_network: bool,
    /// The networks that the machine may move to before it has a site's lease. If there are none, it may move to any.
    pub networks: Vec<Network>,
    /// The host name that servers get, for dynamic DNS.
    pub name: Option<String>,
}

/// The client of one interface.
#[derive(Debug)]
pub struct Client {
    identity: Identity,
    transaction: u32,
    /// The address that DISCOVERs ask for.
    preferred: Option<Ipv4Addr>,
    /// The address that the machine runs with. Without one, the client starts in INIT and takes any offer.
    address: Option<Ipv4Addr>,
    /// Whether the machine can give up its address. The first stage of a boot cannot.
    may_change_address: bool,
    policy: Policy,
    client_lease: ClientLease,
    /// Whether the lease must be confirmed before it is due, because the link may be another one.
    needs_confirmation: bool,
    /// Whether DISCOVERs start without waiting for [`CONFIRMATIONS`] REQUESTs, because the server may not know the machine.
    discovers_at_once: bool,
    offer: Option<Offer>,
    pending_nak: Option<Nak>,
    /// When the client may answer the offer of another address with a request for its own.
    claim_at: Duration,
    /// Packets without an answer.
    sent: usize,
    /// When the client sent the first packet since its last lease, or since its link returned.
    began_at: Option<Duration>,
    /// The field `secs` of the last packet.
    seconds: u16,
    sent_at: Duration,
    send_at: Duration,
}

impl Client {
    /// Makes the client of a machine without an address. It asks for `preferred`. `transaction` must be random.
    #[must_use]
    pub fn new(identity: Identity, transaction: u32, preferred: Option<Ipv4Addr>) -> Self {
        Self {
            identity,
            transaction,
            preferred,
            address: None,
            may_change_address: false,
            policy: Policy::default(),
            client_lease: ClientLease::default(),
            needs_confirmation: false,
            discovers_at_once: false,
            offer: None,
            pending_nak: None,
            claim_at: Duration::ZERO,
            sent: 0,
            began_at: None,
            seconds: 0,
            sent_at: Duration::ZERO,
            send_at: Duration::ZERO,
        }
    }

    /// Makes the client of a machine that uses `address`. Without a lease in `client_lease`, it asks for one at once.
    #[must_use]
    pub fn running(
        identity: Identity,
        transaction: u32,
        address: Ipv4Addr,
        client_lease: ClientLease,
    ) -> Self {
        Self { address: Some(address), client_lease, ..Self::new(identity, transaction, Some(address)) }
    }

    /// Allows the client to give up its address, and to take another.
    pub fn allow_move(&mut self) {
        if !self.may_change_address {
            self.may_change_address = true;
            self.act_on_refusal();
            if self.client_lease.is_claimed {
                self.ask_now();
            }
        }
    }

    /// Sets the policy. If the server of the machine's lease has lost the authority, the client asks for another at once.
    pub fn set_policy(&mut self, policy: Policy) {
        let is_new = policy.authority != self.policy.authority;
        self.policy = policy;
        match self.policy.authority {
            _ if !is_new => {}
            Authority::Site if self.client_lease.node_lease().is_some() => self.site_server_appeared(),
            Authority::Site => self.act_on_refusal(),
            Authority::Fabric if self.client_lease.site_lease().is_some() => self.ask_now(),
            Authority::Fabric | Authority::Auto => {}
        }
    }

    /// Asks at once, if the machine waits for a lease of the site's server.
    pub fn site_server_appeared(&mut self) {
        let waits = self.client_lease.site_lease().is_none() || self.sent > 1;
        if self.policy.authority == Authority::Site && waits && self.offer.is_none() {
            self.discovers_at_once = true;
            self.ask_now();
        }
    }

    /// Asks again at once, if a server has refused the address and the client would accept its NAK now.
    fn act_on_refusal(&mut self) {
        if self.client_lease.refused_by.is_some()
            && !self.client_lease.is_withdrawn
            && self.accepts_nak_from(false)
        {
            self.claim_at = Duration::ZERO;
            self.ask_now();
        }
    }

    fn ask_now(&mut self) {
        self.sent = 0;
        self.send_at = Duration::ZERO;
    }

    /// Confirms the lease at once. A switch forgets its binding when a link drops, and the cable may lead elsewhere now.
    pub fn link_returned(&mut self) {
        self.needs_confirmation = true;
        self.began_at = None;
        self.ask_now();
    }

    /// Returns for how long the client has been asking without getting a lease.
    #[must_use]
    pub fn waited(&self, now: Duration) -> Duration {
        self.began_at.map_or(Duration::ZERO, |began| now.saturating_sub(began))
    }

    /// Returns the lease, if it is in force and its server has the authority.
    fn valid_lease(&self, now: Duration) -> Option<&Lease> {
        let is_in_force = |lease: &&Lease| now < lease.ends_at && self.client_lease.refused_by.is_none();
        let lease = self.client_lease.lease.as_ref().filter(is_in_force)?;
        self.takes_lease(now, lease.terms.is_from_node).then_some(lease)
    }

    /// Whether the policy allows a lease from a node (if `is_from_node`), or from another server (if not).
    fn takes_lease(&self, now: Duration, is_from_node: bool) -> bool {
        match self.policy.authority {
            Authority::Auto => {
                is_from_node || self.client_lease.node_lease().is_none_or(|lease| lease.ends_at <= now)
            }
            Authority::Fabric => is_from_node,
            Authority::Site => !is_from_node,
        }
    }

    /// Returns the state of the lease.
    #[must_use]
    pub fn client_lease(&self) -> &ClientLease {
        &self.client_lease
    }

    /// Whether the client expects a reply.
    #[must_use]
    pub fn is_asking(&self) -> bool {
        self.sent > 0
    }

    /// Returns the time of the next packet.
    #[must_use]
    pub fn deadline(&self) -> Duration {
        self.send_at
    }

    /// Returns the packet that is due.
    pub fn poll(&mut self, now: Duration) -> Option<Outgoing> {
        if now < self.send_at {
            return None;
        }
        if let Some(nak) = self.pending_nak.take() {
            let was_withdrawn = self.client_lease.is_withdrawn;
            self.apply_nak(nak);
            if self.client_lease.is_withdrawn && !was_withdrawn {
                self.send_at = now + WITHDRAWAL_WAIT;
                return None;
            }
        }
        self.offer = self.offer.filter(|offer| offer.requests < MAX_REQUESTS);
        let (message, next) = match self.state(now) {
            State::Selecting => (Message::Discover(self.preferred), now + self.pause()),
            State::Requesting(offer) => {
                self.offer = Some(Offer { requests: offer.requests + 1, ..offer });
                (Message::Select { server: offer.server, address: offer.address }, now + self.pause())
            }
            State::Rebooting(address) => (Message::Confirm(address), now + self.pause()),
            State::Bound(lease) => {
                self.send_at = lease.renew_at;
                return None;
            }
            State::Renewing(lease, address) => {
                (Message::Renew { server: lease.terms.server, address }, lease.retry_at(now, lease.rebind_at))
            }
            State::Rebinding(lease, address) => {
                (Message::Rebind(address), lease.retry_at(now, lease.ends_at))
            }
        };
        self.sent = self.sent.saturating_add(1);
        self.sent_at = now;
        self.send_at = next;
        self.began_at.get_or_insert(now);
        // A REQUEST repeats the value of its DISCOVER, so that relays treat both alike (RFC 2131 §3.1).
        if !matches!(message, Message::Select { .. }) {
            self.seconds = self.waited(now).as_secs().try_into().unwrap_or(u16::MAX);
        }
        Some(message.encode(&self.details()))
    }

    fn details(&self) -> Details<'_> {
        Details {
            identity: &self.identity,
            transaction: self.transaction,
            seconds: self.seconds,
            name: self.policy.name.as_deref(),
        }
    }

    /// Returns the state that decides the next packet.
    fn state(&self, now: Duration) -> State<'_> {
        // Confirm a claimed address at once: dnsmasq would refuse the renewal if it has reserved another address.
        // It is better to change the address now than while the machine runs jobs.
        let must_confirm = self.needs_confirmation || self.client_lease.is_claimed && self.may_change_address;
        if !must_confirm && let Some((lease, address)) = self.valid_lease(now).zip(self.address) {
            return if now < lease.renew_at {
                State::Bound(lease)
            } else if now < lease.rebind_at {
                State::Renewing(lease, address)
            } else {
                State::Rebinding(lease, address)
            };
        }
        match (self.offer, self.address) {
            (Some(offer), _) => State::Requesting(offer),
            (None, Some(address)) if !self.client_lease.is_withdrawn && !self.is_discover_due() => {
                State::Rebooting(address)
            }
            (None, _) => State::Selecting,
        }
    }

    /// Whether a running machine sends a DISCOVER next. It alternates them with REQUESTs if servers may not know it.
    fn is_discover_due(&self) -> bool {
        // A server that has lost the lease answers only a DISCOVER. One that gives out no more leases answers only a REQUEST.
        let may_be_unknown =
            self.discovers_at_once || self.sent >= CONFIRMATIONS || self.client_lease.refused_by.is_some();
        may_be_unknown && self.sent.is_multiple_of(2)
    }

    /// Returns the pause after this packet. It varies by up to an eighth, so that machines drift apart (RFC 2131 §4.1).
    fn pause(&self) -> Duration {
        // An offer lasts only seconds.
        let step = self.offer.map_or(self.sent, |offer| offer.requests as usize);
        let pause = Duration::from_secs(PAUSES[step.min(PAUSES.len() - 1)]);
        pause + pause * (self.transaction % 64) / 512
    }

    fn apply_nak(&mut self, Nak { server, is_from_node, is_final }: Nak) {
        if self.client_lease.refused_by.replace(server).is_none() {
            self.sent = 0;
        }
        self.client_lease.is_withdrawn |= is_final && self.accepts_nak_from(is_from_node);
    }

    /// Whether `address`, of a server or of its offer, can belong to the machine's site.
    fn is_of_site(&self, address: Ipv4Addr) -> bool {
        let networks = &self.policy.networks;
        let is_listed = networks.is_empty() || networks.iter().any(|network| network.contains(address));
        is_listed || self.client_lease.site_lease().is_some()
    }

    /// Whether the client gives up its address at the NAK of a node (`is_from_node`), or of another server.
    fn accepts_nak_from(&self, is_from_node: bool) -> bool {
        let site_decides = match self.policy.authority {
            Authority::Auto => self.client_lease.site_lease().is_some(),
            Authority::Fabric => false,
            Authority::Site => true,
        };
        self.may_change_address && !is_from_node && site_decides
    }

    /// Handles a packet to port 68. Returns a lease that a server has granted: [accept](Self::accept) or
    /// [decline](Self::decline) it.
    pub fn receive(&mut self, now: Duration, bytes: &[u8]) -> Option<Lease> {
        let reply = Packet::parse(bytes).ok()?;
        let is_ours =
            reply.op == BOOT_REPLY && reply.xid == self.transaction && reply.chaddr() == self.identity.mac;
        let server = reply.address_option(OptionCode::ServerIdentifier).filter(|_| is_ours)?;
        let is_chosen = self.offer.is_some_and(|offer| offer.server == server);
        let is_from_node = marked_fabric(&reply).is_some();
        let may_lease = self.takes_lease(now, is_from_node);
        match reply.message_type {
            MessageType::Offer if may_lease => self.on_offer(now, &Terms::of(&reply)?),
            MessageType::Ack if may_lease => {
                let is_offered = is_chosen && self.offer.is_some_and(|offer| offer.address == reply.yiaddr);
                let is_present = self.address == Some(reply.yiaddr);
                return Lease::of(&reply, self.sent_at).filter(|_| is_offered || is_present);
            }
            // The client restarts only at its next timeout, so that a server that always refuses causes no flood.
            MessageType::Nak if is_chosen || self.offer.is_none() => {
                if !may_lease && self.policy.authority != Authority::Auto {
                    return None;
                }
                let is_about_present =
                    self.offer.take().is_none_or(|offer| self.address == Some(offer.address));
                if self.address.is_some() && is_about_present {
                    let is_repeated = self.client_lease.refused_by == Some(server) && self.is_of_site(server);
                    let is_final = is_chosen || is_repeated || self.client_lease.site_lease().is_some();
                    self.on_nak(now, Nak { server, is_from_node, is_final });
                }
            }
            _ => {}
        }
        None
    }

    /// Handles a NAK of the present address.
    fn on_nak(&mut self, now: Duration, nak: Nak) {
        // A home router refuses all addresses of other networks. So while a site's lease lasts, another server's NAK counts
        // only if the link has been down, and `CONFIRMATIONS` requests since then have brought no ACK.
        let is_other_server = self
            .client_lease
            .site_lease()
            .is_some_and(|lease| now < lease.ends_at && lease.terms.server != nak.server);
        if is_other_server && !(self.needs_confirmation && self.sent >= CONFIRMATIONS) {
            return;
        }
        if self.pending_nak.is_none() || !nak.is_from_node {
            self.pending_nak = Some(nak);
        }
        if self.client_lease.refused_by.is_none() || nak.is_final && self.accepts_nak_from(nak.is_from_node) {
            self.send_at = self.send_at.min(now + REFUSAL_WAIT);
        }
    }

    /// Chooses the first offer that the machine can take.
    fn on_offer(&mut self, now: Duration, offered: &Terms) {
        if self.offer.is_some() {
            return;
        }
        let mut address = offered.address;
        if let Some(present) = self.address.filter(|present| *present != address) {
            if offered.is_from_node || self.valid_lease(now).is_some() || !self.is_of_site(address) {
                return;
            }
            if !self.client_lease.is_withdrawn && now >= self.claim_at {
                // dnsmasq offers no address that answers its ping, even to the host that answers. But it grants a REQUEST for it.
                self.claim_at = now + CLAIM_PAUSE;
                address = present;
            } else if !self.accepts_nak_from(offered.is_from_node) {
                self.client_lease.refused_by = Some(offered.server);
                return;
            }
        }
        self.offer = Some(Offer {
            server: offered.server,
            address,
            is_claim: address != offered.address,
            requests: 0,
        });
        self.send_at = now;
    }

    /// Takes a lease that [`Self::receive`] has returned.
    pub fn accept(&mut self, mut lease: Lease) {
        let ClientLease { lease: earlier, has_fabric_network, .. } = std::mem::take(&mut self.client_lease);
        let of_fabric =
            earlier.map(|lease| lease.terms).filter(|terms| terms.is_from_node || has_fabric_network);
        let mut client_lease = ClientLease {
            is_claimed: self.offer.is_some_and(|offer| offer.is_claim),
            ..ClientLease::default()
        };
        match of_fabric {
            // Keep prefix and routes: wrong ones in a new configuration would cut the machine off from the corrected one.
            Some(earlier) if lease.terms.is_from_node => {
                lease.terms.prefix = earlier.prefix;
                lease.terms.routes = earlier.routes;
            }
            Some(earlier) if self.policy.keeps_fabric_network => {
                let Terms { address, server, .. } = lease.terms;
                lease.terms = Terms {
                    address,
                    server,
                    is_from_node: false,
                    mtu: None,
                    time_servers: Vec::new(),
                    ..earlier
                };
                client_lease.has_fabric_network = true;
            }
            _ => {}
        }
        let address = lease.terms.address;
        client_lease.lease = Some(lease);
        // Late replies belong to the old transaction.
        let transaction = self.transaction.wrapping_add(1);
        let next = Self::running(self.identity, transaction, address, client_lease);
        *self = Self {
            may_change_address: self.may_change_address,
            policy: std::mem::take(&mut self.policy),
            ..next
        };
    }

    /// Refuses a lease whose address another host uses. Returns the packet that tells the server.
    pub fn decline(&mut self, now: Duration, lease: &Lease) -> Outgoing {
        self.offer = None;
        self.send_at = now + DECLINE_PAUSE;
        let Terms { server, address, .. } = lease.terms;
        Message::Decline { server, address }.encode(&self.details())
    }
}
