//! Finds the machine behind an address.

use std::net::{IpAddr, Ipv4Addr};

use linux::mac::Mac;
use pxe::dhcp::core::LeasedClient;

use crate::subjects::{ActiveSettings, Reader, Services, Shared};

/// The kernel's table of IPv4 neighbours.
const ARP_TABLE: &str = "/proc/net/arp";

/// What this node knows of the machine at an address.
pub(crate) enum Host {
    /// The machine has its address from this fabric.
    Leased(LeasedClient),
    /// The machine has no lease, as beside another DHCP server, but is in the ARP table.
    Neighbour(Mac),
    Unknown,
}

impl Host {
    /// Returns the machine's MAC address.
    pub(crate) fn mac(&self) -> Option<Mac> {
        match self {
            Self::Leased(client) => client.key.mac().map(Mac),
            Self::Neighbour(mac) => Some(*mac),
            Self::Unknown => None,
        }
    }

    /// Whether the machine got its lease as firmware or as a boot loader.
    pub(super) async fn has_boot_lease(&self, services: &Reader<Services>) -> bool {
        let (Self::Leased(client), Some(dhcp)) = (self, services.get().dhcp) else { return false };
        dhcp.handle.has_boot_lease(client.key).await.unwrap_or_default()
    }
}

/// Returns the IPv4 address under which leases, boots and the configuration know the machine at `address`.
pub(crate) fn number_of(
    settings: &Reader<Option<Shared<ActiveSettings>>>,
    address: IpAddr,
) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => settings.get()?.configuration.number_of(address),
    }
}

/// Finds the machine at `address`: by its lease, else among the neighbours.
pub(crate) async fn host_at(services: &Reader<Services>, address: Ipv4Addr) -> Host {
    if let Some(dhcp) = services.get().dhcp
        && let Ok(Some(client)) = dhcp.handle.client_at(address).await
    {
        return Host::Leased(client);
    }
    neighbour_at(address).await.map_or(Host::Unknown, Host::Neighbour)
}

/// The flags of an ARP entry whose host does not answer. It still has the last MAC address.
const INCOMPLETE: &str = "0x0";

/// Finds the MAC address of the host at `address`, if that is on this node's link and has talked to it lately.
pub(super) async fn neighbour_at(address: Ipv4Addr) -> Option<Mac> {
    let table = tokio::fs::read_to_string(ARP_TABLE).await.unwrap_or_default();
    mac_at(&table, address)
}

/// Looks `address` up in the kernel's ARP table, whose columns begin with address, type, flags and MAC address.
fn mac_at(table: &str, address: Ipv4Addr) -> Option<Mac> {
    for line in table.lines() {
        let columns: Vec<&str> = line.split_whitespace().collect();
        if let [ip, _type, flags, mac, ..] = columns.as_slice()
            && ip.parse() == Ok(address)
            && *flags != INCOMPLETE
            && let Ok(mac) = mac.parse()
        {
            return Some(mac);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_neighbour_is_found_by_its_whole_address() {
        let table = "IP address HW type Flags HW address Mask Device\n10.0.0.21 0x1 0x2 02:00:00:00:00:21 * eth0\n\
                     10.0.0.2 0x1 0x0 02:00:00:00:00:09 * eth1\n10.0.0.2 0x1 0x2 02:00:00:00:00:02 * eth0\n";
        assert_eq!(mac_at(table, [10, 0, 0, 2].into()), Some(Mac([2, 0, 0, 0, 0, 2])));
        assert_eq!(mac_at(table, [10, 0, 0, 3].into()), None);
    }
}
