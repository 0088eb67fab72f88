//! The network that the configuration gives a machine. Does no I/O.
//!
//! | module | owns |
//! |---|---|
//! | [`resolve`] | maps the configuration to the interfaces of a machine |
//! | [`links`] | the desired interface state, and the steps from one state to another |
//! | [`nics`] | the names of NICs, and the NICs of entries that do not resolve |
//! | [`observed`] | what the kernel has |
//! | [`repair`] | the steps that restore what is missing there |
//! | [`attempts`] | when to stop restoring a setting that another program keeps undoing |
//! | [`serving`] | whether a node can serve, on any computer |
//! | [`fault`] | why a node cannot serve, and the remedy |

pub mod attempts;
pub mod fault;
pub mod links;
pub mod nics;
pub mod observed;
pub mod repair;
pub mod resolve;
pub mod serving;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use linux::mac::Mac;
use model::families::Families;
use serde::{Deserialize, Serialize};

use links::{ETHERNET_MTU, Kind, Link, Links, Route};

/// The name of the interface of a tagged boot network, without the tag.
pub const BOOT_VLAN: &str = "boot.";

/// The boot network, as the first stage and the lease configure it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootNetwork {
    /// The NIC that the firmware booted over.
    pub port: String,
    /// The MAC address of the boot NIC.
    pub mac: Mac,
    /// The VLAN ID of the boot network, if it is tagged.
    #[serde(default)]
    pub vlan: Option<u16>,
    /// The machine's address in the fabric. Without IPv4, the number from which its IPv6 address is derived.
    pub address: Ipv4Net,
    /// The kinds of addresses that the machine has in the fabric.
    #[serde(default)]
    pub families: Families,
    /// The default router.
    pub gateway: Option<Ipv4Addr>,
    /// The other routes of the lease.
    #[serde(default)]
    pub routes: BTreeSet<Route>,
    /// The MTU in a lease from the site's own DHCP server.
    #[serde(default)]
    pub mtu: Option<u32>,
}

impl BootNetwork {
    /// Returns the machine's addresses in the fabric.
    pub fn addresses(&self) -> Vec<IpNet> {
        self.families.on_link(self.address)
    }

    /// Whether `link` has the machine's fabric addresses.
    pub fn is_on(&self, link: &Link) -> bool {
        self.addresses().iter().all(|address| link.addresses.contains(address))
    }

    /// Returns the interfaces of a machine without `network` settings: the boot NIC, and any boot VLAN.
    pub fn links(&self) -> Links {
        let mut links = BTreeMap::from([(self.port.clone(), Link::port())]);
        let name = self.boot_network(&mut links, self.port.clone());
        self.assign_fabric_address(&mut links, &name);
        links
    }

    /// Returns the interface that is in the boot network. Adds the boot VLAN to `links` if it is missing.
    ///
    /// `top` is the boot NIC, or the topmost bond or bridge above it.
    fn boot_network(&self, links: &mut Links, top: String) -> String {
        let Some(id) = self.vlan else { return top };
        let mtu = links.get(&top).map(|link| link.mtu);
        let kind = Kind::Vlan { on: top, id };
        if let Some((name, _)) = links.iter().find(|(_, link)| link.kind == kind) {
            return topmost(links, name.clone());
        }
        let name = format!("{BOOT_VLAN}{id}");
        let link = Link::new(kind);
        links.insert(name.clone(), Link { mtu: mtu.unwrap_or(link.mtu), ..link });
        name
    }

    /// Returns the interface with the machine's address, and all that are stacked on the same NICs.
    pub fn stack(&self, links: &Links) -> BTreeSet<String> {
        let own = links.iter().filter(|(_, link)| self.is_on(link));
        stacked_with(links, own.map(|(name, _)| name.clone()).collect())
    }

    /// Sets the MTU of the interfaces in [`Self::stack`] to that of the lease, by default that of Ethernet.
    pub fn set_mtu(&self, links: &mut Links) {
        let stack = self.stack(links);
        for (_, link) in links.iter_mut().filter(|(name, _)| stack.contains(*name)) {
            link.mtu = self.mtu.unwrap_or(ETHERNET_MTU);
        }
    }

    /// Returns the routes of the boot network, the default one included.
    fn all_routes(&self) -> impl Iterator<Item = Route> {
        let default = self.gateway.map(|gateway| Route::default_via(gateway.into()));
        self.routes.iter().cloned().chain(default).filter(|_| self.families.has_ipv4())
    }

    /// Gives the interface `name` the machine's address in the fabric, and the routes that no entry replaces.
    fn assign_fabric_address(&self, links: &mut Links, name: &str) {
        let configured = links.values().flat_map(|link| &link.routes);
        let replacing = configured.filter(|route| route.table.is_none() && route.metric.is_none());
        // The route of a lease would come before the kernel's route to the subnet of another interface.
        let subnets = links.iter().filter(|(other, _)| *other != name).flat_map(|(_, link)| &link.addresses);
        let replaced: Vec<_> = replacing.map(|route| route.to).chain(subnets.map(IpNet::trunc)).collect();
        let Some(link) = links.get_mut(name) else { return };
        link.addresses.retain(|own| own.addr() != self.address.addr());
        link.addresses.extend(self.addresses());
        link.routes.extend(self.all_routes().filter(|route| !replaced.contains(&route.to)));
    }

    /// Returns `links` with this address and these routes on the interface `name`, in place of those of `earlier`.
    /// The `configured` routes stay, even if `earlier` has them too.
    pub fn replacing(
        &self,
        earlier: &Self,
        links: &Links,
        name: &str,
        configured: &BTreeSet<Route>,
    ) -> Links {
        let mut links = links.clone();
        if let Some(link) = links.get_mut(name) {
            link.addresses.retain(|address| !earlier.addresses().contains(address));
            for route in earlier.all_routes().filter(|route| !configured.contains(route)) {
                link.routes.remove(&route);
            }
        }
        self.assign_fabric_address(&mut links, name);
        links
    }
}

/// Returns the interfaces in `stack`, and all that are stacked on the same NICs.
fn stacked_with(links: &Links, mut stack: BTreeSet<String>) -> BTreeSet<String> {
    loop {
        let before = stack.len();
        for (name, link) in links {
            for other in link.master.iter().chain(link.kind.parent()) {
                if stack.contains(name) || stack.contains(other) {
                    stack.extend([name.clone(), other.clone()]);
                }
            }
        }
        if stack.len() == before {
            return stack;
        }
    }
}

/// Returns the last bond or bridge above an interface, else the interface itself.
fn topmost(links: &Links, mut name: String) -> String {
    while let Some(master) = links.get(&name).and_then(|link| link.master.clone()) {
        name = master;
    }
    name
}
