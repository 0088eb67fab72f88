//! A host that does not have its fixed address.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::advice::Cause;

/// Why a host does not have its fixed address. The names are an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// Another DHCP server assigns the addresses.
    OtherServer,
    /// The host is connected to another subnet than that of its fixed address.
    OtherSubnet,
    /// Another host has the address.
    Taken,
    /// No obstacle is known: the host got its lease before the fixed address was available to it.
    EarlierLease,
}

/// A machine or a device that does not have its fixed address. Field names are an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// The host's name.
    pub name: String,
    /// The host's MAC address; empty if its own address is not known.
    pub mac: String,
    /// Whether the host is a switch, a PDU or a BMC.
    pub device: bool,
    /// The host's fixed address.
    pub configured: Ipv4Addr,
    /// The address that it has; `None` if only the `holder` is known.
    pub observed: Option<Ipv4Addr>,
    /// The other host that has the fixed address; empty if none is known.
    pub holder: String,
    /// Why the actual address differs from the fixed one.
    pub reason: Reason,
    /// The addresses and the holder, for people.
    pub detail: String,
    /// The reason for people, and the remedy.
    #[serde(flatten)]
    pub cause: Cause,
}
