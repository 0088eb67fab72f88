//! Ties an address to the machine whose firmware or boot loader uses it now.
//!
//! Any user of a machine can send HTTP requests, but only firmware and root can send DHCP requests from a privileged port.
//! So DHCP is the evidence. Which packet counts depends on who assigns the addresses:
//!
//! | source of the address | evidence | known to |
//! |---|---|---|
//! | nodes | a boot lease | all nodes |
//! | any server | a PXE request that names the address | the nodes on the link, and the targets of its relay |
//! | any server | a PXE request of the neighbour that has the address | the nodes on the link |

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::{Core, LeasedClient, Request};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::Mode;
use crate::dhcp::lease::{Holder, LeaseState};
use crate::dhcp::packet::{MessageType, OptionCode};
use crate::dhcp::table::STALE_KEEP;
use crate::dhcp::time::Time;

/// How long a request counts, unless a system starts on its machine. iPXE renews no lease during a slow download.
const REQUEST_LASTS: Duration = STALE_KEEP;
/// Most clients remembered: all machines of a large subnet. The oldest is forgotten first.
const MAX_CLIENTS: usize = 4096;

/// The latest PXE request of each client that has not started a system since.
#[derive(Debug, Default)]
pub(super) struct PxeRequests {
    clients: BTreeMap<ClientKey, PxeRequest>,
    by_age: BTreeSet<(Time, ClientKey)>,
    /// Whether a DISCOVER of another computer has ever arrived. A switch with DHCP snooping may hide them all.
    sees_clients: bool,
}

#[derive(Debug, Clone, Copy)]
struct PxeRequest {
    seen: Time,
    /// The address that the client has requested last.
    address: Option<Ipv4Addr>,
}

impl PxeRequests {
    fn add(&mut self, now: Time, key: ClientKey, address: Option<Ipv4Addr>) {
        let address = address.or_else(|| self.clients.get(&key)?.address);
        self.end(&key);
        self.clients.insert(key, PxeRequest { seen: now, address });
        self.by_age.insert((now, key));
        if self.clients.len() > MAX_CLIENTS
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.clients.remove(&oldest);
        }
    }

    /// Forgets the request of a client, because a system with users runs on it.
    pub(super) fn end(&mut self, key: &ClientKey) {
        if let Some(request) = self.clients.remove(key) {
            self.by_age.remove(&(request.seen, *key));
        }
    }
}

impl Core {
    /// Notes a request of any client, whichever server answers it.
    pub(super) fn note_pxe_request(&mut self, request: &Request) {
        let packet = &request.packet;
        let address = match packet.message_type {
            MessageType::Discover => {
                self.pxe_requests.sees_clients |= request.key() != self.settings.config.own;
                None
            }
            MessageType::Request => {
                let in_use = Some(packet.ciaddr).filter(|address| !address.is_unspecified());
                in_use.or(packet.address_option(OptionCode::RequestedIpAddress))
            }
            _ => return,
        };
        if request.client.class.boots() {
            self.pxe_requests.add(self.now, request.key(), address);
        } else {
            self.pxe_requests.end(&request.key());
        }
    }

    /// Returns the clients whose firmware or boot loader has lately got `address`. Mostly that is one, or none.
    ///
    /// `neighbour` is the MAC address that the ARP table has for `address`. If this node does not assign the addresses and
    /// has never seen another computer's DISCOVER, it assumes that the neighbour is such a client.
    #[must_use]
    pub fn pxe_clients_at(
        &self,
        now: Time,
        address: Ipv4Addr,
        neighbour: Option<ClientKey>,
    ) -> Vec<LeasedClient> {
        let mut keys = BTreeSet::new();
        for (key, request) in &self.pxe_requests.clients {
            let is_there = request.address == Some(address) || neighbour == Some(*key);
            if is_there && now.since(request.seen) < REQUEST_LASTS {
                keys.insert(*key);
            }
        }
        let acting = self.acting_in(self.settings.subnet_of(address));
        if acting != Mode::Proxy {
            keys.extend(self.boot_lease_at(now, address));
        }
        if acting != Mode::Full && !self.pxe_requests.sees_clients {
            keys.extend(neighbour.filter(|_| !self.is_node(address)));
        }
        let name_of = |key| self.reservation_of(key).and_then(|reservation| reservation.name.clone());
        keys.into_iter().map(|key| LeasedClient { key, name: name_of(key) }).collect()
    }

    /// Finds the client that has the latest lease of `address`, if that is a boot lease. It may have expired.
    fn boot_lease_at(&self, now: Time, address: Ipv4Addr) -> Option<ClientKey> {
        let latest = || self.table.at(address).max_by_key(|lease| lease.expires);
        let lease = self.table.owner(address, now).or_else(latest)?;
        let Holder::Client(key) = lease.holder else { return None };
        (lease.state == LeaseState::Bound && self.has_boot_lease(now, key)).then_some(key)
    }
}
