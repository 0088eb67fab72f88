//! Decides whether a machine is known to the fabric. Does no I/O.
//!
//! A machine is known if the configuration lists it, or if an operator has accepted its MAC address once.
//! `strangers = "yes"` (a stranger is an unknown host) makes every machine known.

use fabric::heads::Heads;
use linux::mac::Mac;
use pxe::dhcp::ClientKey;

use crate::configuration::Configuration;

/// The prefix of the heads that accept machines.
pub const HEAD: &str = "accepted/";

/// Returns the name of the head that accepts this MAC address. Withdrawing the acceptance clears the head's target.
pub fn head(mac: Mac) -> String {
    format!("{HEAD}{mac}")
}

/// Whether an operator has accepted the machine with this MAC address, and has not withdrawn that.
pub fn is_accepted(heads: &Heads, mac: Mac) -> bool {
    heads.get(&head(mac)).is_some_and(|known| known.head.target.is_some())
}

/// Whether the machine with this MAC address is listed or accepted, or `strangers = "yes"` is set.
pub fn is_known(heads: &Heads, configuration: &Configuration, mac: Mac) -> bool {
    configuration.welcomes_strangers() || is_listed(configuration, mac) || is_accepted(heads, mac)
}

/// Whether a machine is known by its MAC address, or by the `name` under which a node has recognised it.
///
/// The configuration may list a machine only by its UUID or its client identifier.
pub fn is_known_as(
    heads: &Heads,
    configuration: &Configuration,
    name: Option<&str>,
    mac: Option<Mac>,
) -> bool {
    configuration.welcomes_strangers()
        || name.is_some_and(|name| configuration.lists(name))
        || mac.is_some_and(|mac| is_known(heads, configuration, mac))
}

/// Whether the configuration lists a machine with this MAC address.
pub fn is_listed(configuration: &Configuration, mac: Mac) -> bool {
    configuration.name_of(Some(ClientKey::ethernet(mac.0)), None).is_some()
}
