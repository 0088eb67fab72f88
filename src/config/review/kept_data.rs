//! Finds entries of `scratch` that would erase a path for persistent data, such as `/home`, at each boot, and do not set `keep`.

use std::collections::BTreeMap;
use std::sync::Arc;

use fabric::trust::ConfigurationFiles;

use super::places::Places;
use super::{Findings, Remark};
use crate::configuration::Configuration;
use crate::configuration::file::field;
use crate::configuration::system::Os;
use crate::configuration::text::Texts;

/// Returns a problem for each entry of a `configuration` that needs `keep`, and lacks it. `files` are its files.
///
/// An entry that is already in the `active` configuration gets only a note, so that it blocks no other change.
pub fn undecided_scratch(
    configuration: &Configuration,
    files: &ConfigurationFiles,
    active: &dyn Fn() -> Option<Arc<Configuration>>,
) -> Findings {
    let mut findings = Findings::default();
    let entries = entries_without_keep(configuration);
    let Some(Ok(texts)) = (!entries.is_empty()).then(|| Texts::of(files)) else { return findings };
    let places = Places::new(&texts);
    let active = active();
    let known = active.as_deref().map_or_default(entries_without_keep);
    for (entry, layers) in entries {
        let (name, path) = &entry;
        let why = format!(
            "each boot would erase {path}: add `keep = true`, or `keep = false` if that is what you want"
        );
        let remark = if known.contains_key(&entry) { Remark::Note(why) } else { Remark::Fault(why) };
        findings.add(remark, |why| places.problem(&field("scratch", name), &layers, why));
    }
    findings
}

/// Maps each entry that lacks `keep`, as its name and the path at risk, to the sections that may define it. `""` is `[all]`.
fn entries_without_keep(configuration: &Configuration) -> BTreeMap<(String, String), Vec<&str>> {
    let mut found = BTreeMap::new();
    if configuration.layers().all(|layer| layer.scratch.is_empty()) {
        return found;
    }
    let distributions = configuration.systems.keys().map(|name| (name.as_str(), Os::named(name)));
    let distributions: Vec<_> = [("", Os::default())].into_iter().chain(distributions).collect();
    for kind in configuration.kinds() {
        // All machines of a kind have the same sections. `None` stands for unlisted machines.
        let machine = kind.machines.first().copied().flatten();
        for (section, os) in &distributions {
            for entry in configuration.system_layer(machine, os).scratch_without_keep() {
                let groups = configuration.groups_of(machine).iter().map(String::as_str);
                found
                    .entry(entry)
                    .or_insert_with(|| ["", section].into_iter().chain(groups).chain(machine).collect());
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::one_text;

    #[test]
    fn lasting_data_needs_an_explicit_keep_unless_it_is_signed_already() {
        for (fields, needs_keep) in [
            ("directories = '/var/lib/etcd'", true),
            ("mount = '/home'", true),
            ("mount = '/srv/data'", true),
            ("mount = '/scratch'", false),
            ("mount = '/home', keep = false", false),
            ("directories = '/var/lib/etcd', keep = true", false),
        ] {
            let files = one_text(&format!("all.scratch.a = {{disks = 'nvme', {fields}}}"));
            let configuration =
                Configuration::read(&files, &fabric::trust::Settings::default_for_bare_switch("test"))
                    .unwrap();
            let new = undecided_scratch(&configuration, &files, &|| None);
            assert_eq!(new.problems.len(), usize::from(needs_keep), "{fields}");
            let signed = undecided_scratch(&configuration, &files, &|| Some(Arc::new(configuration.clone())));
            assert_eq!((signed.problems.len(), signed.notes.len()), (0, usize::from(needs_keep)), "{fields}");
        }
    }
}
