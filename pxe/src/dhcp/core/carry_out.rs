//! Executes the plan that [`super::decide`] made for a request: changes leases, sends the reply, reports and counts.
//!
//! A *standby* is a node that answers because the nodes ranked before it stayed silent. A *block* is a lease that marks an
//! address as used by an unknown host. An *untrusted port* is a switch port whose DHCP replies are dropped by DHCP snooping.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use super::decide::Plan;
use super::{Core, Output, REPORT_FULL_AGAIN, Request, TAKEN_HOLD};
use crate::dhcp::config::ServedSubnet;
use crate::dhcp::event::{BootEvent, FULL_POOL, Stage};
use crate::dhcp::lease::{Holder, Lease, LeaseState, Version, compare_counters};
use crate::dhcp::packet::{CLIENT_PORT, MessageType, OptionCode, Packet, SERVER_PORT};
use crate::dhcp::reply::{self, Answer};
use crate::dhcp::time::Time;
use crate::dhcp::v6;

/// Shortest lease, whatever the client asks for: with a shorter one it would renew constantly.
const MIN_LIFETIME: Duration = Duration::from_secs(60);
/// An ACK for a repeated REQUEST writes no new record if the existing record ends at most this much earlier.
/// Standbys answer within this time of the first rank.
const ONE_EXCHANGE: Duration = Duration::from_secs(2);
/// Declined addresses and those of unknown hosts may block at most 1/N of a pool: a hostile client could otherwise
/// decline all of it.
const MAX_TAKEN_SHARE: u32 = 4;

impl Core {
    /// Executes `plan`. An offer may have to wait for a probe; the request is then queued and decided again.
    pub(super) fn carry_out(&mut self, request: &Request, plan: &Plan, as_standby: bool) {
        let cleared = match plan {
            Plan::Offer(choice) => self.clear_offer(request, choice, as_standby),
            _ => Some(as_standby),
        };
        let Some(as_standby) = cleared else { return };
        if !matches!(plan, Plan::Silent | Plan::OtherServerChosen | Plan::UnknownRelay | Plan::PoolFull) {
            self.standby.remove(&request.key());
            self.counters.standby_answers += u64::from(as_standby);
            let stage = match request.packet.message_type {
                MessageType::Discover => Stage::Discover,
                MessageType::Inform => Stage::Inform,
                _ => Stage::Request,
            };
            self.emit(event(request, stage));
            self.observe_request(request, plan);
            self.note_answer(request, plan);
        }
        match *plan {
            Plan::Silent => {}
            Plan::OtherServerChosen => {
                self.standby.remove(&request.key());
                self.free_own_offer(request);
            }
            Plan::UnknownRelay => {
                let relay = request.packet.selected_link().unwrap_or(request.packet.giaddr);
                self.leave_unanswered(request, &format!("no subnet is configured for its relay {relay}"));
            }
            Plan::PoolFull => {
                self.counters.pool_full += 1;
                self.leave_unanswered(request, FULL_POOL);
                self.report_full_pool(request);
            }
            Plan::Offer(choice) => {
                if let Some(offer) = choice.reclaims {
                    self.counters.reclaimed_offers += 1;
                    self.end(offer);
                }
                self.offer(request, choice.address);
            }
            Plan::Ack(address) => self.ack(request, address),
            // Writes no lease: the node's `Member` lease protects the address, and each new record would go to all nodes.
            Plan::NodeAck(address) => {
                self.counters.acks += 1;
                self.send_lease(request, MessageType::Ack, address, Stage::Ack);
            }
            Plan::InformAck => self.inform_ack(request),
            Plan::Nak(why) => self.nak(request, why),
            Plan::ProxyOffer => self.proxy(request, MessageType::Offer, Stage::ProxyOffer),
            Plan::ProxyAck => self.proxy(request, MessageType::Ack, Stage::ProxyAck),
        }
    }

    pub(super) fn leave_unanswered(&mut self, request: &Request, why: &str) {
        self.counters.unanswered += 1;
        self.emit(BootEvent { reason: Some(why.to_owned()), ..event(request, Stage::Unanswered) });
    }

    /// Reports a full pool with its likely causes. No server can tell invented MAC addresses from real ones.
    fn report_full_pool(&mut self, request: &Request) {
        if self.reported_full.is_some_and(|at| self.now.since(at) < REPORT_FULL_AGAIN) {
            return;
        }
        self.reported_full = Some(self.now);
        let size = self.settings.subnet_for(&request.packet).map_or(0, |served| served.pool.size());
        let kept = if self.settings.pool_machines().is_empty() { "" } else { " or kept for listed machines" };
        let reason = format!(
            "all {size} addresses of the pool are held{kept}: widen the pool (`bootfabric config set`), or, if there are fewer machines \
             than that, look for one that invents MAC addresses (`bootfabric status` lists the leases)"
        );
        self.emit(BootEvent { reason: Some(reason), ..event(request, Stage::PoolFull) });
    }

    /// Offers an address and reserves it. A live lease of the same address that lasts longer than the offer stays
    /// unchanged, because anybody can send a DISCOVER with this MAC address.
    fn offer(&mut self, request: &Request, address: Ipv4Addr) {
        let hold = self.settings.config.times.offer;
        let until = self.now + hold;
        let lasts = self.table.get(&request.holder()).is_some_and(|lease| {
            // Behind untrusted ports every node makes this offer, and one record is enough.
            let is_shared = request.is_repeated && lease.version.author != self.me;
            let needed = if is_shared { self.now + hold * 3 / 4 } else { until };
            let longer = lease.expires.is_none_or(|expires| expires >= needed);
            lease.address == address && lease.is_live(self.now) && longer
        });
        self.hold_offer(request.key(), address, until);
        if !lasts {
            self.probe_if_in_doubt(address, &request.holder());
            self.write(request.holder(), address, LeaseState::Offered, hold);
        }
        self.counters.offers += 1;
        self.send_lease(request, MessageType::Offer, address, Stage::Offer);
    }

    fn ack(&mut self, request: &Request, address: Ipv4Addr) {
        let lifetime = self.lifetime(request);
        // Behind untrusted ports many nodes answer a repeated request, and one record is enough.
        let is_recorded = |lease: &Lease| {
            let lasts = lease.expires.is_some_and(|end| end + ONE_EXCHANGE >= self.now + lifetime);
            lease.state == LeaseState::Bound && lease.address == address && lasts
        };
        if !(request.is_repeated && self.table.get(&request.holder()).is_some_and(is_recorded)) {
            self.write(request.holder(), address, LeaseState::Bound, lifetime);
        }
        self.confirmed.acked(request.key(), address, self.now + lifetime, self.server());
        if self.table.is_disputed(address, request.holder(), self.now) {
            // Another lease has the stronger claim. It takes effect as soon as its holder answers ARP.
            self.send_arp_probe(address);
        }
        self.counters.acks += 1;
        self.send_lease(request, MessageType::Ack, address, Stage::Ack);
    }

    /// Returns the lease time: what the client asks for, within the limit of its class. Boot stages get short leases.
    fn lifetime(&self, request: &Request) -> Duration {
        let reservation = self.settings.reservation(&request.client.identity());
        let own = reservation.and_then(|reservation| reservation.overrides.times);
        let times = own.unwrap_or(self.settings.config.times);
        let most = if request.client.class.boots() { times.boot } else { times.plain };
        let wanted = request.packet.u32_option(OptionCode::AddressLeaseTime);
        wanted.map_or(most, |wanted| Duration::from_secs(wanted.into()).max(MIN_LIFETIME).min(most))
    }

    fn send_lease(&mut self, request: &Request, kind: MessageType, address: Ipv4Addr, stage: Stage) {
        let Some(served) = self.settings.subnet_of(address) else { return };
        let lifetime = self.lifetime(request);
        let mut event = BootEvent { address: Some(address), ..event(request, stage) };
        if request.ipv6.is_some() {
            event.reason = self.settings.ipv6_of(address).map(|ipv6| format!("over IPv6, as {ipv6}"));
            self.send_ipv6_lease(request, address, lifetime);
        } else {
            let shared = self.is_link_shared();
            let answer = Answer::Lease { kind, address, lifetime, subnet: &served.subnet, shared };
            let packet = reply::write(&self.settings, &request.packet, &request.client, answer);
            self.send(packet, destination(request), SERVER_PORT);
        }
        self.emit(event);
    }

    fn inform_ack(&mut self, request: &Request) {
        let Some(served) = self.settings.subnet_of(request.packet.ciaddr) else { return };
        let answer = Answer::Inform { subnet: &served.subnet };
        let packet = reply::write(&self.settings, &request.packet, &request.client, answer);
        self.counters.acks += 1;
        self.send(packet, SocketAddrV4::new(request.packet.ciaddr, CLIENT_PORT), SERVER_PORT);
    }

    fn nak(&mut self, request: &Request, why: &'static str) {
        self.counters.naks += 1;
        if request.ipv6.is_some() {
            self.send_ipv6(request, v6::reply::Answer::Refusal { why });
        } else {
            let packet = reply::write(&self.settings, &request.packet, &request.client, Answer::Nak { why });
            let to = relay(&request.packet).unwrap_or(SocketAddrV4::new(Ipv4Addr::BROADCAST, CLIENT_PORT));
            self.send(packet, to, SERVER_PORT);
        }
        let requested = request.packet.address_option(OptionCode::RequestedIpAddress);
        let address = requested.unwrap_or(request.packet.ciaddr);
        self.confirmed.end(&request.key(), address);
        self.confirmed.refused(request.key(), address);
        self.emit(BootEvent {
            address: Some(address),
            reason: Some(why.to_owned()),
            ..event(request, Stage::Nak)
        });
    }

    fn proxy(&mut self, request: &Request, kind: MessageType, stage: Stage) {
        let packet = reply::write(&self.settings, &request.packet, &request.client, Answer::Proxy { kind });
        if kind == MessageType::Offer {
            self.counters.offers += 1;
        } else {
            self.counters.acks += 1;
        }
        self.send(packet, destination(request), request.arrival.port);
        self.emit(event(request, stage));
    }

    fn send(&mut self, packet: Vec<u8>, to: SocketAddrV4, from_port: u16) {
        self.packets.push_back(Output::Send { packet, to, from_port });
    }

    /// Frees the address that this node offered, because the client took another server's offer.
    /// If that offer has the same address, nothing changes.
    fn free_own_offer(&mut self, request: &Request) {
        let taken = request.packet.address_option(OptionCode::RequestedIpAddress);
        let offer = self.table.get(&request.holder()).copied().filter(|lease| {
            let own = lease.state == LeaseState::Offered && lease.version.author == self.me;
            own && Some(lease.address) != taken
        });
        if let Some(offer) = offer {
            self.end(offer);
        }
    }

    /// Handles a DECLINE (RFC 2131 §4.3.3): another host uses the address. Only the server that gave it acts.
    pub(super) fn decline(&mut self, request: &Request) {
        self.counters.declines += 1;
        let address = request.packet.address_option(OptionCode::RequestedIpAddress);
        if let Some(lease) = self.lease_given_to(request).filter(|lease| Some(lease.address) == address) {
            self.end(lease);
            self.block(lease.address);
            self.emit(BootEvent { address, ..event(request, Stage::Decline) });
        }
    }

    /// Handles a RELEASE (RFC 2131 §4.3.4). Only the server that the client names acts.
    pub(super) fn release(&mut self, request: &Request) {
        self.counters.releases += 1;
        let lease = self.lease_given_to(request).filter(|lease| lease.address == request.packet.ciaddr);
        if let Some(lease) = lease.filter(|lease| lease.state != LeaseState::Member) {
            self.end(lease);
            self.emit(BootEvent { address: Some(lease.address), ..event(request, Stage::Release) });
        }
    }

    /// Returns the live lease of a client that names this node as its server, or the relay that stands for it.
    fn lease_given_to(&self, request: &Request) -> Option<Lease> {
        let lease = self.table.get(&request.holder()).copied();
        let is_named = request.names_server(self.server()) || request.names_relay();
        lease.filter(|lease| is_named && lease.is_live(self.now))
    }

    /// Marks an address as used by a host that is not a DHCP client.
    pub(super) fn block(&mut self, address: Ipv4Addr) {
        let Some(served) = self.settings.subnet_of(address) else { return };
        if self.has_most_blocks(served)
            && let Some(first) = self.blocks(served).min_by_key(|block| block.expires).copied()
        {
            self.table.remove(&first.holder);
        }
        self.write(Holder::Foreign(address), address, LeaseState::Declined, TAKEN_HOLD);
    }

    /// Whether a subnet has reached its limit of blocks. Unknown hosts may then use addresses that are not blocked.
    pub(super) fn has_most_blocks(&self, served: &ServedSubnet) -> bool {
        let count = u32::try_from(self.blocks(served).count()).unwrap_or(u32::MAX);
        count >= served.pool.size().div_ceil(MAX_TAKEN_SHARE)
    }

    fn blocks(&self, served: &ServedSubnet) -> impl Iterator<Item = &Lease> {
        self.table.foreign().filter(|block| served.subnet.network.contains(block.address))
    }

    /// Ends a lease. All nodes remember the end until the lease would have expired, so that no late record revives it.
    pub(super) fn end(&mut self, lease: Lease) {
        if let Holder::Client(key) = lease.holder {
            self.confirmed.end(&key, lease.address);
        }
        let version = self.next_version(self.table.get(&lease.holder).copied());
        self.store(Lease { state: LeaseState::Released, version, ..lease });
    }

    /// Writes a lease as this node's decision.
    pub(super) fn write(&mut self, holder: Holder, address: Ipv4Addr, state: LeaseState, lifetime: Duration) {
        self.write_until(holder, address, state, Some(self.now + lifetime));
    }

    /// Like [`Self::write`], but with an absolute expiry time; `None` never expires.
    pub(super) fn write_until(
        &mut self,
        holder: Holder,
        address: Ipv4Addr,
        state: LeaseState,
        expires: Option<Time>,
    ) {
        let known = self.table.get(&holder).copied();
        let version = self.next_version(known);
        let renewed = known.filter(|lease| lease.address == address && lease.is_live(self.now));
        let since = renewed.map_or(version.counter, |lease| lease.since);
        self.store(Lease { holder, address, state, version, since, expires });
    }

    /// Returns a version later than that of the `known` lease.
    fn next_version(&mut self, known: Option<Lease>) -> Version {
        self.counter = self.counter.wrapping_add(1);
        let known = known.map(|lease| lease.version.counter);
        // A forged record may have a counter so far ahead that this node's own counter is not later.
        let ahead = known.filter(|known| compare_counters(self.counter, *known).is_le());
        Version { counter: ahead.map_or(self.counter, |known| known.wrapping_add(1)), author: self.me }
    }
}

fn event(request: &Request, stage: Stage) -> BootEvent {
    BootEvent { class: Some(request.client.class), ..BootEvent::new(stage, request.holder()) }
}

/// Returns where a reply goes (RFC 2131 §4.1): to the relay, to the client that renews by unicast, to the sender on
/// port 4011, else by broadcast, so that the standbys see it. Firmware accepts broadcasts even if it did not set the
/// broadcast flag.
fn destination(request: &Request) -> SocketAddrV4 {
    let packet = &request.packet;
    if let Some(relay) = relay(packet) {
        return relay;
    }
    let everybody = SocketAddrV4::new(Ipv4Addr::BROADCAST, CLIENT_PORT);
    if request.arrival.port != SERVER_PORT {
        let source = request.arrival.source;
        return match (source.ip().is_unspecified(), packet.ciaddr.is_unspecified()) {
            (false, _) => source,
            (true, false) => SocketAddrV4::new(packet.ciaddr, source.port()),
            (true, true) => everybody,
        };
    }
    if request.arrival.unicast && !packet.ciaddr.is_unspecified() {
        return SocketAddrV4::new(packet.ciaddr, CLIENT_PORT);
    }
    everybody
}

/// Returns the relay's server port. Replies go there even if the client asks for broadcasts.
fn relay(packet: &Packet) -> Option<SocketAddrV4> {
    (!packet.giaddr.is_unspecified()).then(|| SocketAddrV4::new(packet.giaddr, SERVER_PORT))
}
