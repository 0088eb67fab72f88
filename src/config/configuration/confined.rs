//! Proves that a change of the configuration stays within some groups, for a proposer who is not trusted.
//!
//! Each public function returns a change that reaches outside of those groups, or that it cannot prove to stay inside.
//! [`of_others`] checks the existing machines. [`of_sections`] and [`of_files`] also protect machines that are added later.
//!
//! The *inventory* is what all machines share, such as the list of machines, their addresses and the networks.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use fabric::trust::ConfigurationFiles;
use pxe::dhcp::config::Reservation;
use toml::{Table, Value};

use crate::configuration::changes::{self, changed_files};
use crate::configuration::file::field;
use crate::configuration::layer::SystemLayer;
use crate::configuration::names::fold;
use crate::configuration::system::Os;
use crate::configuration::template::Reach;
use crate::configuration::{Configuration, names, stored};

/// Describes a change of the inventory: the machines, their groups, addresses, BMCs and rollout rules, and the networks.
pub fn of_inventory(old: &Configuration, new: &Configuration) -> Option<String> {
    let [old_names, new_names] = [old, new].map(|side| side.names().collect::<BTreeSet<_>>());
    let list =
        format!("the list of machines ({})", fold(old_names.symmetric_difference(&new_names).copied()));
    let differs = [
        ("`strangers`", old.strangers != new.strangers),
        ("`admit`", old.admit != new.admit),
        ("`ipv4`", old.has_ipv4 != new.has_ipv4),
        ("`http-port`", old.ports != new.ports || old.names_http_port != new.names_http_port),
        ("a subnet", !old.subnets().eq(new.subnets()) || old.names_own_pool != new.names_own_pool),
        ("a device", old.list.devices != new.list.devices || !devices(old).eq(devices(new))),
        (list.as_str(), old_names != new_names),
        ("the hardware of a machine", !old.list.reservations.machines().eq(new.list.reservations.machines())),
    ];
    if let Some((what, _)) = differs.into_iter().find(|(_, differs)| *differs) {
        return Some(what.to_owned());
    }
    let sides = [old, new];
    for ((name, old), new) in old.list.machines.iter().zip(new.list.machines.values()) {
        let [before, after] =
            sides.map(|side| side.list.reservations.named(name).map(|own| (&own.client, own.address)));
        if old.groups != new.groups {
            return Some(format!("the groups of {name}"));
        }
        if old.addresses != new.addresses || !before.eq(after) {
            return Some(format!("the address of {name}"));
        }
        if old.bmc != new.bmc {
            return Some(format!("the BMC of {name}"));
        }
    }
    if !old.has_same_rules(new) {
        return Some("`drain`, `drain-timeout`, `resume`, `health`, `soak` or `max-down`".to_owned());
    }
    if !old.has_same_hosts(new) {
        return Some("/etc/hosts of all machines".to_owned());
    }
    // A machine that has such an address by DHCP would get another one.
    let taken = new.taken_addresses() ^ old.taken_addresses();
    taken
        .into_iter()
        .find(|address| new.is_in_pool(*address))
        .map(|address| format!("whether DHCP gives out {address}"))
}

fn devices(configuration: &Configuration) -> impl Iterator<Item = &Reservation> {
    configuration.list.reservations.iter().filter(|reservation| reservation.overrides.is_device)
}

/// Returns the secrets that are new or gone, or have another content, another kind or other readers.
pub fn of_secrets(old: &Configuration, new: &Configuration) -> BTreeSet<String> {
    let secrets = &*old.secrets | &*new.secrets;
    if secrets.is_empty() {
        return secrets;
    }
    let [before, after] = [old, new].map(|configuration| users(configuration, &secrets));
    let mut changed = changed_files(old, new);
    changed.extend(secrets.iter().filter(|name| before.get(*name) != after.get(*name)).cloned());
    &changed & &secrets
}

/// Returns the machines that get each of these `files`, and the sections that name it, by whatever field.
fn users(configuration: &Configuration, files: &BTreeSet<String>) -> BTreeMap<String, BTreeSet<String>> {
    let mut users = BTreeMap::<_, BTreeSet<_>>::new();
    let named = |layer: &SystemLayer| -> Vec<String> {
        layer.copied_files().chain(layer.templates()).filter(|name| files.contains(*name)).cloned().collect()
    };
    let mut note = |names: &[String], user: &str| {
        for name in names {
            users.entry(name.clone()).or_default().insert(user.to_owned());
        }
    };
    let mut by_layers = HashMap::new();
    for machine in configuration.names().map(Some).chain([None]) {
        let layers = configuration.layers_of(machine).filter(|layer| layer.has_more_than_vars_and_network());
        let layers: Vec<_> = layers.map(Arc::as_ptr).collect();
        let names = by_layers
            .entry(layers)
            .or_insert_with(|| named(&configuration.system_layer(machine, &Os::default())));
        note(names, machine.unwrap_or_default());
    }
    for (section, layer) in sections(configuration) {
        let names = named(layer);
        if !names.is_empty() {
            note(&names, &format!("[{}]", section.path()));
        }
    }
    users
}

/// Describes a change for one of the `others`, the machines that must not change. In that list, `None` is any unlisted machine.
pub fn of_others(old: &Configuration, new: &Configuration, others: &[Option<&str>]) -> Option<String> {
    let causes = changes::find([old, new], others.iter().copied(), u64::MAX);
    others.iter().find_map(|machine| Some(causes.get(machine)?.describe(*machine)))
}

/// A section of the text: its kind, such as `group`, and its name. `[all]` and the fields at the top have no name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Section<'a> {
    kind: &'a str,
    name: Option<&'a str>,
}

impl Section<'_> {
    fn path(self) -> String {
        let kind = field("", self.kind);
        self.name.map_or_else(|| kind.clone(), |name| field(&kind, name))
    }

    /// Whether the section is that of one of the `groups`, or only of machines that are in them.
    fn belongs_to(self, groups: &BTreeSet<String>, configuration: &Configuration) -> bool {
        let is_member =
            |name: &String| configuration.groups_of(Some(name)).iter().any(|own| groups.contains(own));
        match (self.kind, self.name) {
            ("group", Some(name)) => groups.contains(name),
            ("node", Some(list)) => names::expand(list).is_ok_and(|names| names.iter().all(is_member)),
            _ => false,
        }
    }
}

/// Returns the sections that have system settings.
fn sections(configuration: &Configuration) -> Vec<(Section<'_>, &SystemLayer)> {
    let named = |kind, name| Section { kind, name: Some(String::as_str(name)) };
    let mut all = Vec::new();
    all.extend(configuration.system.as_deref().map(|layer| (Section { kind: "all", name: None }, layer)));
    all.extend(configuration.systems.iter().map(|(name, layer)| (named("os", name), layer)));
    all.extend(configuration.groups.iter().map(|(name, layer)| (named("group", name), Arc::as_ref(layer))));
    all.extend(
        configuration.list.sections.iter().map(|own| (named("node", &own.name), Arc::as_ref(&own.layer))),
    );
    all
}

/// Splits a `text` into its sections.
fn split(text: &Table) -> BTreeMap<Section<'_>, &Value> {
    let mut all = Vec::new();
    for (kind, value) in text {
        match value {
            Value::Table(named) if ["os", "group", "node"].contains(&kind.as_str()) => {
                all.extend(named.iter().map(|(name, value)| (Section { kind, name: Some(name) }, value)));
            }
            Value::Table(fields) if fields.is_empty() => {}
            _ => all.push((Section { kind, name: None }, value)),
        }
    }
    all.into_iter().collect()
}

/// Names a changed section that is not one of the `groups` or of their machines; `None` stands for all groups.
/// `active` is the configuration of the `old` files. No section may change the inventory.
///
/// # Errors
/// If the files are not TOML.
pub fn of_sections(
    [old, new]: [&ConfigurationFiles; 2],
    active: &Configuration,
    groups: Option<&BTreeSet<String>>,
) -> anyhow::Result<Option<String>> {
    let changed = |files: &ConfigurationFiles| {
        let mut changed = files.clone();
        changed.retain(|name, _| old.get(name) != new.get(name));
        stored::merged(&changed)
    };
    let texts = [changed(old)?, changed(new)?];
    let [before, after] = texts.each_ref().map(split);
    for section in before.keys().chain(after.keys()) {
        let values = [before.get(section), after.get(section)];
        if values[0] == values[1] {
            continue;
        }
        let is_allowed = match groups {
            Some(groups) => section.belongs_to(groups, active),
            None => ["all", "os", "group", "node"].contains(&section.kind),
        };
        if !is_allowed {
            return Ok(Some(format!("the section [{}]", section.path())));
        }
        // `of_inventory` sees the other fields of the inventory, because only sections with machines have them.
        let [old_bmc, new_bmc] = values.map(|value| value.and_then(|value| value.get("bmc")));
        if old_bmc != new_bmc && section.kind != "node" {
            return Ok(Some(format!("the BMCs of [{}]", section.path())));
        }
    }
    Ok(None)
}

/// Names a changed file that the sections of the `groups` do not use, or that another section can use.
pub fn of_files(old: &Configuration, new: &Configuration, groups: &BTreeSet<String>) -> Option<String> {
    let changed = changed_files(old, new);
    let mut unused = changed.clone();
    for side in [old, new] {
        let own = sections(side).into_iter().filter(|(section, _)| section.belongs_to(groups, old));
        let own = Files::of(side, own.map(|(_, layer)| layer));
        unused.retain(|name| !own.has(name));
    }
    for (section, layer) in sections(old).into_iter().filter(|(section, _)| !section.belongs_to(groups, old))
    {
        let files = Files::of(old, [layer]);
        if let Some(name) = changed.iter().find(|name| files.has(name)) {
            return Some(format!("the file {name}, which [{}] can use", section.path()));
        }
        // If a group has no machine outside of `groups`, then `of_others` has not rendered that group's templates.
        let is_outside = |name: &&str| old.groups_of(Some(name)).iter().all(|own| !groups.contains(own));
        let is_untried = |group| section.kind == "group" && !old.members(group).iter().any(is_outside);
        if files.reach.reads_other_machines
            && section.name.is_some_and(is_untried)
            && !old.has_same_data_as(new)
        {
            return Some(format!("what a template of [{}] can read about other machines", section.path()));
        }
    }
    unused.first().map(|name| format!("the file {name}, which no section of these groups uses"))
}

/// The files that some sections use.
struct Files<'a> {
    copied: BTreeSet<&'a str>,
    reach: Reach,
}

impl<'a> Files<'a> {
    fn of(configuration: &Configuration, layers: impl IntoIterator<Item = &'a SystemLayer>) -> Self {
        let layers: Vec<&SystemLayer> = layers.into_iter().collect();
        let copied = layers.iter().flat_map(|layer| layer.copied_files()).map(String::as_str).collect();
        Self { copied, reach: Reach::of(configuration, layers.iter().flat_map(|layer| layer.templates())) }
    }

    fn has(&self, name: &str) -> bool {
        self.copied.contains(name) || self.reach.has(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::one_text;
    use crate::configuration::tests::settings;

    #[test]
    fn a_proposal_may_bring_no_file_that_its_groups_do_not_use() {
        let mut files = one_text("group.gpu = {}");
        let old = Configuration::read(&files, &settings()).unwrap();
        files.insert("notes".into(), "for nobody".into());
        let new = Configuration::read(&files, &settings()).unwrap();
        let found = of_files(&old, &new, &["gpu".to_owned()].into());
        assert_eq!(found.unwrap(), "the file notes, which no section of these groups uses");
    }
}
