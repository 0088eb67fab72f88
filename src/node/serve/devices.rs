//! The addresses that switches, PDUs and BMCs really have.
//!
//! The leases show the addresses that the fabric has assigned. An address from another DHCP server shows only in the device's
//! DHCPREQUEST, so the node that sees the request writes a record. It writes nothing while devices have their fixed addresses.
//!
//! [`DeviceAddresses`] reads DHCP steps, `services` and `settings`. It writes no subject (state that the node's tasks share).

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use fabric::codec;
use fabric::swarm::Record;
use pxe::dhcp::ClientKey;
use pxe::dhcp::lease::Holder;

use super::dhcp_steps::DhcpSteps;
use crate::subjects::{ActiveSettings, Reader, Services, Shared};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::{Contents, Topic};
use crate::topic::{self, DEVICE_ADDRESSES};

/// Name of a record in errors.
const RECORD: &str = "address of a device";

/// The MAC address and the IP address of each device, by its name.
pub(crate) type Devices = BTreeMap<String, (ClientKey, Ipv4Addr)>;

pub(crate) struct DeviceAddresses {
    pub(crate) devices: Topic<Devices>,
    /// The REQUESTs of clients.
    pub(crate) requests: DhcpSteps,
    pub(crate) services: Reader<Services>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
}

impl Task for DeviceAddresses {
    const NAME: &'static str = "devices";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        loop {
            let request = self.requests.next().await;
            // Only a REQUEST to another server has an address.
            if let Some(address) = request.address
                && let Holder::Client(key) = request.client
                && let Err(error) = self.note(key, address).await
            {
                tracing::debug!("other nodes do not learn the address of a device: {error:#}");
            }
        }
    }
}

impl DeviceAddresses {
    /// Writes a record if a device takes another address than its fixed one, or returns to that.
    async fn note(&self, key: ClientKey, address: Ipv4Addr) -> anyhow::Result<()> {
        let Some((dhcp, settings)) = self.services.get().dhcp.zip(self.settings.get()) else { return Ok(()) };
        let Some(name) = dhcp.handle.device_names(vec![key]).await?.remove(&key) else { return Ok(()) };
        let recorded = self.devices.read().await.get(&name).map(|(_, address)| *address);
        let is_fixed = settings.configuration.device(&name) == Some(address);
        if is_fixed && recorded.is_none_or(|recorded| recorded == address) {
            return Ok(());
        }
        let value = codec::encode(RECORD, &(key, address))?;
        self.devices.write(vec![topic::record(DEVICE_ADDRESSES, name.into_bytes(), value)]).await?;
        Ok(())
    }
}

impl Contents for Devices {
    const TOPIC: u8 = DEVICE_ADDRESSES;

    /// Returns the addresses that devices have last requested from other servers.
    fn decode(mut records: Vec<Record>) -> Self {
        records.sort_by_key(|record| record.age);
        let mut devices = Self::new();
        for record in records {
            if let Ok(name) = String::from_utf8(record.key)
                && let Ok(seen) = codec::decode_prefix(RECORD, &record.value)
            {
                devices.entry(name).or_insert(seen);
            }
        }
        devices
    }
}
