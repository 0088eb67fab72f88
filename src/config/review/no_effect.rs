//! Finds entries that can have no effect on any machine.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::places::Places;
use super::{Findings, misspelt};
use crate::configuration::Configuration;
use crate::configuration::file::field;
use crate::configuration::layer::{Entries, Entry, SystemLayer};
use crate::configuration::words::UnitName;

/// Reports removals (`NAME = false`) and `may-differ` entries that match nothing, and empty groups.
pub(super) fn check(configuration: &Configuration, places: &Places<'_>, findings: &mut Findings) {
    let mut defined = Defined::default();
    for layer in configuration.layers() {
        for (kind, name, _) in entries(layer).filter(|(.., is_removal)| !is_removal) {
            defined.0.entry(kind).or_default().insert(name);
        }
    }
    for (section, layer) in configuration.named_layers() {
        for (kind, name, _) in entries(layer).filter(|(.., is_removal)| *is_removal) {
            let why = if !defined.has(kind, name) {
                let advice = defined.similar(kind, name).unwrap_or_else(|| instead(kind, name));
                format!("`false` removes an inherited entry, and no section has this one: {advice}")
            } else if section.is_empty() {
                format!(
                    "`false` removes an inherited entry, and [all] inherits none: {}",
                    instead(kind, name)
                )
            } else {
                continue;
            };
            findings.problems.push(places.problem(&field(kind, name), &[section], why));
        }
        for entry in layer.may_differ.keys() {
            let why = defined.lacks_watched(entry);
            findings
                .problems
                .extend(why.map(|why| places.problem(&field("may-differ", entry), &[section], why)));
        }
    }
    let mut empty: BTreeSet<&String> = configuration.group_sections.iter().collect();
    for group in configuration.names().flat_map(|name| configuration.groups_of(Some(name))) {
        empty.remove(group);
    }
    for group in empty {
        let why = "no machine is in this group, so it has no effect: correct its name, or set its `nodes`";
        findings.notes.push(places.problem(&field("group", group), &[], why.to_owned()));
    }
}

/// The names of the entries that any layer defines, by their field.
#[derive(Default)]
struct Defined<'a>(BTreeMap<&'static str, BTreeSet<&'a str>>);

impl Defined<'_> {
    fn has(&self, kind: &str, name: &str) -> bool {
        self.0.get(kind).is_some_and(|names| names.contains(name))
    }

    /// Returns a "did you mean" hint if `name` resembles a defined entry.
    fn similar(&self, kind: &str, name: &str) -> Option<String> {
        misspelt(name, self.0.get(kind)?.iter().copied()).map(|meant| format!("did you mean `{meant}`?"))
    }

    /// Returns an error text if an `entry` of `may-differ` exempts nothing that machines check for drift.
    fn lacks_watched(&self, entry: &str) -> Option<String> {
        let (kind, name) = match entry.split_once(' ') {
            // Other fields write files too, so only a typing error is certain.
            _ if Path::new(entry).is_absolute() => {
                let is_defined = self.has("files", entry) || self.has("mounts", entry);
                let similar = self.similar("files", entry).or_else(|| self.similar("mounts", entry));
                return similar.filter(|_| !is_defined).map(|advice| format!("no section has it: {advice}"));
            }
            Some(("unit", name)) => ("units", UnitName::try_from(name.to_owned()).ok()?.0),
            Some(("module", name)) => ("modules", name.to_owned()),
            other => other.map(|(kind, name)| (kind, name.to_owned()))?,
        };
        let advice = self.similar(kind, &name).unwrap_or_else(|| "remove this line".to_owned());
        (!self.has(kind, &name)).then(|| format!("no section has `{}`: {advice}", field(kind, &name)))
    }
}

/// Returns field and name of each entry of a layer, and whether it removes one.
fn entries(layer: &SystemLayer) -> impl Iterator<Item = (&'static str, &str, bool)> {
    fn of<'a, K, T>(
        kind: &'static str,
        entries: &'a Entries<K, T>,
        name: fn(&K) -> &str,
    ) -> impl Iterator<Item = (&'static str, &'a str, bool)> {
        entries.iter().map(move |(key, entry)| (kind, name(key), matches!(entry, Entry::Removed)))
    }
    of("users", &layer.users, |name| name)
        .chain(of("groups", &layer.groups, |name| name))
        .chain(of("files", &layer.files, |path| path))
        .chain(of("units", &layer.units, |name| &name.0))
        .chain(of("mounts", &layer.mounts, |point| &point.0))
        .chain(of("swap", &layer.swap, |device| &device.0))
        .chain(of("scratch", &layer.scratch, |name| &name.0))
        .chain(of("sysctl", &layer.sysctl, |name| name))
        .chain(of("modules", &layer.modules, |name| name))
        .chain(of("network", &layer.network, |name| name))
        .chain(of("packages", &layer.packages, |name| name))
}

/// Says how to switch off what the image has.
fn instead(kind: &str, name: &str) -> String {
    match kind {
        "units" => "to switch the unit off, write \"disabled\" or \"masked\"".to_owned(),
        "sysctl" => "to switch the parameter off, write 0".to_owned(),
        "modules" => {
            format!("to keep the module from loading, add modprobe.blacklist={name} to `kernel-args`")
        }
        "files" => "to empty a file of the image, write `text = \"\"`".to_owned(),
        "users" | "groups" => {
            "remove this line, and remove an account of the image from the image".to_owned()
        }
        _ => "remove this line".to_owned(),
    }
}
