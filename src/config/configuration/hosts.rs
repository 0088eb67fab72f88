//! The lines of `/etc/hosts`: the machines, their further interfaces, the devices, and the section `[hosts]`.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ipnet::Ipv4Net;
use model::names::HOST_NAME_RULE;
use toml::Spanned;

use super::Configuration;
use super::check::Checker;
use super::file::{OneOrMany, field};
use super::interfaces::{Interfaces, is_complete, own};
use super::layer::Entry;
use super::words::{self, InterfaceAddress};

/// The names of each address, the full name first.
pub type Hosts = BTreeMap<IpAddr, Vec<String>>;
/// The section `[hosts]` as it is written.
pub(super) type WrittenHosts = BTreeMap<Spanned<String>, Spanned<OneOrMany<String>>>;

/// Checks the section `[hosts]` of a `configuration` that has its machines.
pub(super) fn check(
    checker: &mut Checker<'_>,
    written: WrittenHosts,
    configuration: &Configuration,
) -> Hosts {
    if written.is_empty() {
        return Hosts::new();
    }
    let known = configuration.make_hosts("", None);
    // A name may have one address of each family. Without IPv4, the host's number counts as its IPv4 address,
    // because nodes that do not know IPv6 read it as one.
    let key = |name: &str, address: IpAddr| (name.to_ascii_lowercase(), address.is_ipv4());
    let with_number = |address: IpAddr| {
        let number = configuration.number_of(address).filter(|_| !configuration.has_ipv4());
        std::iter::once(address).chain(number.map(IpAddr::V4))
    };
    let written_names = written.values().flat_map(|names| &names.get_ref().0);
    let written_names: HashSet<String> =
        written_names.flat_map(|names| names.split_whitespace()).map(str::to_ascii_lowercase).collect();
    let mut taken = HashMap::new();
    for (address, names) in &known {
        for name in names.iter().filter(|name| written_names.contains(&name.to_ascii_lowercase())) {
            taken.extend(with_number(*address).map(|address| (key(name, address), address)));
        }
    }
    let mut hosts = Hosts::new();
    for (text, names) in written {
        let place = field("hosts", text.get_ref());
        let at = names.span();
        let Some(address) = checker.take(text.span(), &place, address(text.get_ref())) else { continue };
        let addresses = listed_addresses(address, configuration, &known);
        // One string may hold several names, like a line of /etc/hosts.
        let names: Vec<&str> = names.get_ref().0.iter().flat_map(|names| names.split_whitespace()).collect();
        if names.is_empty() {
            checker.problem(at.clone(), place.clone(), "it has no name: add one, or remove the line".into());
        }
        for name in names {
            let mut other = None;
            for address in addresses.iter().copied().flat_map(with_number) {
                other =
                    other.or(taken.insert(key(name, address), address).filter(|earlier| *earlier != address));
            }
            let why = match other {
                _ if words::domain(name).is_err() => {
                    format!(
                        "`{}` is not a host name: between its dots, use {HOST_NAME_RULE}",
                        name.escape_debug()
                    )
                }
                Some(other) => format!("`{name}` is the name of {other}, too: choose another"),
                None if configuration
                    .list
                    .machines
                    .get(name)
                    .is_some_and(|machine| machine.addresses.is_empty()) =>
                {
                    format!("`{name}` is a machine: set its `address` instead")
                }
                None => {
                    for address in &addresses {
                        hosts.entry(*address).or_default().push(name.to_owned());
                    }
                    continue;
                }
            };
            checker.problem(at.clone(), place.clone(), why);
        }
    }
    hosts
}

/// Returns the addresses that get the names of the `[hosts]` entry for the address `written`.
/// A machine among the `known` hosts gets them for all its address families, and any other host only for its main address.
fn listed_addresses(written: IpAddr, configuration: &Configuration, known: &Hosts) -> Vec<IpAddr> {
    let IpAddr::V4(number) = written else { return vec![written] };
    let mut addresses = configuration.addresses_at(number);
    addresses.retain(|address| *address == configuration.main_address(number) || known.contains_key(address));
    addresses
}

fn address(text: &str) -> Result<IpAddr, String> {
    match text.trim().parse::<IpAddr>() {
        Ok(address) if address.is_loopback() => {
            Err("the image has the names of loopback: remove this".into())
        }
        Ok(address) => Ok(address),
        Err(_) => Err("write the address first, and in quotes, like \"10.77.0.5\" = \"head\"".into()),
    }
}

impl Configuration {
    /// Returns the lines of `/etc/hosts` for the machine with this name and address.
    pub(super) fn hosts(&self, own_name: &str, own_address: Option<Ipv4Addr>) -> Arc<Hosts> {
        if own_address.is_some_and(|address| self.addresses_of(own_name).first() != Some(&address)) {
            return Arc::new(self.make_hosts(own_name, own_address));
        }
        Arc::clone(self.list.hosts.get_or_init(|| Arc::new(self.make_hosts("", None))))
    }

    /// Whether `other` gives all machines the same hosts.
    pub(super) fn has_same_hosts(&self, other: &Self) -> bool {
        self.has_same_list(other) || self.hosts("", None) == other.hosts("", None)
    }

    fn make_hosts(&self, own_name: &str, own_address: Option<Ipv4Addr>) -> Hosts {
        // If the machine runs on none of its fixed addresses, its names move from the first fixed address to the current one.
        let moved = own_address.filter(|address| !self.addresses_of(own_name).contains(address));
        let moved = self.addresses_of(own_name).first().copied().zip(moved);
        let known = self.list.machines.iter().filter(|(name, _)| moved.is_none() || *name != own_name);
        let known = known.filter_map(|(name, machine)| Some((*machine.addresses.first()?, name.as_str())));
        let of_machine = |number: Ipv4Addr, name: &str| -> Hosts {
            self.addresses_at(number)
                .into_iter()
                .map(|address| (address, self.host_names(name, number)))
                .collect()
        };
        let mut hosts: Hosts = known.flat_map(|(number, name)| of_machine(number, name)).collect();
        // With both families, DHCP gives a device only its IPv4 address.
        for (name, number) in &self.list.devices {
            hosts.insert(self.main_address(*number), self.host_names(name, *number));
        }
        hosts.extend(own_address.into_iter().flat_map(|number| of_machine(number, own_name)));
        let after_move = |address: IpAddr| match moved {
            Some((fixed, own)) if self.addresses_at(fixed).contains(&address) => {
                self.addresses_at(own).into_iter().find(|candidate| candidate.is_ipv4() == address.is_ipv4())
            }
            _ => Some(address),
        };
        let outside = self.list.outside.iter().map(|(address, names)| (*address, names.clone()));
        for (address, names) in self.of_interfaces().into_iter().chain(outside) {
            let Some(address) = after_move(address) else { continue };
            let line = hosts.entry(address).or_default();
            for name in names {
                line.extend((!line.contains(&name)).then_some(name));
            }
        }
        hosts
    }

    /// Returns the names of a machine with this address, FQDN first.
    pub fn host_names(&self, name: &str, address: Ipv4Addr) -> Vec<String> {
        let full = self.domain(Some(address)).map(|domain| format!("{name}.{domain}"));
        full.into_iter().chain([name.to_owned()]).collect()
    }

    /// Returns the addresses that [`Self::hosts`] has for an unlisted machine, without making their names.
    pub(super) fn host_addresses(&self) -> Vec<IpAddr> {
        let of_machines = self.list.machines.values().filter_map(|machine| machine.addresses.first());
        let mut all: Vec<IpAddr> = of_machines.flat_map(|number| self.addresses_at(*number)).collect();
        all.extend(self.list.devices.values().map(|number| self.main_address(*number)));
        all.extend(self.list.outside.keys());
        self.visit_interfaces(&mut |interface| all.push(interface.address));
        all
    }

    /// Returns the addresses and names of all interfaces that have a `name-suffix`.
    fn of_interfaces(&self) -> Vec<(IpAddr, Vec<String>)> {
        let mut all = Vec::new();
        self.visit_interfaces(&mut |NamedInterface { machine, suffix, subnet, address }| {
            all.push((address, self.host_names(&format!("{machine}{suffix}"), subnet)));
        });
        all
    }

    /// Calls `visit` for each address of each interface that has a `name-suffix`.
    fn visit_interfaces(&self, visit: &mut dyn FnMut(NamedInterface<'_>)) {
        let mut entries = self.layers().flat_map(|layer| layer.network.values());
        if !entries.any(|entry| matches!(entry, Entry::Is(interface) if interface.name_suffix.is_some())) {
            return;
        }
        // Most machines have the same layers as the one before them.
        let mut merged = (Vec::new(), Interfaces::new());
        for (name, machine) in self.list.machines.iter() {
            let layers = self.layers_of(Some(name)).filter(|layer| !layer.network.is_empty());
            let layers: Vec<_> = layers.map(Arc::as_ptr).collect();
            if layers.is_empty() {
                continue;
            }
            if layers != merged.0 {
                merged = (layers, self.network(Some(name)));
            }
            let fixed = machine
                .addresses
                .first()
                .and_then(|address| Ipv4Net::new(*address, self.prefix_of(*address)).ok());
            let subnet = fixed.map_or(self.link.network.address(), |fixed| fixed.addr());
            for interface in merged.1.values().filter(|interface| is_complete(interface)) {
                let Some(suffix) = &interface.name_suffix else { continue };
                let own_address = |address: &InterfaceAddress| match (address, fixed) {
                    (InterfaceAddress::Fixed(written), Some(fixed)) => own(*written, fixed).ok(),
                    // The host part of an address from the pool is not known in advance.
                    (InterfaceAddress::Fixed(written), None) => {
                        Some(*written).filter(|address| address.addr() != address.network())
                    }
                    (InterfaceAddress::Dhcp, _) => None,
                };
                for address in interface.address.iter().flat_map(|all| &all.0).filter_map(own_address) {
                    visit(NamedInterface {
                        machine: name,
                        suffix: &suffix.0,
                        subnet,
                        address: address.addr(),
                    });
                }
            }
        }
    }
}

/// One address of an interface that has a `name-suffix`.
struct NamedInterface<'a> {
    machine: &'a str,
    suffix: &'a str,
    /// An address in the subnet whose domain the machine has.
    subnet: Ipv4Addr,
    address: IpAddr,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::one_text;
    use crate::configuration::tests::{read_with_prefix, settings};

    const MACHINES: &str = "subnet.'10.77.0.0/22'.domain = 'lab'\n\
        all.network.ib = {ports = 'pci:0000:5e:00.0', address = '10.81.0.0/22', name-suffix = '-ib'}\n\
        node.'n[1-2]'.address = '10.77.0.1-10.77.0.2'\nnode.n2.network.ib = false\nnode.'p[1-2]' = {}\n\
        node.p2.network.ib.address = '10.81.0.99/22'\n";

    fn read(more: &str) -> anyhow::Result<Configuration> {
        Configuration::read(&one_text(&format!("{MACHINES}[hosts]\n{more}")), &settings())
    }

    fn lines(hosts: &Hosts) -> Vec<String> {
        hosts.iter().map(|(address, names)| format!("{address} {}", names.join(" "))).collect()
    }

    #[test]
    fn interfaces_and_other_hosts_get_their_names() {
        let more = "'10.77.0.2' = ['login', 'n2']\n'192.0.2.1' = 'nfs.example  nfs'\n'fd00::1' = 'nfs'";
        let hosts = read(more).unwrap().hosts("", None);
        let expected = [
            "10.77.0.1 n1.lab n1",
            "10.77.0.2 n2.lab n2 login",
            "10.81.0.1 n1-ib.lab n1-ib",
            "10.81.0.99 p2-ib.lab p2-ib",
            "192.0.2.1 nfs.example nfs",
            "fd00::1 nfs",
        ];
        assert_eq!(lines(&hosts), expected);
    }

    #[test]
    fn a_line_that_would_mislead_is_refused() {
        for (line, remedy) in [
            ("head = '10.77.0.5'", "address first"),
            ("10.77.0.5 = 'head'", "in quotes"),
            ("'127.0.0.1' = 'head'", "loopback"),
            ("'10.0.0.1' = []", "no name"),
            ("'10.0.0.1' = 'a#b'", "not a host name"),
            ("'10.0.0.1' = 'a-.example'", "no dash at either end"),
            ("'10.0.0.1' = 'N1-ib'", "10.81.0.1, too"),
            ("'10.0.0.1' = 'p1'", "is a machine"),
        ] {
            let error = read(line).unwrap_err().to_string();
            assert!(error.starts_with("cluster.toml:8: hosts") && error.contains(remedy), "{error}");
        }
    }

    const NUMBERED: &str = "node.'n[1-1]'.address = '10.9.0.1'\n\
        device.pdu = {mac = '02:00:00:00:00:01', address = '10.9.0.2'}\n\
        [hosts]\n'10.9.0.1' = 'login'\n'10.9.0.3' = 'nfs'\n'192.0.2.1' = 'far'\n";

    #[test]
    fn machines_have_a_line_for_each_family_and_other_hosts_have_one() {
        let both = read_with_prefix(NUMBERED).unwrap();
        assert_eq!(
            lines(&both.hosts("", None)),
            ["10.9.0.1 n1 login", "10.9.0.2 pdu", "10.9.0.3 nfs", "192.0.2.1 far", "fd09::a09:1 n1 login"]
        );
        assert_eq!(
            lines(&both.hosts("n1", Some([10, 9, 0, 7].into()))),
            ["10.9.0.2 pdu", "10.9.0.3 nfs", "10.9.0.7 n1 login", "192.0.2.1 far", "fd09::a09:7 n1 login"]
        );
        let only = read_with_prefix(&format!("ipv4 = false\n{NUMBERED}")).unwrap();
        assert_eq!(
            lines(&only.hosts("", None)),
            ["192.0.2.1 far", "fd09::a09:1 n1 login", "fd09::a09:2 pdu", "fd09::a09:3 nfs"]
        );
    }

    #[test]
    fn a_name_has_no_second_address_in_a_family() {
        let read = |ipv4: bool, line: &str| read_with_prefix(&format!("ipv4 = {ipv4}\n{NUMBERED}{line}"));
        for (ipv4, line, expected) in [
            (true, "'fd00::1' = 'n1'", "fd09::a09:1, too"),
            (true, "'fd00::1' = 'login'", "fd09::a09:1, too"),
            (false, "'fd00::1' = 'nfs'", "fd09::a09:3, too"),
            (false, "'192.0.2.2' = 'n1'", "10.9.0.1, too"),
        ] {
            let error = read(ipv4, line).unwrap_err().to_string();
            assert!(error.contains(expected), "{line}: {error}");
        }
        read(true, "'fd00::1' = 'nfs'").unwrap();
        read(false, "'fd09::a09:1' = 'n1'").unwrap();
    }
}
