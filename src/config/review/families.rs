//! Checks the use of IPv4 and IPv6: finds subnets that lack an IPv6 prefix although others have one, sysctls that turn
//! IPv6 off, and settings that need IPv4 in an IPv6-only fabric.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use pxe::dhcp::packet::OptionCode;

use super::places::Places;
use super::present;
use crate::configuration::file::field;
use crate::configuration::{Configuration, Problem};

/// The DHCP options that machines also read from the configuration: name servers, domain and search list (RFC 2132,
/// RFC 3397). And the time servers, which `ntp` sets by itself.
const OPTIONS_IN_USE: [u8; 4] = [6, 15, 119, 42];

/// Returns the notes. The configuration is valid in spite of each.
pub(super) fn notes(configuration: &Configuration, places: &Places<'_>) -> Vec<Problem> {
    let mut notes = of_parameters(configuration, places);
    if configuration.has_ipv4() {
        notes.extend(of_subnets(configuration, places));
    } else {
        notes.extend(of_dhcp(configuration, places));
        notes.extend(of_servers(configuration, places));
    }
    notes
}

/// Finds the kernel parameters that turn IPv6 off on all interfaces.
fn of_parameters(configuration: &Configuration, places: &Places<'_>) -> Vec<Problem> {
    let mut notes = Vec::new();
    for (layer_name, layer) in configuration.named_layers().filter(|_| configuration.has_ipv6()) {
        for (name, value) in present(&layer.sysctl) {
            if name.0.replace('/', ".").ends_with("conf.all.disable_ipv6") && value.0.0 != "0" {
                let why = "this takes the IPv6 address of the fabric from the machines: remove it";
                notes.push(places.problem(&field("sysctl", name), &[layer_name], why.to_owned()));
            }
        }
    }
    notes
}

/// Finds the subnets without a prefix, if another has one.
fn of_subnets(configuration: &Configuration, places: &Places<'_>) -> Vec<Problem> {
    let why = "other subnets have an IPv6 prefix, and this one has none. Its machines cannot boot over IPv6, and its \
               nodes cannot answer relays over IPv6: set `ipv6`";
    let without = configuration.subnets().filter(|subnet| subnet.ipv6.is_none() && configuration.has_ipv6());
    without.map(|subnet| places.subnet_problem(subnet.network, why.to_owned())).collect()
}

/// Checks the name servers and the DHCP options. Reports only the first machine and device with each fault.
fn of_dhcp(configuration: &Configuration, places: &Places<'_>) -> Vec<Problem> {
    let mut notes = Vec::new();
    for subnet in configuration.subnets() {
        let servers = configuration.ipv4_name_servers(None, Some(subnet.network.address()));
        let reasons = left_out(configuration, &servers).into_iter().chain(unused(&subnet.options));
        notes.extend(reasons.map(|why| places.subnet_problem(subnet.network, why)));
    }
    let (devices, machines): (Vec<_>, Vec<_>) =
        configuration.own_options().partition(|(name, _)| configuration.device(name).is_some());
    let of_device = devices.iter().find_map(|(name, options)| Some((*name, unused(options)?)));
    notes.extend(of_device.map(|(name, why)| places.section_problem("device", name, why)));
    let has_servers =
        |options: &BTreeMap<u8, Vec<u8>>| options.contains_key(&OptionCode::DomainNameServer.into());
    let of_servers = machines.iter().filter(|(_, options)| has_servers(options)).find_map(|(name, _)| {
        Some((*name, left_out(configuration, &configuration.ipv4_name_servers(Some(*name), None))?))
    });
    let of_options = machines.iter().find_map(|(name, options)| Some((*name, unused(options)?)));
    for (name, why) in of_servers.into_iter().chain(of_options) {
        let groups = configuration.groups_of(Some(name)).iter().map(String::as_str);
        let layers: Vec<&str> = groups.chain([name]).collect();
        notes.push(places.problem("options", &layers, why));
    }
    notes
}

/// Describes the first of the name `servers` that machines do not get.
fn left_out(configuration: &Configuration, servers: &[Ipv4Addr]) -> Option<String> {
    let server = servers.iter().find(|server| configuration.reachable(**server).is_none())?;
    Some(format!(
        "without IPv4, machines do not get the name server {server}, which is in no subnet: put its IPv6 address into \
         `dns6`"
    ))
}

/// Describes the first of the `options` that has no effect.
fn unused(options: &BTreeMap<u8, Vec<u8>>) -> Option<String> {
    let code = options.keys().find(|code| !OPTIONS_IN_USE.contains(*code))?;
    Some(format!("DHCP option {code} is only sent over IPv4, so it has no effect: remove it from `options`"))
}

/// Finds servers that are given by an IPv4 address in one of the fabric's subnets, which run only IPv6.
///
/// Other IPv4 addresses are not reported, because a further interface may reach them.
fn of_servers(configuration: &Configuration, places: &Places<'_>) -> Vec<Problem> {
    let mut notes = Vec::new();
    for (name, layer) in configuration.named_layers() {
        for (path, server) in layer.server_addresses() {
            if let IpAddr::V4(number) = server
                && let Some(address) = configuration.families_at(number).ipv6(number)
            {
                let why = format!(
                    "without IPv4, machines cannot reach {number}: write its host name, or its IPv6 address {address}"
                );
                notes.push(places.problem(&path, &[name], why));
            }
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::configuration::tests::{other_settings, with_prefix};
    use crate::review::faults;

    const SECOND: &str = "subnet.'10.8.0.0/24'.pools = '10.8.0.10-10.8.0.20'\n";
    const OF_IPV4: &str = "\
subnet.'10.9.0.0/24'.dns = ['10.9.0.1', '192.0.2.1']
all.ntp = ['10.9.0.2', '192.0.2.2']
node.n1 = {mac = '02:00:00:00:00:01', options = {mtu = 9000, dns-server = '192.0.2.3'}}
device.leaf = {mac = '02:00:00:00:00:02', address = '10.9.0.3', options.114 = 'http://10.9.0.1/'}
";

    fn all_notes(text: &str) -> Vec<String> {
        let files = with_prefix(text);
        let configuration = Arc::new(Configuration::read(&files, &other_settings()).unwrap());
        let findings = faults(&configuration, &files, &|_| None, &|_| None, false).others;
        findings.notes.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_subnet_without_a_prefix_gets_a_note_beside_one_that_has_it() {
        let mut notes = all_notes(SECOND);
        notes.retain(|note| !note.contains("has no router"));
        assert_eq!(notes.len(), 1, "{notes:?}");
        assert!(notes[0].starts_with("cluster.toml:2: subnet.\"10.8.0.0/24\": other subnets"), "{notes:?}");
    }

    #[test]
    fn a_parameter_that_turns_ipv6_off_gets_a_note() {
        let parameter = "all.sysctl.'net.ipv6.conf.all.disable_ipv6'";
        assert_eq!(all_notes(&format!("{parameter} = 0")), [""; 0]);
        assert!(all_notes(&format!("{parameter} = 1"))[0].contains("takes the IPv6 address"));
    }

    #[test]
    fn without_ipv4_no_subnet_needs_routers() {
        let text = format!("{SECOND}subnet.'10.8.0.0/24'.ipv6 = 'fd08::/64'\n");
        assert_eq!(all_notes(&text).len(), 2);
        assert_eq!(all_notes(&format!("{text}ipv4 = false")), [""; 0]);
    }

    #[test]
    fn settings_that_need_ipv4_get_a_note_without_it() {
        assert_eq!(all_notes(OF_IPV4), [""; 0]);
        let notes = all_notes(&format!("{OF_IPV4}ipv4 = false"));
        let expected = [
            ("subnet.\"10.9.0.0/24\": ", "name server 192.0.2.1"),
            (":3: ntp: ", "fd09::a09:2"),
            (":4: options: ", "option 26"),
            (":4: options: ", "name server 192.0.2.3"),
            (":5: device.leaf: ", "option 114"),
        ];
        assert_eq!(notes.len(), expected.len(), "{notes:#?}");
        for (note, (place, words)) in notes.iter().zip(expected) {
            assert!(note.contains(place) && note.contains(words), "{note}");
        }
    }
}
