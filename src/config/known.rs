//! Core: which machines are known.
//!
//! A machine is known if the configuration lists it, or if an operator has accepted its MAC address once.
//! `strangers = "yes"` makes every machine known.

use fabric::heads::Heads;
use linux::mac::Mac;
use pxe::dhcp::ClientKey;

use crate::configuration::Configuration;

/// Returns the name of the head that has a target while the machine with this MAC address is accepted.
pub fn head(mac: Mac) -> String {
    format!("accepted/{mac}")
}

/// Whether an operator has accepted the machine with this MAC address, and has not withdrawn that.
pub fn is_accepted(heads: &Heads, mac: Mac) -> bool {
    heads.get(&head(mac)).is_some_and(|known| known.head.target.is_some())
}

/// Whether the machine with this MAC address is listed or accepted, or `strangers = "yes"` is set.
pub fn is_known(heads: &Heads, configuration: &Configuration, mac: Mac) -> bool {
    configuration.welcomes_strangers()
        || configuration.name_of(Some(ClientKey::ethernet(mac.0)), None).is_some()
        || is_accepted(heads, mac)
}
