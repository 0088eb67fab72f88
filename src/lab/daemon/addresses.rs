//! The addresses of a lab's hosts and machines. Their families follow the fabric's present configuration.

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

/// Returns the families of the host with this written `address`.
pub(super) fn families_at(configuration: Option<&Configuration>, address: &str) -> Families {
    match (configuration, address.parse::<Ipv4Net>()) {
        (Some(configuration), Ok(ipv4)) => configuration.families_at(ipv4.addr()),
        _ => Families::Ipv4,
    }
}

/// Gives an `interface` of a host the IPv6 address that belongs to its written `address`, if there is one.
/// Its route comes from the router's advertisements.
pub(super) fn add_ipv6(
    host: &Host,
    interface: &str,
    address: &str,
    families: Families,
) -> anyhow::Result<()> {
    if let (Some(prefix), Ok(ipv4)) = (families.prefix(), address.parse::<Ipv4Net>()) {
        let address = prefix.on_link(ipv4.addr()).to_string();
        // Programs could not bind it during duplicate detection.
        host.namespace().ip(&["address", "add", &address, "dev", interface, "nodad"])?;
    }
    Ok(())
}

/// Returns the address at which programs reach the host or machine that has `address` in files and events.
pub(super) fn main_address(configuration: Option<&Configuration>, address: String) -> String {
    match (configuration, address.parse::<Ipv4Addr>()) {
        (Some(configuration), Ok(ipv4)) => configuration.main_address(ipv4).to_string(),
        _ => address,
    }
}
