//! The field `nodes`, with which a group lists its machines.
//!
//! Groups that list a machine have no order among themselves, so they must not give one field two values.
//! Here, *members* are the machines of a group, not the members of the fabric.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::Deserialize;
use toml::{Spanned, Table, Value};

use super::check::Checker;
use super::file::{OneOrMany, field};
use super::names;

/// The fields whose values add up, so that no group overrides another.
const ADDED_UP: [&str; 2] = ["max-down", "kernel-args"];

/// The field of a `[group]` section that other layers lack.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Listed {
    pub(super) nodes: Option<Spanned<OneOrMany<String>>>,
}

/// A group that lists its machines, as it is written.
#[derive(Debug)]
pub(super) struct Listing {
    pub(super) nodes: Spanned<OneOrMany<String>>,
    /// The other fields of its section.
    pub(super) fields: Table,
}

/// The groups that list each machine.
#[derive(Default)]
pub(super) struct Members {
    listings: BTreeMap<String, Listing>,
    groups: BTreeMap<String, Vec<String>>,
    /// The pairs of groups that were compared.
    pub(super) compared: BTreeSet<[String; 2]>,
}

fn place(group: &str) -> String {
    field(&field("group", group), "nodes")
}

impl Members {
    /// Reads the `listings` of the groups. Each name in them must be one of the `machines`.
    pub(super) fn read(
        checker: &mut Checker<'_>,
        listings: BTreeMap<String, Listing>,
        machines: &BTreeSet<String>,
    ) -> Self {
        let mut groups = BTreeMap::<String, Vec<String>>::new();
        for (group, Listing { nodes, .. }) in &listings {
            let mut listed = BTreeSet::new();
            for list in nodes.get_ref().0.iter().filter(|list| !list.is_empty()) {
                listed.extend(
                    checker.take(nodes.span(), &place(group), names::expand(list)).unwrap_or_default(),
                );
            }
            let unknown = names::fold(listed.difference(machines).map(String::as_str));
            if !listed.is_subset(machines) {
                let why = format!("no [node] section has `{unknown}`: correct the list, or add the machines");
                checker.problem(nodes.span(), place(group), why);
            }
            for name in listed {
                groups.entry(name).or_default().push(group.clone());
            }
        }
        Self { listings, groups, compared: BTreeSet::new() }
    }

    /// Returns the groups of a machine, lowest precedence first.
    /// The groups that list the machine come first, and then `own`, the groups in its field `group`.
    pub(super) fn groups_of(
        &mut self,
        checker: &mut Checker<'_>,
        machine: &str,
        own: Vec<String>,
    ) -> Vec<String> {
        let mut groups = self.groups.remove(machine).unwrap_or_default();
        groups.retain(|group| !own.contains(group));
        for (index, second) in groups.iter().enumerate() {
            for first in groups.iter().take(index) {
                if self.compared.insert([first.clone(), second.clone()])
                    && let Some((at, path)) = disagreement(&self.listings, first, second)
                {
                    let why = format!(
                        "{machine} is also in the group {first}, and the two give `{path}` different values: remove one, or \
                         name the group that wins in the machine's `group`"
                    );
                    checker.problem(at, place(second), why);
                }
            }
        }
        groups.extend(own);
        groups
    }
}

/// Returns the place of the `second` group's list, and a field to which the two groups give different values.
pub(super) fn disagreement(
    listings: &BTreeMap<String, Listing>,
    first: &str,
    second: &str,
) -> Option<(Range<usize>, String)> {
    let second = listings.get(second)?;
    Some((second.nodes.span(), difference(&listings.get(first)?.fields, &second.fields, "")?))
}

/// Returns the path of a field that both tables have, with different values.
fn difference(first: &Table, second: &Table, path: &str) -> Option<String> {
    let mut fields = first.iter().filter(|(name, _)| !path.is_empty() || !ADDED_UP.contains(&name.as_str()));
    fields.find_map(|(name, value)| match (value, second.get(name)?) {
        (Value::Table(first), Value::Table(second)) => difference(first, second, &field(path, name)),
        (value, other) => (value != other).then(|| field(path, name)),
    })
}

#[cfg(test)]
mod tests {
    use crate::configuration::tests::settings;
    use crate::configuration::{Configuration, one_text};

    const SITE: &str = "node.'c[1-4]' = {}\ngroup.compute = {nodes = 'c[1-4]', image = 'base', max-down = 3}\n\
                        group.r1 = {nodes = ['c1', 'c2'], rack = 'r1', max-down = 1}\n";

    fn read(more: &str) -> anyhow::Result<Configuration> {
        Configuration::read(&one_text(&format!("{SITE}{more}")), &settings())
    }

    #[test]
    fn a_machine_is_in_the_groups_that_list_it_and_then_in_its_own() {
        let configuration = read("group.a = {nodes = 'c2', image = 'gpu'}\nnode.c2.group = 'a'").unwrap();
        assert_eq!(configuration.groups_of(Some("c2")), ["compute", "r1", "a"]);
        assert_eq!(configuration.image_of(Some("c2")), Some("gpu"));
        assert_eq!(configuration.members("r1"), ["c1", "c2"]);
        assert_eq!(configuration.rack_of(Some("c1"), None), "r1");
    }

    #[test]
    fn an_unknown_name_and_two_values_without_an_order_are_errors() {
        for (more, wanted) in [
            ("group.gpu.nodes = 'c[4-6]'", "group.gpu.nodes: no [node] section has `c[5-6]`"),
            ("group.gpu.nodes = 'c[4-'", "group.gpu.nodes: "),
            (
                "group.gpu = {nodes = 'c4', image = 'gpu'}",
                "c4 is also in the group compute, and the two give `image`",
            ),
            ("all.nodes = 'c1'", "all.nodes: unknown field"),
        ] {
            let error = format!("{:#}", read(more).unwrap_err());
            assert!(error.contains(wanted), "{error}");
        }
    }
}
