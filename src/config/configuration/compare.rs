//! Compares two configurations: changed fields and files, and the machines affected.

use std::sync::Arc;

use compact::{SortedMap, SortedSet};
use fabric::trust::ConfigurationFiles;
use serde::{Deserialize, Serialize};
use toml::de::{DeTable, DeValue, ValueDeserializer};

use super::file::field;
use super::layer::SystemLayer;
use super::text::{Texts, is_text};
use super::{Configuration, Machine};

/// The difference between two configurations.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Difference {
    /// Fields that were added, removed or changed, by their full path.
    pub fields: Vec<FieldChange>,
    /// Templates and other files that changed.
    pub files: Vec<FileChange>,
    /// Whether unlisted machines are affected.
    pub others: bool,
    /// Whether `/etc/hosts` changes, which all machines have.
    pub hosts: bool,
    /// The listed machines that are affected.
    pub machines: Vec<String>,
    /// The affected machines that need a reboot.
    pub reboot: Vec<String>,
}

/// A field that changed.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct FieldChange {
    /// Its path in the configuration.
    pub field: String,
    /// Its value before; `None` if it is new.
    pub old: Option<toml::Value>,
    /// Its value after; `None` if it was removed.
    pub new: Option<toml::Value>,
}

/// A non-TOML file that changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FileChange {
    /// Its name in the configuration's directory.
    pub name: String,
    /// Whether the file exists before the change.
    pub old: bool,
    /// Whether the file exists after the change.
    pub new: bool,
}

/// A configuration with its files.
pub(crate) type Whole<'a> = (&'a ConfigurationFiles, &'a Configuration);

/// Compares two configurations.
pub fn compare(old: Whole<'_>, new: Whole<'_>) -> Difference {
    let (old_files, old) = old;
    let (new_files, new) = new;
    let mut before = fields(old_files);
    let after = fields(new_files);
    let mut fields: Vec<FieldChange> = Vec::new();
    for (field, value) in after {
        let old = before.remove(&field);
        if old.as_ref() != Some(&value) {
            fields.push(FieldChange { field, old, new: Some(value) });
        }
    }
    fields.extend(before.into_iter().map(|(field, old)| FieldChange { field, old: Some(old), new: None }));
    compact::sort_by(&mut fields, |a, b| a.field.cmp(&b.field));
    let names: SortedSet<&String> = old_files.keys().chain(new_files.keys()).collect();
    let changed =
        names.into_iter().filter(|name| !is_text(name) && old_files.get(*name) != new_files.get(*name));
    let files: Vec<FileChange> = changed
        .map(|name| FileChange {
            name: name.clone(),
            old: old_files.contains_key(name),
            new: new_files.contains_key(name),
        })
        .collect();

    // A changed file also affects the templates that may include it.
    let mut touched: SortedSet<&String> = files.iter().map(|file| &file.name).collect();
    loop {
        let includes = |(name, text): &(&String, &Vec<u8>)| {
            let text = String::from_utf8_lossy(text);
            !touched.contains(name) && touched.iter().any(|touched| text.contains(touched.as_str()))
        };
        let more: Vec<&String> = new.files.iter().filter(includes).map(|(name, _)| name).collect();
        if more.is_empty() {
            break;
        }
        touched.extend(more);
    }
    let layers = Layers { touched, others_change: others_change(old, new) };
    let families = |it: &Configuration| {
        let prefixes = it.subnets().filter_map(|subnet| Some((subnet.network, subnet.ipv6?)));
        (it.has_ipv4, prefixes.collect::<Vec<_>>())
    };
    let for_all = old.systems != new.systems
        || families(old) != families(new)
        || old.ports != new.ports
        || old.time_serving_machines() != new.time_serving_machines()
        || new.systems.values().any(|layer| layers.names_changed(layer))
        || layers.differ(old.system.as_ref(), new.system.as_ref());
    let groups: SortedSet<&String> = old.groups.keys().chain(new.groups.keys()).collect();
    let groups =
        groups.into_iter().filter(|name| layers.differ(old.groups.get(*name), new.groups.get(*name)));
    let groups: SortedSet<&String> = groups.collect();
    let names: SortedSet<&String> = old.machines.keys().chain(new.machines.keys()).collect();
    let boots_differ = |name: Option<&str>| {
        old.kernel_args(name) != new.kernel_args(name)
            || old.image_of(name) != new.image_of(name)
            || old.changes_leased_network(new, name)
    };
    let cards: [SortedSet<_>; 2] = [old, new].map(|it| it.by_hardware().collect());
    let has_other_card: SortedSet<&str> =
        cards[0].symmetric_difference(&cards[1]).map(|(_, name)| *name).collect();
    let mut machines = Vec::new();
    let mut reboot = Vec::new();
    for name in names {
        let before = old.machines.get(name);
        let after = new.machines.get(name);
        let is_same = |before: &Machine, after: &Machine| {
            let same_systems = before.systems.len() == after.systems.len()
                && !before
                    .systems
                    .iter()
                    .zip(&after.systems)
                    .any(|(old, new)| layers.differ(Some(old), Some(new)));
            before.groups == after.groups
                && before.addresses == after.addresses
                && same_systems
                && !after.groups.iter().any(|group| groups.contains(group))
        };
        let moves = before.zip(after).is_some_and(|(before, after)| {
            !after.addresses.is_empty() && before.addresses != after.addresses
        });
        let needs_reboot = moves || after.is_some() && boots_differ(Some(name));
        let resolves = |configuration: &Configuration| configuration.resolver(Some(name));
        let stays = before.zip(after).is_some_and(|(before, after)| is_same(before, after));
        let stays = stays && !has_other_card.contains(name.as_str());
        if for_all || needs_reboot || !stays || resolves(old) != resolves(new) {
            machines.push(name.clone());
        }
        if needs_reboot {
            reboot.push(name.clone());
        }
    }
    let others = for_all || boots_differ(None) || old.resolver(None) != new.resolver(None);
    let hosts = old.hosts("", None) != new.hosts("", None);
    Difference { fields, files, others, hosts, machines, reboot }
}

struct Layers<'a> {
    /// Files that changed, and those that include them.
    touched: SortedSet<&'a String>,
    /// Whether template variables about other machines changed.
    others_change: bool,
}

/// Whether template variables about other machines differ: names, groups, addresses, images, domains or `vars`.
fn others_change(old: &Configuration, new: &Configuration) -> bool {
    fn vars<'a>(layers: impl Iterator<Item = &'a Arc<SystemLayer>>) -> impl Iterator<Item = &'a toml::Table> {
        layers.map(|layer| &layer.vars)
    }
    let shared =
        |all: &Configuration| all.system.iter().chain(all.groups.values()).cloned().collect::<Vec<_>>();
    let is_same = |((name, old), (other, new)): ((&String, &Machine), (&String, &Machine))| {
        name == other
            && old.groups == new.groups
            && old.addresses == new.addresses
            && vars(old.systems.iter()).eq(vars(new.systems.iter()))
    };
    let boot_settings = |all: &Configuration| {
        let of_machine =
            |name: &String| (all.image_of(Some(name)).map(str::to_owned), all.resolver(Some(name)).0);
        all.machines.keys().map(of_machine).collect::<Vec<_>>()
    };
    boot_settings(old) != boot_settings(new)
        || !vars(shared(old).iter()).eq(vars(shared(new).iter()))
        || old.machines.len() != new.machines.len()
        || !old.machines.iter().zip(&new.machines).all(is_same)
}

impl Layers<'_> {
    /// Whether two layers differ, or refer to a changed file.
    fn differ(&self, old: Option<&Arc<SystemLayer>>, new: Option<&Arc<SystemLayer>>) -> bool {
        old != new || new.is_some_and(|layer| self.names_changed(layer))
    }

    /// Whether a layer names a file that changed.
    fn names_changed(&self, layer: &SystemLayer) -> bool {
        // A template may also list other machines.
        let lists = self.others_change && layer.templates().next().is_some();
        lists || layer.named_files().any(|name| self.touched.contains(name))
    }
}

/// Returns the names of the files marked as secret.
pub fn secrets(files: &ConfigurationFiles) -> SortedSet<String> {
    named_by(files, &[".secret", ".encrypted"])
}

/// Returns the names of the files that all members are meant to get: a field names them, or a template mentions them.
pub fn shared(files: &ConfigurationFiles) -> SortedSet<String> {
    let mut shared = named_by(files, &[".template", ".source", ".secret", ".run", ".unpack", ".user-data"]);
    let mut templates = Vec::from_iter(named_by(files, &[".template"]));
    while let Some(name) = templates.pop() {
        let text = files.get(&name).map(|text| String::from_utf8_lossy(text)).unwrap_or_default();
        let is_quoted =
            |other: &str| ['"', '\''].iter().any(|quote| text.contains(&format!("{quote}{other}{quote}")));
        templates.extend(
            files.keys().filter(|other| is_quoted(other) && shared.insert((*other).clone())).cloned(),
        );
    }
    shared
}

/// Returns the names of the files that are safe to print. A file that no field names may be a former secret.
pub fn printable(files: &ConfigurationFiles) -> SortedSet<String> {
    let mut public = named_by(files, &[".template", ".source", ".run", ".user-data"]);
    public.extend(files.keys().filter(|name| super::text::is_text(name)).cloned());
    &public - &secrets(files)
}

/// Returns the values of all fields with one of these endings.
fn named_by(files: &ConfigurationFiles, endings: &[&str]) -> SortedSet<String> {
    let named = fields(files).into_iter().filter(|(field, _)| endings.iter().any(|end| field.ends_with(end)));
    named.filter_map(|(_, value)| value.as_str().map(str::to_owned)).collect()
}

/// Returns all fields of the text with their full paths.
pub(super) fn fields(files: &ConfigurationFiles) -> SortedMap<String, toml::Value> {
    let mut all = SortedMap::new();
    // An unparsable configuration cannot have been published.
    if let Ok(texts) = Texts::of(files) {
        collect(&texts.parse().0, "", &mut all);
    }
    all
}

fn collect(table: &DeTable<'_>, path: &str, all: &mut SortedMap<String, toml::Value>) {
    for (name, value) in table {
        let path = field(path, name.get_ref());
        match value.get_ref() {
            DeValue::Table(inner) if !inner.is_empty() => collect(inner, &path, all),
            _ => all.extend(
                toml::Value::deserialize(ValueDeserializer::from(value.clone())).map(|value| (path, value)),
            ),
        }
    }
}
