//! Reads the nested variables in which BlueBanquise keeps the addresses of a host: `network_interfaces` and `bmc`.

use ipnet::Ipv4Net;

use super::Written;
use crate::import::draft::Remarks;
use crate::import::hosts::is_inside;
use crate::yaml::{Node, Value};

/// The keys of an interface and of a BMC, each with the plain variable that means the same.
const OF_INTERFACE: [(&str, &str); 2] = [("ip4", "ipv4_address"), ("mac", "boot_mac")];
const OF_BMC: [(&str, &str); 2] = [("ip4", "bmc_ip"), ("mac", "bmc_mac")];

/// Removes the nested variables `bmc` and `network_interfaces` from `host`, and returns their addresses as flat variables.
pub(super) fn take(host: &mut Node, subnet: Ipv4Net, owner: &str, remarks: &mut Remarks) -> Vec<Written> {
    let Value::Map(variables) = &mut host.value else { return Vec::new() };
    let mut written = Vec::new();
    if variables.get("bmc").is_some_and(|bmc| text(bmc, "ip4").is_some())
        && let Some(bmc) = variables.remove("bmc")
    {
        written.extend(plain(&bmc, OF_BMC));
    }
    let Some(all) = variables.get("network_interfaces") else { return written };
    // BlueBanquise up to 1.2 uses a map from interface names, not a list.
    let interfaces: Vec<&Node> = match &all.value {
        Value::List(list) => list.iter().collect(),
        Value::Map(map) => map.values().collect(),
        Value::Text(_) => Vec::new(),
    };
    let is_in_subnet =
        |interface: &&&Node| text(interface, "ip4").is_some_and(|address| is_inside(address, subnet));
    let boot =
        interfaces.iter().find(is_in_subnet).or(interfaces.iter().min_by_key(|interface| interface.line));
    let addresses = boot.map_or_default(|interface| plain(interface, OF_INTERFACE));
    if !addresses.is_empty() {
        if interfaces.len() > 1 {
            let why = "the machine boots from the one in the fabric's subnet: the others belong in `network`";
            remarks.note(all.line, "further interfaces", owner, why);
        }
        variables.remove("network_interfaces");
        written.extend(addresses);
    }
    written
}

fn text<'a>(node: &'a Node, key: &str) -> Option<&'a str> {
    let Value::Map(all) = &node.value else { return None };
    if let Value::Text(text) = &all.get(key)?.value { Some(text) } else { None }
}

fn plain(node: &Node, names: [(&str, &str); 2]) -> Vec<Written> {
    let variable = |(key, name): (&str, &str)| {
        Some((node.line, name.to_owned(), Some(vec![text(node, key)?.to_owned()])))
    };
    names.into_iter().filter_map(variable).collect()
}
