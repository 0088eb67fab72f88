//! The lines of `/etc/hosts`: the machines, their further interfaces, the devices, and the section `[hosts]`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use model::names::HOST_NAME_RULE;
use toml::Spanned;

use super::Configuration;
use super::check::Checker;
use super::file::{OneOrMany, field};
use super::interfaces::{is_complete, own};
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
    // A name may have one address of each family.
    let key = |name: &str, address: IpAddr| (name.to_ascii_lowercase(), address.is_ipv4());
    let mut taken = BTreeMap::new();
    for (address, names) in configuration.hosts("", None) {
        taken.extend(names.iter().map(|name| (key(name, address), address)));
    }
    let mut hosts = Hosts::new();
    for (text, names) in written {
        let place = field("hosts", text.get_ref());
        let at = names.span();
        let Some(address) = checker.take(text.span(), &place, address(text.get_ref())) else { continue };
        // Several names in one string are what /etc/hosts itself has.
        let names: Vec<&str> = names.get_ref().0.iter().flat_map(|names| names.split_whitespace()).collect();
        if names.is_empty() {
            checker.problem(at.clone(), place.clone(), "it has no name: add one, or remove the line".into());
        }
        for name in names {
            let why = match taken.insert(key(name, address), address).filter(|other| *other != address) {
                _ if words::domain(name).is_err() => {
                    format!(
                        "`{}` is not a host name: between its dots, use {HOST_NAME_RULE}",
                        name.escape_debug()
                    )
                }
                Some(other) => format!("`{name}` is the name of {other}, too: choose another"),
                None if configuration.machines.get(name).is_some_and(|it| it.addresses.is_empty()) => {
                    format!("`{name}` is a machine: set its `address` instead")
                }
                None => {
                    hosts.entry(address).or_default().push(name.to_owned());
                    continue;
                }
            };
            checker.problem(at.clone(), place.clone(), why);
        }
    }
    hosts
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
    /// Returns the hosts of the machine with this name and address.
    pub(super) fn hosts(&self, own_name: &str, own_address: Option<Ipv4Addr>) -> Hosts {
        // A machine that runs on none of its fixed addresses takes its names along.
        let moved = own_address.filter(|address| !self.addresses_of(own_name).contains(address));
        let moved = self.addresses_of(own_name).first().copied().zip(moved);
        let known = self.machines.iter().filter(|(name, _)| moved.is_none() || *name != own_name);
        let known = known.filter_map(|(name, machine)| Some((*machine.addresses.first()?, name.as_str())));
        let devices = self.devices.iter().map(|(name, address)| (*address, name.as_str()));
        let all = known.chain(devices).chain(own_address.map(|address| (address, own_name)));
        let mut hosts: Hosts =
            all.map(|(address, name)| (address.into(), self.host_names(name, address))).collect();
        let outside = self.outside.iter().map(|(address, names)| (*address, names.clone()));
        for (address, names) in self.of_interfaces().into_iter().chain(outside) {
            let address = moved.filter(|(fixed, _)| address == *fixed).map_or(address, |(_, own)| own.into());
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

    /// Returns the addresses and names of all interfaces that have a `name-suffix`.
    fn of_interfaces(&self) -> Vec<(IpAddr, Vec<String>)> {
        let mut all = Vec::new();
        let mut entries = self.layers().flat_map(|layer| layer.network.values());
        if !entries.any(|entry| matches!(entry, Entry::Is(interface) if interface.name_suffix.is_some())) {
            return all;
        }
        for (name, machine) in &self.machines {
            let fixed = machine.addresses.first().and_then(|it| Ipv4Net::new(*it, self.prefix_of(*it)).ok());
            for interface in self.network(Some(name)).into_values().filter(is_complete) {
                let Some(suffix) = &interface.name_suffix else { continue };
                let own_address = |address: &InterfaceAddress| match (address, fixed) {
                    (InterfaceAddress::Fixed(written), Some(fixed)) => own(*written, fixed).ok(),
                    // The host part of an address from the pool is not known in advance.
                    (InterfaceAddress::Fixed(written), None) => {
                        Some(*written).filter(|it| it.addr() != it.network())
                    }
                    (InterfaceAddress::Dhcp, _) => None,
                };
                let addresses = interface.address.iter().flat_map(|all| &all.0).filter_map(own_address);
                let subnet = fixed.map_or(self.link.network.address(), |fixed| fixed.addr());
                let names = self.host_names(&format!("{name}{}", suffix.0), subnet);
                all.extend(addresses.map(|address| (address.addr(), names.clone())));
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::super::one_text;
    use super::super::tests::settings;
    use super::*;

    const MACHINES: &str = "subnet.'10.77.0.0/22'.domain = 'lab'\n\
        all.network.ib = {ports = 'pci:0000:5e:00.0', address = '10.81.0.0/22', name-suffix = '-ib'}\n\
        node.'n[1-2]'.address = '10.77.0.1-10.77.0.2'\nnode.n2.network.ib = false\nnode.'p[1-2]' = {}\n\
        node.p2.network.ib.address = '10.81.0.99/22'\n";

    fn read(more: &str) -> anyhow::Result<Configuration> {
        Configuration::read(&one_text(&format!("{MACHINES}[hosts]\n{more}")), &settings())
    }

    #[test]
    fn interfaces_and_other_hosts_get_their_names() {
        let more = "'10.77.0.2' = ['login', 'n2']\n'192.0.2.1' = 'nfs.example  nfs'\n'fd00::1' = 'nfs'";
        let hosts = read(more).unwrap().hosts("", None);
        let lines: Vec<_> =
            hosts.iter().map(|(address, names)| format!("{address} {}", names.join(" "))).collect();
        let expected = [
            "10.77.0.1 n1.lab n1",
            "10.77.0.2 n2.lab n2 login",
            "10.81.0.1 n1-ib.lab n1-ib",
            "10.81.0.99 p2-ib.lab p2-ib",
            "192.0.2.1 nfs.example nfs",
            "fd00::1 nfs",
        ];
        assert_eq!(lines, expected);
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
}
