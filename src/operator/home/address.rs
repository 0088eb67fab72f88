//! Remembers the address of a machine whose store is on a disk, for a start without a boot script.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::Context;
use fabric::whole_file;
use ipnet::Ipv4Net;
use linux::mac::Mac;
use model::families::Families;
use serde::{Deserialize, Serialize};

/// The file in the store's directory.
const FILE: &str = "address.json";

/// The network settings that a machine had last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastAddress {
    /// The NIC that had these settings.
    pub mac: Mac,
    /// The machine's address.
    pub address: Ipv4Net,
    /// The kinds of addresses that the machine had.
    #[serde(default)]
    pub families: Families,
    /// The machine's default router.
    pub gateway: Option<Ipv4Addr>,
}

impl LastAddress {
    /// Reads the settings from the directory of a `store`. Returns `None` if they are missing, damaged, or of another NIC.
    #[must_use]
    pub fn read(store: &Path, mac: Mac) -> Option<Self> {
        serde_json::from_slice::<Self>(&std::fs::read(store.join(FILE)).ok()?)
            .ok()
            .filter(|last| last.mac == mac)
    }

    /// Writes the settings into the directory of a `store`, unless they are there.
    ///
    /// # Errors
    /// If the file cannot be written. The old one then stays.
    pub fn write(&self, store: &Path) -> anyhow::Result<()> {
        if Self::read(store, self.mac) == Some(*self) {
            return Ok(());
        }
        let path = store.join(FILE);
        whole_file::replace(&path, &serde_json::to_vec_pretty(self)?, 0o644)
            .with_context(|| format!("cannot write {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_does_not_take_its_address_into_another_machine() {
        let store = tempfile::tempdir().unwrap();
        let last = LastAddress {
            families: Families::Ipv4,
            mac: Mac([2; 6]),
            address: "10.88.0.5/24".parse().unwrap(),
            gateway: None,
        };
        last.write(store.path()).unwrap();
        assert_eq!([[2; 6], [4; 6]].map(|mac| LastAddress::read(store.path(), Mac(mac))), [Some(last), None]);
    }
}
