//! A snapshot of the kernel's interfaces, addresses and routes, to compare with the desired `Links`. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;

use super::links::{Kind, Links, Route, Rule};

/// All interfaces of a machine, also those of other programs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observed {
    /// The interfaces.
    pub interfaces: Vec<ObservedInterface>,
    /// The routing rules for single source addresses.
    pub rules: BTreeSet<Rule>,
}

/// An interface as the kernel has it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedInterface {
    /// The interface's index. A NIC gets a new one when its driver is loaded again.
    pub index: u32,
    /// The interface's name.
    pub name: String,
    /// The permanent MAC address, if it is a NIC.
    pub nic: Option<String>,
    /// Whether the interface is set up.
    pub is_up: bool,
    /// Whether the interface has a carrier.
    pub has_link: bool,
    /// Whether the interface has a link, and no tentative address.
    pub is_ready: bool,
    /// The interface's MTU in bytes.
    pub mtu: u32,
    /// The index of its bond or bridge.
    pub master: Option<u32>,
    /// The index of its VRF.
    pub vrf: Option<u32>,
    /// The interface's addresses.
    pub addresses: BTreeSet<IpNet>,
    /// The routes over it, in all tables.
    pub routes: Vec<Route>,
}

impl ObservedInterface {
    /// Whether the interface has this route.
    pub fn has_route(&self, route: &Route) -> bool {
        self.routes.iter().any(|existing| existing.place() == route.place() && existing.via == route.via)
    }
}

impl Observed {
    /// Returns the interface with this name.
    pub fn named(&self, name: &str) -> Option<&ObservedInterface> {
        self.interfaces.iter().find(|seen| seen.name == name)
    }

    /// Returns the name of the interface with this index.
    pub fn name_of(&self, index: u32) -> Option<&str> {
        self.interfaces.iter().find(|seen| seen.index == index).map(|seen| seen.name.as_str())
    }

    /// Returns the interface with this address, of any prefix length. Skips ports of bonds and bridges, which get no packets.
    pub fn holder_of(&self, address: IpNet) -> Option<&ObservedInterface> {
        let has_address =
            |seen: &ObservedInterface| seen.addresses.iter().any(|own| own.addr() == address.addr());
        self.interfaces.iter().find(|seen| seen.master.is_none() && has_address(seen))
    }

    /// Maps the names in `links` to the kernel's interfaces. A NIC is matched by its MAC address, so its name may differ.
    pub fn locate<'a>(&self, links: &'a Links) -> BTreeMap<&'a String, &ObservedInterface> {
        let mut found = BTreeMap::new();
        for (name, link) in links {
            let named = self.named(name);
            let same: Vec<&ObservedInterface> =
                self.interfaces.iter().filter(|seen| seen.nic == link.nic).collect();
            let is_other = |seen: &ObservedInterface| {
                links.values().any(|other| other.nic.is_some() && other.nic == seen.nic)
            };
            let seen = match same.as_slice() {
                _ if link.nic.is_none() => named,
                [only] => Some(*only),
                // A virtual NIC has no permanent address, and somebody may have changed the one that it has.
                [] => named.filter(|seen| seen.is_up && !is_other(seen)),
                _ => named.filter(|seen| seen.nic == link.nic),
            };
            found.extend(seen.map(|seen| (name, seen)));
        }
        found
    }

    /// Fills in the permanent MAC address of each NIC in `links` that lacks one.
    pub fn identify(&self, links: &mut Links) {
        for (name, link) in links.iter_mut().filter(|(_, link)| link.kind == Kind::Port && link.nic.is_none())
        {
            link.nic = self.named(name).and_then(|seen| seen.nic.clone());
        }
    }

    /// Returns the names of those `links` whose static addresses cannot be used yet.
    pub fn unready<'a>(&self, links: &'a Links) -> Vec<&'a String> {
        let mut names = Vec::new();
        for (name, link) in links.iter().filter(|(_, link)| !link.dhcp && !link.addresses.is_empty()) {
            let works = |seen: &ObservedInterface| {
                seen.is_ready
                    && link.addresses.is_subset(&seen.addresses)
                    && link.routes.iter().all(|route| self.has_route_like(route))
            };
            if !self.named(name).is_some_and(works) {
                names.push(name);
            }
        }
        names
    }

    /// Whether any interface has a route that `route` would replace.
    pub(super) fn has_route_like(&self, route: &Route) -> bool {
        self.interfaces.iter().flat_map(|seen| &seen.routes).any(|existing| existing.place() == route.place())
    }
}
