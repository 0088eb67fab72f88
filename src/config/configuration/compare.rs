//! Compares two configurations: changed fields and files, and the machines affected.

use std::collections::{BTreeMap, BTreeSet};

use fabric::trust::ConfigurationFiles;
use serde::{Deserialize, Serialize};
use toml::de::{DeTable, DeValue, ValueDeserializer};

use super::file::field;
use super::text::{Texts, is_text};
use crate::configuration::changes::{self, Cause};
use crate::configuration::{Configuration, excerpt};

/// The budget of engine steps for rendering one template in one configuration: about a second.
///
/// That is enough to render a list of 1,500 machines for each of those machines. The work for such a list grows with the
/// square of the number of machines, and would take minutes for 10,000.
const TEMPLATE_STEPS: u64 = 30_000_000;

/// The difference between two configurations.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Difference {
    /// Fields that were added, removed or changed, by their full path.
    pub fields: Vec<FieldChange>,
    /// Templates and other files that changed.
    pub files: Vec<FileChange>,
    /// Whether unlisted machines are affected.
    pub others: bool,
    /// Whether unlisted machines are affected, and nodes boot them before or after the change.
    #[serde(skip)]
    pub boots_others: bool,
    /// Whether `/etc/hosts` changes, which all machines have.
    pub hosts: bool,
    /// The listed machines that are affected.
    pub machines: Vec<String>,
    /// The affected machines that may turn out unchanged: one of their templates is too slow to render for each.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unrendered: Vec<String>,
    /// The affected machines that need a reboot.
    pub reboot: Vec<String>,
    /// The affected machines that only get other answers from DHCP. `None` stands for unlisted machines.
    #[serde(skip)]
    pub only_dhcp: BTreeSet<Option<String>>,
}

impl Difference {
    /// Returns the affected machines whose running system changes. `None` stands for unlisted machines.
    pub fn systems(&self) -> impl Iterator<Item = Option<&str>> {
        let all = self.machines.iter().map(|name| Some(name.as_str())).chain(self.others.then_some(None));
        all.filter(|machine| !self.only_dhcp.contains(&machine.map(str::to_owned)))
    }
}

/// A field that changed.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct FieldChange {
    /// The field's path in the configuration.
    pub field: String,
    /// The field's value before; `None` if it is new.
    pub old: Option<toml::Value>,
    /// The field's value after; `None` if it was removed.
    pub new: Option<toml::Value>,
}

/// A non-TOML file that changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FileChange {
    /// The file's name in the configuration's directory.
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
    let mut sides = differing_fields(&[old_files, new_files]).into_iter();
    let mut before = sides.next().unwrap_or_default();
    let after = sides.next().unwrap_or_default();
    let mut fields: Vec<FieldChange> = Vec::new();
    for (field, value) in after {
        let old = before.remove(&field);
        if old.as_ref() != Some(&value) {
            fields.push(FieldChange { field, old, new: Some(value) });
        }
    }
    fields.extend(before.into_iter().map(|(field, old)| FieldChange { field, old: Some(old), new: None }));
    fields.sort_by(|a, b| a.field.cmp(&b.field));
    let names: BTreeSet<&String> = old_files.keys().chain(new_files.keys()).collect();
    let changed =
        names.into_iter().filter(|name| !is_text(name) && old_files.get(*name) != new_files.get(*name));
    let files: Vec<FileChange> = changed
        .map(|name| FileChange {
            name: name.clone(),
            old: old_files.contains_key(name),
            new: new_files.contains_key(name),
        })
        .collect();

    let hosts = !old.has_same_hosts(new);
    Difference { fields, files, hosts, ..of_machines(old, new) }
}

/// Finds only the machines that change, and leaves the fields, the files and `/etc/hosts` out of the result.
pub fn of_machines(old: &Configuration, new: &Configuration) -> Difference {
    let names: BTreeSet<&str> = old.names().chain(new.names()).collect();
    let all = [None].into_iter().chain(names.into_iter().map(Some));
    let allows_strangers = old.allows_strangers() || new.allows_strangers();
    let mut difference = Difference::default();
    for (machine, cause) in changes::find([old, new], all, TEMPLATE_STEPS) {
        let name = machine.map(str::to_owned);
        difference.others |= name.is_none();
        difference.boots_others |= name.is_none() && allows_strangers;
        difference.machines.extend(name.clone());
        if cause.needs_reboot() {
            difference.reboot.extend(name);
        } else if cause == Cause::Dhcp {
            difference.only_dhcp.insert(name);
        } else if matches!(cause, Cause::Unrendered(_)) {
            difference.unrendered.extend(name);
        }
    }
    difference
}

/// Returns the names of the files marked as secret.
pub fn secrets(files: &ConfigurationFiles) -> BTreeSet<String> {
    named_by(files, &[".secret", ".encrypted"])
}

/// Returns the names of the files that all members are meant to get: a field names them, or a template mentions them.
pub fn shared(files: &ConfigurationFiles) -> BTreeSet<String> {
    let mut shared = named_by(files, &[".template", ".source", ".secret", ".run", ".unpack", ".user-data"]);
    let mut templates = Vec::from_iter(named_by(files, &[".template"]));
    while let Some(name) = templates.pop() {
        let text = files.get(&name).map_or_default(|text| String::from_utf8_lossy(text));
        let is_quoted =
            |other: &str| ['"', '\''].iter().any(|quote| text.contains(&format!("{quote}{other}{quote}")));
        templates.extend(
            files.keys().filter(|other| is_quoted(other) && shared.insert((*other).clone())).cloned(),
        );
    }
    shared
}

/// Returns the names of the files that are safe to print. A file that no field names may be a former secret.
pub fn printable(files: &ConfigurationFiles) -> BTreeSet<String> {
    let mut public = named_by(files, &[".template", ".source", ".run", ".user-data"]);
    public.extend(files.keys().filter(|name| super::text::is_text(name)).cloned());
    &public - &secrets(files)
}

/// Returns the string values of all fields whose path has one of these `endings`, such as `.secret`.
pub(crate) fn named_by(files: &ConfigurationFiles, endings: &[&str]) -> BTreeSet<String> {
    let words: Vec<&str> = endings.iter().map(|ending| ending.trim_start_matches('.')).collect();
    let mut named = fields(&excerpt::mentioning(files, &words));
    named.retain(|field, _| endings.iter().any(|end| field.ends_with(end)));
    named.values().filter_map(|value| value.as_str().map(str::to_owned)).collect()
}

/// Returns the fields of each of the valid `versions`. Leaves out most fields that are the same in all versions.
pub(super) fn differing_fields(versions: &[&ConfigurationFiles]) -> Vec<BTreeMap<String, toml::Value>> {
    let found: Vec<_> = excerpt::differing(versions).iter().map(fields).collect();
    // Only the whole text tells whether a section is empty.
    if found.iter().flat_map(BTreeMap::values).any(toml::Value::is_table) {
        return versions.iter().map(|files| fields(files)).collect();
    }
    found
}

/// Returns all fields of the text with their full paths.
pub(super) fn fields(files: &ConfigurationFiles) -> BTreeMap<String, toml::Value> {
    let mut all = BTreeMap::new();
    // An unparsable configuration cannot have been published.
    if let Ok(texts) = Texts::of(files) {
        collect(&texts.parse().0, "", &mut all);
    }
    all
}

fn collect(table: &DeTable<'_>, path: &str, all: &mut BTreeMap<String, toml::Value>) {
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
