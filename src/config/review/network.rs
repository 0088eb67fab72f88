//! Checks the network interfaces of each machine, and that no two share an address, a subnet or a route by mistake.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net};
use linux::mac::Mac;
use model::families::Families;

use super::Kind;
use super::places::Places;
use crate::configuration::file::field;
use crate::configuration::interfaces::{Interfaces, is_complete, is_network, own};
use crate::configuration::layer::{Interface, Layered};
use crate::configuration::words::InterfaceAddress;
use crate::configuration::{Configuration, Problem};
use crate::network::BootNetwork;
use crate::network::links::{Link, Links, is_local, share_subnet};
use crate::network::resolve::{Mistake, not_a_nic, resolve};

/// Returns the interfaces of a machine, without merging the rest of its layers.
fn merged(configuration: &Configuration, machine: Option<&str>) -> Interfaces {
    let mut entries = BTreeMap::new();
    configuration.layers_of(machine).for_each(|layer| entries.override_with(&layer.network));
    super::present(&entries).map(|(name, interface)| (name.0.clone(), interface.clone())).collect()
}

/// Splits the machines of a `kind` into sets that get their interfaces from the same sections.
pub(super) fn distinct<'a>(configuration: &Configuration, kind: &Kind<'a>) -> Vec<(Kind<'a>, Interfaces)> {
    let mut networks = BTreeMap::new();
    for machine in &kind.machines {
        let layers = configuration.layers_of(*machine).filter(|layer| !layer.network.is_empty());
        let new = || (Kind { machines: Vec::new() }, merged(configuration, *machine));
        networks.entry(Vec::from_iter(layers.map(Arc::as_ptr))).or_insert_with(new).0.machines.push(*machine);
    }
    networks.into_values().collect()
}

impl Configuration {
    /// Resolves the network of each machine.
    pub(super) fn try_networks(&self, places: &Places<'_>) -> Vec<Problem> {
        if self.layers().all(|layer| layer.network.is_empty()) {
            return Vec::new();
        }
        let problem = |name: &str, why: String| places.problem(&field("network", name), &[], why);
        // Machines with the same layers have the same interfaces. Whether these work depends only on the size of the
        // host part of their address.
        let mut known: HashMap<Vec<_>, (Interfaces, BTreeSet<u32>)> = HashMap::new();
        let mut mistakes = BTreeMap::new();
        // The interfaces that are incomplete on some machine (`parts`), and those that are complete on some (`whole`).
        let mut parts = BTreeSet::new();
        let mut whole = BTreeSet::new();
        let fabric = self.list.machines.iter().flat_map(|(name, machine)| {
            let addresses = machine.addresses.iter().flat_map(|number| self.addresses_at(*number));
            addresses.map(move |address| (address, name.as_str()))
        });
        let mut owners: HashMap<IpAddr, &str> = fabric.collect();
        for machine in self.names().map(Some).chain(self.allows_strangers().then_some(None)) {
            let layers = self.layers_of(machine).filter(|layer| !layer.network.is_empty());
            let new = || (merged(self, machine), BTreeSet::new());
            let (wanted, tried) = known.entry(layers.map(Arc::as_ptr).collect()).or_insert_with(new);
            let machine_name = machine.unwrap_or("other machines");
            let mut entries: HashMap<IpAddr, &String> = HashMap::new();
            for (name, interface) in &*wanted {
                if tried.is_empty() {
                    if is_complete(interface) { &mut whole } else { &mut parts }.insert(name.clone());
                }
                for address in self.own_addresses(machine, interface) {
                    let owner = *owners.entry(address.addr()).or_insert(machine_name);
                    if owner != machine_name {
                        let why = format!(
                            "{owner} and {machine_name} have the address {}: give one of them another. In a network such as \
                             {} each machine gets the host part that it has in its subnet",
                            address.addr(),
                            address.trunc()
                        );
                        mistakes.entry(name.clone()).or_insert(why);
                    }
                    let first = *entries.entry(address.addr()).or_insert(name);
                    if first != name && is_complete(interface) && wanted.get(first).is_some_and(is_complete) {
                        let why = format!(
                            "{first} and {name} have the address {} (for {machine_name}): give each its own network, or \
                             its own full address",
                            address.addr()
                        );
                        mistakes.entry(name.clone()).or_insert(why);
                    }
                }
            }
            let address = self.likely_address(machine);
            let Ok(address) = Ipv4Net::new(address, self.prefix_of(address)) else { continue };
            if !tried.insert((address.addr() & address.hostmask()).to_bits().leading_zeros()) {
                continue;
            }
            for Mistake { name, why } in try_network(address, self.families_at(address.addr()), wanted) {
                mistakes.entry(name).or_insert_with(|| format!("{why} (for {machine_name})"));
            }
        }
        let nowhere = parts.difference(&whole).map(|name| {
            problem(
                name,
                "this interface is incomplete on every machine: set `ports`, or `on` and `vlan`".to_owned(),
            )
        });
        nowhere.chain(mistakes.into_iter().map(|(name, why)| problem(&name, why))).collect()
    }

    /// Returns the addresses of an interface that must be unique across machines. A /30 without routes is exempt: it
    /// connects to a component of the machine, such as a SmartNIC.
    fn own_addresses(&self, machine: Option<&str>, interface: &Interface) -> Vec<IpNet> {
        let fabric = machine.and_then(|name| self.addresses_of(name).first().copied());
        let fabric = fabric.and_then(|address| Ipv4Net::new(address, self.prefix_of(address)).ok());
        let written = interface.address.iter().flat_map(|addresses| &addresses.0);
        let addresses = written.filter_map(|address| match (address, fabric) {
            (InterfaceAddress::Fixed(address), Some(fabric)) => own(*address, fabric).ok(),
            (InterfaceAddress::Fixed(address), None) => {
                Some(*address).filter(|address| !is_network(*address))
            }
            (InterfaceAddress::Dhcp, _) => None,
        });
        let is_routed = super::present(&interface.routes).next().is_some();
        let is_internal =
            |address: &IpNet| address.max_prefix_len() - address.prefix_len() == 2 && !is_routed;
        addresses.filter(|address| !is_internal(address) && !is_local(address.addr())).collect()
    }
}

/// Resolves the network of a machine with this `address`, assuming that all its NICs exist.
fn try_network(address: Ipv4Net, families: Families, wanted: &Interfaces) -> Vec<Mistake> {
    let base = BootNetwork {
        mtu: None,
        port: "the boot port".into(),
        mac: Mac([0; 6]),
        vlan: None,
        address,
        families,
        gateway: None,
        routes: [].into(),
    };
    let find = |nic: &str| if nic.contains(':') { Ok(nic.to_owned()) } else { Err(not_a_nic(nic)) };
    let (links, mut mistakes) = resolve(wanted, &base, find);
    mistakes.extend(conflicts(&base, &links));
    mistakes.extend(wrong_routers(&links));
    mistakes
}

/// Finds routers that are in the subnet of another interface, and in none of their own. One outside of all subnets may be right.
fn wrong_routers(links: &Links) -> Vec<Mistake> {
    let reaches =
        |link: &Link, router: IpAddr| link.addresses.iter().any(|address| address.contains(&router));
    let mut mistakes = Vec::new();
    for link in links.values().filter(|link| !link.dhcp && !link.addresses.is_empty()) {
        let Some(entry) = &link.entry else { continue };
        for router in
            link.routes.iter().filter_map(|route| route.via).filter(|router| !reaches(link, *router))
        {
            let other =
                links.values().filter(|other| reaches(other, router)).find_map(|other| other.entry.as_ref());
            let Some(other) = other else { continue };
            let why = format!(
                "the router {router} is in the subnet of {other}: correct it, or move the route there"
            );
            mistakes.push(Mistake { name: entry.clone(), why });
        }
    }
    mistakes
}

/// Finds pairs of interfaces of which the kernel would use only one.
fn conflicts(base: &BootNetwork, links: &Links) -> Vec<Mistake> {
    let mut mistakes = Vec::new();
    for (name, link) in links {
        let Some(entry) = &link.entry else { continue };
        for (other_name, other) in links.iter().filter(|(other, _)| *other != name) {
            let other_name = other.entry.as_ref().unwrap_or(other_name);
            // Each pair of routes is reported once, at the later entry.
            let is_later = other.entry.as_ref().is_none_or(|other| other < entry);
            let same = link
                .routes
                .iter()
                .find(|route| other.routes.iter().any(|other_route| other_route.place() == route.place()));
            let why = if let Some(route) = same.filter(|_| is_later) {
                let table = route.table.map_or_default(|table| format!(" in table {table}"));
                format!(
                    "{other_name} has a route to {}{table} too, and only one would remain: give each its own `table` to use \
                     both, or its own `metric` to prefer one",
                    route.to
                )
            } else if share_subnet(link, other) && link.rules.is_empty() && !base.is_on(link) {
                format!(
                    "{other_name} is in the same subnet, and one NIC would send all packets: give each its own `table`"
                )
            } else {
                continue;
            };
            mistakes.push(Mistake { name: entry.clone(), why });
        }
    }
    mistakes
}
