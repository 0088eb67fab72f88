//! The format of DHCPv6 messages and options (RFC 8415 §8, §9, §21).
//!
//! Message types and codes are those of `dhcproto`. Its typed options are not used: they nest without a bound.

use std::net::Ipv6Addr;
use std::time::Duration;

use dhcproto::v6::{OptionCode, Status};

use crate::ipv6::packet::{address_at, length_field};

/// The options of a message, or those inside another option.
#[derive(Debug, Clone, Copy)]
pub(super) struct Options<'a>(pub(super) &'a [u8]);

impl<'a> Options<'a> {
    /// Returns the first option with this code. An option that is cut off ends the search.
    pub(super) fn get(self, code: OptionCode) -> Option<&'a [u8]> {
        let mut rest = self.0;
        loop {
            let (found, after) = rest.split_first_chunk::<2>()?;
            let (value, after) = split_counted(after)?;
            if u16::from_be_bytes(*found) == u16::from(code) {
                return Some(value);
            }
            rest = after;
        }
    }

    /// Returns the first association for addresses (`IA_NA`).
    pub(super) fn association(self) -> Option<Association> {
        let (id, rest) = self.get(OptionCode::IANA)?.split_first_chunk::<4>()?;
        // The times to renew and to rebind come first.
        let inner = Options(rest.get(8..)?);
        let lease = inner.get(OptionCode::IAAddr).and_then(|value| {
            let valid = u32::from_be_bytes(*value.get(20..)?.first_chunk::<4>()?);
            Some((address_at(value, 0)?, Duration::from_secs(valid.into())))
        });
        Some(Association { id: *id, lease })
    }
}

/// An identity association (`IA_NA`): the option in which a client requests an address and a server leases it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Association {
    pub(super) id: [u8; 4],
    /// The association's first address, and how long that is valid.
    pub(super) lease: Option<(Ipv6Addr, Duration)>,
}

impl Association {
    /// Encodes the value of its option. The client renews after 1/2 of the lease, and rebinds after 7/8, as with IPv4.
    pub(super) fn encode(self) -> Vec<u8> {
        let lifetime = self.lease.map_or(Duration::ZERO, |(_, lifetime)| lifetime);
        let seconds = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX);
        let mut value =
            [self.id, (seconds / 2).to_be_bytes(), (seconds - seconds / 8).to_be_bytes()].concat();
        if let Some((address, _)) = self.lease {
            let lifetimes = [seconds.to_be_bytes(); 2].concat();
            push(&mut value, OptionCode::IAAddr, &[&address.octets()[..], &lifetimes].concat());
        }
        value
    }
}

/// Splits off a value that begins with its length.
fn split_counted(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<2>()?;
    rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))
}

/// Returns the items of a list in which each begins with its length: classes, or boot parameters.
pub(super) fn items(mut list: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (item, rest) = split_counted(list)?;
        list = rest;
        Some(item)
    })
}

/// Prefixes `item` with its length in two bytes.
pub(super) fn counted(item: &[u8]) -> Vec<u8> {
    [&length_field(item.len()).to_be_bytes()[..], item].concat()
}

/// Appends an option.
pub(super) fn push(message: &mut Vec<u8>, code: OptionCode, value: &[u8]) {
    message.extend_from_slice(&u16::from(code).to_be_bytes());
    message.extend_from_slice(&counted(value));
}

/// Appends a status with its text for people.
pub(super) fn push_status(message: &mut Vec<u8>, status: Status, text: &str) {
    push(message, OptionCode::StatusCode, &[&u16::from(status).to_be_bytes()[..], text.as_bytes()].concat());
}
