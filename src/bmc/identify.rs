//! Chooses the identifier of each machine from what its BMC lists. Has no I/O.
//!
//! A DHCP reservation by MAC address matches only one NIC, so this module chooses a MAC address only if no other NIC can
//! boot. Otherwise it chooses the UUID, which the firmware sends on every NIC.

use std::collections::BTreeMap;

use linux::mac::Mac;

use crate::failure::Failure;

/// The UUID that many mainboards have when their vendor has set none, in both byte orders.
const PLACEHOLDERS: [&str; 2] =
    ["03000200-0400-0500-0006-000700080009", "00020003-0004-0005-0006-000700080009"];

/// What a BMC says about the link of a port. If it describes a port twice, the greater value counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Link {
    /// The BMC does not say, or the port is disabled, virtual or not Ethernet.
    Unknown,
    /// The port has a link, and can boot.
    Up,
    /// The port has no link.
    Down,
}

/// What a BMC knows about its machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hardware {
    /// The machine's network ports, each with its link.
    pub nics: BTreeMap<Mac, Link>,
    /// The machine's UUID in lowercase, as the BMC spells it.
    pub uuid: String,
}

/// A field of the configuration that identifies a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Identifier {
    /// The field `mac`.
    Mac(Mac),
    /// The field `uuid`.
    Uuid(String),
}

impl Hardware {
    /// Returns the identifier of this machine, which is one of `all`.
    pub fn identifier(&self, all: &[&Self]) -> Result<Identifier, Failure> {
        // The virtual NIC that leads to the BMC often has one address in all machines, or a locally administered one.
        let is_own = |mac: &Mac| all.iter().filter(|other| other.nics.contains_key(mac)).count() == 1;
        let is_local = |Mac([first, ..]): &Mac| first & 2 != 0;
        let has_global = self.nics.keys().any(|mac| !is_local(mac));
        let nics = self.nics.iter().filter(|(mac, _)| is_own(mac) && !(has_global && is_local(mac)));
        let possible: Vec<_> = nics.filter(|(_, link)| **link != Link::Down).collect();
        if let [(mac, Link::Up)] = possible.as_slice() {
            return Ok(Identifier::Mac(**mac));
        }
        if is_uuid(&self.uuid) && all.iter().filter(|other| other.uuid == self.uuid).count() == 1 {
            return Ok(Identifier::Uuid(self.uuid.clone()));
        }
        let why = "the BMC does not tell which NIC boots, and has no unique UUID: use --power-on";
        Err(Failure::Refused(why.to_owned()))
    }
}

fn is_uuid(text: &str) -> bool {
    let digits = || text.bytes().filter(|byte| *byte != b'-');
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && digits().all(|byte| byte.is_ascii_hexdigit())
        && !digits().all(|byte| byte == b'0')
        && !digits().all(|byte| byte == b'f')
        && !PLACEHOLDERS.contains(&text)
}

#[cfg(test)]
mod tests {
    use super::Link::*;
    use super::*;

    const UUID: &str = "4c4c4544-0042-4d10-8056-b4c04f4d3732";

    fn machine(nics: &[(u8, Link)], uuid: &str) -> Hardware {
        Hardware {
            nics: nics.iter().map(|&(first, link)| (Mac([first; 6]), link)).collect(),
            uuid: uuid.into(),
        }
    }

    #[test]
    fn a_mac_address_is_taken_only_if_no_other_card_can_boot() {
        let twin = UUID.replace('3', "5");
        let other = machine(&[(0x40, Up)], &twin);
        let mac = |first| Some(Identifier::Mac(Mac([first; 6])));
        let uuid = Some(Identifier::Uuid(UUID.into()));
        for (own, expected) in [
            (machine(&[(2, Up)], UUID), mac(2)),
            (machine(&[(4, Down), (8, Up)], UUID), mac(8)),
            (machine(&[(4, Up), (0x40, Up), (2, Up)], UUID), mac(4)),
            (machine(&[(4, Down)], UUID), uuid.clone()),
            (machine(&[(4, Unknown)], UUID), uuid.clone()),
            (machine(&[(4, Up), (8, Up)], UUID), uuid.clone()),
            (machine(&[(4, Up), (8, Unknown)], UUID), uuid.clone()),
            (machine(&[(4, Down), (8, Down), (2, Up)], UUID), uuid.clone()),
            (machine(&[], UUID), uuid),
            (machine(&[], &twin), None),
            (machine(&[], PLACEHOLDERS[0]), None),
            (machine(&[], "00000000-0000-0000-0000-000000000000"), None),
            (machine(&[], "\"\n[all]"), None),
        ] {
            assert_eq!(own.identifier(&[&own, &other]).ok(), expected, "{own:?}");
        }
    }
}
