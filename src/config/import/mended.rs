//! Turns the names of groups and racks into valid ones. Names that differ stay different.

use std::collections::{BTreeMap, BTreeSet};

use fabric::swarm::is_rack;

use crate::configuration::words::ANSIBLE_GROUPS;

/// The valid name for each given one.
#[derive(Debug, Default)]
pub(super) struct ValidNames {
    names: BTreeMap<String, String>,
    taken: BTreeSet<String>,
}

impl ValidNames {
    pub(super) fn group(&mut self, given: &str) -> String {
        let mut name = plain(given, "_", 64);
        if matches!(name.as_str(), "all" | "") || ANSIBLE_GROUPS.contains(&name.as_str()) {
            name.push('_');
        }
        self.unique(given, name)
    }

    pub(super) fn rack(&mut self, given: &str) -> String {
        self.unique(given, if is_rack(given) { given.to_owned() } else { plain(given, "_.", 32) })
    }

    /// Returns the valid name for `given`. That is `name`, shortened and numbered if another given name already maps to it.
    fn unique(&mut self, given: &str, mut name: String) -> String {
        let known = self.names.entry(given.to_owned()).or_insert_with(|| {
            let start = format!("{name:.24}");
            let mut number = self.taken.len();
            while !self.taken.insert(name.clone()) {
                number += 1;
                name = format!("{start}-{number}");
            }
            name
        });
        known.clone()
    }
}

/// Returns the first `most` characters, with a dash for each that is no letter, digit or one of `others`.
fn plain(given: &str, others: &str, most: usize) -> String {
    given
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() || others.contains(c) { c } else { '-' })
        .take(most)
        .collect()
}
