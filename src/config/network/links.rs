//! The desired state of a machine's interfaces, and the steps from one state to another. Does no I/O.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use linux::mac::Mac;
use serde::{Deserialize, Serialize};

use crate::configuration::modes::{BondMode, BondOptions, InfinibandMode};

/// The MTU of Ethernet, which every interface has at first.
pub(crate) const ETHERNET_MTU: u32 = 1500;
/// The number of the main routing table.
pub(super) const MAIN_TABLE: u32 = 254;
/// The metric that the kernel gives an IPv6 route without one.
const IPV6_METRIC: u32 = 1024;
/// Maximum nesting depth of bonds, VLANs and bridges.
const MAX_DEPTH: usize = 8;

/// Interfaces by name.
pub type Links = BTreeMap<String, Link>;

/// An interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The interface's type.
    pub kind: Kind,
    /// The bond or bridge that it is a port of.
    pub master: Option<String>,
    /// The interface's MTU in bytes.
    pub mtu: u32,
    /// Whether the configuration says `mtu = 1500`. Otherwise that value leaves the driver's own MTU, such as InfiniBand's 2044.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forces_ethernet_mtu: bool,
    /// The interface's static addresses.
    pub addresses: BTreeSet<IpNet>,
    /// The routes over it.
    pub routes: BTreeSet<Route>,
    /// The routing rules for its addresses.
    pub rules: BTreeSet<Rule>,
    /// The properties to set on its NIC.
    pub tuning: Tuning,
    /// The values of the properties in `tuning` before they were changed.
    #[serde(default)]
    pub original: Tuning,
    /// The transport mode of an InfiniBand interface; `None` for the driver's default.
    #[serde(default)]
    pub mode: Option<InfinibandMode>,
    /// Whether the image's own network manager gets its address by DHCP.
    pub dhcp: bool,
    /// The permanent MAC address of a NIC, by which it is recognised under another name.
    #[serde(default, rename = "card")]
    pub nic: Option<String>,
    /// The interface's entry in the configuration.
    #[serde(default)]
    pub entry: Option<String>,
}

/// The type of an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A physical NIC, which is never created or deleted.
    Port,
    /// Several ports as one.
    Bond {
        /// How the bond uses its ports.
        mode: BondMode,
        /// The bond's MAC address, if it is not that of its first port.
        mac: Option<Mac>,
        /// The options of that mode.
        #[serde(default)]
        options: BondOptions,
    },
    /// A switch between its ports.
    Bridge {
        /// The bridge's MAC address, if it is not that of its first port.
        mac: Option<Mac>,
    },
    /// A tagged network.
    Vlan {
        /// The interface that carries it.
        on: String,
        /// The VLAN ID.
        id: u16,
    },
    /// A partition of the InfiniBand port `on`.
    Partition {
        /// The port.
        on: String,
        /// The partition key.
        key: u16,
    },
}

impl Kind {
    /// Returns the interface that this one is created on, and deleted with.
    pub(crate) fn parent(&self) -> Option<&String> {
        match self {
            Self::Vlan { on, .. } | Self::Partition { on, .. } => Some(on),
            Self::Port | Self::Bond { .. } | Self::Bridge { .. } => None,
        }
    }
}

/// A route over an interface.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Route {
    /// The destination.
    pub to: IpNet,
    /// The router; `None` if the network is directly connected.
    pub via: Option<IpAddr>,
    /// The routing table; `None` for the main one.
    pub table: Option<u32>,
    /// The metric; `None` for the kernel's default.
    #[serde(default)]
    pub metric: Option<u32>,
}

impl Route {
    /// Returns the route's key in the kernel: destination, table and metric. A new route with the same key replaces it.
    pub fn place(&self) -> (IpNet, u32, u32) {
        let usual = if self.to.addr().is_ipv4() { 0 } else { IPV6_METRIC };
        (self.to, self.table.unwrap_or(MAIN_TABLE), self.metric.unwrap_or(usual))
    }

    /// Returns the default route via `router`.
    pub fn default_via(router: IpAddr) -> Self {
        let to = match router {
            IpAddr::V4(_) => Ipv4Net::default().into(),
            IpAddr::V6(_) => Ipv6Net::default().into(),
        };
        Self { to, via: Some(router), table: None, metric: None }
    }
}

/// A source-based routing rule (ip-rule(8)).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rule {
    /// The source address of the packets.
    pub from: IpAddr,
    /// The routing table for them.
    pub table: u32,
}

/// Properties of a NIC (ethtool(8)).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tuning {
    /// The size of the receive ring.
    pub rx: Option<u32>,
    /// The size of the transmit ring.
    pub tx: Option<u32>,
    /// Offloads by the kernel's names.
    pub offloads: BTreeMap<String, bool>,
}

impl Tuning {
    /// Returns these properties, overridden by those in `above`.
    pub fn overridden_by(&self, above: &Self) -> Self {
        let offloads = self.offloads.iter().chain(&above.offloads);
        Self {
            rx: above.rx.or(self.rx),
            tx: above.tx.or(self.tx),
            offloads: offloads.map(|(name, on)| (name.clone(), *on)).collect(),
        }
    }
}

impl Link {
    /// A NIC without addresses.
    pub fn port() -> Self {
        Self::new(Kind::Port)
    }

    pub(crate) fn new(kind: Kind) -> Self {
        Self {
            kind,
            master: None,
            mtu: ETHERNET_MTU,
            forces_ethernet_mtu: false,
            addresses: BTreeSet::new(),
            routes: BTreeSet::new(),
            rules: BTreeSet::new(),
            tuning: Tuning::default(),
            original: Tuning::default(),
            mode: None,
            dhcp: false,
            nic: None,
            entry: None,
        }
    }
}

/// A request to the kernel. Those that remove something succeed if it is not there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Gives a NIC another name. The NIC may be down afterwards.
    Rename {
        /// The NIC's present name.
        from: String,
        /// The NIC's new name.
        to: String,
    },
    /// Removes a routing rule.
    RemoveRule(Rule),
    /// Removes a route from an interface.
    RemoveRoute(String, Route),
    /// Removes an address from an interface.
    RemoveAddress(String, IpNet),
    /// Removes the IPv4 addresses that somebody else gave a NIC.
    Clear(String),
    /// Takes a port out of its bond or bridge.
    Release(String),
    /// Deletes a virtual interface.
    Delete(String),
    /// Creates a virtual interface.
    Create(String, Kind),
    /// Puts a port into a bond or bridge. The port is down for a moment.
    Join {
        /// The interface that joins.
        port: String,
        /// The bond or bridge.
        master: String,
    },
    /// Sets the transport of an InfiniBand interface.
    SetMode(String, InfinibandMode),
    /// Sets the MTU of an interface.
    SetMtu(String, u32),
    /// Sets ring sizes and offloads of a NIC.
    Tune(String, Tuning),
    /// Brings an interface up.
    Up(String),
    /// Takes an interface down.
    Down(String),
    /// Adds an address to an interface.
    AddAddress(String, IpNet),
    /// Adds the route that the kernel makes for the subnet of a new address.
    AddSubnetRoute(String, Ipv4Net),
    /// Adds a route over an interface.
    AddRoute(String, Route),
    /// Adds a routing rule.
    AddRule(Rule),
    /// Sets the MAC address of a bond.
    SetMacAddress(String, Mac),
}

/// Whether two interfaces have addresses in one subnet. The kernel then answers ARP for both on either.
pub fn share_subnet(one: &Link, other: &Link) -> bool {
    let is_shared = |address: &IpNet| other.addresses.iter().any(|theirs| theirs.trunc() == address.trunc());
    one.addresses.iter().any(|address| !is_local(address.addr()) && is_shared(address))
}

/// Whether an address means something only on its own machine or link.
pub(crate) fn is_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_loopback() || address.is_link_local(),
        IpAddr::V6(address) => address.is_loopback() || address.is_unicast_link_local(),
    }
}

/// Returns the names of `links` in dependency order, lower interfaces first. `None` for a cycle, or nesting beyond `MAX_DEPTH`.
pub(crate) fn order(links: &Links) -> Option<Vec<&String>> {
    let depths: Option<Vec<_>> =
        links.keys().map(|name| Some((depth(links, name, MAX_DEPTH)?, name))).collect();
    let mut depths = depths?;
    depths.sort();
    Some(depths.into_iter().map(|(_, name)| name).collect())
}

/// Whether the interface `name` is part of a loop, or on top of one. Nesting beyond `MAX_DEPTH` counts as a loop.
pub(crate) fn is_in_loop(links: &Links, name: &str) -> bool {
    depth(links, name, MAX_DEPTH).is_none()
}

/// Returns the number of layers below an interface; `None` if there are `left` or more.
fn depth(links: &Links, name: &str, left: usize) -> Option<usize> {
    let left = left.checked_sub(1)?;
    let below = links.iter().filter(|(_, link)| link.master.as_deref() == Some(name)).map(|(name, _)| name);
    let on = links.get(name).and_then(|link| link.kind.parent());
    let depths: Option<Vec<usize>> = below.chain(on).map(|below| depth(links, below, left)).collect();
    Some(depths?.into_iter().max().map_or(0, |deepest| deepest + 1))
}

/// Returns the steps from one state to another, in an order that the kernel accepts; none if a state has a loop.
pub fn steps(old: &Links, new: &Links) -> Vec<Step> {
    let (Some(old_order), Some(new_order)) = (order(old), order(new)) else { return Vec::new() };
    // `kept` has the old interfaces that are not deleted. A VLAN is deleted with its parent.
    let mut kept: HashSet<&String> = HashSet::new();
    for name in &old_order {
        let same = new.get(*name).zip(old.get(*name)).is_some_and(|(new, old)| new.kind == old.kind);
        let stays = match old.get(*name).map(|link| &link.kind) {
            Some(Kind::Port) => true,
            Some(Kind::Vlan { on, .. } | Kind::Partition { on, .. }) => same && kept.contains(on),
            _ => same,
        };
        if stays {
            kept.insert(name);
        }
    }
    // Whether `link` is a port of a bond, not whether it is a bond.
    let is_bond = |links: &Links, link: &Link| {
        let master = link.master.as_ref().and_then(|master| links.get(master));
        master.is_some_and(|master| matches!(master.kind, Kind::Bond { .. }))
    };
    let bare = Link::port();
    let mut steps = Vec::new();
    for &name in old_order.iter().rev() {
        let Some(link) = old.get(name) else { continue };
        let stays = kept.contains(name);
        let next = new.get(name).filter(|_| stays).unwrap_or(&bare);
        let name = || name.clone();
        steps.extend(link.rules.difference(&next.rules).cloned().map(Step::RemoveRule));
        if stays {
            steps.extend(
                link.routes.difference(&next.routes).cloned().map(|route| Step::RemoveRoute(name(), route)),
            );
            let gone = link.addresses.difference(&next.addresses);
            steps.extend(gone.map(|address| Step::RemoveAddress(name(), *address)));
        }
    }
    // Returns the bond or bridge that a kept interface is a port of.
    let is_in = |links: &Links, name: &String| {
        links.get(name).and_then(|link| link.master.clone()).filter(|_| kept.contains(name))
    };
    // Ports that are in the same bond or bridge before and after.
    let stays_in = |name: &String| {
        let before = is_in(old, name);
        let after = is_in(new, name);
        before.is_some() && before == after && before.is_some_and(|master| kept.contains(&master))
    };
    steps.extend(
        old_order
            .iter()
            .filter(|name| is_in(old, name).is_some() && !stays_in(name))
            .map(|name| Step::Release((*name).clone())),
    );
    let gone = old_order.iter().rev().filter(|name| !kept.contains(*name));
    steps.extend(gone.map(|name| Step::Delete((*name).clone())));
    // A bond sets its ports down when they leave.
    let alone = old_order.iter().filter(|name| {
        is_in(old, name).is_some() && new.get(**name).is_some_and(|link| link.master.is_none())
    });
    steps.extend(alone.map(|name| Step::Up((*name).clone())));
    for &name in &new_order {
        let Some(link) = new.get(name) else { continue };
        let before = old.get(name).filter(|_| kept.contains(name));
        let is_made = link.kind != Kind::Port && before.is_none();
        if is_made {
            steps.push(Step::Create(name.clone(), link.kind.clone()));
        } else if before.is_none() && !link.dhcp {
            steps.push(Step::Clear(name.clone()));
        }
        let ports = new.iter().filter(|(_, port)| port.master.as_ref() == Some(name)).map(|(port, _)| port);
        for port in ports.filter(|port| !stays_in(port)) {
            steps.push(Step::Join { port: port.clone(), master: name.clone() });
        }
        // `mtu` is the MTU that the interface has at this point; `None` if that is not known.
        // A bond gives its ports its own MTU, and restores theirs when they leave.
        let mtu = match (&link.kind, before) {
            (_, Some(before)) if !is_bond(old, before) => Some(before.mtu),
            // The port returns to its original MTU.
            (_, Some(_)) => None,
            (Kind::Vlan { on, .. }, None) => new.get(on).map(|on| on.mtu),
            // The kernel recomputes a bridge's MTU on every port change, unless it was set explicitly.
            (Kind::Bridge { .. }, None) => None,
            _ => Some(ETHERNET_MTU),
        };
        // The driver chooses a new MTU with each mode. That MTU stays unless the configuration sets one.
        let has_new_mode = link.mode != before.and_then(|before| before.mode);
        if has_new_mode {
            steps.push(Step::SetMode(name.clone(), link.mode.unwrap_or_default()));
        }
        let mtu = if has_new_mode { Some(ETHERNET_MTU) } else { mtu };
        // On an interface that was set up earlier, `repair` compares the MTU with the kernel's.
        let may_have_drivers_mtu = has_new_mode || before.is_none();
        let needs_mtu = mtu != Some(link.mtu) || (link.forces_ethernet_mtu && may_have_drivers_mtu);
        if needs_mtu && !is_bond(new, link) {
            steps.push(Step::SetMtu(name.clone(), link.mtu));
        }
        let (tuning, original) =
            before.map_or((&bare.tuning, &bare.original), |before| (&before.tuning, &before.original));
        if link.tuning != *tuning {
            steps.push(Step::Tune(name.clone(), original.overridden_by(&link.tuning)));
        }
        if before.is_none() {
            steps.push(Step::Up(name.clone()));
        }
    }
    for &name in &new_order {
        let Some(link) = new.get(name) else { continue };
        let before = old.get(name).filter(|_| kept.contains(name)).unwrap_or(&bare);
        let added = link.addresses.difference(&before.addresses);
        steps.extend(added.map(|address| Step::AddAddress(name.clone(), *address)));
        // The kernel drops an interface's routes when its last address is removed.
        let is_kept = |route: &&Route| {
            before.routes.contains(*route) && before.addresses.difference(&link.addresses).next().is_none()
        };
        // Gateways must be reachable, so directly connected routes come first.
        let mut routes: Vec<_> = link.routes.iter().filter(|route| !is_kept(route)).cloned().collect();
        routes.sort_by_key(|route| route.via.is_some());
        steps.extend(routes.into_iter().map(|route| Step::AddRoute(name.clone(), route)));
        steps.extend(link.rules.difference(&before.rules).cloned().map(Step::AddRule));
    }
    for (name, link) in old.iter().filter(|(name, link)| link.kind == Kind::Port && !new.contains_key(*name))
    {
        if link.tuning != bare.tuning {
            steps.push(Step::Tune(name.clone(), link.original.clone()));
        }
        if link.mode.is_some() {
            steps.push(Step::SetMode(name.clone(), InfinibandMode::default()));
        } else if link.mtu != ETHERNET_MTU || is_bond(old, link) {
            steps.push(Step::SetMtu(name.clone(), ETHERNET_MTU));
        }
        steps.push(Step::Down(name.clone()));
    }
    steps
}

/// Maps an offload name of `ethtool -K` (ethtool(8)) to the kernel's names. Other names are returned unchanged.
pub fn kernel_names(name: &str) -> Vec<String> {
    let names: &[&str] = match name {
        "rx" | "rx-checksumming" => &["rx-checksum"],
        "tx" | "tx-checksumming" => &["tx-checksum-ipv4", "tx-checksum-ipv6", "tx-checksum-ip-generic"],
        "sg" | "scatter-gather" => &["tx-scatter-gather"],
        "tso" | "tcp-segmentation-offload" => &["tx-tcp-segmentation", "tx-tcp6-segmentation"],
        "gso" | "generic-segmentation-offload" => &["tx-generic-segmentation"],
        "gro" | "generic-receive-offload" => &["rx-gro"],
        "lro" | "large-receive-offload" => &["rx-lro"],
        "rxvlan" | "rx-vlan-offload" => &["rx-vlan-hw-parse"],
        "txvlan" | "tx-vlan-offload" => &["tx-vlan-hw-insert"],
        "ntuple" | "ntuple-filters" => &["rx-ntuple-filter"],
        "rxhash" | "receive-hashing" => &["rx-hashing"],
        other => &[other],
    };
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[cfg(test)]
mod tests;
