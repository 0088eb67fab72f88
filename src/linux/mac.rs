//! MAC addresses, parsed in the notations of switches, labels and spreadsheets.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// An Ethernet address. It is printed as Linux does, and stored as six numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Mac(pub [u8; 6]);

/// A text is no Ethernet address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a MAC address like 52:54:00:12:34:56")]
pub struct MacError;

impl Mac {
    /// Whether a NIC can have this address: it is neither a multicast address nor all zeros.
    #[must_use]
    pub fn is_unicast(self) -> bool {
        self.0[0] & 1 == 0 && self.0 != [0; 6]
    }
}

impl FromStr for Mac {
    type Err = MacError;

    /// Parses 12 hexadecimal digits in groups of two, four, six or twelve.
    ///
    /// Colons, hyphens, dots or spaces separate the groups. With colons or hyphens, six groups may lack their leading
    /// zeros.
    fn from_str(text: &str) -> Result<Self, MacError> {
        let text = text.trim();
        let groups: Vec<&str> = text.split([':', '-', '.', ' ']).take(7).collect();
        let width = 12 / groups.len();
        let may_be_short = groups.len() == 6 && !text.contains(['.', ' ']);
        if !groups.iter().all(|group| group.len() == width || may_be_short && group.len() == 1) {
            return Err(MacError);
        }
        let digits: String =
            groups.iter().flat_map(|group| [if group.len() < width { "0" } else { "" }, group]).collect();
        hex::decode(digits).ok().and_then(|octets| octets.try_into().ok()).map(Self).ok_or(MacError)
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = [b':'; 17];
        for (octet, place) in self.0.iter().zip(text.chunks_mut(3)) {
            hex::encode_to_slice([*octet], place.split_at_mut(2).0).map_err(|_| fmt::Error)?;
        }
        f.pad(std::str::from_utf8(&text).map_err(|_| fmt::Error)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_name_one_card() {
        for text in [
            "3c:ec:ef:0a:1b:2c",
            "3C-EC-EF-0A-1B-2C",
            "3c:ec:ef:a:1b:2c",
            "3cec.ef0a.1b2c",
            "3cec-ef0a-1b2c",
            "3cecef-0a1b2c",
            "3CECEF0A1B2C",
            "3C EC EF 0A 1B 2C",
            "\u{a0}3c.ec.ef.0a.1b.2c\t",
        ] {
            assert_eq!(text.parse::<Mac>().unwrap().to_string(), "3c:ec:ef:0a:1b:2c", "{text}");
        }
    }

    #[test]
    fn an_address_with_lost_digits_is_refused() {
        for text in [
            "",
            "25906A1B2C",
            "5.25400E+11",
            "3cec.ef0a.1b2",
            "3c:ec:ef:0a:1b",
            "+c:ec:ef:0a:1b:2c",
            "1.2.3.4.5.6",
        ] {
            assert_eq!(text.parse::<Mac>(), Err(MacError), "{text}");
        }
    }
}
