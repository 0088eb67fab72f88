//! Turns the hosts of a DHCP server or an inventory into machines.
//!
//! Such a file has one host for each NIC, so several may be one machine, and a BMC is a host like any other.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use linux::mac::Mac;
use model::encoding::is_damaged;

use super::draft::{Draft, Entry, Listed, Remarks};
use super::list::{self, Column, is_bmc};

/// How the names of NICs begin, as in `n1-eth0`.
const NICS: [&str; 7] = ["eth", "en", "em", "nic", "lan", "port", "bond"];
/// Why the client identifier of a host with a MAC address is left out.
const SECOND_IDENTIFIER: &str = "the MAC address identifies the machine";

/// Identifies `host` by a client identifier, unless it has a MAC address.
pub(super) fn add_client_id(host: &mut Listed, id: &[u8], remarks: &mut Remarks) {
    if !host.macs.is_empty() {
        return remarks.note(host.line, "client identifier", &host.name, SECOND_IDENTIFIER);
    }
    let text = match std::str::from_utf8(id) {
        Ok(text) if id.iter().all(u8::is_ascii_graphic) && !text.starts_with("hex:") => text.to_owned(),
        // Hexadecimal digits would hide the damage from the draft, which refuses it.
        Ok(text) if is_damaged(text) => text.to_owned(),
        _ => format!("hex:{}", hex::encode(id)),
    };
    host.entries.push(Entry::text("client-id", &text, host.line));
}

/// Parses bytes like `1:52:54:0:0:0:1`.
pub(super) fn colon_bytes(text: &str) -> Option<Vec<u8>> {
    text.split(':').map(|byte| u8::from_str_radix(byte, 16).ok()).collect()
}

/// Whether `address` is an IPv4 address of `subnet`.
pub(super) fn is_inside(address: &str, subnet: Ipv4Net) -> bool {
    let address = address.split('/').next().unwrap_or(address);
    address.parse::<Ipv4Addr>().is_ok_and(|address| subnet.contains(&address))
}

/// Adds the machines that `hosts` describe. `bmc_user` is for their BMCs.
pub(super) fn add(mut hosts: Vec<Listed>, subnet: Ipv4Net, bmc_user: Option<&str>, draft: &mut Draft) {
    for host in &mut hosts {
        host.name = host.name.trim_end_matches('.').to_ascii_lowercase();
        // The DHCP server may already include the file that `inventory` writes. Its client class is not a group.
        host.groups.retain(|group| group != crate::site_server::CLASS);
        for mac in &mut host.macs {
            if let Ok(parsed) = mac.parse::<Mac>() {
                *mac = parsed.to_string();
            }
        }
    }
    let remarks = &mut draft.remarks;
    remove_other_networks(&mut hosts, subnet, remarks);
    name_nics_alike(&mut hosts, remarks);
    let mut machines = join(hosts);
    add_bmcs(&mut machines, bmc_user, remarks);
    for mut machine in machines {
        let remarks = &mut draft.remarks;
        if machine.name.is_empty() {
            let mac = machine.macs.first().map(|mac| mac.replace(':', ""));
            machine.name = format!("node-{}", mac.unwrap_or_else(|| machine.address.replace('.', "-")));
            remarks.note(machine.line, "name", &machine.name, "the host has none, so this one is made up");
        }
        if short(&machine.name).contains('_') {
            let (host, domain) = machine.name.split_at(short(&machine.name).len());
            let name = host.replace('_', "-");
            remarks.note(machine.line, "name", host, "a host name cannot have `_`: each becomes a `-`");
            machine.name = name + domain;
        }
        if machine.address.is_empty() {
            let why = "the file has none, so the machine gets one from the pool: set `address` to keep that of DNS or /etc/hosts";
            remarks.note(machine.line, "address", short(&machine.name), why);
        }
        draft.add(machine);
    }
}

/// Returns a name without its domain.
fn short(name: &str) -> &str {
    name.split('.').next().unwrap_or(name)
}

/// Returns the MAC addresses and the name of a host, as far as it has them.
fn identifiers(host: &Listed) -> Vec<String> {
    host.macs.iter().chain([&host.name]).filter(|key| !key.is_empty()).cloned().collect()
}

/// Removes the hosts outside of `subnet` whose name or NIC has an address inside it too.
fn remove_other_networks(hosts: &mut Vec<Listed>, subnet: Ipv4Net, remarks: &mut Remarks) {
    let inside: HashSet<String> =
        hosts.iter().filter(|host| is_inside(&host.address, subnet)).flat_map(identifiers).collect();
    hosts.retain(|host| {
        let is_outside = host.address.parse::<Ipv4Addr>().is_ok_and(|address| !subnet.contains(&address));
        let is_further = is_outside && identifiers(host).iter().any(|key| inside.contains(key));
        if is_further {
            let why = "the machine keeps its address in the fabric's subnet: further interfaces belong in `network`";
            remarks.note(host.line, "further address", &host.name, why);
        }
        !is_further
    });
}

/// Returns `n1` for `n1-eth0`, and other names as they are.
fn without_nic(name: &str) -> &str {
    let is_nic =
        |word: &str| NICS.iter().any(|nic| word.starts_with(nic)) && word.ends_with(char::is_numeric);
    short(name)
        .rsplit_once(['-', '_'])
        .filter(|(_, nic)| is_nic(nic))
        .map_or(short(name), |(machine, _)| machine)
}

/// Gives hosts like `n1-eth0` and `n1-eth1` the name `n1`, if they have the same address.
fn name_nics_alike(hosts: &mut [Listed], remarks: &mut Remarks) {
    let key = |host: &Listed| (host.address.clone(), without_nic(&host.name).to_owned());
    let mut names = BTreeMap::<_, BTreeSet<String>>::new();
    for host in hosts.iter().filter(|host| !host.address.is_empty()) {
        names.entry(key(host)).or_default().insert(short(&host.name).to_owned());
    }
    for host in hosts {
        if names.get(&key(host)).is_some_and(|names| names.len() > 1) {
            let machine = without_nic(&host.name).to_owned();
            if machine != short(&host.name) {
                let why = "another NIC has its address, so they are one machine, without the NIC in its name";
                remarks.note(host.line, "name", &host.name, why);
            }
            host.name = machine;
        }
    }
}

/// Joins the hosts that have a name or a NIC in common, unless their names or addresses differ.
fn join(hosts: Vec<Listed>) -> Vec<Listed> {
    let agree = |a: &str, b: &str| a.is_empty() || b.is_empty() || a == b;
    let has_id = |host: &Listed| host.has("client-id");
    let mut machines: Vec<Listed> = Vec::new();
    let mut known = HashMap::<String, usize>::new();
    for host in hosts {
        let keys = identifiers(&host);
        let fits = |other: &Listed| {
            agree(&other.name, &host.name)
                && agree(&other.address, &host.address)
                && !(has_id(other) && has_id(&host))
        };
        let same = keys
            .iter()
            .filter_map(|key| known.get(key).copied())
            .find(|at| machines.get(*at).is_some_and(fits));
        known.extend(keys.into_iter().map(|key| (key, same.unwrap_or(machines.len()))));
        let Some(machine) = same.and_then(|at| machines.get_mut(at)) else {
            machines.push(host);
            continue;
        };
        if machine.name.is_empty() {
            machine.name = host.name;
        }
        if machine.address.is_empty() {
            machine.address = host.address;
        }
        machine.macs.extend(host.macs);
        machine.groups.extend(host.groups);
        machine.entries.extend(host.entries);
    }
    machines
}

/// Returns `n1` for `n1-bmc`, `idrac-n1`, `n1.ipmi.example` and the like.
fn machine_of_bmc(name: &str) -> Option<&str> {
    let host = short(name);
    let by_end = host.rsplit_once(['-', '_']).filter(|(_, end)| is_bmc(end)).map(|(machine, _)| machine);
    let by_start = host.split_once(['-', '_']).filter(|(start, _)| is_bmc(start)).map(|(_, machine)| machine);
    by_end.or(by_start).or(name.split('.').nth(1).is_some_and(is_bmc).then_some(host))
}

/// Turns each host with a name like `n1-bmc` into the `bmc` fields of the machine `n1`.
fn add_bmcs(machines: &mut Vec<Listed>, user: Option<&str>, remarks: &mut Remarks) {
    let owners = machines
        .iter()
        .enumerate()
        .filter(|(_, host)| machine_of_bmc(&host.name).is_none() && !host.has("bmc.address"));
    let mut owners: HashMap<String, usize> =
        owners.map(|(at, host)| (short(&host.name).to_owned(), at)).collect();
    let mut entries = HashMap::new();
    let mut bmcs = HashSet::new();
    for (at, host) in machines.iter().enumerate() {
        let is_plain = !host.address.is_empty() && host.macs.len() < 2 && !host.has("client-id");
        let Some(name) = machine_of_bmc(&host.name).filter(|_| is_plain) else { continue };
        let Some(owner) = owners.remove(name) else { continue };
        let value = |column: Column| match column {
            Column::Name => Some(name),
            Column::Bmc => Some(host.address.as_str()),
            Column::BmcMac => host.macs.first().map(String::as_str),
            _ => None,
        };
        entries.insert(owner, list::bmc(host.line, value, user, remarks));
        if !host.groups.is_empty() || !host.entries.is_empty() {
            remarks.note(
                host.line,
                "groups and settings",
                &host.name,
                "it is a BMC, which has only its addresses",
            );
        }
        bmcs.insert(at);
    }
    for (at, mut machine) in std::mem::take(machines).into_iter().enumerate() {
        machine.entries.extend(entries.remove(&at).unwrap_or_default());
        if !bmcs.contains(&at) {
            machines.push(machine);
        }
    }
}
