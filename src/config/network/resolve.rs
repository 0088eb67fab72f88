//! Resolves a machine's network configuration to its actual interfaces.

use ipnet::IpNet;

use super::links::kernel_names;
use super::links::{ETHERNET_MTU, Kind, Link, Links, Route, Rule, Tuning, is_in_loop, order};
use super::{BootNetwork, topmost};
use crate::configuration::interfaces::{Interfaces, is_complete, own};
use crate::configuration::layer::{Entry, Interface};
use crate::configuration::modes::BondOptions;
use crate::configuration::progress::retrying;
use crate::configuration::words::InterfaceAddress;

/// The bit of a partition key that the driver always sets.
const FULL_MEMBER: u16 = 0x8000;
/// The keyword for the boot interface.
const BOOT: &str = "boot";

/// An error in one interface, with a suggested fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mistake {
    /// The interface.
    pub(crate) name: String,
    pub(crate) why: String,
}

impl Mistake {
    /// Returns the name of the `network` entry, if the error only means that its NIC has not appeared yet.
    pub fn awaited(&self) -> Option<&str> {
        self.why.starts_with(&retrying(String::new())).then_some(&self.name)
    }
}

impl std::fmt::Display for Mistake {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "network.{}: {}", self.name, self.why)
    }
}

/// Returns the interfaces that `wanted` describes, and the errors. Invalid interfaces are left out.
///
/// `find` returns the name of the NIC that `pci:…` or a MAC address stands for.
pub fn resolve(
    wanted: &Interfaces,
    base: &BootNetwork,
    find: impl Fn(&str) -> Result<String, String>,
) -> (Links, Vec<Mistake>) {
    let mut left: Interfaces = wanted.clone();
    left.retain(|_, interface| is_complete(interface));
    let mut mistakes = Vec::new();
    loop {
        let resolved = Resolver { wanted: &left, base, find: &find, links: Links::new() }.all();
        match resolved {
            Ok(links) => return (links, mistakes),
            Err(mistake) => {
                left.remove(&mistake.name);
                mistakes.push(mistake);
            }
        }
    }
}

/// Explains that `name` is neither a NIC nor an interface of the configuration.
pub(crate) fn not_a_nic(name: &str) -> String {
    format!(
        "`{name}` names no NIC, because the kernel's names can change with each boot: write \"boot\", a PCI address \
         like \"pci:0000:3b:00.1\" (`lspci -D`), a MAC address, or the name of another entry of `network`"
    )
}

struct Resolver<'a, F> {
    wanted: &'a Interfaces,
    base: &'a BootNetwork,
    find: &'a F,
    links: Links,
}

impl<F: Fn(&str) -> Result<String, String>> Resolver<'_, F> {
    fn all(mut self) -> Result<Links, Mistake> {
        self.links.insert(self.base.port.clone(), Link::port());
        for (name, interface) in self.wanted {
            self.interface(name, interface).map_err(|why| Mistake { name: name.clone(), why })?;
        }
        for (name, interface) in self.wanted {
            self.ports(name, interface).map_err(|why| Mistake { name: name.clone(), why })?;
        }
        if let Some(name) = self.wanted.keys().find(|name| is_in_loop(&self.links, name)).cloned() {
            return Err(Mistake {
                name,
                why: "it depends on a loop of interfaces: change `on` or `ports`".into(),
            });
        }
        self.inherit_mtus()?;
        self.assign_fabric_address()?;
        if self.base.mtu.is_some() && !self.sets_boot_mtu() {
            self.base.set_mtu(&mut self.links);
        }
        for name in self.wanted.keys() {
            if let Ok(kernel_name) = self.kernel_name(name)
                && let Some(link) = self.links.get_mut(&kernel_name)
            {
                link.entry = Some(name.clone());
            }
        }
        Ok(self.links)
    }

    /// Whether an entry with an `mtu` shares a NIC with the machine's address. The lease's MTU then does not count.
    fn sets_boot_mtu(&self) -> bool {
        let stack = self.base.stack(&self.links);
        let mut with_mtu = self.wanted.iter().filter(|(_, interface)| interface.mtu.is_some());
        with_mtu.any(|(name, _)| self.kernel_name(name).is_ok_and(|name| stack.contains(&name)))
    }

    /// Returns the name that an interface has in the kernel. [`super::nics`] renames NICs afterwards.
    fn kernel_name(&self, name: &str) -> Result<String, String> {
        let Some(interface) = self.wanted.get(name) else {
            return if name == BOOT { Ok(self.base.port.clone()) } else { (self.find)(name) };
        };
        if interface.vlan.is_some()
            || interface.pkey.is_some()
            || interface.bond.is_some()
            || interface.bridge == Some(true)
        {
            return Ok(name.to_owned());
        }
        match interface.ports.as_ref().map(|ports| ports.0.as_slice()) {
            Some([port]) if !self.wanted.contains_key(&port.0) => self.kernel_name(port),
            Some([port]) if port.0 == name => Err(not_a_nic(name)),
            Some([_]) => Err("its port is already an interface: specify this interface's type".into()),
            Some([_, _, ..]) => Err("several ports need `bond` or `bridge`".into()),
            _ => Err("set `ports`, or `on` and `vlan`".into()),
        }
    }

    fn interface(&mut self, name: &str, interface: &Interface) -> Result<(), String> {
        let Interface { mode, mtu, address, routes, table, rings, offloads, .. } = interface;
        let kernel_name = self.kernel_name(name)?;
        let kind = self.kind(name, interface)?;
        if kind != Kind::Port && name == self.base.port {
            return Err("this is the name of the boot interface: choose another".into());
        }
        if let Some(on) = kind.parent().filter(|on| !self.wanted.contains_key(*on)) {
            self.links.entry(on.clone()).or_insert_with(Link::port);
        }
        if mode.is_some() && !matches!(kind, Kind::Port | Kind::Partition { .. }) {
            return Err(
                "`mode` belongs to an InfiniBand port or partition; a bond's mode is set by `bond`".into()
            );
        }
        let mut link = Link::new(kind);
        link.mode = *mode;
        link.mtu = mtu.as_ref().map_or(link.mtu, |mtu| mtu.0);
        link.forces_ethernet_mtu = mtu.is_some_and(|mtu| mtu.0 == ETHERNET_MTU);
        link.tuning = Tuning {
            rx: rings.rx,
            tx: rings.tx,
            offloads: offloads
                .iter()
                .flat_map(|(name, on)| kernel_names(&name.0).into_iter().map(|name| (name, *on)))
                .collect(),
        };
        if link.tuning != Tuning::default() && link.kind != Kind::Port {
            return Err("ring sizes and offloads belong to a NIC: give it an entry of its own".into());
        }
        for address in address.iter().flat_map(|addresses| &addresses.0) {
            match address {
                InterfaceAddress::Dhcp if self.carries_boot(name, 8) => {
                    return Err("this interface carries the machine's fabric address: remove \"dhcp\"".into());
                }
                InterfaceAddress::Dhcp => link.dhcp = true,
                InterfaceAddress::Fixed(address) => {
                    link.addresses.insert(own(*address, self.base.address)?);
                }
            }
        }
        let metric = interface.metric.map(|metric| metric.0);
        for (to, route) in routes {
            let Entry::Is(via) = route else { continue };
            let route = Route {
                to: to.0.unwrap_or_else(|| Route::default_via(via.0).to),
                via: Some(via.0),
                table: *table,
                metric,
            };
            if route.to.addr().is_ipv4() != via.0.is_ipv4() {
                return Err(format!("{} is not a valid router for {}", via.0, route.to));
            }
            link.routes.insert(route);
        }
        if let Some(table) = *table {
            for address in &link.addresses {
                link.routes.insert(Route { to: address.trunc(), via: None, table: Some(table), metric });
                link.rules.insert(Rule { from: address.addr(), table });
            }
        }
        let has_settings = |old: Link| Link { forces_ethernet_mtu: false, ..old } != Link::port();
        if self.links.insert(kernel_name.clone(), link).is_some_and(has_settings) {
            return Err(format!("{kernel_name} already has an entry: merge the two"));
        }
        Ok(())
    }

    /// Returns the type of an interface.
    fn kind(&self, name: &str, interface: &Interface) -> Result<Kind, String> {
        let Interface { ports, bond, lacp_rate, hash_policy, primary, bridge, on, vlan, pkey, .. } =
            interface;
        let ports = ports.as_ref().map_or(&[][..], |ports| &ports.0);
        let primary = primary.as_ref().map(|port| self.kernel_name(port)).transpose()?;
        let options = BondOptions { lacp_rate: *lacp_rate, hash_policy: *hash_policy, primary };
        options.check(*bond)?;
        if options.primary.is_some()
            && !ports.iter().any(|port| self.kernel_name(port).ok() == options.primary)
        {
            return Err("`primary` must be one of its `ports`".into());
        }
        // The kernel gives a bridge or bond a new address whenever its ports change.
        let mac = self.carries_boot(name, 8).then_some(self.base.mac);
        let parent = |what: &str| match on {
            Some(on) => self.kernel_name(on),
            None => Err(format!("{what} needs `on`, its parent interface")),
        };
        match (vlan, pkey, bond, *bridge == Some(true)) {
            (Some(id), None, None, false) => Ok(Kind::Vlan { on: parent("a VLAN")?, id: id.0 }),
            (None, Some(0 | FULL_MEMBER), None, false) => {
                Err("this `pkey` is reserved: use 0x8001 to 0xffff".into())
            }
            (None, Some(key), None, false) => {
                Ok(Kind::Partition { on: parent("a partition")?, key: key | FULL_MEMBER })
            }
            (None, None, _, _) if on.is_some() => Err("`on` needs `vlan` or `pkey`".into()),
            (None, None, None, false) => Ok(Kind::Port),
            (None, None, _, _) if ports.is_empty() => Err("it needs `ports`".into()),
            (None, None, Some(mode), false) => Ok(Kind::Bond { mode: *mode, mac, options }),
            (None, None, None, true) => Ok(Kind::Bridge { mac }),
            _ => Err(
                "set only one of vlan, pkey, bond and bridge, and define the others as separate interfaces"
                    .into(),
            ),
        }
    }

    /// Whether the boot interface is a direct or indirect port of `name`. `left` limits the depth of the recursion.
    fn carries_boot(&self, name: &str, left: usize) -> bool {
        let Some(interface) = self.wanted.get(name).filter(|_| left > 0) else {
            return name == BOOT || (self.find)(name).is_ok_and(|found| found == self.base.port);
        };
        interface.ports.iter().flat_map(|ports| &ports.0).any(|port| self.carries_boot(port, left - 1))
    }

    /// Puts the ports of a bond or bridge into it.
    fn ports(&mut self, name: &str, interface: &Interface) -> Result<(), String> {
        if interface.bond.is_none() && interface.bridge != Some(true) {
            return Ok(());
        }
        let is_bond = interface.bond.is_some();
        let mtu = self.links.get(name).map(|link| link.mtu);
        for port in interface.ports.iter().flat_map(|ports| &ports.0) {
            let has_mtu = self.wanted.get(port.0.as_str()).is_some_and(|port| port.mtu.is_some());
            let port = self.kernel_name(port)?;
            let link = self.links.entry(port.clone()).or_insert_with(Link::port);
            if is_bond && !matches!(link.kind, Kind::Port | Kind::Partition { .. }) {
                return Err(format!("{port} is not a NIC, so it cannot be bonded"));
            }
            if let Some(other) = &link.master {
                return Err(format!("{port} is a port of {other} already"));
            }
            if !link.addresses.is_empty() || link.dhcp {
                return Err(format!("{port} is a port here, so its address belongs to {name}"));
            }
            link.master = Some(name.to_owned());
            if is_bond || interface.mtu.is_some() && !has_mtu {
                link.mtu = mtu.unwrap_or(link.mtu);
            }
        }
        Ok(())
    }

    /// Makes VLANs and bridges without an explicit MTU inherit it from the underlying interface.
    fn inherit_mtus(&mut self) -> Result<(), Mistake> {
        let order: Vec<String> = order(&self.links).into_iter().flatten().cloned().collect();
        for name in order {
            let ports = self.links.values().filter(|link| link.master.as_ref() == Some(&name));
            let below = match self.links.get(&name).map(|link| &link.kind) {
                Some(Kind::Vlan { on, .. }) => self.links.get(on).map(|on| on.mtu),
                Some(Kind::Bridge { .. }) => ports.map(|port| port.mtu).min(),
                _ => None,
            };
            let own = self.wanted.get(&name).and_then(|interface| interface.mtu.as_ref());
            match (own, below, self.links.get_mut(&name)) {
                (None, Some(below), Some(link)) => link.mtu = below,
                (Some(own), Some(below), _) if own.0 > below => {
                    let why =
                        format!("the underlying interface has an MTU of {below}: set `mtu` there as well");
                    return Err(Mistake { name, why });
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Assigns the machine's fabric address to the interface that lists it, else to the topmost bond or bridge above
    /// the boot NIC, else to that NIC, or to the boot VLAN on either.
    fn assign_fabric_address(&mut self) -> Result<(), Mistake> {
        let address: IpNet = self.base.address.into();
        let is_named = |link: &Link| link.addresses.iter().any(|own| own.addr() == address.addr());
        let named = self.links.iter().find(|(_, link)| is_named(link)).map(|(name, _)| name.clone());
        let top = topmost(&self.links, self.base.port.clone());
        let name = named.unwrap_or_else(|| self.base.boot_network(&mut self.links, top));
        self.base.assign_fabric_address(&mut self.links, &name);
        // A VLAN on a port of a bond gets no packets.
        let lost = self.links.iter().find_map(|(name, link)| match &link.kind {
            Kind::Vlan { on, .. } => Some((name, self.links.get(on)?.master.as_ref()?)),
            _ => None,
        });
        lost.map_or(Ok(()), |(name, master)| {
            Err(Mistake {
                name: name.clone(),
                why: format!("its NIC is a port of {master}: set on = \"{master}\""),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::layer::Entries;
    use crate::network::links::{Step, steps};

    #[test]
    fn a_boot_vlan_moves_onto_the_bond_of_its_card() {
        let base = BootNetwork { vlan: Some(100), ..base() };
        let with_address = |text: &str| {
            let (links, mistakes) = resolve(&toml::from_str(text).unwrap(), &base, |nic| Ok(nic.to_owned()));
            assert_eq!(mistakes, []);
            let (name, link) =
                links.into_iter().find(|(_, link)| link.addresses.contains(&base.address.into())).unwrap();
            (name, link.kind, link.mtu)
        };
        let on = |parent: &str| Kind::Vlan { on: parent.into(), id: 100 };
        let bond = "bond0 = {ports = ['boot'], bond = 'active-backup', mtu = 9000}";
        assert_eq!(with_address(""), ("boot.100".into(), on(&base.port), 1500));
        assert_eq!(with_address(bond), ("boot.100".into(), on("bond0"), 9000));
        assert_eq!(
            with_address(&format!("{bond}\nown = {{on = 'bond0', vlan = 100}}")),
            ("own".into(), on("bond0"), 9000)
        );
    }

    fn base() -> BootNetwork {
        BootNetwork {
            mtu: None,
            families: model::families::Families::Ipv4,
            vlan: None,
            port: "eth0".into(),
            mac: linux::mac::Mac([2, 0, 0, 0, 0, 1]),
            address: "10.77.1.7/22".parse().unwrap(),
            gateway: Some([10, 77, 0, 1].into()),
            routes: [].into(),
        }
    }

    fn read(text: &str) -> (Links, Vec<String>) {
        read_with(text, &base())
    }

    fn read_with(text: &str, base: &BootNetwork) -> (Links, Vec<String>) {
        let entries: Entries<String, Interface> = toml::from_str(text).unwrap();
        let wanted = entries.into_iter().filter_map(|(name, entry)| match entry {
            Entry::Is(interface) => Some((name, interface)),
            Entry::Removed => None,
        });
        let find = |port: &str| match port {
            "pci:0000:3b:00.1" => Ok("eth1".to_owned()),
            other => Err(format!("this machine has no NIC {other}")),
        };
        let (links, mistakes) = resolve(&wanted.collect(), base, find);
        (links, mistakes.iter().map(ToString::to_string).collect())
    }

    fn addresses(links: &Links, name: &str) -> Vec<String> {
        links[name].addresses.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn without_entries_the_network_is_that_of_the_first_stage() {
        assert_eq!(read(""), (base().links(), vec![]));
    }

    #[test]
    fn a_bond_over_the_boot_port_takes_its_address_and_router() {
        let (links, mistakes) = read(
            "bond0 = {ports = ['boot', 'pci:0000:3b:00.1'], bond = '802.3ad', mtu = 9000}\n\
             storage = {on = 'bond0', vlan = 20, address = '10.80.0.0/22', mtu = 9000}\n",
        );
        assert_eq!(mistakes, Vec::<String>::new());
        assert_eq!(addresses(&links, "bond0"), ["10.77.1.7/22"]);
        assert_eq!(links["bond0"].routes.len(), 1);
        assert_eq!(addresses(&links, "storage"), ["10.80.1.7/22"], "the host part is that of the fabric");
        assert!(links["eth0"].addresses.is_empty());
        for port in ["eth0", "eth1"] {
            assert_eq!((links[port].master.as_deref(), links[port].mtu), (Some("bond0"), 9000));
        }
    }

    #[test]
    fn a_table_routes_packets_from_the_interface_s_own_addresses() {
        let (links, mistakes) = read(
            "outside = {ports = 'pci:0000:3b:00.1', address = ['192.0.2.9/24', 'fd00::/64'], table = 100, routes = {default = '192.0.2.1'}}",
        );
        assert_eq!(mistakes, Vec::<String>::new());
        let link = &links["eth1"];
        assert_eq!(addresses(&links, "eth1"), ["192.0.2.9/24", "fd00::107/64"]);
        assert_eq!((link.routes.len(), link.rules.len()), (3, 2));
        assert!(link.routes.iter().all(|route| route.table == Some(100)));
        assert_eq!(addresses(&links, "eth0"), ["10.77.1.7/22"]);
    }

    #[test]
    fn the_address_in_the_fabric_can_move_to_a_vlan() {
        let (links, mistakes) = read("main = {on = 'boot', vlan = 9, address = '10.77.0.0/22'}");
        assert_eq!((addresses(&links, "main"), mistakes), (vec!["10.77.1.7/22".to_owned()], vec![]));
        assert!(links["eth0"].addresses.is_empty());
    }

    #[test]
    fn an_entry_that_belongs_to_other_machines_is_ignored() {
        assert_eq!(
            read("bond0 = {mtu = 9000}\nstorage = {address = '10.80.0.0/22'}"),
            (base().links(), vec![])
        );
    }

    #[test]
    fn bond_options_and_partitions_name_the_kernel_s_interfaces() {
        let (links, _) =
            read("b = {ports = ['boot', 'pci:0000:3b:00.1'], bond = 'active-backup', primary = 'boot'}");
        let Kind::Bond { options, .. } = &links["b"].kind else { panic!("{links:?}") };
        assert_eq!(options.primary.as_deref(), Some("eth0"));
        let (links, mistakes) = read(
            "ib = {ports = 'pci:0000:3b:00.1', mode = 'connected'}\na = {on = 'ib', pkey = 2, mtu = 2044}",
        );
        assert_eq!(
            (&links["a"].kind, mistakes),
            (&Kind::Partition { on: "eth1".into(), key: 0x8002 }, vec![])
        );
        assert!(links["eth1"].mode.is_some());
    }

    #[test]
    fn an_mtu_of_1500_replaces_that_of_an_infiniband_driver() {
        let links = |fields: &str| read(&format!("ib = {{ports = 'pci:0000:3b:00.1', {fields}}}")).0;
        let sets_mtu =
            |old: &Links, new: &Links| steps(old, new).contains(&Step::SetMtu("eth1".into(), 1500));
        let forced = links("mtu = 1500");
        assert!(sets_mtu(&Links::new(), &forced));
        assert!(!sets_mtu(&links(""), &forced), "the state of an earlier release would need a change");
        assert!(sets_mtu(&forced, &links("mtu = 1500, mode = 'connected'")));
        assert!(!sets_mtu(&forced, &forced));
        assert!(!sets_mtu(&Links::new(), &links("mode = 'connected'")));
    }

    #[test]
    fn there_is_one_default_router() {
        let (links, _) = read("outside = {ports = 'pci:0000:3b:00.1', routes = {default = '192.0.2.1'}}");
        assert_eq!((links["eth0"].routes.len(), links["eth1"].routes.len()), (0, 1));
        let (links, _) =
            read("outside = {ports = 'pci:0000:3b:00.1', table = 7, routes = {default = '192.0.2.1'}}");
        assert_eq!((links["eth0"].routes.len(), links["eth1"].routes.len()), (1, 1));
        let (links, _) =
            read("spare = {ports = 'pci:0000:3b:00.1', metric = 9, routes = {default = '192.0.2.1'}}");
        assert_eq!(links["eth0"].routes.len(), 1);
        assert_eq!(links["eth1"].routes.first().unwrap().metric, Some(9));
    }

    #[test]
    fn a_new_lease_replaces_address_and_routes_but_no_configured_route() {
        let route = |to: &str, via: &str| Route {
            to: to.parse().unwrap(),
            via: via.parse().ok(),
            table: None,
            metric: None,
        };
        let routes = [route("10.1.0.0/16", "172.20.0.7"), route("10.2.0.0/16", "172.20.0.7")];
        let leased = BootNetwork {
            address: "172.20.8.9/16".parse().unwrap(),
            gateway: Some([172, 20, 0, 1].into()),
            routes: routes.clone().into(),
            ..base()
        };
        let (links, _) =
            read("outside = {ports = 'pci:0000:3b:00.1', routes = {'10.2.0.0/16' = '192.0.2.1'}}");
        let next = leased.replacing(&base(), &links, "eth0", &[].into());
        assert_eq!(addresses(&next, "eth0"), ["172.20.8.9/16"]);
        assert_eq!(next["eth0"].routes, [route("0.0.0.0/0", "172.20.0.1"), routes[0].clone()].into());
        assert_eq!(base().replacing(&leased, &next, "eth0", &[].into()), links);
        let (with_nic, _) = read("storage = {ports = 'pci:0000:3b:00.1', address = '10.2.0.9/16'}");
        assert_eq!(
            leased.replacing(&base(), &with_nic, "eth0", &[].into())["eth0"].routes,
            next["eth0"].routes
        );
        let configured = &next["eth0"].routes;
        assert_eq!(&base().replacing(&leased, &next, "eth0", configured)["eth0"].routes, configured);
    }

    #[test]
    fn the_mtu_of_a_lease_counts_for_the_boot_card_unless_an_entry_on_it_has_one() {
        let bond = "bond0 = {ports = 'boot', bond = 'active-backup'}";
        for (text, expected) in [
            (String::new(), &[9000][..]),
            ("other = {ports = 'pci:0000:3b:00.1', mtu = 1400}".to_owned(), &[9000, 1400]),
            ("own = {ports = 'boot', mtu = 1500}".to_owned(), &[1500]),
            (format!("{bond}\nv = {{on = 'bond0', vlan = 20}}"), &[9000, 9000, 9000]),
            (format!("{bond}\nv = {{on = 'bond0', vlan = 20, mtu = 1400}}"), &[1500, 1500, 1400]),
        ] {
            let (links, _) = read_with(&text, &BootNetwork { mtu: Some(9000), ..base() });
            assert_eq!(links.values().map(|link| link.mtu).collect::<Vec<_>>(), expected, "{text}");
        }
    }

    #[test]
    fn interfaces_inherit_the_mtu_of_their_underlying_interface() {
        let (links, mistakes) = read(
            "bond0 = {ports = 'boot', bond = 'active-backup', mtu = 9000}\n\
             storage = {on = 'bond0', vlan = 20}\nguests = {on = 'bond0', vlan = 21, mtu = 1500}\n\
             br0 = {ports = 'storage', bridge = true}",
        );
        assert_eq!(mistakes, Vec::<String>::new());
        let mtus = ["eth0", "bond0", "storage", "guests", "br0"].map(|name| links[name].mtu);
        assert_eq!(mtus, [9000, 9000, 9000, 1500, 9000]);
    }

    #[test]
    fn a_loop_is_not_blamed_on_an_interface_outside_of_it() {
        let (links, mistakes) =
            read("a = {on = 'boot', vlan = 2}\nx = {on = 'y', vlan = 5}\ny = {bridge = true, ports = 'x'}");
        assert!(links.contains_key("a") && !links.contains_key("x"), "{mistakes:?}");
    }

    #[test]
    fn one_mistake_does_not_affect_other_interfaces() {
        for (text, word) in [
            ("x = {ports = ['boot', 'pci:0000:3b:00.1']}", "need `bond` or `bridge`"),
            ("x = {vlan = 5}", "needs `on`"),
            ("x = {pkey = 0x8001}", "needs `on`"),
            ("x = {on = 'boot', pkey = 0x8000}", "is reserved"),
            ("x = {ports = 'boot', bond = 'active-backup', lacp-rate = 'fast'}", "`lacp-rate` needs"),
            ("x = {ports = 'boot', hash-policy = 'layer2'}", "`hash-policy` needs"),
            ("x = {ports = 'boot', bond = '802.3ad', primary = 'boot'}", "`primary` needs"),
            ("x = {ports = 'boot', bond = 'active-backup', primary = 'pci:0000:3b:00.1'}", "one of its"),
            ("x = {ports = 'boot', bond = '802.3ad', mode = 'connected'}", "`mode` belongs"),
            ("x = {on = 'boot'}", "set `ports`"),
            ("x = {ports = 'boot', bond = '802.3ad', vlan = 5}", "only one of"),
            ("x = {ports = 'pci:0000:99:00.0'}", "no NIC"),
            ("x = {bond = '802.3ad', ports = 'boot', address = 'dhcp'}", "remove \"dhcp\""),
            ("x = {on = 'boot', vlan = 5, mtu = 9000}", "has an MTU of 1500"),
            ("x = {on = 'boot', vlan = 5, address = '10.1.0.0/30'}", "no room"),
            ("x = {on = 'y', vlan = 5}\ny = {bridge = true, ports = 'x'}", "a loop of interfaces"),
            ("x = {bond = '802.3ad', ports = 'boot'}\nx2 = {on = 'boot', vlan = 5}", "set on = \"x\""),
        ] {
            let text = format!("{text}\nz = {{bridge = true, ports = 'pci:0000:3b:00.1'}}");
            let (links, mistakes) = read(&text);
            assert!(mistakes.iter().any(|why| why.contains(word)), "{text}: {mistakes:?}");
            assert!(links.contains_key("z") && links.contains_key("eth0"), "{text}: {links:?}");
            let owners = links.values().filter(|link| !link.addresses.is_empty()).count();
            assert_eq!(owners, 1, "{text}: {links:?}");
        }
    }
}
