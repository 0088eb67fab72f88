//! Adds the IPv6 addresses of hosts to the status, and reads them back.
//!
//! A host's number is its IPv4 address, from which its IPv6 address is derived. Even an IPv6-only host has one.
//!
//! Other crates build [`Status`](super::Status) by literal, so it cannot get new fields: these exist in its JSON only.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use model::families::Families;
use serde::Deserialize;
use serde_json::Value;

/// The lists of a status whose entries have an address.
const LISTS: [&str; 4] = ["peers", "machines", "leases", "boots"];

/// The addresses of one host in a status.
#[derive(Debug, Clone, Copy, Deserialize)]
pub struct Addresses {
    /// The host's number, if that is known.
    #[serde(rename = "address")]
    pub number: Option<Ipv4Addr>,
    /// The host's IPv6 address, if it has one.
    pub ipv6: Option<Ipv6Addr>,
    /// Whether the host has no IPv4.
    #[serde(default)]
    pub ipv6_only: bool,
}

/// Maps each number in a status to the address that `status` prints for it.
#[derive(Debug, Default)]
pub struct MainAddresses(BTreeMap<Ipv4Addr, Ipv6Addr>);

impl MainAddresses {
    /// Reads the JSON of a `status`.
    pub fn new(status: &Value) -> Self {
        let listed = LISTS.into_iter().filter_map(|list| status.get(list)?.as_array()).flatten();
        let mut all = BTreeMap::new();
        for host in listed.chain([status]) {
            if let Ok(Addresses { number: Some(number), ipv6: Some(ipv6), ipv6_only: true }) =
                Addresses::deserialize(host)
            {
                all.insert(number, ipv6);
            }
        }
        Self(all)
    }

    /// Returns the address of the host with this `number`.
    pub fn of(&self, number: Ipv4Addr) -> IpAddr {
        self.0.get(&number).map_or(IpAddr::V4(number), |ipv6| IpAddr::V6(*ipv6))
    }
}

/// Adds `ipv6` and `ipv6_only` to each host of a `status` that has such an address.
pub(super) fn add(status: &mut Value, families_at: impl Fn(Ipv4Addr) -> Families) {
    add_to_host(status, &families_at);
    for list in LISTS {
        for host in status.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            add_to_host(host, &families_at);
        }
    }
}

fn add_to_host(host: &mut Value, families_at: &impl Fn(Ipv4Addr) -> Families) {
    let Ok(Addresses { number: Some(number), .. }) = Addresses::deserialize(&*host) else { return };
    let families = families_at(number);
    if let Some(ipv6) = families.ipv6(number) {
        host["ipv6"] = ipv6.to_string().into();
        host["ipv6_only"] = (!families.has_ipv4()).into();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_hosts_with_a_prefix_get_fields_and_only_those_without_ipv4_are_shown_by_them() {
        let prefix = "fd12::/64".parse().unwrap();
        let mut status = json!({
            "address": "172.20.0.1",
            "peers": [{"address": "172.20.0.2"}],
            "machines": [{"address": "172.20.0.3"}, {"address": null}],
        });
        add(&mut status, |number| match number.octets()[3] {
            1 => Families::Ipv6(prefix),
            2 => Families::Both(prefix),
            _ => Families::Ipv4,
        });
        assert_eq!(
            status["peers"],
            json!([{"address": "172.20.0.2", "ipv6": "fd12::ac14:2", "ipv6_only": false}])
        );
        assert_eq!(status["machines"], json!([{"address": "172.20.0.3"}, {"address": null}]));
        let main = MainAddresses::new(&status);
        let shown = [1, 2].map(|last| main.of(Ipv4Addr::new(172, 20, 0, last)).to_string());
        assert_eq!(shown, ["fd12::ac14:1", "172.20.0.2"]);
    }
}
