//! Finds which machines and groups of two configurations are the same, whatever their names are.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use config::configuration::Configuration;

use crate::machines::Machine;

/// What a new configuration renames and replaces.
#[derive(Debug, Default)]
pub(super) struct Lineage<'a> {
    /// The new names of machines, by their former ones. No two machines have the same.
    pub(super) machines: BTreeMap<&'a str, &'a str>,
    /// The names that get other hardware.
    pub(super) replaced: BTreeSet<&'a str>,
    /// The offline MAC addresses that the new configuration drops while their machine stays, each with that machine's name.
    pub(super) retired: BTreeMap<rollout::Mac, &'a str>,
    /// The new names of groups, by their former ones. No two groups have the same.
    pub(super) groups: BTreeMap<&'a str, &'a str>,
}

impl<'a> Lineage<'a> {
    /// Compares two configurations. Among the `seen` machines are unlisted ones, which `next` may give a name.
    pub(super) fn between(before: &'a Configuration, next: &'a Configuration, seen: &'a [Machine]) -> Self {
        let old_macs = by_mac(before);
        let new_macs = by_mac(next);
        let mut same: Vec<(&str, &str)> = before.names_in(next).into_iter().collect();
        same.extend(old_macs.iter().filter_map(|(mac, name)| Some((*name, *new_macs.get(mac)?))));
        for machine in seen.iter().filter(|machine| !machine.name.is_empty() && !before.lists(&machine.name))
        {
            let mac = machine.mac.map(|mac| mac.0).filter(|mac| !old_macs.contains_key(mac));
            same.extend(mac.and_then(|mac| Some((machine.name.as_str(), *new_macs.get(&mac)?))));
        }

        // Marks ignore the case of a name. A machine that keeps one of its identifiers stays itself.
        let is_kept = |(former, name): &&(&str, &str)| former.eq_ignore_ascii_case(name);
        let kept: BTreeSet<&str> =
            same.iter().filter(is_kept).flat_map(|(former, name)| [*former, *name]).collect();
        let mut lineage = Self::default();
        let mut taken = kept.clone();
        for (former, name) in same {
            if !kept.contains(former) && !lineage.machines.contains_key(former) && taken.insert(name) {
                lineage.machines.insert(former, name);
            }
        }
        let identified = next.identified();
        lineage.replaced = before.identified();
        lineage.replaced.retain(|name| identified.contains(name) && !kept.contains(name));

        let online = seen.iter().filter(|machine| machine.is_online);
        let online: HashSet<rollout::Mac> = online.filter_map(|machine| Some(machine.mac?.0)).collect();
        let with_mac: HashSet<&str> = new_macs.values().copied().collect();
        lineage.retired = old_macs;
        lineage.retired.retain(|mac, name| {
            let has_other = with_mac.contains(lineage.machines.get(name).unwrap_or(name))
                || lineage.replaced.contains(name);
            has_other && !new_macs.contains_key(mac) && !online.contains(mac)
        });
        lineage.groups = lineage.renamed_groups(before, next);
        lineage
    }

    /// Pairs each group that is gone with a new one that has the same machines, apart from added and removed ones.
    fn renamed_groups(
        &self,
        before: &'a Configuration,
        next: &'a Configuration,
    ) -> BTreeMap<&'a str, &'a str> {
        let old_groups = before.group_names();
        let new_groups = next.group_names();
        let new_name = |former: &'a str| self.machines.get(former).copied().unwrap_or(former);
        let staying: HashSet<&str> = before.names().map(new_name).filter(|name| next.lists(name)).collect();
        let mut added = HashMap::<BTreeSet<&str>, Vec<&str>>::new();
        for group in new_groups.difference(&old_groups) {
            let members = next.members(group).into_iter().filter(|name| staying.contains(name));
            added.entry(members.collect()).or_default().push(*group);
        }
        let mut renamed = BTreeMap::new();
        for former in old_groups.difference(&new_groups) {
            let members = before.members(former).into_iter().map(new_name);
            let members: BTreeSet<&str> = members.filter(|name| staying.contains(name)).collect();
            if !members.is_empty()
                && let Some(group) = added.get_mut(&members).and_then(Vec::pop)
            {
                renamed.insert(*former, group);
            }
        }
        renamed
    }
}

fn by_mac(configuration: &Configuration) -> BTreeMap<rollout::Mac, &str> {
    configuration.by_hardware().filter_map(|(key, name)| Some((key.mac()?, name))).collect()
}
