//! The DHCP reservations of the machines and devices, by name and by client.

use std::collections::{BTreeMap, HashMap};
use std::sync::OnceLock;

use pxe::dhcp::config::{ClientMatch, Reservation};
use serde::{Deserialize, Serialize};

/// The reservations, in the order in which they were added. Each index is made when it is first needed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Reservations {
    all: Vec<Reservation>,
    #[serde(skip)]
    by_name: OnceLock<HashMap<String, Vec<usize>>>,
    #[serde(skip)]
    by_client: OnceLock<BTreeMap<ClientMatch, usize>>,
}

impl Reservations {
    pub(super) fn push(&mut self, reservation: Reservation) {
        self.by_name.take();
        self.by_client.take();
        self.all.push(reservation);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Reservation> {
        self.all.iter()
    }

    /// Returns the reservations of the machine or device `name`.
    pub(super) fn named(&self, name: &str) -> impl Iterator<Item = &Reservation> + use<'_> {
        let by_name = self.by_name.get_or_init(|| {
            let mut by_name = HashMap::<String, Vec<usize>>::with_capacity(self.all.len());
            for (index, reservation) in self.all.iter().enumerate() {
                by_name.entry(reservation.name.clone().unwrap_or_default()).or_default().push(index);
            }
            by_name
        });
        by_name.get(name).into_iter().flatten().filter_map(|index| self.all.get(*index))
    }

    pub(super) fn of_client(&self, client: &ClientMatch) -> Option<&Reservation> {
        self.all.get(*self.by_client().get(client)?)
    }

    /// Returns the name of the machine that has this identifier.
    pub(super) fn machine_of(&self, client: &ClientMatch) -> Option<&str> {
        self.of_client(client).filter(|reservation| !reservation.overrides.is_device)?.name.as_deref()
    }

    /// Returns the identifiers of all machines in their order, each with the machine's name.
    pub(super) fn machines(&self) -> impl Iterator<Item = (&ClientMatch, &str)> {
        let all = self.by_client().values().filter_map(|index| self.all.get(*index));
        let of_machines = all.filter(|reservation| !reservation.overrides.is_device);
        of_machines.filter_map(|reservation| Some((&reservation.client, reservation.name.as_deref()?)))
    }

    fn by_client(&self) -> &BTreeMap<ClientMatch, usize> {
        self.by_client.get_or_init(|| {
            let mut by_client = BTreeMap::new();
            for (index, reservation) in self.all.iter().enumerate() {
                by_client.entry(reservation.client.clone()).or_insert(index);
            }
            by_client
        })
    }
}
