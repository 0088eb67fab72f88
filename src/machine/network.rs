//! This machine's network: bonds, VLANs, bridges, addresses and routes, set over netlink.
//!
//! | module | owns |
//! |---|---|
//! | `step` | carries out the steps that `config::network` plans |
//! | `observe`, [`repair`] | reads the kernel's network, and restores what it has lost |
//! | [`serving`] | asks the kernel whether a node can serve, also on an operator's computer |
//! | [`online`] | delays `network-online.target` |
//! | [`ports`] | finds NICs by PCI address or MAC address |
//! | [`netlink`], `generic`, `ethtool` | requests to the kernel |
//! | [`ipv6`] | the machine's IPv6 address in the fabric |
//! | [`managers`] | tells the image's own network manager what to leave alone |
//!
//! [`State`] records the current settings, including for a successor process. It does not survive a reboot.
//! The node decides when something changes, and reverts the change if no other node answers afterwards.
//! An *entry* is one interface under `network` in the configuration.

pub(crate) mod ethtool;
pub(crate) mod generic;
pub mod ipv6;
pub mod managers;
pub mod netlink;
mod observe;
pub mod online;
pub mod ports;
pub mod repair;
pub mod serving;
pub(crate) mod step;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use config::configuration::layer::Interface;
use config::network::attempts::Attempts;
use config::network::links::{Links, Route, Step, Tuning, share_subnet, steps};
use config::network::nics;
use config::network::resolve::{Mistake, resolve};
use config::network::{BOOT_VLAN, BootNetwork};
use ipnet::{IpNet, Ipv4Net};
use linux::mac::Mac;
use model::families::Families;
use model::paths::replace_file;
use serde::{Deserialize, Serialize};

use netlink::{LinkIndex, NetlinkError};
use observe::observe;

/// File in the node's state directory.
const FILE: &str = "network.json";
/// The kernel's list of routes (proc_pid_net(5)).
const ROUTES: &str = "/proc/net/route";

/// The network of this machine as the program has set it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// What the first stage and the lease have set.
    pub base: BootNetwork,
    /// What is set now.
    pub links: Links,
    /// A change that is not yet confirmed.
    pub trial: Option<NetworkTrial>,
    /// The entries whose NICs have not appeared yet.
    #[serde(default)]
    pub awaited: Vec<String>,
}

/// A change of the network that is undone if no other node answers afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkTrial {
    /// Generation of the settings that request the change.
    pub generation: u64,
    /// The interfaces before the change.
    pub before: Links,
    /// The interfaces after the change.
    pub next: Links,
    /// Whether the change was fully applied. If not, the program exited partway through.
    pub is_set: bool,
    /// Nodes that answered before. One of them must answer again.
    pub witnesses: Vec<SocketAddr>,
}

impl State {
    /// Returns the state of a machine on which nothing was set yet.
    pub fn new(base: BootNetwork) -> Self {
        Self { links: base.links(), base, trial: None, awaited: Vec::new() }
    }

    /// Reads the state from the node's state directory; `None` if there is none.
    pub fn read(directory: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(directory.join(FILE)).ok()?).ok()
    }

    /// Returns the network as a node has set it, or else as the first stage has on `interface`.
    pub fn current(
        directory: &Path,
        interface: &str,
        mac: Mac,
        address: Ipv4Net,
        families: Families,
    ) -> io::Result<Self> {
        if let Some(state) = Self::read(directory) {
            return Ok(state);
        }
        let (port, vlan) = nic_of(interface);
        let gateway = gateway(interface)?;
        Ok(Self::new(BootNetwork {
            port,
            vlan,
            mac,
            address,
            families,
            gateway,
            routes: [].into(),
            mtu: None,
        }))
    }

    /// Writes the state to the node's state directory.
    pub fn write(&self, directory: &Path) -> anyhow::Result<()> {
        replace_file(&directory.join(FILE), &serde_json::to_vec_pretty(self)?)
    }

    /// Returns the interface with the machine's address in the fabric.
    pub fn interface(&self) -> &str {
        self.links.iter().find(|(_, link)| self.base.is_on(link)).map_or(&self.base.port, |(name, _)| name)
    }

    /// Returns the MTU of that interface among `links`.
    pub fn mtu_in(&self, links: &Links) -> Option<u32> {
        links.values().find(|link| self.base.is_on(link)).map(|link| link.mtu)
    }

    /// Returns the interfaces that the `wanted` entries give to this machine, and what is wrong with them.
    ///
    /// # Errors
    /// If the kernel's network cannot be read.
    pub fn plan(&self, wanted: &BTreeMap<String, Interface>) -> Result<(Links, Vec<Mistake>), NetlinkError> {
        let observed = observe()?;
        let ports = ports::among(&observed);
        let (mut next, mut mistakes) = resolve(wanted, &self.base, |nic| ports::find(&ports, nic));
        for (name, link) in &mut next {
            // Keep the recorded permanent address of the boot NIC, because that NIC may be absent.
            link.nic = self
                .links
                .get(name)
                .filter(|_| *name == self.base.port)
                .and_then(|current| current.nic.clone());
        }
        observed.identify(&mut next);
        let taken = nics::name_by_entries(&mut next, wanted, &observed);
        nics::keep_unresolved(&self.links, &mut next, &mistakes);
        mistakes.extend(taken);
        Ok((next, mistakes))
    }

    /// Applies `next`, and reverts the earlier steps if one fails. Returns the ring sizes and offloads that NICs
    /// rejected; these errors are not fatal.
    ///
    /// # Errors
    /// The step that failed.
    pub fn change(&mut self, mut next: Links) -> Result<Vec<String>, NetlinkError> {
        self.rename_nics(&next)?;
        for (name, link) in next.iter_mut().filter(|(_, link)| link.tuning != Tuning::default()) {
            // Remember the NIC's values from before the first tuning, so that they can be restored.
            let known = self.links.get(name).map_or_default(|link| link.original.clone());
            let current = LinkIndex::of(name).and_then(|index| ethtool::current(index, &link.tuning));
            link.original = current.map_or(known.clone(), |current| current.overridden_by(&known));
        }
        let mut refused = Vec::new();
        for step in self.steps(&self.links, &next) {
            match (self.run(&step), &step) {
                // A NIC that is gone gets its settings when it returns.
                (Ok(()) | Err(NetlinkError::Missing(..)), _) => {}
                (Err(error), Step::Tune(name, _)) => {
                    refused.push(format!("network: {name}: {:#}", anyhow::Error::from(error)));
                    if let Some(link) = next.get_mut(name) {
                        // The NIC may have accepted some values. Record them, so that they are reverted with the entry.
                        let set = LinkIndex::of(name).and_then(|index| ethtool::current(index, &link.tuning));
                        link.tuning = set.unwrap_or_default();
                    }
                }
                (Err(error), _) => {
                    self.restore(&next);
                    return Err(error);
                }
            }
        }
        separate_arp(&next);
        self.links = next;
        Ok(refused)
    }

    /// Gives the NICs the names that they have in `next`. They keep their settings.
    fn rename_nics(&mut self, next: &Links) -> Result<(), NetlinkError> {
        let observed = observe()?;
        // A state that comes from the first stage lacks the permanent address of its NIC.
        observed.identify(&mut self.links);
        let (renames, _) = nics::misnamed(next, &observed);
        nics::rename_steps(&renames).iter().try_for_each(step::run)?;
        let known = nics::between(&self.links, next);
        if !known.is_empty() {
            self.record_names(&known);
            self.repair(&mut Attempts::default(), Duration::ZERO, false)?;
        }
        Ok(())
    }

    /// Changes the address in the fabric and its routes to those of `base`. Also undoes [`Self::withdraw`].
    ///
    /// # Errors
    /// The step that failed. The earlier ones are reverted.
    pub fn rebase(&mut self, base: BootNetwork, configured: &BTreeSet<Route>) -> Result<(), NetlinkError> {
        let name = self.interface().to_owned();
        let next = base.replacing(&self.base, &self.links, &name, configured);
        // First restore the old address and routes, in case they were withdrawn. That is safe if they were not: adding is
        // repeatable, and removing what is gone succeeds.
        let mut withdrawn = self.links.clone();
        if let Some(link) = withdrawn.get_mut(&name) {
            link.addresses.retain(|address| !self.base.addresses().contains(address));
            link.routes.clear();
        }
        for step in self.steps(&withdrawn, &self.links) {
            self.run(&step)?;
        }
        let earlier = std::mem::replace(&mut self.base, base);
        if let Err(error) = self.change(next) {
            self.base = earlier;
            return Err(error);
        }
        Ok(())
    }

    /// Carries out a step. The interface that gets the IPv6 address in the fabric gets its settings too.
    fn run(&self, step: &Step) -> Result<(), NetlinkError> {
        match step {
            Step::AddAddress(name, IpNet::V6(address))
                if self.base.addresses().contains(&(*address).into()) =>
            {
                ipv6::assign(name, *address)
            }
            _ => step::run(step),
        }
    }

    /// Takes the address in the fabric off its interface. The state keeps it.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn withdraw(&self) -> Result<(), NetlinkError> {
        step::run(&Step::RemoveAddress(self.interface().to_owned(), self.base.address.into()))
    }

    /// Returns the steps from `old` to `new`. The fabric address is added first: the first address of a subnet is the
    /// source of outgoing connections.
    fn steps(&self, old: &Links, new: &Links) -> Vec<Step> {
        let mut steps = steps(old, new);
        let is_fabric =
            |step: &Step| matches!(step, Step::AddAddress(_, added) if *added == self.base.address.into());
        let first = steps.iter().position(|step| matches!(step, Step::AddAddress(..)));
        if let Some((first, own)) = first.zip(steps.iter().position(is_fabric)) {
            let own = steps.remove(own);
            steps.insert(first, own);
        }
        steps
    }

    /// Reverts a partially applied change to `next`.
    pub fn restore(&self, next: &Links) {
        // Ignore errors: reverting a step that never ran is expected to fail.
        for step in self.steps(next, &self.links) {
            let _ = self.run(&step);
        }
    }
}

/// Makes interfaces that share a subnet use only their own addresses in ARP (the kernel's `ip-sysctl.rst`). Otherwise
/// neighbours would send all packets to one of them.
fn separate_arp(links: &Links) {
    for (name, link) in links {
        if !links.iter().any(|(other_name, other)| other_name != name && share_subnet(link, other)) {
            continue;
        }
        for (setting, value) in [("arp_ignore", "1"), ("arp_announce", "2")] {
            let path = format!("/proc/sys/net/ipv4/conf/{name}/{setting}");
            // Any other value is somebody's choice. The file is missing while the NIC is gone.
            if std::fs::read_to_string(&path).is_ok_and(|now| now.trim() == "0") {
                let _ = std::fs::write(path, value);
            }
        }
    }
}

/// Resets the network to that of a freshly booted kernel. NICs end up down and without addresses; other interfaces are deleted.
///
/// `directory` has the [`State`], which knows the MTUs, rules and tuning to revert. Skips what the kernel refuses.
pub fn reset(directory: &Path) {
    if let Some(state) = State::read(directory) {
        State::new(state.base).restore(&state.links);
    }
    for entry in std::fs::read_dir("/sys/class/net").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Ok(link) = LinkIndex::of(&name) else { continue };
        // The loopback interface and the default tunnels cannot be deleted.
        if entry.path().join("device").exists() || netlink::delete(link).is_err() {
            // Setting the interface down also removes its routes and IPv6 addresses.
            ipv6::stop_keeping(&name);
            let _ = netlink::set_up(link, false);
            let _ = netlink::clear(&name);
        }
    }
}

/// Returns the NIC of the first stage's `interface`, and the tag if that is a boot VLAN.
pub fn nic_of(interface: &str) -> (String, Option<u16>) {
    let tagged = || {
        let id = interface.strip_prefix(BOOT_VLAN)?.parse().ok()?;
        let mut entries = std::fs::read_dir(Path::new("/sys/class/net").join(interface)).ok()?.flatten();
        let nic =
            entries.find_map(|entry| Some(entry.file_name().to_str()?.strip_prefix("lower_")?.to_owned()))?;
        Some((nic, Some(id)))
    };
    tagged().unwrap_or_else(|| (interface.to_owned(), None))
}

/// Returns the default router on `interface`.
pub fn gateway(interface: &str) -> io::Result<Option<Ipv4Addr>> {
    Ok(gateway_in(&std::fs::read_to_string(ROUTES)?, interface))
}

fn gateway_in(routes: &str, interface: &str) -> Option<Ipv4Addr> {
    routes.lines().find_map(|line| {
        let mut fields = line.split_whitespace();
        let name = fields.next()?;
        let to = fields.next()?;
        let by = fields.next()?;
        // The numbers are in host byte order.
        let by = u32::from_str_radix(by, 16).ok().filter(|by| *by != 0)?;
        (name == interface && to == "00000000").then(|| Ipv4Addr::from(by.to_ne_bytes()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_one_subnet_come_and_go_independently() {
        if !netlab::ready_or_skip().unwrap() {
            return;
        }
        let lab = netlab::Lab::new("addresses").unwrap();
        let host = lab.host("host", &lab.switch("sw0").unwrap()).unwrap();
        let base = BootNetwork {
            families: Families::Ipv4,
            port: host.interface().into(),
            mac: linux::mac::Mac([2; 6]),
            vlan: None,
            address: "10.77.0.9/22".parse().unwrap(),
            gateway: None,
            routes: [].into(),
            mtu: None,
        };
        let mut state = State { links: Links::new(), ..State::new(base.clone()) };
        let mut set = |addresses: &[&str]| {
            let mut next = base.links();
            let more = addresses.iter().map(|address| address.parse::<ipnet::IpNet>().unwrap());
            next.get_mut(&base.port).unwrap().addresses.extend(more);
            host.run_in(|| state.change(next)).unwrap().unwrap();
            host.namespace().ip(&["-4", "-oneline", "address", "show", "dev", &base.port, "primary"]).unwrap()
        };
        host.run_in(|| std::fs::write("/proc/sys/net/ipv4/conf/all/promote_secondaries", "0"))
            .unwrap()
            .unwrap();
        let primary = set(&["10.77.0.2/22", "10.80.0.7/22", "10.80.0.8/22"]);
        assert!(primary.contains("10.77.0.9/22"), "{primary}");
        let primary = set(&["10.80.0.8/22"]);
        assert!(primary.contains("10.77.0.9/22") && primary.contains("10.80.0.8/22"), "{primary}");
    }

    #[test]
    fn the_default_router_is_read_from_the_kernel_s_list() {
        let text = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\n\
                    eth0\t00004D0A\t00000000\t0001\t0\t0\t0\t00FCFFFF\n\
                    eth1\t00000000\t0901A8C0\t0003\t0\t0\t0\t00000000\n\
                    eth0\t00000000\t01004D0A\t0003\t0\t0\t0\t00000000\n";
        assert_eq!(gateway_in(text, "eth0"), Some([10, 77, 0, 1].into()));
        assert_eq!(gateway_in(text, "eth2"), None);
    }
}
