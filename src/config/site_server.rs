//! Writes the listed machines and devices as a file that a site's DHCP server includes.
//!
//! The file reserves their fixed addresses, and keeps the server from naming a boot file for the machines.
//! Names are host names, so they need no escaping.

use std::collections::{BTreeMap, HashSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use linux::mac::Mac;
use pxe::dhcp::config::ClientMatch;

use crate::configuration::Configuration;
use crate::configuration::names::{fold, sorted};

/// The class in Kea, and the tag in dnsmasq, of the machines that the fabric boots.
pub(crate) const CLASS: &str = "bootfabric";
const HEADING: &str =
    "# Written by `bootfabric inventory --dhcp-server`. Change the configuration, not this file.";

/// A DHCP server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Server {
    /// Kea. The file is a part of the list `reservations` of this subnet.
    Kea(Ipv4Net),
    /// dnsmasq.
    Dnsmasq,
    /// ISC's dhcpd.
    Dhcpd,
}

/// A file for a server.
#[derive(Debug)]
pub struct Include {
    /// The file's lines.
    pub lines: Vec<String>,
    /// What the file lacks.
    pub warnings: Vec<String>,
}

/// The NICs of a machine or a device that share an address, or that have no fixed one.
struct Host<'a> {
    name: &'a str,
    macs: Vec<Mac>,
    address: Option<Ipv4Addr>,
    is_machine: bool,
}

/// Returns the file for `server`.
#[must_use]
pub fn include(configuration: &Configuration, server: Server) -> Include {
    let hosts = hosts(configuration);
    let mut file = Include { lines: vec![HEADING.to_owned()], warnings: Vec::new() };
    let known: HashSet<&str> = hosts.iter().map(|host| host.name).collect();
    let listed = configuration.names().chain(configuration.devices().map(|(name, _)| name));
    file.warn(
        "these hosts are left out, because they have no `mac`",
        listed.filter(|name| !known.contains(name)),
    );
    match server {
        Server::Kea(subnet) => file.add_for_kea(&hosts, subnet),
        Server::Dnsmasq => file.lines.extend(hosts.iter().map(for_dnsmasq)),
        Server::Dhcpd => file.lines.extend(hosts.iter().flat_map(for_dhcpd)),
    }
    file
}

/// Returns the hosts in the natural order of their names.
fn hosts(configuration: &Configuration) -> Vec<Host<'_>> {
    let mut by_name = BTreeMap::<&str, Vec<Host<'_>>>::new();
    for reservation in configuration.reservations() {
        let ClientMatch::Hardware(key) = &reservation.client else { continue };
        let (Some(mac), Some(name)) = (key.mac().map(Mac), reservation.name.as_deref()) else { continue };
        let address = reservation.address;
        let own = by_name.entry(name).or_default();
        match own.iter_mut().find(|host| host.address == address) {
            Some(host) => host.macs.push(mac),
            None => own.push(Host {
                name,
                macs: vec![mac],
                address,
                is_machine: !reservation.overrides.is_device,
            }),
        }
    }
    let names = sorted(by_name.keys().copied());
    names.into_iter().filter_map(|name| by_name.remove(name)).flatten().collect()
}

impl Include {
    fn warn<'a>(&mut self, why: &str, names: impl IntoIterator<Item = &'a str>) {
        let names = fold(names);
        if !names.is_empty() {
            self.warnings.push(format!("{why}: {names}"));
        }
    }

    fn add_for_kea(&mut self, hosts: &[Host<'_>], subnet: Ipv4Net) {
        let is_inside = |host: &&Host<'_>| host.address.is_none_or(|address| subnet.contains(&address));
        let (inside, outside): (Vec<&Host<'_>>, Vec<_>) = hosts.iter().partition(is_inside);
        let mut entries = Vec::new();
        for host in &inside {
            for (index, mac) in host.macs.iter().enumerate() {
                let mut fields = vec![format!(r#""hw-address": "{mac}""#)];
                let address = host.address.filter(|_| index == 0);
                fields.extend(address.map(|address| format!(r#""ip-address": "{address}""#)));
                fields.push(format!(r#""hostname": "{}""#, host.name));
                fields.extend(host.is_machine.then(|| format!(r#""client-classes": ["{CLASS}"]"#)));
                entries.push(format!("{{ {} }}", fields.join(", ")));
            }
        }
        self.lines.extend(entries.join(",\n").lines().map(str::to_owned));
        let shared = inside.iter().filter(|host| host.address.is_some() && host.macs.len() > 1);
        self.warn(
            "Kea reserves an address for one NIC, so only the first `mac` of these machines gets it",
            shared.map(|host| host.name),
        );
        self.warn(
            &format!("this file is for {subnet}. Print another with --subnet for"),
            outside.iter().map(|host| host.name),
        );
    }
}

fn for_dnsmasq(host: &Host<'_>) -> String {
    let mut fields: Vec<String> = host.macs.iter().map(Mac::to_string).collect();
    fields.extend(host.is_machine.then(|| format!("set:{CLASS}")));
    fields.extend(host.address.map(|address| address.to_string()));
    fields.extend((!is_word_of_dnsmasq(host.name)).then(|| host.name.to_owned()));
    format!("dhcp-host={}", fields.join(","))
}

/// Whether dnsmasq would read a host's name as a lease time or as a keyword (`dhcp-host` in dnsmasq(8)).
fn is_word_of_dnsmasq(name: &str) -> bool {
    let number = name.strip_suffix(|unit: char| "wdhmsWDHMS".contains(unit)).unwrap_or(name);
    let is_time = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    is_time || ["infinite", "ignore"].contains(&name)
}

/// Returns the declarations of each NIC. Their names have the MAC address, so that they differ from all others.
///
/// A machine also gets a declaration without an address. When a node asks for the boot file with a DHCPINFORM, dhcpd uses
/// only that one.
fn for_dhcpd(host: &Host<'_>) -> Vec<String> {
    let file = if host.is_machine { r#" filename "";"# } else { "" };
    let mut declarations = Vec::new();
    for mac in &host.macs {
        let label = format!("{CLASS}-{}", mac.to_string().replace(':', ""));
        let fields = format!(r#"hardware ethernet {mac}; option host-name "{}";{file}"#, host.name);
        if let Some(address) = host.address {
            declarations.push(format!("host {label}-fixed {{ {fields} fixed-address {address}; }}"));
        }
        if host.is_machine {
            declarations.push(format!("host {label} {{ {fields} }}"));
        }
    }
    declarations
}

#[cfg(test)]
mod tests {
    use fabric::trust::Settings;

    use super::*;
    use crate::configuration::one_text;

    const TEXT: &str = "\
        subnet.'10.88.0.0/24' = { routers = '10.88.0.1', pools = '10.88.0.100-10.88.0.110' }
        node.n10 = { mac = ['52:54:00:00:00:0a', '52:54:00:00:00:0b'], address = '10.77.0.10' }
        node.5m.mac = '52:54:00:00:00:05'
        node.far = { mac = '52:54:00:00:00:0f', address = '10.88.0.9' }
        node.n3.uuid = '4c4c4544-0042-4d10-8056-b4c04f4d3732'
        device.pdu = { mac = '52:54:00:00:00:0d', address = '10.77.0.13' }";

    fn file(server: Server) -> Include {
        let settings = Settings::default_for_bare_switch("test");
        include(&Configuration::read(&one_text(TEXT), &settings).unwrap(), server)
    }

    #[test]
    fn each_host_has_one_line_for_dnsmasq_and_a_device_keeps_its_boot_file() {
        let expected = [
            "dhcp-host=52:54:00:00:00:05,set:bootfabric",
            "dhcp-host=52:54:00:00:00:0f,set:bootfabric,10.88.0.9,far",
            "dhcp-host=52:54:00:00:00:0a,52:54:00:00:00:0b,set:bootfabric,10.77.0.10,n10",
            "dhcp-host=52:54:00:00:00:0d,10.77.0.13,pdu",
        ];
        assert_eq!(file(Server::Dnsmasq).lines[1..], expected);
    }

    #[test]
    fn what_kea_cannot_get_is_named() {
        let Include { lines, warnings } = file(Server::Kea("10.77.0.0/22".parse().unwrap()));
        let names: Vec<_> = warnings.iter().filter_map(|warning| warning.rsplit(' ').next()).collect();
        assert_eq!(names, ["n3", "n10", "far"]);
        assert_eq!(lines.concat().matches("ip-address").count(), 2, "{lines:?}");
    }
}
