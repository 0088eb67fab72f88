//! Notices the kernel parameters, modules, mounts and swap devices that somebody has changed since they were applied.
//!
//! An entry is one such configured setting. Its baseline is what the kernel showed after the action that applied it, not the
//! configuration: the kernel reformats many values, and an alias or a built-in module has no directory in `/sys/module`.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::Path;

use config::configuration::system::System;
use linux::wildcard;
use model::drift::Difference;
use serde::{Deserialize, Serialize};

use super::action::{Action, is_swapping, parameter_file};
use super::at_boot;
use crate::system::mounted_at;

/// What the kernel shows of an entry. For a parameter, maps each file in `/proc/sys` to its value.
/// For a module, mount or swap device, holds one empty item if it is active, and nothing otherwise.
type Values = BTreeMap<String, String>;

/// What the kernel showed of each entry after its action. The next agent reads this after a handover.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AsApplied(BTreeMap<String, Values>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum KernelSetting {
    Parameter { name: String, value: String },
    Module(String),
    Mount(String),
    Swap(String),
}

/// An entry that the kernel holds, and the action that applies it.
#[derive(Debug, Clone)]
struct Entry {
    name: String,
    setting: KernelSetting,
    action: Action,
}

/// Compares the kernel's state with what was applied.
#[derive(Debug, Default)]
pub(super) struct KernelWatch {
    entries: Vec<Entry>,
    pub(super) applied: AsApplied,
}

/// Returns the entries of `system` that the kernel holds.
fn entries(system: &System) -> Vec<Entry> {
    // Each new field needs a decision here.
    let System {
        // The plan writes these into files, which `system::drift` compares.
        name: _,
        domain: _,
        families: _,
        hosts: _,
        name_servers: _,
        search: _,
        ntp: _,
        leased_ntp: _,
        time_group: _,
        time_sources: _,
        timezone: _,
        locale: _,
        admin_group: _,
        users: _,
        groups: _,
        files: _,
        user_data: _,
        ports: _,
        http_ports: _,
        opens_ports: _,
        // The runner asks systemd about units, and the forwarder of the journal reports by itself.
        units: _,
        syslog: _,
        // These run once for each boot.
        scratch: _,
        packages: _,
        init: _,
        lacks_init: _,
        // `at_boot` below turns these into actions.
        mounts: _,
        swap: _,
        modules: _,
        sysctl,
        may_differ,
    } = system;
    let mut entries = Vec::new();
    let actions: BTreeSet<Action> = at_boot(system).into_iter().collect();
    for action in actions {
        let parameter = |name: &String, value: &String| {
            (format!("sysctl {name}"), KernelSetting::Parameter { name: name.clone(), value: value.clone() })
        };
        let settings = match &action {
            Action::Parameter(name, value) => vec![parameter(name, value)],
            Action::Patterns => {
                let patterns = sysctl.iter().filter(|(name, _)| name.contains('*'));
                patterns.map(|(name, value)| parameter(name, value)).collect()
            }
            Action::LoadModule(name) => vec![(format!("module {name}"), KernelSetting::Module(name.clone()))],
            Action::Mount(point) | Action::Remount(point, _) => {
                vec![(point.clone(), KernelSetting::Mount(point.clone()))]
            }
            Action::Swap(what) => vec![(format!("swap {what}"), KernelSetting::Swap(what.clone()))],
            Action::Stop(_)
            | Action::StopIfDisabled(_)
            | Action::Start(_)
            | Action::Restart(_)
            | Action::TryRestart(_)
            | Action::Unmount(_)
            | Action::Reload
            | Action::Scratch
            | Action::Locale(_)
            | Action::Trust
            | Action::TrustAtBoot => continue,
        };
        for (name, setting) in settings.into_iter().filter(|(name, _)| !may_differ.contains(name)) {
            entries.push(Entry { name, setting, action: action.clone() });
        }
    }
    entries
}

impl KernelSetting {
    fn read(&self, mounted: &BTreeSet<String>) -> Values {
        let is_there = match self {
            Self::Parameter { name, .. } => {
                let file = parameter_file(name);
                let files =
                    if name.contains('*') { wildcard::paths(&file.to_string_lossy()) } else { vec![file] };
                let value = |file: &Path| Some(words(&std::fs::read_to_string(file).ok()?));
                return files
                    .iter()
                    .filter_map(|file| Some((file.display().to_string(), value(file)?)))
                    .collect();
            }
            Self::Module(name) => Path::new("/sys/module").join(name.replace('-', "_")).exists(),
            Self::Mount(point) => mounted.contains(point),
            Self::Swap(what) => is_swapping(what),
        };
        is_there.then(Default::default).into_iter().collect()
    }

    /// Says how what the kernel shows `now` differs from what was `applied`.
    fn compare(&self, applied: &Values, now: &Values) -> Option<String> {
        let gone = match self {
            Self::Parameter { value, .. } => {
                // A parameter disappears with its interface or its module, so a missing file is no drift.
                let is_changed = |file: &String, found: &String| {
                    applied.get(file).is_some_and(|old| old != found) && *found != words(value)
                };
                let (_, found) = now.iter().find(|(file, found)| is_changed(file, found))?;
                return Some(format!("is {found} instead of {value}"));
            }
            Self::Module(_) => "is not loaded",
            Self::Mount(_) => "is not mounted",
            Self::Swap(_) => "is not in use",
        };
        now.is_empty().then(|| gone.to_owned())
    }
}

fn words(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

impl KernelWatch {
    /// Continues with what an earlier process has seen.
    pub(super) fn resume(applied: AsApplied) -> Self {
        Self { entries: Vec::new(), applied }
    }

    /// Watches the entries of `system` from now on.
    pub(super) fn follow(&mut self, system: &System) {
        self.entries = entries(system);
        let names: HashSet<&String> = self.entries.iter().map(|entry| &entry.name).collect();
        self.applied.0.retain(|name, _| names.contains(name));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.entries.is_empty()
    }

    /// Forgets the baseline of the entries that `action` has just applied, so that `look` records a new one.
    pub(super) fn forget(&mut self, action: &Action) {
        for entry in self.entries.iter().filter(|entry| entry.action == *action) {
            self.applied.0.remove(&entry.name);
        }
    }

    /// Returns the differences, each with the action that repairs it. Leaves out the entries whose action `is_pending`.
    pub(super) fn look(&mut self, is_pending: impl Fn(&Action) -> bool) -> Vec<(Difference, Action)> {
        let point = |entry: &Entry| {
            if let KernelSetting::Mount(point) = &entry.setting { Some(point.clone()) } else { None }
        };
        let Ok(mounted) = mounted_at(&self.entries.iter().filter_map(point).collect()) else {
            return Vec::new();
        };
        let mut differences = Vec::new();
        for Entry { name, setting, action } in self.entries.iter().filter(|entry| !is_pending(&entry.action))
        {
            let now = setting.read(&mounted);
            match self.applied.0.get(name) {
                Some(applied) => {
                    differences.extend(
                        setting
                            .compare(applied, &now)
                            .map(|found| (Difference::new(name, found), action.clone())),
                    );
                }
                None if now.is_empty() => {}
                None => drop(self.applied.0.insert(name.clone(), now)),
            }
        }
        differences
    }
}
