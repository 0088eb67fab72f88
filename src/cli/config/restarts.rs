//! Finds the units that a new configuration restarts, and the groups in which all machines would restart a unit at once.
//!
//! In a set of machines, `None` stands for all machines that the configuration does not list.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use config::configuration::compare::Difference;
use config::configuration::system::{Os, System};
use config::configuration::{Configuration, compare};
use config::review::image::SharedImage;
use config::review::restarts::{self, Images, Restarts};
use fabric::trust::{Arch, Settings};
use machine::system::{Root, live};
use model::text::Printable;
use operator::choice::Cohort;
use operator::publish::Fabric;
use serde::Serialize;

use super::effects::Side;
use super::images::{Releases, Roots};
use super::{LoadedConfig, skeleton};

/// The machines that restart one unit. Field names are an interface.
#[derive(Debug, Serialize)]
pub(super) struct Restart {
    unit: String,
    machines: Vec<String>,
    /// Whether the machines that the configuration does not list restart it too.
    unlisted: bool,
    /// The groups of several machines in which every machine restarts the unit; just `all` if the whole fabric does.
    groups: Vec<String>,
}

/// Returns the restarts that the change from `old` to `new` causes. Notes on standard error if they may be incomplete.
pub(super) fn find(
    fabric: &Fabric,
    old: &Side<'_>,
    new: &LoadedConfig,
    roots: &Roots,
    is_thorough: bool,
) -> Vec<Restart> {
    let running = &old.config.configuration;
    let changes = compare::of_machines(running, &new.configuration);
    let found = of_changes(fabric, old.settings, [old.config, new], &changes, roots, is_thorough);
    let found = found.inspect_err(|error| eprintln!("note: the restarts of units are not known: {error:#}"));
    let found = found.unwrap_or_default();
    if found.estimated > 0 {
        eprintln!(
            "note: the restarts of {} machines are estimated: `config set --all-machines` checks each",
            found.estimated
        );
    }
    let restart = |(unit, machines): (String, BTreeSet<Option<&str>>)| Restart {
        unit,
        unlisted: machines.contains(&None),
        groups: whole_groups([running, &new.configuration], &machines),
        machines: machines.into_iter().flatten().map(str::to_owned).collect(),
    };
    found.machines.into_iter().map(restart).collect()
}

/// Returns the machines that restart a unit when the active configuration `now` becomes `next`; `None` if that is not certain.
pub(in crate::cli) fn restarting(
    fabric: &Fabric,
    now: &LoadedConfig,
    next: &LoadedConfig,
    roots: &Roots,
) -> Option<BTreeSet<Option<String>>> {
    let changes = compare::of_machines(&now.configuration, &next.configuration);
    let found = of_changes(fabric, &fabric.settings().ok()?, [now, next], &changes, roots, false).ok()?;
    if found.estimated > 0 {
        return None;
    }
    Some(found.machines.into_values().flatten().map(|machine| machine.map(str::to_owned)).collect())
}

fn of_changes<'a>(
    fabric: &Fabric,
    settings: &Settings,
    [old, new]: [&LoadedConfig; 2],
    changes: &'a Difference,
    roots: &Roots,
    is_thorough: bool,
) -> anyhow::Result<Restarts<'a>> {
    let machines: Vec<_> = changes.systems().collect();
    let releases = Releases::new(fabric, settings, &old.configuration, Arch::X86_64);
    let images = StoredImages { fabric, releases, roots, known: RefCell::default() };
    restarts::find([&old.configuration, &new.configuration], &machines, &images, is_thorough)
}

/// Returns the groups of several machines that consist only of these `machines`, before or after the change.
fn whole_groups(configurations: [&Configuration; 2], machines: &BTreeSet<Option<&str>>) -> Vec<String> {
    let is_whole = |group: &[Option<&str>]| {
        (group.len() > 1 || group == [None]) && group.iter().all(|machine| machines.contains(machine))
    };
    let mut groups = BTreeSet::new();
    for configuration in configurations {
        let unlisted = configuration.allows_strangers().then_some(None);
        let all: Vec<_> = configuration.names().map(Some).chain(unlisted).collect();
        if is_whole(&all) {
            return vec![rollout::ALL.to_owned()];
        }
        for group in configuration.group_names() {
            let members: Vec<_> = configuration.members(group).into_iter().map(Some).collect();
            if is_whole(&members) {
                groups.insert(group.to_owned());
            }
        }
    }
    groups.into_iter().collect()
}

impl Restart {
    pub(super) fn is_of_whole_group(&self) -> bool {
        !self.groups.is_empty()
    }

    pub(super) fn line(&self, in_waves: bool) -> String {
        let names =
            Cohort { machines: self.machines.clone(), unlisted: self.unlisted, ..Cohort::default() }.names();
        let count = match (self.machines.len(), self.unlisted) {
            (0, _) | (1, true) => String::new(),
            (1, false) => "1 machine: ".to_owned(),
            (count, false) => format!("{count} machines: "),
            (count, true) => format!("at least {count} machines: "),
        };
        let at_once = if in_waves { String::new() } else { self.at_once() };
        Printable::line(&format!("restart of {} on {count}{names}{at_once}", self.unit)).to_string()
    }

    /// Says which whole groups restart the unit at the same moment.
    fn at_once(&self) -> String {
        match self.groups.as_slice() {
            [] => String::new(),
            [all] if all == rollout::ALL => " (all machines at once)".to_owned(),
            [group] => format!(" (the whole group {group} at once)"),
            groups => format!(" (the whole groups {} at once)", groups.join(", ")),
        }
    }
}

/// The images in the store.
struct StoredImages<'a> {
    fabric: &'a Fabric,
    releases: Releases<'a>,
    roots: &'a Roots,
    known: RefCell<BTreeMap<Option<String>, Content>>,
}

/// What this computer has of an image.
#[derive(Clone)]
enum Content {
    Root(SharedImage, Os),
    /// The image's root cannot be opened here, so a minimal root from `skeleton.rs` stands in for it.
    Unknown,
    /// A third-party image, whose machines run no node.
    Foreign,
}

impl StoredImages<'_> {
    fn content(&self, image: Option<&str>) -> Content {
        let open = || match self.releases.of(image) {
            Some(found) if found.is_foreign() => Content::Foreign,
            found => match found.and_then(|found| self.roots.open(self.fabric, &found)) {
                Some(Ok(root)) => {
                    let os = root.borrow().os();
                    Content::Root(root, os)
                }
                Some(Err(_)) | None => Content::Unknown,
            },
        };
        self.known.borrow_mut().entry(image.map(str::to_owned)).or_insert_with(open).clone()
    }
}

impl Images for StoredImages<'_> {
    fn os(&self, image: Option<&str>) -> Option<Os> {
        match self.content(image) {
            Content::Root(_, os) => Some(os),
            Content::Unknown => Some(Os::default()),
            Content::Foreign => None,
        }
    }

    fn restarts(
        &self,
        image: Option<&str>,
        past: &System,
        system: &System,
    ) -> anyhow::Result<BTreeSet<String>> {
        if let Content::Root(root, _) = self.content(image) {
            return root.borrow().restarts(past, system);
        }
        let directory = tempfile::tempdir()?;
        skeleton::write(directory.path(), past, &Os::default())?;
        Ok(live::restarts(past, system, &Root::with_own_run(directory.path())?, true))
    }
}
