//! Sorts the machines of a group into those that a rollout concerns, and those that it leaves out.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use anyhow::ensure;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use model::builds;
use model::names::split;
use rollout::operator::Participant;
use rollout::{ALL, Action, Rollout};

use crate::choice::Chooser;
use crate::machines::{Machine, Stage, check_arch};
use crate::marks::Kind;
use crate::plan::Names;
use crate::plan::rollouts::Note;
use crate::view::View;

/// Why a rollout leaves a machine out. The names in JSON are an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Absence {
    /// The machine runs a third-party image, or boots one next.
    Foreign,
    /// The configuration gives the machine another image.
    OtherImage,
    /// The configuration pins the machine's version.
    Pinned,
    /// The machine is marked as in repair.
    Repair,
    /// The configuration gives the machine the image, but the machine still runs another one.
    RunsOtherImage,
    /// The machine is offline, or marked as off.
    Off,
}

impl Absence {
    /// Completes "because they".
    pub(super) fn words(self) -> &'static str {
        match self {
            Self::Foreign => "run a foreign image, or boot one next",
            Self::OtherImage => "have another image",
            Self::Pinned => "have a version that the configuration pins",
            Self::Repair => "are marked as in repair",
            Self::RunsOtherImage => "run another image until they reboot",
            Self::Off => "are off",
        }
    }
}

/// The machines of a group, for a rollout of one image.
#[derive(Debug, Default)]
pub(super) struct Participants<'a> {
    /// The machines that follow rollouts of the image, whether they run or not.
    free: Vec<&'a Machine>,
    /// The machines that would follow the rollout, but are marked as off.
    marked_off: Vec<&'a Machine>,
    /// The machines that would follow the rollout, but have a one-time boot pending.
    pub(super) ordered: BTreeSet<rollout::Mac>,
    left_out: BTreeMap<Absence, Vec<&'a Machine>>,
    /// The version names of the image, by release id. Two builds may report the same version name.
    versions: HashMap<ObjectId, String>,
}

impl<'a> Participants<'a> {
    /// Sorts the machines of `group` for a new rollout of `image`.
    ///
    /// # Errors
    /// If the configuration cannot be read, or has no such group.
    pub(super) fn of(view: &'a View<'_>, image: &str, group: &str) -> anyhow::Result<Self> {
        Self::sort(view, image, group, |machine| machine.mark)
    }

    /// Sorts the machines of `group` for a rollback. A marked machine that is online must leave the bad version too.
    pub(super) fn of_way_back(view: &'a View<'_>, image: &str, group: &str) -> anyhow::Result<Self> {
        Self::sort(view, image, group, |machine| machine.mark.filter(|_| !machine.is_online))
    }

    fn sort(
        view: &'a View<'_>,
        image: &str,
        group: &str,
        mark_of: fn(&Machine) -> Option<Kind>,
    ) -> anyhow::Result<Self> {
        let choices = view.choices()?;
        let configuration = &choices.configuration;
        let members: HashSet<&str> = configuration.members(group).into_iter().collect();
        let groups: Vec<&str> = configuration.group_names().into_iter().chain([ALL]).collect();
        ensure!(
            group == ALL || !members.is_empty(),
            "the configuration has no machines in a group `{group}` (there are: {})",
            groups.join(", ")
        );
        let heads = &view.fabric.heads;
        let chooser = choices.chooser();
        let prefix = format!("version/{image}/");
        let versions = builds::with_prefix(heads, &prefix).map(|(_, release, version)| (release, version));
        let mut sorted = Self { versions: versions.collect(), ..Self::default() };
        for machine in &view.machines {
            // A node that is online without an image is an operator's computer.
            let is_bootable = machine.system.is_some()
                || !machine.is_online && machine.mac.is_some() && configuration.lists(&machine.name);
            if !is_bootable || group != ALL && !members.contains(machine.name.as_str()) {
                continue;
            }
            let absence = if machine.stage == Stage::Foreign {
                Absence::Foreign
            } else if let Some(absence) = by_configuration(heads, &chooser, machine, image) {
                absence
            } else if mark_of(machine) == Some(Kind::Repair) {
                Absence::Repair
            } else if machine.is_online && machine.system.as_ref().is_some_and(|system| system.image != image)
            {
                Absence::RunsOtherImage
            } else if machine.order.is_some() {
                sorted.ordered.extend(machine.mac.map(|mac| mac.0));
                Absence::Foreign
            } else if mark_of(machine) == Some(Kind::Off) {
                sorted.marked_off.push(machine);
                continue;
            } else {
                sorted.free.push(machine);
                continue;
            };
            sorted.left_out.entry(absence).or_default().push(machine);
        }
        Ok(sorted)
    }

    /// Returns the machines that will boot the new version.
    fn concerned(&self) -> impl Iterator<Item = &'a Machine> {
        self.free.iter().chain(&self.marked_off).copied()
    }

    /// Returns the MAC addresses of the machines that may take a turn, now or later.
    pub(super) fn macs(&self) -> BTreeSet<rollout::Mac> {
        self.concerned().filter_map(|machine| Some(machine.mac?.0)).chain(self.ordered.clone()).collect()
    }

    /// Refuses `label`, a `NAME@VERSION`, if it lacks the architecture of a machine that has no mark.
    pub(super) fn check_arch(&self, heads: &Heads, label: &str) -> anyhow::Result<()> {
        check_arch(heads, label, self.concerned().filter(|machine| !machine.is_excused()))
    }

    /// Returns the machines that may take turns. No rollout waits for one that is marked as off.
    pub(super) fn in_turn(&self) -> Vec<Participant> {
        let candidate = |machine: &Machine, is_online| {
            let exact = machine.release().and_then(|id| self.versions.get(&id));
            let version = exact.or(machine.system.as_ref().map(|system| &system.version));
            Some(Participant {
                mac: machine.mac?.0,
                version: version.cloned().unwrap_or_default(),
                is_online,
            })
        };
        if self.free.iter().any(|machine| machine.is_online) {
            self.free.iter().filter_map(|machine| candidate(machine, machine.is_online)).collect()
        } else {
            self.concerned().filter_map(|machine| candidate(machine, false)).collect()
        }
    }

    /// Returns the machines that ran when they were last seen, and that nobody has marked as off.
    pub(super) fn silent(&self) -> impl Iterator<Item = &'a Machine> {
        self.free.iter().copied().filter(|machine| !machine.is_online && machine.stage == Stage::Running)
    }

    /// Returns the names of the machines in `rollout`, in the order of their turns.
    pub(super) fn names_in(&self, rollout: &Rollout) -> Vec<String> {
        let by_mac: HashMap<_, _> =
            self.concerned().filter_map(|machine| Some((machine.mac?.0, machine))).collect();
        rollout.machines.iter().filter_map(|mac| by_mac.get(mac)).map(|machine| machine.label()).collect()
    }

    fn absent(&self, rollout: Option<&Rollout>) -> BTreeMap<Absence, Vec<&'a Machine>> {
        let mut absent = self.left_out.clone();
        if let Some(rollout) = rollout {
            // A machine that has booted from another NIC has two entries.
            let listed: HashSet<String> = self.names_in(rollout).into_iter().collect();
            for machine in self.concerned().filter(|machine| !listed.contains(&machine.label())) {
                absent.entry(Absence::Off).or_default().push(machine);
            }
        }
        absent
    }

    /// Returns the names of the machines that `rollout` does not list, by reason.
    pub(super) fn left_out(&self, rollout: &Rollout) -> BTreeMap<Absence, BTreeSet<String>> {
        let labels = |machines: Vec<&Machine>| machines.into_iter().map(Machine::label).collect();
        self.absent(Some(rollout))
            .into_iter()
            .map(|(absence, machines)| (absence, labels(machines)))
            .collect()
    }

    /// Returns notes on which machines take no turn, and what they boot.
    /// Without a `rollout`, the notes name the machines that any rollout would leave out.
    pub(super) fn notes(&self, rollout: Option<&Rollout>) -> Vec<Note> {
        let absent = self.absent(rollout);
        let mut notes = Vec::new();
        for (absence, machines) in &absent {
            notes.push(Note::LeftOut(*absence, Names::of(machines.iter().copied())));
        }
        let Some(rollout @ Rollout { image, from, to, .. }) = rollout else { return notes };
        if absent.contains_key(&Absence::Off) && rollout.can_return() {
            notes.push(Note::OffAreNoCanaries { image: image.clone(), from: from.clone(), to: to.clone() });
        }
        let listed: HashSet<String> = self.names_in(rollout).into_iter().collect();
        let is_awaited = |machine: &&Machine| !machine.is_online && listed.contains(&machine.label());
        let awaited = Names::of(self.free.iter().copied().filter(is_awaited));
        if !awaited.is_empty() && rollout.action != Action::Finished {
            notes.push(Note::Awaited(awaited));
        }
        notes
    }
}

/// Returns why the configuration keeps rollouts of `image` from a machine, if it does.
fn by_configuration(heads: &Heads, chooser: &Chooser<'_>, machine: &Machine, image: &str) -> Option<Absence> {
    let own = chooser.image_of(Some(&machine.name)).unwrap_or_default();
    let (name, version) = split(own);
    if model::foreign::is_image(heads, own) {
        Some(Absence::Foreign)
    } else if name != image {
        Some(Absence::OtherImage)
    } else if version.is_some() {
        Some(Absence::Pinned)
    } else {
        None
    }
}
