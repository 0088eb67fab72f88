//! What identifies a client in reservations: MAC address, client id, or UUID of the machine.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::client::ClientKey;

/// The UUID of a machine (SMBIOS 3.6 §7.2.1) in network order, as it is printed.
///
/// In option 97 (RFC 4578 §2.3) EDK2 sends the first three fields in little endian, as the SMBIOS table stores them;
/// iPXE sends them in network order. Reservations match both.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MachineId(pub [u8; 16]);

impl MachineId {
    /// Swaps the byte order of the first three fields.
    #[must_use]
    pub fn swapped(self) -> Self {
        let mut bytes = self.0;
        for field in [0..4, 4..6, 6..8] {
            bytes[field].reverse();
        }
        Self(bytes)
    }

    /// Whether many machines have this UUID: all bytes are equal, or the board maker never set it.
    #[must_use]
    pub fn is_shared(self) -> bool {
        let equal = self.0.iter().all(|byte| *byte == self.0[0]);
        equal || PLACEHOLDERS.iter().any(|known| [*known, Self(*known).swapped().0].contains(&self.0))
    }

    /// Reads option 97: a type, which is 0, and the UUID. `None` if the UUID is missing or shared by many machines.
    #[must_use]
    pub fn from_option(bytes: &[u8]) -> Option<Self> {
        let uuid = bytes.strip_prefix(&[0])?;
        Some(Self(uuid.try_into().ok()?)).filter(|id| !id.is_shared())
    }
}

/// UUIDs that firmware vendors and board makers ship on whole series of boards.
const PLACEHOLDERS: [[u8; 16]; 2] = [
    [3, 0, 2, 0, 4, 0, 5, 0, 0, 6, 0, 7, 0, 8, 0, 9],
    [0x12, 0x34, 0x56, 0x78, 0x12, 0x34, 0x56, 0x78, 0x90, 0xab, 0xcd, 0xde, 0xef, 0xaa, 0xbb, 0xcc],
];

/// The text is not the UUID of one machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadMachineId {
    /// The text is not a UUID.
    #[error("not a UUID: write it as `dmidecode -s system-uuid` does, 4c4c4544-0042-4d10-8056-b4c04f4d3732")]
    Format,
    /// The firmware has a placeholder in place of a UUID.
    #[error("a placeholder UUID that many machines share: identify this machine by its MAC address")]
    Shared,
}

impl FromStr for MachineId {
    type Err = BadMachineId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let lengths: Vec<_> = text.split('-').map(str::len).collect();
        let digits = text.replace('-', "");
        if lengths != [8, 4, 4, 4, 12] || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(BadMachineId::Format);
        }
        let id = Self(u128::from_str_radix(&digits, 16).map_err(|_| BadMachineId::Format)?.to_be_bytes());
        if id.is_shared() { Err(BadMachineId::Shared) } else { Ok(id) }
    }
}

impl fmt::Display for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, byte) in self.0.iter().enumerate() {
            let dash = if matches!(index, 4 | 6 | 8 | 10) { "-" } else { "" };
            write!(f, "{dash}{byte:02x}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// What a reservation identifies its client by, in order of precedence.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ClientMatch {
    /// The MAC address.
    Hardware(ClientKey),
    /// The client id (option 61), all bytes of it.
    Id(Vec<u8>),
    /// The UUID of the machine (option 97). Firmware sends it, operating systems do not.
    Machine(MachineId),
}

impl From<ClientKey> for ClientMatch {
    fn from(key: ClientKey) -> Self {
        Self::Hardware(key)
    }
}

impl fmt::Display for ClientMatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hardware(key) => fmt::Display::fmt(key, f),
            Self::Id(id) => {
                f.write_str("client id ")?;
                id.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
            Self::Machine(id) => write!(f, "machine {id}"),
        }
    }
}

/// The identifiers that a client sends.
#[derive(Debug, Clone, Copy)]
pub struct ClientIdentity<'a> {
    /// The MAC address.
    pub key: ClientKey,
    /// The client id, if the client sends one.
    pub id: Option<&'a [u8]>,
    /// The UUID of the machine, if the client sends one.
    pub machine: Option<MachineId>,
}

impl ClientIdentity<'_> {
    /// Returns the identity of a client of which only the MAC address is known.
    #[must_use]
    pub fn of_key(key: ClientKey) -> Self {
        Self { key, id: None, machine: None }
    }
}
