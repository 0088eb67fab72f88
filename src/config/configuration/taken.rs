//! Collects the addresses that a configuration names for other hosts, so that DHCP gives them to no new client.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use super::file::field;
use super::layer::{Entry, SystemLayer};
use super::words::InterfaceAddress;
use super::{Configuration, options};

impl Configuration {
    /// Returns a predicate: whether DHCP could lease an address to a machine that has no fixed address.
    pub fn may_be_leased(&self) -> impl Fn(Ipv4Addr) -> bool {
        let taken = self.taken_addresses();
        move |address| {
            let is_of_fabric = self.authority_at(address) == Some(super::Authority::Fabric);
            !taken.contains(&address) && (!is_of_fabric || self.is_in_pool(address))
        }
    }

    /// Whether `address` is in a pool of any subnet.
    pub fn is_in_pool(&self, address: Ipv4Addr) -> bool {
        let mut pools = self.subnets().flat_map(|subnet| &subnet.ranges);
        pools.any(|(first, last)| (first..=last).contains(&&address))
    }

    /// Returns the numbers (IPv4 addresses) of all hosts that the configuration names within its subnets.
    pub(super) fn taken_addresses(&self) -> &BTreeSet<Ipv4Addr> {
        self.list.taken.get_or_init(|| self.find_taken_addresses())
    }

    fn find_taken_addresses(&self) -> BTreeSet<Ipv4Addr> {
        let mut taken = self.host_addresses();
        for machine in self.list.machines.values() {
            taken.extend(machine.addresses.iter().copied().map(IpAddr::from));
            taken.extend(machine.bmc.as_ref().and_then(|bmc| bmc.address.parse::<IpAddr>().ok()));
        }
        for subnet in self.subnets() {
            taken.extend(subnet.relays.iter().chain(&subnet.name_servers).copied().map(IpAddr::from));
            taken.extend(subnet.ipv6_name_servers.iter().copied().map(IpAddr::from));
        }
        let of_subnets = self.subnets().map(|subnet| &subnet.options);
        let of_clients = self.list.reservations.iter().map(|reservation| &reservation.overrides.options);
        for (code, value) in of_subnets.chain(of_clients).flatten() {
            taken.extend(options::servers(*code, value).map(IpAddr::from));
        }
        for layer in self.layers() {
            taken.extend(of_system(layer));
        }
        let numbers = taken.into_iter().filter_map(|address| self.number_of(address));
        numbers.filter(|number| self.subnet_of(*number).is_some()).collect()
    }
}

impl SystemLayer {
    /// Returns the server addresses in this layer's `ntp`, `syslog` and `mounts`, each with the path of its field.
    pub(crate) fn server_addresses(&self) -> Vec<(String, IpAddr)> {
        let mut servers = Vec::new();
        let mut add = |path: &str, text: &str| {
            servers.extend(addresses_in(text).into_iter().map(|address| (path.to_owned(), address)));
        };
        for host in self.ntp.iter().flat_map(|ntp| &ntp.0) {
            add("ntp", host);
        }
        if let Some((host, _port)) = self.syslog.as_ref().and_then(|collector| collector.rsplit_once(':')) {
            add("syslog", host.trim_start_matches("tcp:"));
        }
        for (point, mount) in &self.mounts {
            if let Entry::Is(mount) = mount
                && let Some(what) = &mount.what
            {
                add(&field("mounts", &point.0), what);
            }
        }
        servers
    }
}

/// Returns the addresses in a text like `HOST`, `HOST:/export`, `[HOST]:/export`, `//HOST/share` or `HOST@tcp:/lustre`.
fn addresses_in(text: &str) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for part in text.split(['/', '@', ',', '[', ']']) {
        match part.parse::<IpAddr>() {
            Ok(address) => addresses.push(address),
            Err(_) => addresses.extend(part.split(':').filter_map(|host| host.parse::<IpAddr>().ok())),
        }
    }
    addresses
}

/// Returns the servers, routers and static addresses in the system settings of one section.
fn of_system(layer: &SystemLayer) -> Vec<IpAddr> {
    let mut addresses: Vec<IpAddr> =
        layer.server_addresses().into_iter().map(|(_, address)| address).collect();
    for interface in layer.network.values() {
        let Entry::Is(interface) = interface else { continue };
        for address in interface.address.iter().flat_map(|all| &all.0) {
            if let InterfaceAddress::Fixed(fixed) = address {
                addresses.push(fixed.addr());
            }
        }
        for route in interface.routes.values() {
            if let Entry::Is(router) = route {
                addresses.push(router.0);
            }
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::one_text;
    use crate::configuration::tests::{read_with_prefix, settings};

    #[test]
    fn each_host_that_the_configuration_names_is_taken() {
        let text = "\
hosts.'10.77.1.1' = 'nfs'
hosts.'192.0.2.1' = 'far'
node.'n[1-1]'.address = '10.77.1.2'
node.n1.bmc = {address = '10.77.1.3', user = 'admin'}
subnet.'10.88.0.0/24' = {pools = '10.88.0.10-10.88.0.20', relays = '10.77.1.4', dns = '10.77.1.5'}
all.options.log-servers = '10.77.1.6'
node.n2.mac = '02:00:00:00:00:02'
node.n2.options = {routers = '10.77.1.7', mtu = 9000}
all.ntp = ['10.77.1.8', 'pool.example']
all.syslog = 'tcp:10.77.1.9:514'
group.g.mounts.'/home'.what = '10.77.1.10:/home'
node.n2.network.b = {ports = 'eth1', address = '10.77.1.11/22', routes.default = '10.77.1.12'}
";
        let taken = Configuration::read(&one_text(text), &settings()).unwrap().taken_addresses().clone();
        assert_eq!(taken, (1..=12).map(|last| Ipv4Addr::new(10, 77, 1, last)).collect());
    }

    #[test]
    fn an_ipv6_address_takes_its_number() {
        let text = "\
ipv4 = false
hosts.'10.9.0.1' = 'nfs'
hosts.'fd09::a09:2' = 'head'
node.n1.bmc = {address = '10.9.0.3', user = 'admin'}
subnet.'10.9.0.0/24'.dns6 = ['fd09::a09:4', 'fd09::53']
all.ntp = ['fd09::a09:5', 'fd08::a09:9']
all.syslog = 'tcp:fd09::a09:6:514'
all.mounts.'/home'.what = '[fd09::a09:7]:/home'
";
        let taken = read_with_prefix(text).unwrap().taken_addresses().clone();
        assert_eq!(taken, (1..=7).map(|last| Ipv4Addr::new(10, 9, 0, last)).collect());
    }

    #[test]
    fn no_machine_has_leased_the_address_of_a_server() {
        let text =
            "hosts.'10.77.0.150' = 'head'\n[subnet.'10.77.0.0/22']\npools = '10.77.0.100-10.77.0.200'\n";
        for (dhcp, expected) in [("fabric", [false, true, false]), ("site", [true, true, false])] {
            let files = crate::configuration::one_text(&format!("{text}dhcp = '{dhcp}'"));
            let configuration = Configuration::in_any_fabric(&files).unwrap();
            let may_be_leased = configuration.may_be_leased();
            assert_eq!(
                [5, 120, 150].map(|last| may_be_leased(Ipv4Addr::new(10, 77, 0, last))),
                expected,
                "{dhcp}"
            );
        }
    }
}
