//! The address and the router of a machine that starts from its disk while no DHCP server answers.

use std::net::Ipv4Addr;

use anyhow::Context;
use config::configuration::Configuration;
use config::network::links::Route;
use ipnet::Ipv4Net;
use machine::network::netlink::{self, LinkIndex};
use machine::network::{State, gateway};
use model::kernel_cmdline::Parsed;
use model::node_options::NodeConfig;
use operator::home::address::LastAddress;

use crate::subjects::name_in;

/// Returns the address and the router that the machine has saved in its store.
fn last(config: &NodeConfig) -> Option<LastAddress> {
    LastAddress::read(&config.store, config.mac.parse().ok()?)
}

/// Returns the addresses that the machine should have, the best first.
pub(super) fn addresses(config: &NodeConfig, configuration: &Configuration) -> Vec<Ipv4Net> {
    let of_nic = config.mac.parse().ok().and_then(|nic| configuration.reserved(nic));
    let name = name_in(configuration, &config.mac);
    let fixed = of_nic.or_else(|| configuration.addresses_of(&name?).first().copied());
    let fixed = fixed.and_then(|address| Ipv4Net::new(address, configuration.prefix_of(address)).ok());
    preferred(fixed, last(config).map(|last| last.address))
}

/// Returns the fixed address, and then the last one.
///
/// A fixed address in another subnet than the last one would not work here, and DHCP would not give it either.
fn preferred(fixed: Option<Ipv4Net>, last: Option<Ipv4Net>) -> Vec<Ipv4Net> {
    match (fixed, last) {
        (Some(fixed), Some(last)) if fixed != last && fixed.contains(&last.addr()) => vec![fixed, last],
        (_, Some(last)) => vec![last],
        (Some(fixed), None) => vec![fixed],
        (None, None) => Vec::new(),
    }
}

/// Sets the default route that a boot script would give the machine at `address`, else its last one.
pub(super) fn set_router(
    config: &NodeConfig,
    configuration: &Configuration,
    address: Ipv4Net,
) -> anyhow::Result<()> {
    let name = name_in(configuration, &config.mac);
    let routers = [
        Parsed::read(configuration.kernel_args(name.as_deref())).line.gateway,
        configuration.gateway_of(address.addr(), name.as_deref()),
        last(config).and_then(|last| last.gateway),
    ];
    let is_usable = |router: &Ipv4Addr| address.contains(router) && *router != address.addr();
    let Some(router) = routers.into_iter().flatten().find(is_usable) else { return Ok(()) };
    netlink::set_route(LinkIndex::of(&config.interface)?, &Route::default_via(router.into()))
        .with_context(|| format!("cannot set the route via {router}"))
}

/// Writes the machine's address and router into its store, for its next start.
pub(super) fn remember(config: &NodeConfig) -> anyhow::Result<()> {
    let gateway = match State::read(&config.state) {
        Some(state) => state.base.gateway,
        None => gateway(&config.interface)?,
    };
    let Ok(mac) = config.mac.parse() else { return Ok(()) };
    let Some(address) = config.address else { return Ok(()) };
    LastAddress { mac, address, families: config.families, gateway }.write(&config.store)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fixed_address_comes_first_if_the_machine_is_in_its_subnet() {
        let [fixed, near, far] =
            ["10.77.0.10/22", "10.77.3.6/22", "10.88.0.5/24"].map(|text| text.parse().unwrap());
        assert_eq!(preferred(Some(fixed), None), [fixed]);
        assert_eq!(preferred(Some(fixed), Some(fixed)), [fixed]);
        assert_eq!(preferred(Some(fixed), Some(near)), [fixed, near]);
        assert_eq!(preferred(Some(fixed), Some(far)), [far]);
    }
}
