//! Derives the rack of a machine from its subnet, if the configuration sets no `rack`.

use std::net::Ipv4Addr;

use model::kernel_cmdline::values;

use crate::configuration::Configuration;

/// The kernel argument that names a machine's rack.
pub const ARGUMENT: &str = "bootfabric.rack";

impl Configuration {
    /// Returns the default rack at `address`, such as `10.88.0.0-24`. A fabric with one subnet has none.
    pub fn rack_at(&self, address: Ipv4Addr) -> Option<String> {
        let network = self.subnet_of(address).filter(|_| self.subnets().count() > 1)?.network;
        Some(format!("{}-{}", network.address(), network.prefix()))
    }

    /// Returns the rack of the machine `name`, which has this `address`; empty if it has none.
    pub fn rack_of(&self, name: Option<&str>, address: Option<Ipv4Addr>) -> String {
        values(self.kernel_args(name), ARGUMENT).last().or_else(|| self.rack_at(address?)).unwrap_or_default()
    }
}

/// Whether a rack is named after a subnet, so that it changes with the address.
pub fn is_default(rack: &str) -> bool {
    rack.replace('-', "/").parse::<ipnet::Ipv4Net>().is_ok()
}
