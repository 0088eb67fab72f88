//! The DHCP reservations of the machines and devices, by name and by client.

use std::collections::BTreeMap;

use pxe::dhcp::config::{ClientMatch, Reservation};

/// The reservations, in the order in which they were added.
#[derive(Debug, Clone, Default)]
pub(super) struct Reservations {
    all: Vec<Reservation>,
    by_name: BTreeMap<String, Vec<usize>>,
    by_client: BTreeMap<ClientMatch, usize>,
}

impl Reservations {
    pub(super) fn push(&mut self, reservation: Reservation) {
        let index = self.all.len();
        self.by_name.entry(reservation.name.clone().unwrap_or_default()).or_default().push(index);
        self.by_client.entry(reservation.client.clone()).or_insert(index);
        self.all.push(reservation);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Reservation> {
        self.all.iter()
    }

    /// Returns those of the machine or device `name`.
    pub(super) fn named(&self, name: &str) -> impl Iterator<Item = &Reservation> + use<'_> {
        self.by_name.get(name).into_iter().flatten().filter_map(|index| self.all.get(*index))
    }

    pub(super) fn of_client(&self, client: &ClientMatch) -> Option<&Reservation> {
        self.all.get(*self.by_client.get(client)?)
    }
}
