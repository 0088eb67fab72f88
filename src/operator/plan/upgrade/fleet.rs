//! Sorts the running machines by what an upgrade does to them.
//!
//! A `Switch` replaces the build of one version. A trial is a rollout that reboots a few machines into the new build first.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use fabric::id::ObjectId;
use fabric::trust::Arch;
use model::builds::{self, is_same_system};
use model::version::{HANDS_OVER, PREVIOUS_EDITION};

use super::canary::Trial;
use super::switch::Switch;
use super::{Note, Upgrading};
use crate::machines::{Machine, Stage};
use crate::plan::Names;
use crate::view::View;

/// A machine whose system runs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Running<'a> {
    pub(super) machine: &'a Machine,
    pub(super) mac: rollout::Mac,
    pub(super) arch: Arch,
    /// The build that it runs.
    pub(super) runs: ObjectId,
    /// The build that its version has after the upgrade; `None` if that version is removed, or is another system now.
    pub(super) target: Option<ObjectId>,
    /// Whether its node can hand over in a rollout.
    pub(super) hands_over: bool,
}

/// The machines of an upgrade.
#[derive(Debug, Default)]
pub(super) struct Fleet<'a> {
    /// All machines that run, in the order of their turns.
    pub(super) running: Vec<Running<'a>>,
    /// The running machines that need a turn, and get one.
    pub(super) outdated: Vec<Running<'a>>,
    /// The machines that need a turn, but get no further one from this command.
    behind: Vec<&'a Machine>,
    /// The machines that cannot take a turn, by reason.
    left_out: BTreeMap<&'static str, Vec<&'a Machine>>,
}

impl<'a> Fleet<'a> {
    /// Sorts the machines for these `switches`. Those in `without_further_turn` are left out.
    pub(super) fn of(
        view: &'a View<'_>,
        switches: &[Switch],
        without_further_turn: &BTreeSet<rollout::Mac>,
    ) -> Self {
        let mut fleet = Self { running: running(view, switches), ..Self::default() };
        let unsupported = with_older_nodes(view, PREVIOUS_EDITION);
        for running in &fleet.running {
            let Running { machine, mac, .. } = *running;
            let reason = match running.target {
                Some(target) if target == running.runs => continue,
                // No build is known to be newer, so only an old node is a reason to name the machine.
                None if running.hands_over => continue,
                None => "the version that they run is removed",
                Some(_) if unsupported.contains(&mac) => {
                    "their nodes are too old for a rollout of this program"
                }
                Some(_) if machine.is_excused() => "they are marked",
                Some(_) if machine.order.is_some() && !running.hands_over => "they have a one-time boot",
                Some(_) if without_further_turn.contains(&mac) => {
                    fleet.behind.push(machine);
                    continue;
                }
                Some(_) => {
                    fleet.outdated.push(*running);
                    continue;
                }
            };
            fleet.left_out.entry(reason).or_default().push(machine);
        }
        let is_down = |machine: &&Machine| {
            !machine.is_online
                && machine.stage == Stage::Running
                && machine.release().is_some()
                && !switches.is_empty()
        };
        for machine in view.machines.iter().filter(is_down) {
            fleet.left_out.entry("they are offline").or_default().push(machine);
        }
        fleet
    }

    /// Returns what is left to do, if these `trials` come first.
    pub(super) fn describe(&self, switches: &[Switch], trials: &[Trial<'_>]) -> Upgrading {
        let rebooted: HashSet<rollout::Mac> =
            trials.iter().flat_map(|trial| &trial.machines).map(|running| running.mac).collect();
        let named = |is_selected: &dyn Fn(&Running<'_>) -> bool| {
            Names::of(
                self.outdated.iter().filter(|running| is_selected(running)).map(|running| running.machine),
            )
        };
        let versions: BTreeSet<String> = switches.iter().map(Switch::label).collect();
        Upgrading {
            versions: versions.into_iter().collect(),
            canaries: named(&|running| running.hands_over && rebooted.contains(&running.mac)),
            old_nodes: named(&|running| !running.hands_over),
            handovers: named(&|running| running.hands_over && !rebooted.contains(&running.mac)),
            behind: Names::of(self.behind.iter().copied()),
            rollout: None,
        }
    }

    /// Says which machines get no turn or more than a new program, and which first stages no machine tries.
    pub(super) fn notes(&self, switches: &[Switch]) -> Vec<Note> {
        let mut notes = Vec::new();
        for (reason, machines) in &self.left_out {
            notes.push(Note::AtNextBoot(Names::of(machines.iter().copied()), reason));
        }
        let changed = self.outdated.iter().filter(|running| !running.hands_over && running.machine.is_behind);
        notes.extend(Names::of(changed.map(|running| running.machine)).any().map(Note::BootOtherVersion));
        for arch in model::arch::ALL {
            let is_tried = |switch: &Switch| {
                self.running.iter().any(|running| running.runs == switch.new)
                    || self.outdated.iter().any(|running| running.target == Some(switch.new))
            };
            let mut of_arch = switches.iter().filter(|switch| switch.release.arch == arch).peekable();
            if of_arch.peek().is_some() && !of_arch.any(is_tried) {
                notes.push(Note::Unproven(arch.to_string()));
            }
        }
        notes
    }
}

/// Returns the machines that run. This computer is the last one, because its reboot would end the command.
fn running<'a>(view: &'a View<'_>, switches: &[Switch]) -> Vec<Running<'a>> {
    let old = with_older_nodes(view, HANDS_OVER);
    let mut targets = HashMap::new();
    let mut all = Vec::new();
    for machine in view.machines.iter().filter(|machine| machine.is_online && machine.stage == Stage::Running)
    {
        let (Some(mac), Some(runs)) = (machine.mac, machine.release()) else { continue };
        let (arch, target) = *targets.entry(runs).or_insert_with(|| target_of(view, machine, runs, switches));
        all.push(Running { machine, mac: mac.0, arch, runs, target, hands_over: !old.contains(&mac.0) });
    }
    let own = view.node.as_ref().and_then(|node| node.mac);
    all.sort_by_key(|running| running.machine.mac == own);
    all
}

/// Returns the architecture of a `machine` that `runs` a release, and its [target](Running::target).
fn target_of(
    view: &View<'_>,
    machine: &Machine,
    runs: ObjectId,
    switches: &[Switch],
) -> (Arch, Option<ObjectId>) {
    let fabric = view.fabric;
    let release = fabric.release(runs).ok().flatten();
    // A machine has no architecture in a fabric with only one.
    let only = model::arch::ALL.into_iter().find(|arch| model::arch::has_image(&fabric.heads, *arch));
    let arch =
        release.as_ref().map(|release| release.arch).or(machine.arch).or(only).unwrap_or(model::arch::OWN);
    let system = machine.system.as_ref();
    let current = system.and_then(|system| builds::find(&fabric.heads, &system.image, &system.version, arch));
    let is_same = |id: &ObjectId| {
        let both = release.as_ref().zip(fabric.release(*id).ok().flatten());
        both.is_none_or(|(release, other)| is_same_system(release, &other))
    };
    let switched = |id| switches.iter().find(|switch| switch.old == id).map_or(id, |switch| switch.new);
    (arch, current.filter(is_same).map(switched))
}

/// Returns the online machines whose nodes are older than an `edition`.
fn with_older_nodes(view: &View<'_>, edition: u32) -> BTreeSet<rollout::Mac> {
    let online: Vec<&Machine> = view.machines.iter().filter(|machine| machine.is_online).collect();
    let old = view.node.as_ref().map_or_default(|node| node.old_machines(&online, edition));
    old.into_iter().filter_map(|machine| Some(machine.mac?.0)).collect()
}

/// Returns the machines that may have an old node and a root on their disk, and their versions.
///
/// Such a node treats each new build as a new system, and replaces that root. No node reports whether it has a root on a disk.
pub(super) fn with_roots_at_stake(
    view: &View<'_>,
    switches: &[Switch],
) -> anyhow::Result<Option<(String, BTreeSet<String>)>> {
    let is_old = |switch: &&Switch| {
        let release = view.fabric.release(switch.old).ok().flatten();
        release.and_then(|release| view.lookups.edition(&release)).is_none_or(|edition| edition < HANDS_OVER)
    };
    let for_disks = switches.iter().filter(|switch| switch.is_for_disks).filter(is_old);
    let at_stake: HashMap<ObjectId, &Switch> = for_disks.map(|switch| (switch.old, switch)).collect();
    if at_stake.is_empty() {
        return Ok(None);
    }
    let old = with_older_nodes(view, HANDS_OVER);
    let chooser = view.choices()?.chooser();
    let boots = |name: Option<&str>| {
        let all = model::arch::ALL.into_iter().flat_map(|arch| chooser.possible_boots(name, arch));
        all.filter_map(|boot| boot.release).collect::<Vec<_>>()
    };
    let mut machines = Vec::new();
    let mut versions = BTreeSet::new();
    for machine in
        view.machines.iter().filter(|machine| !matches!(machine.stage, Stage::Operator | Stage::Unseen))
    {
        let has_new_node = machine.is_online && machine.mac.is_some_and(|mac| !old.contains(&mac.0));
        let mut releases = boots(Some(&machine.name)).into_iter().chain(machine.release());
        if let Some(switch) = releases.find_map(|id| at_stake.get(&id)).filter(|_| !has_new_node) {
            machines.push(machine);
            versions.insert(switch.label());
        }
    }
    let mut names = Vec::from_iter(Names::of(machines).any().map(|names| names.to_string()));
    // Only a running node knows the unlisted machines.
    if view.cluster_view == crate::view::ClusterView::NoNode
        && let Some(switch) = boots(None).iter().find_map(|id| at_stake.get(id))
    {
        names.push("unlisted machines".to_owned());
        versions.insert(switch.label());
    }
    Ok((!names.is_empty()).then(|| (names.join(" and "), versions)))
}
