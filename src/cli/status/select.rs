//! Selects the machines that `bootfabric status` shows, and summarizes them.

use std::collections::{BTreeSet, HashSet};

use anyhow::ensure;
use config::configuration::names::{expand, fold};
use fleet::feed::Changes;
use fleet::text::sentence::sentence_about_some;
use fleet::{Machine, State, terminal};
use linux::mac::Mac;
use rollout::ALL;

use crate::cli::args::NodeArgs;
use crate::cli::naming;

/// Up to this many machines get a line each, besides the ranges.
const FEW: usize = 8;
/// The word for all states that need a person.
const ATTENTION: &str = "attention";

/// Machines must match each option that is given, and one of its values.
#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct Selection {
    /// Names, ranges like n[01-04], @GROUP, hardware or IP addresses
    #[arg(value_name = "NAMES", value_parser = names)]
    names: Vec<BTreeSet<String>>,
    /// Only the machines of this group
    #[arg(short, long, value_name = "GROUP", value_delimiter = ',')]
    group: Vec<String>,
    /// Only the machines of this rack
    #[arg(long, value_name = "RACK", value_delimiter = ',')]
    rack: Vec<String>,
    /// Only machines in these states, separated by commas
    #[arg(long, value_name = "STATE", value_delimiter = ',', value_parser = states)]
    only: Vec<BTreeSet<State>>,
}

fn names(list: &str) -> Result<BTreeSet<String>, String> {
    let normal = |name: String| name.parse::<Mac>().map_or(name, |mac| mac.to_string());
    Ok(expand(list)?.into_iter().filter(|name| !name.is_empty()).map(normal).collect())
}

fn states(word: &str) -> Result<BTreeSet<State>, String> {
    let is_meant = |state: &State| state.name() == word || word == ATTENTION && state.needs_person();
    let states: BTreeSet<_> = State::ALL.into_iter().filter(is_meant).collect();
    if states.is_empty() {
        return Err(format!("expected {ATTENTION}, {}", State::ALL.map(State::name).join(", ")));
    }
    Ok(states)
}

fn is_named(names: &BTreeSet<String>, machine: &Machine) -> bool {
    names.contains(&machine.name) || names.contains(&machine.id)
}

/// Whether the machine is in one of the `states`. An operator's computer that needs a person counts as misconfigured too.
fn is_in_state(states: &BTreeSet<State>, machine: &Machine) -> bool {
    let is_sick_operator = machine.state == State::Operator && machine.needs_person();
    states.contains(&machine.state) || is_sick_operator && states.contains(&State::Misconfigured)
}

/// Whether `names` has one of the machine's groups, with or without `@`.
fn is_in_named_group(names: &BTreeSet<String>, machine: &Machine) -> bool {
    let mut groups = machine.groups.iter().map(String::as_str).chain([ALL]);
    groups.any(|group| names.contains(group) || names.contains(&format!("@{group}")))
}

impl Selection {
    pub(super) fn is_all(&self) -> bool {
        self.names.is_empty() && self.group.is_empty() && self.rack.is_empty() && self.only.is_empty()
    }

    /// Returns the selected machines. `fleet` must list all machines, not only the changed ones.
    pub(super) fn of<'a>(&self, fleet: &'a Changes) -> Vec<&'a Machine> {
        fn any<T>(wanted: &[T], is: impl Fn(&T) -> bool) -> bool {
            wanted.is_empty() || wanted.iter().any(is)
        }
        let is_selected = |machine: &&Machine| {
            any(&self.names, |names| is_named(names, machine) || is_in_named_group(names, machine))
                && any(&self.group, |group| group == ALL || machine.groups.contains(group))
                && any(&self.rack, |rack| *rack == machine.rack)
                && any(&self.only, |states| is_in_state(states, machine))
        };
        fleet.machines.iter().filter(is_selected).collect()
    }

    /// Returns the selection with typed words, such as addresses, replaced by the names in `fleet`.
    ///
    /// Fails for a group or a rack without machines, and if no name is known. Warns if only some are.
    pub(super) fn resolve(&self, node: &NodeArgs, fleet: &Changes) -> anyhow::Result<Self> {
        let groups =
            fleet.machines.iter().flat_map(|machine| &machine.groups).map(String::as_str).chain([ALL]);
        let groups: BTreeSet<&str> = groups.collect();
        let racks =
            fleet.machines.iter().map(|machine| machine.rack.as_str()).filter(|rack| !rack.is_empty());
        for (kind, wanted, known) in
            [("group", &self.group, groups.clone()), ("rack", &self.rack, racks.collect())]
        {
            for name in wanted {
                let others = if known.is_empty() { "none".to_owned() } else { fold(known.iter().copied()) };
                ensure!(
                    known.contains(name.as_str()),
                    "no machine is in the {kind} `{name}`; {kind}s: {others}"
                );
            }
        }
        let known: HashSet<&str> =
            fleet.machines.iter().flat_map(|machine| [machine.name.as_str(), &machine.id]).collect();
        let is_known = |word: &str| known.contains(word) || groups.contains(word.trim_start_matches('@'));
        let typed: Vec<&str> =
            self.names.iter().flatten().map(String::as_str).filter(|name| !is_known(name)).collect();
        if typed.is_empty() {
            return Ok(self.clone());
        }
        let directory = naming::of_fleet(node, &fleet.machines, &typed);
        let name = |word: &String| if is_known(word) { word } else { directory.name(word) }.to_owned();
        let names: Vec<BTreeSet<String>> =
            self.names.iter().map(|list| list.iter().map(name).collect()).collect();
        let (found, unknown): (Vec<&str>, Vec<&str>) =
            names.iter().flatten().map(String::as_str).partition(|name| is_known(name));
        if let Some(first) = unknown.first() {
            let message = format!("no machine is called {}", fold(unknown.iter().copied()));
            ensure!(
                !found.is_empty(),
                "{message}: {}",
                directory.advice(first, "`bootfabric status` lists the names")
            );
            eprintln!("Warning: {message}");
        }
        Ok(Self { names, ..self.clone() })
    }

    /// Returns the summary of the selected machines. If they are few or named, each gets a line too.
    pub(super) fn lines(&self, fleet: &Changes) -> Vec<String> {
        let machines = self.of(fleet);
        let mut lines = match &fleet.overview {
            Some(all) if self.is_all() => terminal::of_fabric(all, &machines, fleet.now),
            _ if machines.is_empty() => return vec!["No machine matches.".to_owned()],
            _ if machines
                .iter()
                .all(|machine| machine.state == State::Operator && !machine.needs_person()) =>
            {
                return terminal::table(&machines, fleet.now);
            }
            _ => {
                let summary =
                    terminal::summary(&sentence_about_some(&machines), &machines, &[], &[], fleet.now);
                [summary, fleet::cold_start::lines_of(&machines)].concat()
            }
        };
        let has_named =
            machines.iter().any(|machine| self.names.iter().any(|names| is_named(names, machine)));
        if has_named || (1..=FEW).contains(&machines.len()) {
            lines.push(String::new());
            lines.extend(terminal::table(&machines, fleet.now));
        }
        lines
    }
}
