//! Identifies a client by its MAC address.
//!
//! One machine sends several client ids in one boot (firmware, iPXE, installer, system), and its UUID may be zero or
//! shared by a whole series of boards. Only the MAC address stays the same in all stages, so it is the key of the
//! lease.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::packet::{OptionCode, Packet};

/// ARP hardware type of Ethernet (RFC 1700).
pub const ETHERNET: u8 = 1;
/// The `chaddr` field holds 16 bytes (RFC 2131 §2).
pub const MAX_MAC_ADDRESS: usize = 16;

/// Hardware type and address of a client. The key identifies its lease, and its hash decides which node answers it first.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Wire", into = "Wire")]
pub struct ClientKey {
    hardware_type: u8,
    length: u8,
    address: [u8; MAX_MAC_ADDRESS],
}

/// The serialised form. Decoding it checks the length, which a peer could get wrong.
#[derive(Serialize, Deserialize)]
struct Wire(u8, Vec<u8>);

impl ClientKey {
    /// Sorts before every key of a client: the start of a range over keys.
    pub(super) const LOWEST: Self = Self { hardware_type: 0, length: 0, address: [0; MAX_MAC_ADDRESS] };

    /// Identifies the client of a packet; `None` if the packet has neither a MAC address nor a client id.
    ///
    /// Ignores an address of all zeros or all ones: every NIC with a blank EEPROM sends it, and they must not share a
    /// lease.
    #[must_use]
    pub fn of(packet: &Packet) -> Option<Self> {
        let address = packet.chaddr();
        let is_blank = [0, 0xff].iter().any(|blank| address.iter().all(|byte| byte == blank));
        let address = if is_blank { None } else { Self::new(packet.hardware_type, address) };
        address.or_else(|| {
            Self::from_client_id(packet.hardware_type, packet.option(OptionCode::ClientIdentifier)?)
        })
    }

    /// Makes a key from `htype` and `chaddr`; `None` if the address is empty or longer than 16 bytes.
    #[must_use]
    pub fn new(hardware_type: u8, address: &[u8]) -> Option<Self> {
        let mut bytes = [0; MAX_MAC_ADDRESS];
        bytes.get_mut(..address.len())?.copy_from_slice(address);
        let length = u8::try_from(address.len()).ok().filter(|&length| length > 0)?;
        Some(Self { hardware_type, length, address: bytes })
    }

    /// Returns the key of an Ethernet interface.
    #[must_use]
    pub fn ethernet(mac: [u8; 6]) -> Self {
        let mut address = [0; MAX_MAC_ADDRESS];
        address[..6].copy_from_slice(&mac);
        Self { hardware_type: ETHERNET, length: 6, address }
    }

    /// Makes a key from the digest of a client id, for clients without a MAC address, such as IP over `InfiniBand`
    /// (RFC 4390 §2.1). `None` if the id is empty.
    fn from_client_id(hardware_type: u8, client_id: &[u8]) -> Option<Self> {
        if client_id.is_empty() {
            return None;
        }
        let digest = blake3::hash(client_id);
        Self::new(hardware_type, digest.as_bytes().get(..MAX_MAC_ADDRESS)?)
    }

    /// ARP hardware type.
    #[must_use]
    pub fn hardware_type(&self) -> u8 {
        self.hardware_type
    }

    /// Returns the MAC address, 1 to 16 bytes.
    #[must_use]
    pub fn address(&self) -> &[u8] {
        self.address.get(..usize::from(self.length)).unwrap_or(&self.address)
    }

    /// Returns the address of an Ethernet client.
    #[must_use]
    pub fn mac(&self) -> Option<[u8; 6]> {
        if self.hardware_type == ETHERNET { self.address().try_into().ok() } else { None }
    }
}

/// Orders by type, length and address. A derived order would call `memcmp`, which musl runs byte by byte.
impl Ord for ClientKey {
    fn cmp(&self, other: &Self) -> Ordering {
        let numbers = |key: &Self| (key.hardware_type, key.length, u128::from_be_bytes(key.address));
        numbers(self).cmp(&numbers(other))
    }
}

impl PartialOrd for ClientKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Hashes with one `write`. A derived hash would need four, and each packet causes several lookups.
impl Hash for ClientKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let mut bytes = [self.length; 2 + MAX_MAC_ADDRESS];
        bytes[1] = self.hardware_type;
        bytes[2..].copy_from_slice(&self.address);
        state.write(bytes.get(..2 + usize::from(self.length)).unwrap_or(&bytes));
    }
}

impl TryFrom<Wire> for ClientKey {
    type Error = BadMacAddress;

    fn try_from(Wire(hardware_type, address): Wire) -> Result<Self, Self::Error> {
        Self::new(hardware_type, &address).ok_or(BadMacAddress)
    }
}

impl From<ClientKey> for Wire {
    fn from(key: ClientKey) -> Self {
        Self(key.hardware_type, key.address().to_vec())
    }
}

/// The text or bytes are not a MAC address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a MAC address: write 1 to 16 bytes in hexadecimal, joined by colons, as in 52:54:00:12:34:56")]
pub struct BadMacAddress;

impl fmt::Display for ClientKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.hardware_type != ETHERNET {
            write!(f, "{}/", self.hardware_type)?;
        }
        // Each DHCP event has this text. With `{:02x}` for each byte it took 4 % of a busy node's time.
        let digit = |nibble: u8| char::from_digit(nibble.into(), 16).unwrap_or('0');
        let mut text = String::with_capacity(3 * MAX_MAC_ADDRESS);
        for byte in self.address() {
            text.extend([digit(byte >> 4), digit(byte & 0xf), ':']);
        }
        f.write_str(text.trim_end_matches(':'))
    }
}

impl fmt::Debug for ClientKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for ClientKey {
    type Err = BadMacAddress;

    /// Parses `52:54:00:12:34:56`, also with dashes, and `32/…` for another hardware type than Ethernet.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (hardware_type, address) = match text.split_once('/') {
            Some((hardware_type, address)) => (hardware_type.parse().map_err(|_| BadMacAddress)?, address),
            None => (ETHERNET, text),
        };
        let bytes = address
            .split([':', '-'])
            .map(|part| u8::from_str_radix(part, 16).map_err(|_| BadMacAddress))
            .collect::<Result<Vec<_>, _>>()?;
        Self::new(hardware_type, &bytes).ok_or(BadMacAddress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_round_trip() {
        for text in ["52:54:00:12:34:56", "32/00:01:02:03:04:05:06:07"] {
            assert_eq!(text.parse::<ClientKey>().unwrap().to_string(), text);
        }
        let seventeen = ["00"; 17].join(":");
        for bad in ["", "52:54:00:12:34:5g", "x/01", seventeen.as_str()] {
            assert!(bad.parse::<ClientKey>().is_err(), "{bad}");
        }
    }

    #[test]
    fn decoding_rejects_a_bad_length() {
        let key = ClientKey::ethernet([1, 2, 3, 4, 5, 6]);
        let json = serde_json::to_string(&key).unwrap();
        assert_eq!(serde_json::from_str::<ClientKey>(&json).unwrap(), key);
        assert!(serde_json::from_str::<ClientKey>("[1,[]]").is_err());
        assert!(serde_json::from_str::<ClientKey>("[1,[0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0]]").is_err());
    }
}
