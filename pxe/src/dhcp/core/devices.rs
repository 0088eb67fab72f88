//! Observes the addresses of devices: the switches, PDUs and BMCs that have a reservation.
//!
//! A device runs no node, so only DHCP shows its address. Its REQUEST to another server goes to the whole link.

use super::{Core, Request};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::Mode;
use crate::dhcp::event::{BootEvent, Stage};
use crate::dhcp::packet::OptionCode;

impl Core {
    /// Returns the name of the device with this MAC address; `None` for all other clients.
    #[must_use]
    pub fn device_name(&self, key: ClientKey) -> Option<&str> {
        self.reservation_of(key).filter(|reservation| reservation.overrides.is_device)?.name.as_deref()
    }

    /// Reports the address that a device requests from a server outside of the fabric. Only one node does so.
    pub(super) fn note_device(&mut self, request: &Request) {
        let packet = &request.packet;
        let Some(address) = packet.address_option(OptionCode::RequestedIpAddress) else { return };
        if self.device_name(request.key()).is_none() {
            return;
        }
        let is_for_others = match packet.address_option(OptionCode::ServerIdentifier) {
            Some(server) if self.is_of_fabric(server) => false,
            Some(_) => self.acting_for(request) == Mode::Proxy || !request.names_relay(),
            None => self.acting_for(request) == Mode::Proxy,
        };
        if is_for_others && self.rank(request) == 0 {
            let event = BootEvent::new(Stage::Request, request.holder());
            self.emit(BootEvent { class: Some(request.client.class), address: Some(address), ..event });
        }
    }
}
