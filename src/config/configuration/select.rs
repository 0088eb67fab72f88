//! The machines that an operator names in a command: names, host lists and groups.

use std::collections::{BTreeMap, BTreeSet};

use pxe::dhcp::config::ClientMatch;

use super::directory::Directory;
use super::{Configuration, names};

impl Configuration {
    /// Returns the machines of a list such as `login1,n[01-32],@gpu`, in natural order.
    ///
    /// `all` is every machine. A group needs its `@` only if a machine has the same name.
    ///
    /// # Errors
    /// If the list is malformed, or names something that the configuration lacks.
    pub fn select(&self, list: &str) -> Result<Vec<String>, String> {
        self.select_among(list, &Directory::of(self))
    }

    /// As [`Self::select`], with the machines of a `directory`.
    ///
    /// # Errors
    /// As for [`Self::select`].
    pub fn select_among(&self, list: &str, directory: &Directory) -> Result<Vec<String>, String> {
        let entries = names::typed(list)?;
        let mut selected = BTreeSet::new();
        let mut unknown = Vec::new();
        for entry in &entries {
            let machine = directory.find(entry);
            match entry.trim_prefix('@') {
                _ if self.lists(entry) => selected.extend([entry.as_str()]),
                "all" => selected.extend(self.names()),
                group if self.group_sections.contains(group) => selected.extend(self.members(group)),
                _ if machine.is_some() => selected.extend(machine),
                _ => unknown.push(entry.as_str()),
            }
        }
        if let Some(first) = unknown.first() {
            let advice = directory.advice(first, "`bootfabric inventory` lists all");
            let unknown = names::fold(unknown);
            return Err(format!(
                "the configuration has no machine or group `{}`: {advice}",
                unknown.escape_debug()
            ));
        }
        Ok(names::sorted(selected.into_iter()).into_iter().map(str::to_owned).collect())
    }

    /// Whether the configuration lists a machine called `name`.
    pub fn lists(&self, name: &str) -> bool {
        self.list.machines.get(name).is_some()
    }

    /// Whether there is a section `[group.NAME]`.
    pub fn has_group(&self, name: &str) -> bool {
        self.group_sections.contains(name)
    }

    /// Returns the machines that have a MAC address, a client identifier or a UUID.
    pub fn identified(&self) -> BTreeSet<&str> {
        self.list.reservations.machines().map(|(_, name)| name).collect()
    }

    /// Maps the names of machines to their names in `other`, matching them by client identifier or UUID.
    pub fn names_in<'a>(&self, other: &'a Self) -> BTreeMap<&str, &'a str> {
        let identified = self
            .list
            .reservations
            .machines()
            .filter(|(client, _)| !matches!(client, ClientMatch::Hardware(_)));
        identified
            .filter_map(|(client, name)| Some((name, other.list.reservations.machine_of(client)?)))
            .collect()
    }

    /// Returns the machines that a client identifier or a UUID identifies, whatever their MAC address is.
    pub fn identified_without_mac(&self) -> BTreeSet<&str> {
        let others = self
            .list
            .reservations
            .machines()
            .filter(|(client, _)| !matches!(client, ClientMatch::Hardware(_)));
        others.map(|(_, name)| name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::one_text;
    use crate::configuration::tests::settings;

    #[test]
    fn names_lists_and_groups_select_machines() {
        let text = "group.gpu = {}\ngroup.n1 = {}\nnode.'n[1-2]' = {}\nnode.'n[9-10]'.group = ['gpu', 'n1']";
        let read = Configuration::read(&one_text(text), &settings()).unwrap();
        for (list, expected) in [
            ("n10,n[1-2],n1", "n1 n2 n10"),
            ("gpu", "n9 n10"),
            ("n1", "n1"),
            ("N[1-2],", "n1 n2"),
            ("@n1,n2", "n2 n9 n10"),
            ("all", "n1 n2 n9 n10"),
        ] {
            assert_eq!(read.select(list).unwrap().join(" "), expected, "{list}");
        }
        assert!(read.select("n[1-5],@n2").unwrap_err().contains("`@n2,n[3-5]`"));
        assert!(read.select("").is_err());
    }
}
