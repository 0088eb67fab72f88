//! The *time group* that `ntp = "@GROUP"` names. Its machines synchronize with each other, and serve NTP to all other machines.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};

use super::layer::SystemLayer;
use super::system::Os;
use super::{Configuration, names};

/// Most machines in the group. Every machine polls all of them.
const MAX_SERVERS: usize = 16;

/// What a machine knows of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimeGroup {
    /// The main addresses of its machines, without this one's.
    pub servers: Vec<IpAddr>,
    /// The subnets that this machine serves; empty unless it is in the group.
    pub clients: Vec<IpNet>,
}

impl TimeGroup {
    /// Whether this machine is in the group.
    pub fn serves(&self) -> bool {
        !self.clients.is_empty()
    }
}

impl SystemLayer {
    /// Returns the groups in `ntp`, without their `@`.
    fn time_groups(&self) -> impl Iterator<Item = &str> {
        self.ntp.iter().flat_map(|all| &all.0).filter_map(|source| source.strip_prefix('@'))
    }

    /// Returns the entries of `ntp` that are not groups.
    pub(super) fn time_servers(&self) -> Vec<String> {
        let sources = self.ntp.iter().flat_map(|all| &all.0);
        sources.filter(|source| !source.starts_with('@')).map(|source| source.0.clone()).collect()
    }
}

impl Configuration {
    fn time_members(&self, group: &str) -> Vec<&str> {
        if group == "all" { self.names().collect() } else { self.members(group) }
    }

    /// Returns the time group that the merged `layer` of `machine` names, as that machine sees it.
    pub(super) fn time_group(&self, machine: Option<&str>, layer: &SystemLayer) -> Option<TimeGroup> {
        let members = self.time_members(layer.time_groups().next()?);
        let mut group = TimeGroup { servers: Vec::new(), clients: Vec::new() };
        for member in members.into_iter().take(MAX_SERVERS) {
            if Some(member) == machine {
                group.clients = self.networks();
            } else {
                group
                    .servers
                    .extend(self.addresses_of(member).first().map(|number| self.main_address(*number)));
            }
        }
        Some(group)
    }

    /// Returns the networks of all families in which machines have their addresses.
    pub(super) fn networks(&self) -> Vec<IpNet> {
        let numbers =
            self.subnets().flat_map(|subnet| Ipv4Net::new(subnet.network.address(), subnet.network.prefix()));
        numbers
            .flat_map(|number| self.families_at(number.addr()).on_link(number))
            .map(|network| network.trunc())
            .collect()
    }

    /// Returns the machines of all groups that any `ntp` names.
    pub(crate) fn time_serving_machines(&self) -> Vec<&str> {
        let mut groups: Vec<&str> = self.layers().flat_map(SystemLayer::time_groups).collect();
        groups.sort();
        groups.dedup();
        groups.into_iter().flat_map(|group| self.time_members(group).into_iter().take(MAX_SERVERS)).collect()
    }

    /// Returns a warning if the `ntp` of one section names a group without its `@`.
    pub(crate) fn group_as_server(&self, layer: &SystemLayer) -> Option<String> {
        let name = layer.time_servers().into_iter().find(|name| self.has_group(name))?;
        Some(format!("`{name}` is looked up as a host: write \"@{name}\" for the group"))
    }

    /// Checks the group that one section names in `ntp`.
    pub(crate) fn check_time_group(&self, layer: &SystemLayer) -> Result<(), String> {
        let mut groups = layer.time_groups();
        let Some(group) = groups.next() else { return Ok(()) };
        if let Some(second) = groups.next() {
            return Err(format!("@{group} and @{second} would keep two times: name one group"));
        }
        let members = self.time_members(group);
        if members.is_empty() {
            return Err(format!(
                "no machine is in the group {group}: correct the name, or set `group` for some"
            ));
        }
        if members.len() > MAX_SERVERS {
            let count = members.len();
            return Err(format!(
                "@{group} has {count} machines, and the limit is {MAX_SERVERS}: name a group of three or five"
            ));
        }
        let without_address: Vec<&str> =
            members.iter().copied().filter(|name| self.addresses_of(name).is_empty()).collect();
        if !without_address.is_empty() {
            let names = names::fold(without_address);
            return Err(format!("the machines of @{group} need fixed addresses: set `address` for {names}"));
        }
        let names_group =
            |name: &&str| self.system_layer(Some(name), &Os::default()).time_groups().eq([group]);
        let unaware: Vec<&str> = members.into_iter().filter(|name| !names_group(name)).collect();
        if !unaware.is_empty() {
            let names = names::fold(unaware);
            return Err(format!(
                "{names} would not serve the time, because `ntp` lacks @{group} there: set it in [all]"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::configuration::one_text;
    use crate::configuration::system::SystemQuery;
    use crate::configuration::tests::{no_heads, settings};

    const MACHINES: &str = "
        [group.time]
        [node.a]
        mac = '52:54:00:00:00:01'
        address = '10.77.0.11'
        group = 'time'
        [node.b]
        mac = '52:54:00:00:00:02'
        address = '10.77.0.12'
        group = 'time'
        [node.c]
        mac = '52:54:00:00:00:03'
    ";

    fn review(text: &str) -> anyhow::Result<Arc<Configuration>> {
        Configuration::read_for_operator(&one_text(&format!("{text}\n{MACHINES}")), &settings(), &no_heads())
    }

    #[test]
    fn the_machines_of_the_group_poll_each_other_and_serve_the_rest() {
        let configuration = review("all.ntp = ['@time', 'ntp.example']").unwrap();
        let of = |name| {
            let query = SystemQuery { machine: Some(name), name, address: None, os: &Os::default() };
            configuration.system(query).0
        };
        let member = of("a").time_group.unwrap();
        assert_eq!(member.servers, [IpAddr::from([10, 77, 0, 12])]);
        assert!(member.serves());
        assert_eq!(of("a").ntp, ["ntp.example"]);
        let client = of("c").time_group.unwrap();
        assert_eq!(client.servers.len(), 2);
        assert!(!client.serves());
    }

    #[test]
    fn a_group_that_cannot_keep_the_time_is_refused() {
        for (text, expected) in [
            ("all.ntp = '@tiem'", "no machine is in the group tiem"),
            ("all.ntp = ['@time', '@all']", "name one group"),
            ("all.ntp = '@all'", "set `address` for c"),
            ("group.other.ntp = '@time'", "would not serve the time"),
        ] {
            let error = review(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
