//! Finds what a change makes worse for machines, and refuses the harms that the operator has not allowed.
//!
//! It compares each machine's `Prospect` before and after the change: what the machine would get at a cold start, and
//! which obstacles would stop its boot.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;

use config::configuration::Authority;
use config::configuration::names::fold;
use config::list;
use derive_more::Display;
use fabric::id::ObjectId;
use linux::mac::Mac;
use model::builds;
use model::text::Printable;
use rollout::{ALL, Action, RestartBy, Rollout};

use super::{Harm, Refused};
use crate::cold_start::{ColdStart, NeedReason, Obstacle, Prospect, Withheld, holds_pool_address, is_member};
use crate::machines::{Machine, Stage, System};
use crate::marks::{self, Kind};
use crate::rollouts::Choices;
use crate::view::View;

/// Longest list of names in a message, in bytes.
const MAX_NAMES: usize = 200;

/// The note of a plan that has no effects only because the active configuration cannot be read, for this reason.
#[derive(Debug, Clone, Display)]
#[display(
    "Warning: it is not checked whether machines can boot after this change, because the active configuration cannot \
     be read: {}",
    Printable::line(_0)
)]
pub struct Unchecked(pub(super) String);

/// What gets worse for a machine.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Regression {
    /// The configuration drops the machine. The machine would then meet this obstacle, or boot as an unlisted machine.
    Dropped(Option<Obstacle>),
    /// The machine is offline, and its name gets other hardware.
    /// This is reported only if the fabric or a group loses most of its machines.
    Replaced,
    /// The machine runs, and the change lists it with another UUID. Nodes do not know which UUID is right.
    OtherUuid,
    /// The machine stays listed, but loses its membership from `admit = "listed"`.
    Disconnected,
    /// The machine would meet this obstacle after a power failure.
    Obstacle(Obstacle),
    /// The machine is to reboot, and would meet this obstacle.
    Reboot(Obstacle),
    /// The machine could not return to this version, which is removed.
    NoWayBack(String),
    /// The machine runs, is unknown, and would not get this.
    Unknown(Vec<Withheld>),
}

/// Machines for which the same thing gets worse.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Effect {
    /// What gets worse.
    pub change: Regression,
    /// The names of the machines; the MAC address of one without a name.
    pub machines: Vec<String>,
    /// The harm that the operator must allow; `None` if the machines are not in service, or if only a few are dropped.
    pub harm: Option<Harm>,
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut names = fold(self.machines.iter().map(String::as_str));
        if names.len() > MAX_NAMES {
            let first = self.machines.first().map_or("", String::as_str);
            names = format!("{first} and {} more", self.machines.len() - 1);
        }
        let text = match &self.change {
            Regression::Dropped(None) => {
                format!("{names} would count as unlisted, and would get only the settings of [all]")
            }
            Regression::Dropped(Some(Obstacle::NotAdmitted)) => {
                format!(
                    "{names} would count as unlisted, be disconnected now, and wait for `bootfabric member admit`"
                )
            }
            Regression::Obstacle(Obstacle::NotAdmitted) => {
                format!("{names} would be disconnected now, and wait for `bootfabric member admit`")
            }
            Regression::OtherUuid => {
                format!("{names} would be admitted by the list only if the new `uuid` is right")
            }
            Regression::Dropped(Some(obstacle)) => {
                format!("{names} would count as unlisted, and at the next boot {}", obstacle.consequence())
            }
            Regression::Replaced => format!("{names} would be listed with other MAC addresses"),
            Regression::Disconnected => format!("{names} would be disconnected until the next boot"),
            Regression::Obstacle(obstacle @ Obstacle::Stranded(_)) => {
                format!("{names} {}", obstacle.consequence())
            }
            Regression::Obstacle(obstacle) => format!("at the next boot, {names} {}", obstacle.consequence()),
            Regression::Reboot(obstacle) => format!("{names} would reboot, and {}", obstacle.consequence()),
            Regression::NoWayBack(label) => format!("{names} would have no way back to {label}"),
            Regression::Unknown(withheld) => format!(
                "{names}: an unknown machine does not get {}. If it is yours, run `bootfabric member admit NAME`",
                Withheld::list(withheld)
            ),
        };
        Printable::line(&text).fmt(f)
    }
}

/// Returns what gets worse between `view` and `after`. Nothing is known to get worse if the view has no configuration.
pub(super) fn compare(view: &View<'_>, after: &Choices<'_>) -> Vec<Effect> {
    let Ok(before) = view.choices() else { return Vec::new() };
    let machines = &expected(view, before);
    let old = prospects(view, before, machines);
    let mut next = carried_over(machines, &old, [before, after]);
    next.extend(added(&next, after));
    let new = prospects(view, after, &next);
    let other_uuids = list::with_other_uuids(&before.configuration, &after.configuration);
    let identified = after.configuration.identified();
    let rebooting_before = rebooting(view, before);
    let rebooting_after = rebooting(view, after);
    let removed = removed(before, after);
    let ways_back = ways_back(view, before, &removed);

    let chooser = before.chooser();
    let mut changes = Vec::new();
    for ((machine, old), new) in machines.iter().zip(&old).zip(&new) {
        if machine.stage == Stage::Operator || old.has_left(machine) && machine.stage == Stage::Running {
            changes.push(Vec::new());
            continue;
        }
        let has_lost_nic = old.is_nic_listed && !new.is_nic_listed && !machine.is_online;
        if has_lost_nic && old.listed_as.is_some_and(|name| identified.contains(name)) {
            changes.push(vec![Regression::Replaced]);
            continue;
        }
        let mut own = of_cold_start(machine, [before, after], old, new);
        if machine.is_online && new.listed_as.is_some_and(|name| other_uuids.contains(name)) {
            own.push(Regression::OtherUuid);
        }
        // A reboot that was blocked before is no regression, but only within the same rollout: a new one needs its own `--allow`.
        let next_turn = machine.mac.and_then(|mac| rebooting_after.get(&mac.0));
        let is_known = next_turn
            .is_some_and(|turn| before.rollouts.iter().any(|(_, rollout)| rollout.id == turn.rollout.id));
        let was_stopped = is_known && stopped_reboot(machine, old, &rebooting_before).is_some();
        if let Some(obstacle) = stopped_reboot(machine, new, &rebooting_after).filter(|_| !was_stopped) {
            own.retain(|change| *change != Regression::Obstacle(obstacle.clone()));
            own.push(Regression::Reboot(obstacle));
        }
        if own.is_empty() && !machine.is_excused() {
            let runs =
                machine.system.as_ref().filter(|_| machine.release().is_some_and(|id| removed.contains(&id)));
            let runs = runs.map(|system| format!("{}@{}", system.image, system.version));
            let group = chooser.rollout_of(old.listed_as).map(|(group, _)| group);
            own.extend(runs.or_else(|| ways_back.get(group?).cloned()).map(Regression::NoWayBack));
        }
        if machine.is_online && new.withheld.iter().any(|withheld| !old.withheld.contains(withheld)) {
            own.push(Regression::Unknown(new.withheld.clone()));
        }
        changes.push(own);
    }

    let has_booted = |machine: &Machine| !matches!(machine.stage, Stage::Unseen | Stage::Operator);
    let loses_most_with_marked = loses_most(machines, has_booted, before, &old, &changes);
    let loses_most = loses_most(machines, Machine::is_in_service, before, &old, &changes);
    let mut grouped = BTreeMap::<(Option<Harm>, Regression), Vec<String>>::new();
    for ((machine, prospect), own) in machines.iter().zip(&old).zip(changes) {
        for change in own {
            let harm = harm(&change, machine, prospect, loses_most);
            let is_named = match change {
                Regression::Replaced => harm.is_some(),
                Regression::Dropped(_) if machine.is_excused() && prospect.listed_as.is_some() => {
                    loses_most_with_marked
                }
                _ => true,
            };
            if is_named {
                grouped.entry((harm, change)).or_default().push(machine.label());
            }
        }
    }
    grouped.into_iter().map(|((harm, change), machines)| Effect { change, machines, harm }).collect()
}

/// Returns what `machines` would get with `choices`.
///
/// If another DHCP server assigns the addresses, a small pool is an obstacle only if `choices` give the fabric the authority.
fn prospects<'a>(view: &View<'_>, choices: &'a Choices<'_>, machines: &[Machine]) -> Vec<Prospect<'a>> {
    let mut prospects = ColdStart::of(choices).prospects(machines, view);
    if !view.uses_pools() && choices.configuration.link().authority != Authority::Fabric {
        for prospect in &mut prospects {
            prospect.obstacles.retain(|obstacle| !matches!(obstacle, Obstacle::PoolTooSmall(_)));
        }
    }
    if view.node.as_ref().is_some_and(|node| node.waits_for_site) {
        let configuration = &choices.configuration;
        for (machine, prospect) in machines.iter().zip(&mut prospects) {
            let subnet = machine.address.and_then(|address| configuration.subnet_of(address));
            // The node observes only its own subnet.
            let own = view.node.as_ref().and_then(|node| configuration.subnet_of(node.own.address?));
            if subnet.is_some_and(|subnet| Some(subnet) == own && subnet.authority != Authority::Fabric) {
                prospect.obstacles.push(Obstacle::NoAddress);
            }
        }
    }
    prospects
}

/// Returns the machines that `after` lists by MAC address, and that are not among the `known` ones. They need addresses too.
fn added(known: &[Machine], after: &Choices<'_>) -> Vec<Machine> {
    let configuration = &after.configuration;
    let known_macs: HashSet<Mac> = known.iter().filter_map(|machine| machine.mac).collect();
    let listed = || configuration.by_hardware().filter_map(|(key, name)| Some((Mac(key.mac()?), name)));
    let mut names: HashSet<&str> =
        listed().filter(|(mac, _)| known_macs.contains(mac)).map(|(_, name)| name).collect();
    // A known machine that is listed by UUID or client identifier is recognized by its name, and is not added again.
    let otherwise = configuration.identified_without_mac();
    names.extend(known.iter().map(|machine| machine.name.as_str()).filter(|name| otherwise.contains(name)));
    let mut machines = Vec::new();
    for (mac, name) in listed() {
        if names.insert(name) {
            machines.push(Machine { name: name.to_owned(), mac: Some(mac), ..Machine::default() });
        }
    }
    machines
}

/// Returns the machines of `view`, without their marks `off` if no machine is in service.
/// The whole cluster is then shut down, and its machines are expected to boot again.
fn expected(view: &View<'_>, before: &Choices<'_>) -> Vec<Machine> {
    let mut machines = view.machines.clone();
    // Nobody expects an unlisted machine back.
    let is_present = |machine: &Machine| machine.is_online || before.configuration.lists(&machine.name);
    if !machines.iter().any(|machine| machine.is_in_service() && is_present(machine)) {
        for machine in &mut machines {
            machine.mark.take_if(|mark| *mark == Kind::Off);
        }
    }
    machines
}

/// Returns the `machines` with the names, addresses and marks that they have `after` the change.
///
/// A machine that is listed only by UUID or client identifier takes the name that `after` gives it.
/// A replaced machine with a UUID stands for its new hardware, which has no mark and so needs an address.
/// An operator's computer with a pool address takes the first address of the new pool.
fn carried_over(
    machines: &[Machine],
    old: &[Prospect<'_>],
    [before, after]: [&Choices<'_>; 2],
) -> Vec<Machine> {
    let new_names = before.configuration.names_in(&after.configuration);
    let listed_macs: LazyCell<HashSet<Mac>, _> = LazyCell::new(|| {
        after.configuration.by_hardware().filter_map(|(key, _)| key.mac().map(Mac)).collect()
    });
    let mut machines = machines.to_vec();
    for (machine, prospect) in machines.iter_mut().zip(old) {
        if let Some(name) = prospect.listed_as.and_then(|name| new_names.get(name))
            && !prospect.is_nic_listed
        {
            machine.name = (*name).to_owned();
        }
        let loses_mark = machine.mark.is_some() && marks::kind(&after.heads, &machine.name).is_none();
        if loses_mark && prospect.is_nic_listed && machine.mac.is_some_and(|mac| !listed_macs.contains(&mac))
        {
            machine.mark = None;
        }
        if machine.stage == Stage::Operator
            && before.configuration.subnets().any(|subnet| holds_pool_address(machine, subnet))
        {
            let subnet = machine.address.and_then(|address| after.configuration.subnet_of(address));
            machine.address =
                subnet.unwrap_or(after.configuration.link()).ranges.first().map(|(first, _)| *first);
        }
    }
    machines
}

/// Refuses the `effects` whose harm is not `allowed`.
pub(super) fn refuse(effects: &[Effect], allowed: &[Harm]) -> Result<(), Refused> {
    let mut harms = BTreeSet::new();
    let mut lines = String::new();
    for effect in effects {
        if let Some(harm) = effect.harm.filter(|harm| !allowed.contains(harm)) {
            harms.insert(harm);
            lines.push_str(&format!("\n  {effect}"));
            if let Regression::Obstacle(obstacle) | Regression::Reboot(obstacle) = &effect.change
                && let Some(remedy) = obstacle.remedy().filter(|_| !matches!(obstacle, Obstacle::Stranded(_)))
            {
                lines.push_str(&format!(". {remedy}"));
            }
        }
    }
    let summary = match harms.first() {
        None => return Ok(()),
        Some(Harm::Unbootable) => "this would keep machines from booting",
        Some(Harm::LosingMachines) => "this would lose most machines of the fabric or of a group at once",
        Some(Harm::EndingJobs) => "this would end jobs",
    };
    let names: Vec<&str> = harms.iter().map(|harm| harm.name()).collect();
    let text = format!(
        "{summary}, so nothing was changed:{lines}\nIf that is what you want, add --allow {}",
        names.join(",")
    );
    Err(Refused::Harm { harms, text })
}

/// Returns what gets worse about the next boot of one machine.
fn of_cold_start(
    machine: &Machine,
    [before, after]: [&Choices<'_>; 2],
    old: &Prospect<'_>,
    new: &Prospect<'_>,
) -> Vec<Regression> {
    let is_new = |obstacle: &&Obstacle| !old.obstacles.iter().any(|known| obstacle.is_like(known));
    // When the fabric's own subnet changes, its machines get addresses in the new one.
    let has_moved =
        machine.address.is_some_and(|address| before.configuration.link().network.contains(address));
    let was_lost = old.obstacles.iter().any(|obstacle| matches!(obstacle, Obstacle::NoVersion(_)));
    let was_shut_out = old.obstacles.iter().any(Obstacle::is_about_admission);
    let mut obstacles: Vec<Obstacle> = new.obstacles.iter().filter(is_new).cloned().collect();
    obstacles.retain(|obstacle| match obstacle {
        Obstacle::NoSubnet => !has_moved,
        Obstacle::VersionGone(_) => !was_lost,
        _ => !(was_shut_out && obstacle.is_about_admission()),
    });
    let Some(name) = old.listed_as else {
        // Dropping the unlisted machines is like dropping listed machines.
        let change = |obstacle| match obstacle {
            Obstacle::NotListed => Regression::Dropped(Some(obstacle)),
            _ => Regression::Obstacle(obstacle),
        };
        return obstacles.into_iter().map(change).collect();
    };
    if new.listed_as.is_none() && (obstacles.is_empty() || !after.configuration.lists(name)) {
        let is_worth_a_word =
            machine.stage != Stage::Unseen || !obstacles.is_empty() && !machine.is_excused();
        return Vec::from_iter(is_worth_a_word.then(|| Regression::Dropped(obstacles.into_iter().next())));
    }
    let member = list::member_name(name);
    let is_expelled = is_member(&before.heads, &member)
        && !is_member(&after.heads, &member)
        && !is_member(&after.heads, &name.to_ascii_lowercase());
    if obstacles.is_empty() && is_expelled && machine.is_in_service() {
        return vec![Regression::Disconnected];
    }
    obstacles.into_iter().map(Regression::Obstacle).collect()
}

/// Whether the fabric or one of its groups loses more than half of the `machines` that count, and more than one.
fn loses_most(
    machines: &[Machine],
    is_counted: fn(&Machine) -> bool,
    before: &Choices<'_>,
    old: &[Prospect<'_>],
    changes: &[Vec<Regression>],
) -> bool {
    let mut counts = BTreeMap::<&str, (usize, usize)>::new();
    for ((machine, prospect), own) in machines.iter().zip(old).zip(changes) {
        if !is_counted(machine)
            || prospect.has_left(machine)
            || prospect.obstacles.contains(&Obstacle::NotListed)
        {
            continue;
        }
        let is_lost = own.iter().any(|change| {
            matches!(change, Regression::Dropped(_) | Regression::Replaced | Regression::Disconnected)
        });
        for group in
            before.configuration.groups_of(prospect.listed_as).iter().map(String::as_str).chain([ALL])
        {
            let (lost, all) = counts.entry(group).or_default();
            *lost += usize::from(is_lost);
            *all += 1;
        }
    }
    counts.into_values().any(|(lost, all)| lost > 1 && 2 * lost > all)
}

/// Returns the harm that `change` is for a machine that had this `prospect`.
fn harm(change: &Regression, machine: &Machine, prospect: &Prospect<'_>, loses_most: bool) -> Option<Harm> {
    match change {
        _ if !machine.is_in_service() => None,
        // A removed version harms only a machine that still reads its files. The boot of any other has failed already.
        Regression::Obstacle(Obstacle::Stranded(_)) => {
            machine.reads_from_others().then_some(Harm::Unbootable)
        }
        _ if prospect.has_left(machine) => None,
        // The boot applies the entries that cut the machine off, and the machine undoes them again by itself.
        Regression::Reboot(Obstacle::UndoneEntries) => None,
        Regression::Dropped(_) | Regression::Replaced | Regression::Disconnected => {
            loses_most.then_some(Harm::LosingMachines)
        }
        Regression::Obstacle(_) | Regression::Reboot(_) => Some(Harm::Unbootable),
        Regression::OtherUuid | Regression::NoWayBack(_) | Regression::Unknown(_) => None,
    }
}

/// A rollout or a reboot that will still take a machine down.
struct Turn<'a> {
    rollout: &'a Rollout,
    /// The builds of its new version: one for each architecture.
    targets: Vec<ObjectId>,
}

/// Returns the machines that still have a turn.
fn rebooting<'a>(view: &View<'_>, choices: &'a Choices<'_>) -> BTreeMap<rollout::Mac, Turn<'a>> {
    let mut rebooting = BTreeMap::new();
    let mut going =
        Vec::from_iter(choices.rollouts.iter().filter(|(_, rollout)| rollout.action == Action::Go));
    // In a handover, only nodes that are too old to hand over reboot. If `boots` names none, no machine goes down.
    going.retain(|(_, rollout)| {
        !rollout.hands_over() || rollout.kind != rollout::Kind::Reboot { boots: Vec::new() }
    });
    // A machine that two rollouts list follows the newer one.
    going.sort_by_key(|(_, rollout)| rollout.number);
    for (scope, rollout) in going {
        let label = format!("{}@{}", rollout.image, rollout.to);
        let targets = scope.group().map_or_default(|group| ColdStart::of(choices).rolled_out(group, &label));
        let mut done = HashSet::new();
        for status in
            view.rollouts.iter().filter(|status| status.scope == *scope && status.rollout.id == rollout.id)
        {
            let machines = status.rollout.machines.iter().zip(&status.machines);
            done.extend(
                machines
                    .filter(|(_, machine)| machine.state.is_done() || machine.skipped)
                    .map(|(mac, _)| *mac),
            );
        }
        for (number, mac) in rollout.machines.iter().enumerate() {
            if !rollout.is_skipped(number) && !done.contains(mac) {
                rebooting.insert(*mac, Turn { rollout, targets: targets.clone() });
            }
        }
    }
    rebooting
}

/// Returns the obstacle that would stop the reboot of `machine`, if it still has a turn in `rebooting`.
fn stopped_reboot(
    machine: &Machine,
    prospect: &Prospect<'_>,
    rebooting: &BTreeMap<rollout::Mac, Turn<'_>>,
) -> Option<Obstacle> {
    let Turn { rollout, targets } = rebooting.get(&machine.mac?.0).filter(|_| machine.is_online)?;
    // Two builds can have one version name, so the release id decides where it is known.
    let is_target = |system: &System| match system.release {
        Some(release) => targets.contains(&release),
        None => system.version == rollout.to,
    };
    if !rollout.keeps_version() && machine.system.as_ref().is_some_and(is_target) {
        return None;
    }
    let needs_dhcp = rollout.restart != RestartBy::Kexec && !rollout.soft;
    prospect.obstacles.iter().find(|obstacle| obstacle.concerns_reboot(needs_dhcp)).cloned()
}

/// Returns the releases that exist `before`, and not `after`.
fn removed(before: &Choices<'_>, after: &Choices<'_>) -> BTreeSet<ObjectId> {
    let remaining: HashSet<ObjectId> = builds::releases(&after.heads).collect();
    builds::releases(&before.heads).filter(|id| !remaining.contains(id)).collect()
}

/// Returns the groups whose rollback version is among the `removed` releases, each with that version.
fn ways_back(
    view: &View<'_>,
    before: &Choices<'_>,
    removed: &BTreeSet<ObjectId>,
) -> BTreeMap<String, String> {
    let mut groups = BTreeMap::new();
    if removed.is_empty() {
        return groups;
    }
    for need in ColdStart::of(before).needs(view.moment.seconds) {
        if let NeedReason::WayBack(group) = need.why
            && removed.contains(&need.release)
        {
            groups.insert(group, need.label);
        }
    }
    groups
}
