//! Compares the wanted network with the kernel's, and returns the steps that restore what is missing. Does no I/O.
//!
//! It only adds: the interfaces, addresses, routes and rules of other programs stay.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use ipnet::{IpNet, Ipv4Net};

use super::BootNetwork;
use super::links::{ETHERNET_MTU, Kind, Link, Links, MAIN_TABLE, Route, Step, Tuning, order, steps};
use super::nics::{misnamed, rename_steps};
use super::observed::{Observed, ObservedInterface};

const GONE: &str = "the NIC is gone: load its driver again, or take it back from a container";

/// What differs.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct NetworkRepair {
    /// The steps that restore the interfaces, in an order that the kernel accepts.
    pub steps: Vec<Step>,
    /// What no step can restore: the name of an interface, and the reason.
    pub problems: Vec<(String, String)>,
}

/// Compares `links` with the kernel's state, and returns the steps that restore them.
///
/// `returned` names the NICs that have reappeared. Their mode and tuning are set again, because [`Observed`] shows neither.
pub fn repair(
    base: &BootNetwork,
    links: &Links,
    observed: &Observed,
    returned: &BTreeSet<String>,
) -> NetworkRepair {
    let (renames, _) = misnamed(links, observed);
    let comparison = Comparison { base, links, observed, found: observed.locate(links) };
    let mut repair = NetworkRepair { steps: rename_steps(&renames), problems: Vec::new() };
    // `possible` is the goal: `links` without missing NICs and what is created on them. `present` is the part that is in place.
    let mut possible = Links::new();
    let mut present = Links::new();
    for name in order(links).unwrap_or_default() {
        let Some(link) = links.get(name) else { continue };
        let Some(seen) = comparison.found.get(name) else {
            if link.kind == Kind::Port {
                repair.problems.push((name.clone(), GONE.to_owned()));
            } else if link.kind.parent().is_none_or(|parent| possible.contains_key(parent)) {
                possible.insert(name.clone(), link.clone());
            }
            continue;
        };
        possible.insert(name.clone(), link.clone());
        if seen.master.is_some() && link.master.is_none() {
            repair.steps.extend(comparison.leave_port(link, seen));
            let is_lost =
                |address| !seen.addresses.contains(address) && observed.holder_of(*address).is_none();
            if link.addresses.iter().any(is_lost) {
                let why =
                    "another program has put it into a bond or bridge: describe that in `network` instead";
                repair.problems.push((name.clone(), why.to_owned()));
            }
            present.insert(name.clone(), link.clone());
            continue;
        }
        let mut has = comparison.present(link, seen);
        if seen.name != *name {
            // An older kernel renames only an interface that is down, which drops its routes and IPv6 addresses.
            has.addresses.retain(|address| address.addr().is_ipv4());
            has.routes.clear();
        }
        if seen.name != *name || !seen.is_up {
            repair.steps.push(Step::Up(name.clone()));
        } else {
            let addresses = comparison.without_subnet_route(link, seen).into_iter();
            repair.steps.extend(addresses.map(|address| Step::AddSubnetRoute(name.clone(), address)));
        }
        repair.steps.extend(comparison.lost_address(name, link, seen));
        if returned.contains(name) {
            has.mode = None;
            has.tuning = Tuning::default();
            has.original = Tuning::default();
        }
        present.insert(name.clone(), has);
    }
    repair.steps.extend(steps(&present, &possible));
    repair
}

struct Comparison<'a> {
    base: &'a BootNetwork,
    links: &'a Links,
    observed: &'a Observed,
    found: BTreeMap<&'a String, &'a ObservedInterface>,
}

impl Comparison<'_> {
    /// Returns the part of `link` that the kernel has.
    fn present(&self, link: &Link, seen: &ObservedInterface) -> Link {
        let mut has = link.clone();
        let master = link.master.as_ref().and_then(|master| self.found.get(master));
        if master.is_none_or(|master| seen.master != Some(master.index)) {
            has.master = None;
        }
        if link.mtu != ETHERNET_MTU || link.forces_ethernet_mtu {
            has.mtu = seen.mtu;
        }
        has.addresses = &link.addresses & &seen.addresses;
        has.routes.retain(|route| seen.has_route(route) || self.has_yielded(route));
        has.rules = &link.rules & &self.observed.rules;
        has
    }

    /// Returns the step that gives a bond its MAC address before its ports return. Linux forgets it with the last port.
    fn lost_address(&self, name: &String, link: &Link, bond: &ObservedInterface) -> Option<Step> {
        let Kind::Bond { mac: Some(mac), .. } = link.kind else { return None };
        let is_empty = self.observed.interfaces.iter().all(|port| port.master != Some(bond.index));
        let mut ports = self.links.iter().filter(|(_, port)| port.master.as_ref() == Some(name));
        let gets_port = ports.any(|(port, _)| self.found.contains_key(port));
        (is_empty && gets_port).then(|| Step::SetMacAddress(name.clone(), mac))
    }

    /// Returns the steps that remove from a port the addresses that another program moved to its bridge.
    ///
    /// The node may have restored them in the middle of that move, and their routes would hide those of the bridge.
    fn leave_port(&self, link: &Link, port: &ObservedInterface) -> Vec<Step> {
        let mut steps = Vec::new();
        for address in link.addresses.intersection(&port.addresses) {
            let Some(bridge) = self.observed.holder_of(*address) else { continue };
            steps.push(Step::RemoveAddress(port.name.clone(), *address));
            for route in link.routes.iter().filter(|route| port.has_route(route)) {
                if route.to.addr().is_ipv4() == address.addr().is_ipv4() {
                    steps.push(Step::AddRoute(bridge.name.clone(), route.clone()));
                }
            }
        }
        steps
    }

    /// Whether another route with the same destination, table and metric has legitimately replaced `route`.
    fn has_yielded(&self, route: &Route) -> bool {
        // A route from the DHCP lease is not part of the configuration, so an administrator may replace it.
        if self.base.all_routes().any(|leased| leased == *route) {
            return self.observed.has_route_like(route);
        }
        // `config check` refuses two such routes, but a configuration that was signed earlier may have them.
        self.found.iter().any(|(name, seen)| {
            let mut routes = self.links.get(*name).into_iter().flat_map(|link| &link.routes);
            routes.any(|other| other.place() == route.place() && seen.has_route(other))
        })
    }

    /// Returns the IPv4 addresses of `link` that have lost the route to their subnet, as after `ip route flush`.
    fn without_subnet_route(&self, link: &Link, seen: &ObservedInterface) -> Vec<Ipv4Net> {
        let configured = self.links.values().flat_map(|link| &link.routes);
        let in_main = configured.chain(&seen.routes).filter(|route| route.place().1 == MAIN_TABLE);
        let mut routed: HashSet<IpNet> = in_main.map(|route| route.to).collect();
        let mut lacking = Vec::new();
        for address in link.addresses.intersection(&seen.addresses).filter(|_| !link.dhcp) {
            let IpNet::V4(own) = *address else { continue };
            if own.prefix_len() < 32 && !own.addr().is_loopback() && routed.insert(address.trunc()) {
                lacking.push(own);
            }
        }
        lacking
    }
}

#[cfg(test)]
mod tests;
