//! The addresses of a lab's hosts and machines. The active configuration decides whether they use IPv4, IPv6 or both.
//!
//! Topology files and events always identify a host by an IPv4 address. Its IPv6 address is derived from that.

use std::net::Ipv4Addr;
use std::sync::Arc;

use config::configuration::Configuration;
use fabric::store::{Store, StoreOptions};
use ipnet::Ipv4Net;
use model::families::Families;
use netlab::Host;
use operator::home::Home;
use operator::publish::Fabric;

use super::Daemon;

impl Daemon {
    /// Opens the fabric of the first node.
    pub(super) fn fabric(&self) -> anyhow::Result<Fabric> {
        let home = Home::at(Some(&self.home))?;
        Fabric::of(Store::open_reader(&home.store_path(), StoreOptions::default())?, home.trust_root()?)
    }

    /// Returns the configuration that the first node has; `None` if the lab has no fabric.
    pub(super) fn configuration(&self) -> Option<Arc<Configuration>> {
        let read = || {
            let fabric = self.fabric()?;
            fabric.configuration(&fabric.settings()?)
        };
        if !self.home.exists() {
            return None;
        }
        read().inspect_err(|error| tracing::warn!(?error, "the lab cannot read its configuration")).ok()
    }
}

/// Returns the IP families of the host that has this `address` in the topology file.
pub(super) fn families_at(configuration: Option<&Configuration>, address: &str) -> Families {
    match (configuration, address.parse::<Ipv4Net>()) {
        (Some(configuration), Ok(ipv4)) => configuration.families_at(ipv4.addr()),
        _ => Families::Ipv4,
    }
}

/// Gives an `interface` of a host the IPv6 address that belongs to its IPv4 `address`, if there is one.
/// Its route comes from the router's advertisements.
pub(super) fn add_ipv6(
    host: &Host,
    interface: &str,
    address: &str,
    families: Families,
) -> anyhow::Result<()> {
    if let (Some(prefix), Ok(ipv4)) = (families.prefix(), address.parse::<Ipv4Net>()) {
        let address = prefix.on_link(ipv4.addr()).to_string();
        // Without `nodad`, programs cannot bind the address until duplicate address detection ends.
        host.namespace().ip(&["address", "add", &address, "dev", interface, "nodad"])?;
    }
    Ok(())
}

/// Returns the address to connect to, for the host or machine that this IPv4 `address` identifies.
pub(super) fn main_address(configuration: Option<&Configuration>, address: String) -> String {
    match (configuration, address.parse::<Ipv4Addr>()) {
        (Some(configuration), Ok(ipv4)) => configuration.main_address(ipv4).to_string(),
        _ => address,
    }
}
