//! Collects the addresses that a configuration names for other hosts, so that DHCP gives them to no new client.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use super::layer::{Entry, SystemLayer};
use super::words::InterfaceAddress;
use super::{Configuration, options};

impl Configuration {
    /// Returns the addresses of the hosts that it names, as far as they lie in its subnets.
    pub(super) fn taken_addresses(&self) -> BTreeSet<Ipv4Addr> {
        let mut taken: Vec<IpAddr> = self.hosts("", None).into_keys().collect();
        for machine in self.machines.values() {
            taken.extend(machine.addresses.iter().copied().map(IpAddr::from));
            taken.extend(machine.bmc.as_ref().and_then(|bmc| bmc.address.parse::<IpAddr>().ok()));
        }
        for subnet in self.subnets() {
            taken.extend(subnet.relays.iter().chain(&subnet.name_servers).copied().map(IpAddr::from));
        }
        let of_subnets = self.subnets().map(|subnet| &subnet.options);
        let of_clients = self.reservations.iter().map(|reservation| &reservation.overrides.options);
        for (code, value) in of_subnets.chain(of_clients).flatten() {
            taken.extend(options::servers(*code, value).map(IpAddr::from));
        }
        for layer in self.layers() {
            taken.extend(of_system(layer));
        }
        let in_subnet = |address| match address {
            IpAddr::V4(address) => self.subnet_of(address).map(|_| address),
            IpAddr::V6(_) => None,
        };
        taken.into_iter().filter_map(in_subnet).collect()
    }
}

/// Returns the servers, routers and static addresses in the system settings of one section.
fn of_system(layer: &SystemLayer) -> Vec<IpAddr> {
    let mut hosts: Vec<&str> = layer.ntp.iter().flat_map(|ntp| &ntp.0).map(|host| &**host).collect();
    // As in `tcp:HOST:PORT`, `HOST:/export`, `//HOST/share` and `HOST@tcp:/lustre`.
    let separators = [':', '/', '@', ','];
    hosts.extend(layer.syslog.iter().flat_map(|collector| collector.split(separators)));
    for mount in layer.mounts.values() {
        if let Entry::Is(mount) = mount {
            hosts.extend(mount.what.iter().flat_map(|what| what.split(separators)));
        }
    }
    let mut addresses: Vec<IpAddr> = hosts.into_iter().filter_map(|host| host.parse().ok()).collect();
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
    use super::super::one_text;
    use super::super::tests::settings;
    use super::*;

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
        let taken = Configuration::read(&one_text(text), &settings()).unwrap().taken_addresses();
        assert_eq!(taken, (1..=12).map(|last| Ipv4Addr::new(10, 77, 1, last)).collect());
    }
}
