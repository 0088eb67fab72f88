//! Clients that the operator configured: their address, name and own settings.
//!
//! Owns the table from a client's identity to its [`Reservation`]. Knows no packets and no leases.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::config_error::ConfigError;
use super::identity::{ClientIdentity, ClientMatch};
use super::lease::LeaseTimes;
use super::loader::LoaderTable;
use super::subnet::Subnet;

/// Settings of one client that replace the general ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overrides {
    /// Loaders by class; they replace those of [`Config::loaders`](super::Config::loaders).
    pub loaders: LoaderTable,
    /// Options by code; they replace the subnet's options of the same code.
    pub options: BTreeMap<u8, Vec<u8>>,
    /// Lease times; they replace [`Config::times`](super::Config::times).
    pub times: Option<LeaseTimes>,
    /// Whether the client is a switch, a BMC or the like. Its class is always `plain`, whatever it calls itself.
    pub is_device: bool,
}

impl Default for Overrides {
    fn default() -> Self {
        Self { loaders: LoaderTable::empty(), options: BTreeMap::new(), times: None, is_device: false }
    }
}

/// A client that the operator configured. Several may have one name: a machine with two interfaces.
/// Clients with one name may share an address, which is then leased to the client that asked last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// What identifies the client.
    pub client: ClientMatch,
    /// The address that the client always gets: inside a subnet, in or outside of the pool.
    pub address: Option<Ipv4Addr>,
    /// The client's host name (option 12).
    pub name: Option<String>,
    /// The settings for this client alone.
    pub overrides: Overrides,
}

#[cfg(test)]
impl Reservation {
    /// Reserves an address, without a name or settings.
    #[must_use]
    pub fn of_address(client: impl Into<ClientMatch>, address: Ipv4Addr) -> Self {
        Self { client: client.into(), address: Some(address), name: None, overrides: Overrides::default() }
    }
}

/// All reservations.
#[derive(Debug, Clone, Default)]
pub(super) struct Reservations {
    by_client: BTreeMap<ClientMatch, Reservation>,
    /// The reserved addresses, each with the name of its clients.
    addresses: BTreeMap<Ipv4Addr, Option<String>>,
    /// The names of the machines that have no reserved address.
    pub(super) pool_machines: BTreeSet<String>,
}

impl Reservations {
    /// Checks reservations against the subnets.
    pub(super) fn new(reservations: &[Reservation], subnets: &[Subnet]) -> Result<Self, ConfigError> {
        let mut all = Self::default();
        for reservation in reservations {
            all.add(reservation, subnets).map_err(|why| ConfigError::Reservation {
                client: reservation.client.clone(),
                address: reservation.address.unwrap_or(Ipv4Addr::UNSPECIFIED),
                why,
            })?;
        }
        all.pool_machines = reservations.iter().filter_map(|reservation| reservation.name.clone()).collect();
        for name in all.addresses.values().flatten() {
            all.pool_machines.remove(name);
        }
        Ok(all)
    }

    fn add(&mut self, reservation: &Reservation, subnets: &[Subnet]) -> Result<(), &'static str> {
        if let Some(address) = reservation.address {
            match subnets.iter().find(|subnet| subnet.network.contains(address)) {
                None => return Err("lies in no configured subnet"),
                Some(subnet) if !subnet.network.is_host(address) => {
                    return Err("belongs to the network itself");
                }
                Some(_) => {}
            }
            if let Some(other) = self.addresses.insert(address, reservation.name.clone())
                && (other.is_none() || other != reservation.name)
            {
                return Err("is reserved twice");
            }
        }
        let twice = Err("is the client's second reservation");
        // EDK2 and iPXE send a UUID in different byte orders, so the table stores both.
        if let ClientMatch::Machine(id) = reservation.client
            && id.swapped() != id
            && self.by_client.insert(ClientMatch::Machine(id.swapped()), reservation.clone()).is_some()
        {
            return twice;
        }
        match self.by_client.insert(reservation.client.clone(), reservation.clone()) {
            Some(_) => twice,
            None => Ok(()),
        }
    }

    /// Finds the reservation of a client: by MAC address, then client id, then UUID.
    pub(super) fn of(&self, client: &ClientIdentity<'_>) -> Option<&Reservation> {
        if self.by_client.is_empty() {
            return None;
        }
        let by_key = self.by_client.get(&ClientMatch::Hardware(client.key));
        let by_id = || self.by_client.get(&ClientMatch::Id(client.id?.to_vec()));
        by_key.or_else(by_id).or_else(|| self.by_client.get(&ClientMatch::Machine(client.machine?)))
    }

    pub(super) fn is_reserved(&self, address: Ipv4Addr) -> bool {
        self.addresses.contains_key(&address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dhcp::client::ClientKey;
    use crate::dhcp::identity::{BadMachineId, MachineId};

    #[test]
    fn a_uuid_matches_in_both_byte_orders() {
        let text = "00112233-4455-6677-8899-aabbccddeeff";
        let id: MachineId = text.parse().unwrap();
        assert_eq!(id.to_string(), text);
        assert_eq!(id.swapped().to_string(), "33221100-5544-7766-8899-aabbccddeeff");
        assert_eq!(id.swapped().swapped(), id);
        for bad in ["", "0011", "00112233-4455-6677-8899-aabbccddeefg", &text.replace('-', "")] {
            assert!(bad.parse::<MachineId>().is_err(), "{bad}");
        }
        let option = [&[0][..], &id.0].concat();
        assert_eq!(MachineId::from_option(&option), Some(id));
        assert_eq!(MachineId::from_option(&[0; 17]), None);
        assert_eq!(MachineId::from_option(&id.0), None);

        let reserved = Reservation {
            client: ClientMatch::Machine(id),
            address: None,
            name: Some("n1".into()),
            overrides: Overrides::default(),
        };
        let all = Reservations::new(std::slice::from_ref(&reserved), &[]).unwrap();
        for machine in [id, id.swapped()] {
            let client = ClientIdentity {
                machine: Some(machine),
                ..ClientIdentity::of_key(ClientKey::ethernet([2; 6]))
            };
            assert_eq!(all.of(&client), Some(&reserved));
        }
        let twin = Reservation { client: ClientMatch::Machine(id.swapped()), ..reserved.clone() };
        assert!(Reservations::new(&[reserved, twin], &[]).is_err());
    }

    #[test]
    fn uuids_that_many_machines_share_identify_none() {
        for text in [
            "00000000-0000-0000-0000-000000000000",
            "ffffffff-ffff-ffff-ffff-ffffffffffff",
            "01010101-0101-0101-0101-010101010101",
            "03000200-0400-0500-0006-000700080009",
            "00020003-0004-0005-0006-000700080009",
            "12345678-1234-5678-90ab-cddeefaabbcc",
            "78563412-3412-7856-90ab-cddeefaabbcc",
        ] {
            assert_eq!(text.parse::<MachineId>(), Err(BadMachineId::Shared), "{text}");
        }
    }
}
