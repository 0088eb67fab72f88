//! Finds the NIC and the protocol that UEFI firmware booted over, in the device path of its boot option.

use std::fs;
use std::path::PathBuf;

use super::{GLOBAL, Variable, Variables};
use crate::little_endian::u16_at;
use crate::mac::Mac;

const BOOT_CURRENT: Variable = Variable { name: "BootCurrent", vendor: GLOBAL };
/// Type and subtype of the device path node with a MAC address (UEFI specification, section 10.3.4.11).
pub(super) const MAC_NODE: [u8; 2] = [3, 11];
/// Type and subtype of the node for IPv6.
const IPV6_NODE: [u8; 2] = [3, 13];

impl Variables {
    /// Returns the address of the NIC that the firmware booted over, if its boot option names one.
    pub fn boot_nic(&self) -> Option<Mac> {
        nic_of(&self.boot_option()?)
    }

    /// Whether the firmware's boot option is one for PXE or HTTP boot over IPv6.
    pub fn has_booted_over_ipv6(&self) -> bool {
        self.boot_option().is_some_and(|option| node_of(&option, IPV6_NODE).is_some())
    }

    fn boot_option(&self) -> Option<Vec<u8>> {
        self.option(self.current_option()?)
    }

    /// Returns the number of the boot option that the firmware has started.
    pub(super) fn current_option(&self) -> Option<u16> {
        u16_at(&self.read(BOOT_CURRENT).ok()??, 0)
    }

    pub(super) fn option_path(&self, number: u16) -> PathBuf {
        self.0.join(format!("Boot{number:04X}-{GLOBAL}"))
    }

    pub(super) fn option(&self, number: u16) -> Option<Vec<u8>> {
        let file = fs::read(self.option_path(number)).ok()?;
        Some(file.get(size_of::<u32>()..)?.to_vec())
    }

    /// Whether the path of a boot option has a node of this `kind`.
    pub(super) fn option_has(&self, number: u16, kind: [u8; 2]) -> bool {
        self.option(number).is_some_and(|option| node_of(&option, kind).is_some())
    }
}

fn nic_of(option: &[u8]) -> Option<Mac> {
    // Some firmware has one option for all NICs, with an address of zeros.
    Some(Mac(*node_of(option, MAC_NODE)?.get(4..)?.first_chunk()?)).filter(|mac| mac.0 != [0; 6])
}

/// Finds a node in an `EFI_LOAD_OPTION`: attributes, the length of the path, a description in UTF-16, the path (section
/// 3.1.3).
fn node_of(option: &[u8], kind: [u8; 2]) -> Option<&[u8]> {
    let length = usize::from(u16_at(option, 4)?);
    let text = option.get(6..)?;
    let letters = text.as_chunks::<2>().0.iter().position(|letter| *letter == [0, 0])?;
    let mut path = text.get(2 * (letters + 1)..)?.get(..length)?;
    loop {
        let (node, rest) =
            path.split_at_checked(usize::from(u16_at(path, 2).filter(|length| *length >= 4)?))?;
        if node.starts_with(&kind) {
            return Some(node);
        }
        path = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn option(path: &[&[u8]]) -> Vec<u8> {
        let path = [path.concat(), vec![0x7f, 0xff, 4, 0]].concat();
        [&[1, 0, 0, 0][..], &u16::try_from(path.len()).unwrap().to_le_bytes(), b"P\0X\0E\0\0\0", &path]
            .concat()
    }

    #[test]
    fn only_a_network_boot_names_a_card() {
        let pci = [1, 1, 6, 0, 0, 2];
        let nic = |mac: [u8; 6]| [&[3, 11, 37, 0][..], &mac, &[0; 27]].concat();
        let network = option(&[&pci, &nic([2, 0, 0, 0, 0, 9])]);
        assert_eq!(nic_of(&network), Some(Mac([2, 0, 0, 0, 0, 9])));
        assert_eq!(node_of(&network, IPV6_NODE), None);
        let ipv6 = [&[3, 13, 60, 0][..], &[0; 56]].concat();
        assert_eq!(node_of(&option(&[&pci, &nic([2; 6]), &ipv6]), IPV6_NODE), Some(&ipv6[..]));
        assert_eq!(nic_of(&option(&[&pci])), None);
        assert_eq!(nic_of(&option(&[&pci, &nic([0; 6])])), None);
        assert_eq!(nic_of(&option(&[&[1, 1, 0, 0]])), None);
        assert!((0..network.len()).all(|end| nic_of(&network[..end]).is_none()));
    }
}
