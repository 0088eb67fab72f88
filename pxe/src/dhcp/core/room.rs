//! Keeps enough pool addresses free for the configured machines that have no fixed address.
//!
//! A client that the configuration does not list gets an address only if one stays available for each such machine that
//! has none yet. No particular address is set aside, so the rule needs no state.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use crate::dhcp::config::ServedSubnet;
use crate::dhcp::core::{Core, Request};
use crate::dhcp::lease::{Holder, Lease, LeaseState};

/// Whether a pool can spare an address for a client, after the needs of the listed machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PoolCapacity {
    /// The client may have an available address.
    Spare,
    /// The machines need all available addresses. The client may only take over another client's address.
    Exact,
    /// The machines need more addresses than are available.
    Short,
}

impl Core {
    /// Returns whether a pool can spare an address for the client of a request.
    pub(super) fn room_for(&self, request: &Request, served: &ServedSubnet) -> PoolCapacity {
        let machines = self.settings.pool_machines().len();
        let is_listed = self.settings.reservation(&request.client.identity()).is_some();
        if machines == 0 || is_listed || self.has_address_in(request, served) {
            return PoolCapacity::Spare;
        }
        let available = self.count_available(request, served, machines + 1);
        if available > machines {
            return PoolCapacity::Spare;
        }
        let needed = self.addresses_needed(served);
        match available.cmp(&needed) {
            Ordering::Greater => PoolCapacity::Spare,
            Ordering::Equal if needed == 0 => PoolCapacity::Spare,
            Ordering::Equal => PoolCapacity::Exact,
            Ordering::Less => PoolCapacity::Short,
        }
    }

    /// Whether the listed machines still have room if the client of a request gets `address`.
    pub(super) fn leaves_room(&self, request: &Request, address: Ipv4Addr) -> bool {
        self.settings
            .subnet_of(address)
            .is_none_or(|served| self.room_for(request, served) == PoolCapacity::Spare)
    }

    /// Returns the name under which the configuration lists the holder of a lease.
    pub(super) fn listed_name(&self, lease: &Lease) -> Option<&str> {
        let Holder::Client(key) = lease.holder else { return None };
        self.reservation_of(key)?.name.as_deref()
    }

    fn has_address_in(&self, request: &Request, served: &ServedSubnet) -> bool {
        let is_given = |lease: &&Lease| lease.is_live(self.now) && lease.state != LeaseState::Offered;
        let leased = self.table.get(&request.holder()).filter(is_given).map(|lease| lease.address);
        let mut addresses = leased.into_iter().chain(self.confirmed.address_of(&request.key()));
        addresses.any(|address| served.subnet.network.contains(address))
    }

    /// Returns how many addresses of a pool are kept for machines that have none.
    fn addresses_needed(&self, served: &ServedSubnet) -> usize {
        let machines = self.settings.pool_machines();
        let live = self.table.iter().filter(|lease| lease.is_live(self.now));
        let names = live.filter_map(|lease| self.listed_name(lease));
        let placed: BTreeSet<&str> = names.filter(|name| machines.contains(*name)).collect();
        let waiting = machines.len() - placed.len();
        if self.settings.subnets.len() == 1 {
            return waiting;
        }
        // Nodes do not know in which subnet such a machine will boot. A large site would otherwise close all its pools.
        waiting.min(usize::try_from(served.pool.size() / 2).unwrap_or(usize::MAX))
    }
}
