//! Checks the interfaces of IP over InfiniBand (the kernel's Documentation/infiniband/ipoib.rst).

use super::image::Fault;
use crate::configuration::file::field;
use crate::configuration::interfaces::{Interfaces, is_complete};
use crate::configuration::layer::Interface;
use crate::configuration::modes::{BondMode, InfinibandMode};

/// The kernel module that provides the interfaces.
pub(super) const MODULE: &str = "ib_ipoib";
/// The largest MTU in datagram mode, which needs a subnet with packets of 4096 bytes, and in connected mode.
const DATAGRAM_MTU: u32 = 4092;
const CONNECTED_MTU: u32 = 65_520;

/// The interfaces of a machine, some of which may be on InfiniBand.
pub(super) struct Network<'a> {
    pub(super) interfaces: &'a Interfaces,
}

/// Whether a NIC is named by a GUID or by an address of 20 bytes.
fn is_address(nic: &str) -> bool {
    matches!(nic.split(':').count(), 8 | 20)
}

/// Whether an entry shows by itself that it is on InfiniBand. A PCI address does not.
fn has_sign(interface: &Interface) -> bool {
    let mut nics = interface.ports.iter().flat_map(|ports| &ports.0).chain(&interface.on);
    interface.mode.is_some()
        || interface.pkey.is_some()
        || interface.mtu.is_some_and(|mtu| mtu.0 == CONNECTED_MTU)
        || nics.any(|nic| is_address(nic))
}

impl Network<'_> {
    /// Returns the field of the first interface on InfiniBand.
    pub(super) fn path(&self) -> Option<String> {
        self.entries().next().map(|(name, _)| field("network", name))
    }

    /// Whether a name stands for an InfiniBand port or partition.
    fn has(&self, name: &str) -> bool {
        let is_parent = |other: &Interface| other.pkey.is_some() && other.on.as_deref() == Some(name);
        is_address(name)
            || self.interfaces.get(name).is_some_and(has_sign)
            || self.interfaces.values().any(is_parent)
    }

    fn entries(&self) -> impl Iterator<Item = (&String, &Interface)> {
        self.interfaces.iter().filter(|(name, interface)| {
            let mut below = interface.ports.iter().flat_map(|ports| &ports.0).chain(&interface.on);
            is_complete(interface) && (self.has(name) || below.any(|port| self.has(port)))
        })
    }

    /// Returns what the kernel would refuse.
    pub(super) fn faults(&self) -> impl Iterator<Item = Fault> {
        self.entries().filter_map(|(name, interface)| Some((field("network", name), self.fault(interface)?)))
    }

    fn fault(&self, interface: &Interface) -> Option<String> {
        let is_connected = |interface: &Interface| interface.mode == Some(InfinibandMode::Connected);
        let mut ports = interface.ports.iter().flat_map(|ports| &ports.0);
        let (is_connected, whose) = match interface.bond {
            None => (is_connected(interface), ""),
            Some(_) => {
                (ports.all(|port| self.interfaces.get(&port.0).is_some_and(is_connected)), " for its ports")
            }
        };
        let mtu = interface.mtu.map_or(0, |mtu| mtu.0);
        if interface.vlan.is_some() {
            Some("InfiniBand has no VLANs: set `pkey` for a partition".into())
        } else if interface.bridge == Some(true) {
            Some("InfiniBand cannot be bridged: route between the networks".into())
        } else if interface.bond.is_some_and(|mode| mode != BondMode::ActiveBackup) {
            Some("InfiniBand ports need bond = \"active-backup\"".into())
        } else if mtu > CONNECTED_MTU {
            Some(format!("the largest MTU of InfiniBand is {CONNECTED_MTU}"))
        } else if mtu > DATAGRAM_MTU && !is_connected {
            Some(format!(
                "an MTU of {mtu} needs mode = \"connected\"{whose}: datagram mode allows 2044, or {DATAGRAM_MTU} if the \
                 subnet does"
            ))
        } else {
            None
        }
    }
}
