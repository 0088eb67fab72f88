//! Synchronises this node with the others: lease records in both directions, replies seen on the link,
//! and this node's own address.
//!
//! A node *claims* its own address with a lease in the state `Member`. A *rival* is another node that writes such a lease for
//! this node's MAC address, as a clone does. This node *outbids* a rival by writing its claim again, with a newer version.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use super::standby::Server;
use super::{Core, MAX_BATCH};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{ClientIdentity, MachineId, Mode};
use crate::dhcp::event::{BootEvent, Stage};
use crate::dhcp::lease::{Holder, Lease, LeaseRecord, LeaseState, MAX_REMAINING, compare_counters};
use crate::dhcp::packet::{BOOT_REPLY, MessageType, OptionCode, Packet};
use crate::dhcp::probe;
use crate::dhcp::table::Merge;
use crate::dhcp::time::Time;

/// How often this node outbids one rival. An earlier node key of this machine leaves a single claim, but a clone
/// answers each claim with a new one, which would never end.
const MAX_OUTBIDS: u32 = 3;
/// Most rivals remembered. This node outbids no further rival until some have left.
const MAX_RIVALS: usize = 64;

/// An address that several clients or nodes hold.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AddressConflict {
    /// The address.
    pub address: Ipv4Addr,
    /// The clients that hold the address.
    pub clients: Vec<ClientKey>,
}

impl Core {
    /// Merges lease records of other nodes, in any order and any number of times.
    /// Refuses addresses outside of all subnets, so that a peer cannot fill the table.
    pub fn merge(&mut self, now: Time, records: &[LeaseRecord]) {
        self.advance(now);
        for record in records {
            if let Some(lease) = record.received(self.now)
                && self.settings.subnet_of(lease.address).is_some()
            {
                self.merge_one(lease);
            }
        }
    }

    fn merge_one(&mut self, mut lease: Lease) {
        if compare_counters(lease.version.counter, self.counter).is_gt() {
            self.counter = lease.version.counter;
        }
        if lease.state == LeaseState::Member {
            lease.expires = self.member_expiry(lease.version.author);
        }
        self.note_lease(&lease);
        if let Holder::Client(key) = lease.holder {
            self.compare_with_use(key, &lease);
            self.note_responder(&lease);
        }
        let Merge::Applied { new_claim } = self.table.merge(lease, self.now) else { return };
        self.remove_mistaken_block(lease.address);
        if new_claim {
            self.report_conflict(lease.address);
        }
        if let Holder::Client(key) = lease.holder {
            self.seen.note_record(&key, lease.state);
            if lease.state == LeaseState::Member {
                self.pxe_requests.end(&key);
            }
            let is_answered = match lease.state {
                LeaseState::Offered => self.standby.repeated(&key).is_none(),
                LeaseState::Bound => self.standby.repeated(&key) != Some(MessageType::Request),
                _ => false,
            };
            if is_answered {
                // Another node has answered. Its reply may not have been seen here.
                self.standby.remove(&key);
            }
            if key == self.settings.config.own && lease.version.author != self.me && self.may_outbid(&lease) {
                self.claim_own_address();
            }
        }
    }

    /// Whether this node answers a lease of its own MAC address with a new claim. If it leaves the lease to a
    /// clone, the list of nodes still keeps its address from being offered.
    fn may_outbid(&mut self, lease: &Lease) -> bool {
        let author = lease.version.author;
        if lease.state != LeaseState::Member {
            return true;
        }
        if self.rivals.len() >= MAX_RIVALS && !self.rivals.contains_key(&author) {
            return false;
        }
        let claims = self.rivals.entry(author).or_default();
        *claims = claims.saturating_add(1);
        *claims <= MAX_OUTBIDS
    }

    /// Forgets the rivals that are not live. Claims this node's address again if a dead node wrote the latest claim.
    pub(super) fn forget_dead_rivals(&mut self) {
        let mut rivals = std::mem::take(&mut self.rivals);
        rivals.retain(|node, _| self.is_member(*node));
        self.rivals = rivals;
        let own = self.table.get(&Holder::Client(self.settings.config.own));
        if own.is_some_and(|lease| !self.is_member(lease.version.author)) {
            self.claim_own_address();
        }
    }

    /// Announces this node's own address with a newer version than any known lease of its MAC address: its machine
    /// got leases while it booted, and anybody can send a DISCOVER with that address.
    pub(super) fn claim_own_address(&mut self) {
        let key = self.settings.config.own;
        let address = self.settings.config.server;
        self.write_until(Holder::Client(key), address, LeaseState::Member, None);
    }

    /// Stores a lease that this node wrote, and marks it for replication.
    pub(super) fn store(&mut self, lease: Lease) {
        self.note_lease(&lease);
        let merged = self.table.merge(lease, self.now);
        self.remove_mistaken_block(lease.address);
        match merged {
            Merge::Applied { new_claim: true } => self.report_conflict(lease.address),
            Merge::Applied { new_claim: false } | Merge::Known => {}
            Merge::Refused => {
                // Leases that other nodes wrote must not keep this node's own out.
                let others = self.table.at(lease.address).filter(|other| other.version.author != self.me);
                if let Some(weakest) = others.max_by_key(|other| other.claim()).map(|other| other.holder) {
                    self.table.remove(&weakest);
                    self.table.put(lease);
                }
            }
        }
        self.changed.insert(lease.holder);
        if let Holder::Client(key) = lease.holder {
            self.seen.note_record(&key, lease.state);
        }
    }

    /// Requeues a batch that could not be sent. Its leases are replicated later, in the state that they have then.
    pub fn replicate_again(&mut self, batch: &[LeaseRecord]) {
        self.changed.extend(batch.iter().map(|record| record.holder));
    }

    pub(super) fn next_batch(&mut self) -> Vec<LeaseRecord> {
        let mut batch = Vec::new();
        while batch.len() < MAX_BATCH
            && let Some(holder) = self.changed.pop_first()
        {
            batch.extend(self.table.get(&holder).and_then(|lease| lease.record(self.now)));
        }
        batch
    }

    /// Returns the addresses that have several holders now, in ascending order.
    #[must_use]
    pub fn conflicts(&self, now: Time) -> Vec<AddressConflict> {
        let mut holders = BTreeMap::<Ipv4Addr, Vec<ClientKey>>::new();
        for lease in self.table.iter() {
            let is_held = match lease.state {
                LeaseState::Bound => lease.is_live(now),
                // The claim of a node that has left may be days old.
                LeaseState::Member => lease.expires.is_none(),
                _ => false,
            };
            if let Holder::Client(key) = lease.holder
                && is_held
                && self.table.rivals(lease.address, lease.holder).next().is_some()
            {
                holders.entry(lease.address).or_default().push(key);
            }
        }
        holders.retain(|_, clients| clients.len() > 1);
        holders.into_iter().map(|(address, clients)| AddressConflict { address, clients }).collect()
    }

    /// Reports all live claims to an address except the strongest. Their holders are refused at their next REQUEST.
    fn report_conflict(&mut self, address: Ipv4Addr) {
        let mut live: Vec<_> =
            self.table.at(address).filter(|lease| lease.is_live(self.now)).copied().collect();
        live.sort_unstable_by_key(Lease::claim);
        let Some((owner, losers)) = live.split_first() else { return };
        if losers.iter().any(|lease| lease.version.author == self.me) {
            // This node's client keeps the address unless the other one answers.
            self.send_arp_probe(address);
        }
        for lease in losers {
            self.counters.conflicts += 1;
            let own = lease.holder == Holder::Client(self.settings.config.own);
            let stage = if own { Stage::OwnAddressLost } else { Stage::Conflict };
            let reason = Some(format!("{} has the stronger claim", owner.holder));
            let event = BootEvent { address: Some(address), reason, ..BootEvent::new(stage, lease.holder) };
            self.events.push_back(event);
        }
    }

    /// Records from a reply on the link that its client has been answered, and which address it got.
    pub(super) fn learn_reply(&mut self, packet: &Packet) {
        let server = self.server_of(packet);
        if packet.op != BOOT_REPLY || server == Some(self.settings.config.server) {
            return;
        }
        let Some(key) = ClientKey::of(packet) else { return };
        if let Some(server) = server
            && self.handle_probe_answer(packet, server)
        {
            return;
        }
        if let Some((server, fabric)) = server.zip(probe::marked_fabric(packet)) {
            self.note_fabric(fabric, server);
        }
        let given = Some(packet.yiaddr).filter(|address| !address.is_unspecified());
        // A proxy stands by for proxies, a full server for full servers and their refusals.
        let boots = !packet.file.is_empty() || packet.option(OptionCode::BootfileName).is_some();
        let same_kind = match self.acting() {
            Mode::Full | Mode::Auto => given.is_some() || packet.message_type == MessageType::Nak,
            Mode::Proxy => given.is_none() && boots,
            Mode::Off => false,
        };
        if same_kind {
            self.standby.cancel(&key, packet.xid);
            let machine = packet.option(OptionCode::ClientMachineIdentifier).and_then(MachineId::from_option);
            let id = packet.option(OptionCode::ClientIdentifier);
            let client = ClientIdentity { key, id, machine };
            let address = given.filter(|&address| self.settings.allows(&client, address));
            let is_node = server.is_some_and(|server| self.is_node(server));
            let server_kind = if is_node { Server::Node } else { Server::Unknown };
            let life = lease_time(packet);
            self.seen.add(self.now, key, packet.xid, server_kind, address, life);
            if let (Some(server), Some(address), false) = (server, address, life.is_zero()) {
                self.confirmed.acked(key, address, self.now + life, server);
            }
        }
        if let Some((server, address)) = server.zip(given) {
            self.note_server(server, address, None);
        }
    }
}

/// Returns the lease time in an ACK; zero in other replies.
fn lease_time(packet: &Packet) -> Duration {
    let seconds = packet.u32_option(OptionCode::AddressLeaseTime);
    let seconds = seconds.filter(|_| packet.message_type == MessageType::Ack);
    Duration::from_secs(seconds.unwrap_or_default().into()).min(MAX_REMAINING)
}
