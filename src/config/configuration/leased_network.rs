//! The netmask and the routes that nodes lease to a machine.
//!
//! A running machine keeps the netmask and the routes of its first lease, so that a mistake cannot cut it off from the
//! correction. Changing them therefore needs a reboot. The *site* is a DHCP server outside of the fabric.

use std::net::Ipv4Addr;

use model::kernel_cmdline::sets;
use pxe::dhcp::host::{Route, Terms, routes};
use pxe::dhcp::packet::OptionCode;

use super::Configuration;

/// The length of a netmask, and routes.
type LeasedNetwork = (u8, Vec<Route>);

impl Configuration {
    /// Whether the machine `name`, which runs with a lease of these `terms`, gets another netmask or other routes at its next boot.
    pub fn outdates(&self, terms: &Terms, name: Option<&str>) -> bool {
        let present = (terms.prefix, self.applied_routes(terms.routes.clone(), name));
        terms.is_from_node && self.leased_network(terms.address, name).is_some_and(|next| next != present)
    }

    /// Whether `next` gives the machine `name` another netmask or other routes. Without a fixed address it is taken
    /// to be in the fabric's own subnet.
    pub fn changes_leased_network(&self, next: &Self, name: Option<&str>) -> bool {
        let fixed = name.and_then(|name| self.addresses_of(name).first());
        let Some(&address) = fixed.or(self.link.ranges.first().map(|(first, _)| first)) else { return false };
        // No reboot is needed: a running machine applies changes of a site's lease, and also its first lease from a node.
        if [self, next]
            .iter()
            .any(|configuration| configuration.authority_at(address) == Some(super::Authority::Site))
        {
            return false;
        }
        let both = self.leased_network(address, name).zip(next.leased_network(address, name));
        self.has_ipv4 && next.has_ipv4 && both.is_some_and(|(old, new)| old != new)
    }

    /// Returns what the machine `name` at `address` takes from its first lease; `None` outside of all subnets.
    fn leased_network(&self, address: Ipv4Addr, name: Option<&str>) -> Option<LeasedNetwork> {
        let subnet = self.subnet_of(address)?;
        let prefix = subnet.network.prefix();
        let code = OptionCode::ClasslessStaticRoute;
        let classless = self.own_option(name, code).or_else(|| subnet.options.get(&code.into()));
        let router = self.gateway_of(address, name);
        let all = routes(address, prefix, router.as_slice(), classless.map(Vec::as_slice));
        Some((prefix, self.applied_routes(all, name)))
    }

    /// Returns `routes` without the default one, if a kernel argument of the machine replaces that.
    fn applied_routes(&self, mut routes: Vec<Route>, name: Option<&str>) -> Vec<Route> {
        if sets(self.kernel_args(name), "bootfabric.gateway") {
            routes.retain(|route| route.prefix > 0);
        }
        routes
    }
}
