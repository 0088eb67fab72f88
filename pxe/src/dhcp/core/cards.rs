//! Moves a reserved address between the cards of a machine that share it, as the ports of a bond do.
//!
//! The card that asks gets the address. Every node that hears the request forgets that another card has used it, so the
//! usual rules for a reservation apply from then on.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::super::lease::{Holder, LeaseState};
use super::super::packet::MessageType;
use super::{Core, Request};

impl Core {
    /// Takes the client's reserved address from the other cards of its machine.
    pub(super) fn take_from_other_cards(&mut self, request: &Request) {
        let reserved = self.settings.reservation(&request.client.identity()).and_then(|own| own.address);
        let Some(address) = reserved.filter(|address| self.settings.is_shared(*address)) else { return };
        if !matches!(request.packet.message_type, MessageType::Discover | MessageType::Request) {
            return;
        }
        let mut users: BTreeSet<Holder> = self.table.at(address).map(|lease| lease.holder).collect();
        users.extend(
            self.confirmed.at(address).chain(self.seen.client_at(self.now, address)).map(Holder::Client),
        );
        users.retain(|user| *user != request.holder() && self.is_sharing_card(*user, address));
        for user in users {
            let Holder::Client(key) = user else { continue };
            self.confirmed.end(&key, address);
            self.seen.forget_address(&key);
            // Only its author ends a lease, so that one record is written. This node keeps the address that it runs on.
            if let Some(lease) = self.table.get(&user).copied()
                && lease.address == address
                && lease.version.author == self.me
                && matches!(lease.state, LeaseState::Offered | LeaseState::Bound)
            {
                self.end(lease);
            }
        }
    }

    /// Whether `holder` is one of several cards for which `address` is reserved.
    pub(super) fn is_sharing_card(&self, holder: Holder, address: Ipv4Addr) -> bool {
        let Holder::Client(key) = holder else { return false };
        self.settings.is_shared(address)
            && self.reservation_of(key).is_some_and(|reservation| reservation.address == Some(address))
    }
}
