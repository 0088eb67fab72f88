//! Checks each machine's merged settings: its templates must render, and its UIDs and GIDs must be unique.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::places::Places;
use super::{Findings, Kind, for_machines, host_name};
use crate::configuration::file::field;
use crate::configuration::layer::{Entry, SystemLayer};
use crate::configuration::system::Os;
use crate::configuration::template::{Renderer, Subject};
use crate::configuration::{Configuration, Problem};

/// Distributions to try, besides those with an `[os.NAME]`.
const COMMON: [&str; 3] = ["debian-12", "ubuntu-24.04", "rocky-9"];

/// The machines that have each problem. `None` stands for unlisted machines.
type Failures<'a> = BTreeMap<Problem, BTreeSet<Option<&'a str>>>;

/// Renders the templates and checks the IDs of machines as a dry run, and collects the failures.
pub(super) struct Trials<'a> {
    configuration: &'a Configuration,
    places: &'a Places<'a>,
    renderer: Renderer<'a>,
    is_thorough: bool,
    /// Templates that are not tried again: they do not compile, or exceed a limit.
    broken: BTreeMap<String, Problem>,
    /// How many machines each costly template was not rendered for.
    skipped: BTreeMap<String, usize>,
}

impl<'a> Trials<'a> {
    pub(super) fn new(configuration: &'a Configuration, places: &'a Places<'a>, is_thorough: bool) -> Self {
        let renderer = Renderer::for_checks(configuration);
        Self {
            configuration,
            places,
            renderer,
            is_thorough,
            broken: BTreeMap::new(),
            skipped: BTreeMap::new(),
        }
    }

    /// Tries all machines, whose distributions are unknown.
    pub(super) fn on_any_system(mut self, kinds: &[Kind<'a>]) -> Findings {
        let named: BTreeSet<&str> = self.configuration.layers().flat_map(templates).collect();
        for name in named.into_iter().filter(|name| self.configuration.files.contains_key(*name)) {
            if let Err(problem) = self.renderer.compile(name) {
                self.broken.insert(name.to_owned(), problem);
            }
        }
        // It is enough that a machine works with one of the common distributions.
        let [usual, others @ ..] = COMMON.map(Os::named);
        let mut failures = self.failures(kinds, &usual);
        for os in others {
            if !failures.is_empty() {
                let failing: HashSet<_> = self.failures(kinds, &os).into_values().flatten().collect();
                failures.values_mut().for_each(|machines| machines.retain(|one| failing.contains(one)));
                failures.retain(|_, machines| !machines.is_empty());
            }
        }
        for name in self.configuration.systems.keys() {
            for (problem, machines) in self.failures(kinds, &Os::named(name)) {
                failures.entry(problem).or_default().extend(machines);
            }
        }
        self.findings(failures)
    }

    /// Tries machines that run the distribution `os`.
    pub(super) fn on(mut self, kinds: &[Kind<'a>], os: &Os) -> Findings {
        let failures = self.failures(kinds, os);
        self.findings(failures)
    }

    fn findings(self, failures: Failures<'a>) -> Findings {
        let problems = failures.into_iter().map(|(problem, machines)| for_machines(problem, machines));
        let notes = self.skipped.into_iter().map(|(name, count)| {
            let why = format!(
                "this template is slow, so it was not rendered for {count} machines that have the same variables as \
                 others: --all-machines renders it for each"
            );
            Problem::of_file(&name, 1, why)
        });
        Findings { problems: self.broken.into_values().chain(problems).collect(), notes: notes.collect() }
    }

    fn failures(&mut self, kinds: &[Kind<'a>], os: &Os) -> Failures<'a> {
        let configuration = self.configuration;
        let mut failures = Failures::new();
        let mut users: BTreeMap<String, Vec<Option<&str>>> = BTreeMap::new();
        for kind in kinds {
            let layer = configuration.system_layer(kind.first(), os);
            for (path, why) in clashes(&layer) {
                let problem = self.places.problem(&path, &kind.layers(configuration), why);
                failures.entry(problem).or_default().extend(&kind.machines);
            }
            for name in templates(&layer).collect::<BTreeSet<_>>() {
                users.entry(name.to_owned()).or_default().extend(&kind.machines);
            }
        }
        users.retain(|name, _| configuration.files.contains_key(name) && !self.broken.contains_key(name));
        for (name, machines) in users {
            let subjects = machines.iter().map(|machine| subject(configuration, *machine)).collect();
            match self.renderer.try_for(&name, subjects, os, self.is_thorough) {
                Ok(trial) => {
                    for (problem, indexes) in trial.failures {
                        let failing = indexes.into_iter().filter_map(|index| machines.get(index));
                        failures.entry(problem).or_default().extend(failing);
                    }
                    if trial.skipped > 0 {
                        self.skipped.insert(name, trial.skipped);
                    }
                }
                Err(problem) => {
                    self.broken.insert(name, problem);
                }
            }
        }
        failures
    }
}

pub(super) fn subject(configuration: &Configuration, machine: Option<&str>) -> Subject {
    Subject::of(configuration, machine, host_name(machine), Some(configuration.likely_address(machine)))
}

/// Returns the names of the templates in a layer.
fn templates(layer: &SystemLayer) -> impl Iterator<Item = &str> {
    layer.files.values().filter_map(|file| match file {
        Entry::Is(file) => Some(file.template.as_ref()?.get_ref().as_str()),
        Entry::Removed => None,
    })
}

/// Finds duplicate UIDs and GIDs in the merged layers of a machine. Returns field and explanation.
fn clashes(layer: &SystemLayer) -> Vec<(String, String)> {
    let users = super::present(&layer.users).filter_map(|(name, user)| Some(("users", name, user.uid?)));
    let groups = super::present(&layer.groups).filter_map(|(name, group)| Some(("groups", name, group.gid?)));
    let mut known = HashMap::new();
    let clashes = users.chain(groups).filter_map(|(kind, name, id)| {
        let other = known.insert((kind, id), name)?;
        Some((field(kind, name), format!("{} also has the ID {id}: choose another", other.0)))
    });
    clashes.collect()
}
