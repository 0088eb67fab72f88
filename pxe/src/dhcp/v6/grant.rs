//! Encodes and decodes the *grant*: the network settings that a node sends to a machine's DHCPv6 client with the address.
//! A boot script would put the same settings on the kernel command line.
//!
//! The grant is sent as boot parameters (RFC 5970 §3.2), each `KEY=VALUE`. A client skips the keys that it does not know.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::message::{counted, items};

/// The network settings of a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The node that has answered.
    pub server: Ipv6Addr,
    /// The prefix length of the machine's IPv4 address, which the machine has even in a fabric without IPv4.
    pub bits: u8,
    /// Whether the fabric uses IPv4 too.
    pub has_ipv4: bool,
    /// The IPv4 router.
    pub router: Option<Ipv4Addr>,
    /// The machine's name, not yet checked.
    pub name: Option<String>,
}

impl Grant {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut words = vec![format!("server={}", self.server), format!("bits={}", self.bits)];
        words.extend((!self.has_ipv4).then(|| "ipv4=no".to_owned()));
        words.extend(self.router.map(|router| format!("router={router}")));
        words.extend(self.name.as_ref().map(|name| format!("name={name}")));
        words.iter().flat_map(|word| counted(word.as_bytes())).collect()
    }

    pub(super) fn decode(parameters: &[u8]) -> Option<Self> {
        let value = |key: &str| {
            let mut words = items(parameters).filter_map(|word| std::str::from_utf8(word).ok());
            words.find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
        };
        Some(Self {
            server: value("server")?.parse().ok()?,
            bits: value("bits")?.parse().ok().filter(|bits| (8..=30).contains(bits))?,
            has_ipv4: value("ipv4") != Some("no"),
            router: value("router").and_then(|router| router.parse().ok()),
            name: value("name").map(str::to_owned),
        })
    }
}
