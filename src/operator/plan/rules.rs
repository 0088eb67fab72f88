//! Gives the machines of a new rollout their rules and limits: from the options, the configuration and a policy.
//!
//! A machine's rules are its drain, health and resume commands and its soak time. A limit is the `max-down` of a group.
//! An operator's option overrides the configuration. A proposer's option cannot loosen the configuration, and a policy's
//! commands apply only to the machines for which the configuration sets none.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use anyhow::ensure;
use config::configuration::Configuration;
use config::configuration::names::fold;
use config::configuration::rules::BUILT_IN_DRAINS;
use rollout::operator::Amount;
use rollout::{ALL, Limit, Mac, Rollout};

use crate::plan::{Harm, Planner};
use crate::policy::Policy;
use crate::request::{self, Commands};
use crate::view::View;

/// The name of the limit of the machines that no group limits.
pub const OTHERS: &str = "the others";

/// What the command line says about the rules of a rollout.
pub(super) struct RuleOptions<'a> {
    pub(super) commands: &'a Commands,
    pub(super) soak: Option<u32>,
    pub(super) max_down: Option<Amount>,
    pub(super) allowed: &'a [Harm],
}

/// Machines that have the same groups and rules in a new rollout. Field names are an interface.
#[derive(Debug, Clone, serde::Serialize)]
pub struct GroupRules {
    /// The machines' groups.
    pub groups: Vec<String>,
    /// The machines' names.
    pub machines: Vec<String>,
    /// The machines' commands, as they are written.
    #[serde(flatten)]
    pub commands: Commands,
    /// The machines' soak time in seconds.
    pub soak: u32,
    /// Whether they keep their jobs, because a configuration neither reboots them nor restarts a unit.
    pub undisturbed: bool,
}

/// Returns the names of the machines by their MAC addresses.
pub(crate) fn names_by_mac<'a>(view: &'a View<'_>) -> BTreeMap<Mac, &'a str> {
    view.machines.iter().filter_map(|machine| Some((machine.mac?.0, machine.name.as_str()))).collect()
}

/// Sets the rules and limits of `rollout`, and returns the rules for display.
///
/// `later` are the machines that may still join the rollout or its rollback.
/// The caller must have set `rollout.machines` and `rollout.undisturbed`.
///
/// # Errors
/// If another rollout may have a machine of a limited group down.
pub(super) fn apply(
    planner: &Planner<'_>,
    rollout: &mut Rollout,
    typed: &RuleOptions<'_>,
    later: &BTreeSet<Mac>,
) -> anyhow::Result<Vec<GroupRules>> {
    let view = planner.view;
    let configuration = view.configuration()?;
    let policy = planner.author.policy();
    let names = names_by_mac(view);
    let listed: BTreeSet<Mac> = rollout.machines.iter().copied().collect();
    rollout.ends_jobs = typed.allowed.contains(&Harm::EndingJobs);

    let rules_of = |mac: &Mac| configuration.rules(names.get(mac).copied());
    let longest = listed.iter().filter_map(|mac| rules_of(mac).drain_timeout).max();
    rollout.drain_timeout = rollout.drain_timeout.or(longest);

    let mut alike = BTreeMap::<(Commands, u32, bool), BTreeSet<Mac>>::new();
    for mac in listed.union(later) {
        let (mut commands, soak) = choose(configuration, names.get(mac).copied(), typed, policy);
        let is_undisturbed = rollout.undisturbed.contains(mac);
        // A handover drains only nodes of 0.6.0, and while such nodes run, the configuration has no rules.
        if is_undisturbed || rollout.hands_over() && typed.commands.drain.is_empty() {
            commands.drain.clear();
            commands.resume.clear();
        }
        alike.entry((commands, soak, is_undisturbed)).or_default().insert(*mac);
    }
    let mut signed = BTreeMap::<_, BTreeSet<Mac>>::new();
    let mut described = Vec::new();
    for ((commands, soak, undisturbed), machines) in alike {
        let own = machines.intersection(&listed).filter_map(|mac| names.get(mac).copied());
        let mut by_groups = BTreeMap::<Vec<String>, Vec<String>>::new();
        for name in own {
            by_groups.entry(configuration.groups_with_rules(name)).or_default().push(name.to_owned());
        }
        for (groups, machines) in by_groups {
            described.push(GroupRules { groups, machines, commands: commands.clone(), soak, undisturbed });
        }
        signed.entry(commands.signed(rollout.proof(), soak)).or_default().extend(machines);
    }
    rollout.set_rules(signed);
    described.sort_by(|one, other| one.groups.cmp(&other.groups));

    // Nodes that hand over keep their machines in service.
    if !rollout.hands_over() {
        set_limits(planner, rollout, typed.max_down, later)?;
    }
    Ok(described)
}

/// Returns the commands and the soak time of the machine `name`.
fn choose(
    configuration: &Configuration,
    name: Option<&str>,
    typed: &RuleOptions<'_>,
    policy: Option<&Policy>,
) -> (Commands, u32) {
    let rules = configuration.rules(name);
    let configured =
        Commands { drain: rules.drain.into(), health: rules.health.into(), resume: rules.resume.into() };
    match policy {
        Some(policy) => (configured.or(&policy.commands), typed.soak.unwrap_or(policy.soak).max(rules.soak)),
        None => {
            let mut commands = typed.commands.clone().or(&configured);
            // Otherwise a corrected drain would leave the machine out of service.
            if commands.resume.is_empty() && !BUILT_IN_DRAINS.contains(&commands.drain.as_str()) {
                commands.resume = configured.resume;
            }
            (commands, typed.soak.unwrap_or(rules.soak))
        }
    }
}

/// Sets how many machines of `rollout` may be down at once.
fn set_limits(
    planner: &Planner<'_>,
    rollout: &mut Rollout,
    typed: Option<Amount>,
    later: &BTreeSet<Mac>,
) -> anyhow::Result<()> {
    let view = planner.view;
    let policy = planner.author.policy();
    // A limit is rounded down, so that it holds.
    let count = |amount: Amount| amount.of(rollout.machines.len(), 0);
    let typed = typed.map(count);
    let permitted = policy.and_then(|policy| policy.max_down).map(count);
    let Limits { mut groups, total } = Limits::configured(view, &rollout.machines, later)?;
    if typed.is_some() && policy.is_none() {
        groups.clear();
    } else {
        refuse_shared_limits(view, rollout)?;
    }
    let allowed = permitted.map_or(total, |most| most.min(total));
    rollout.max_down = match typed {
        Some(typed) if groups.is_empty() => typed,
        Some(typed) => typed.min(allowed),
        None => allowed,
    };
    if !groups.is_empty() && rollout.max_down < total {
        let machines = rollout.machines.iter().chain(later).copied().collect();
        groups.push(Limit { group: ALL.to_owned(), machines, max_down: rollout.max_down });
    }
    rollout.limits = groups;
    Ok(())
}

/// The limits that the configuration gives to some machines.
pub(crate) struct Limits {
    /// The limits of groups, with one for the other machines; empty if no group has one.
    groups: Vec<Limit>,
    /// The most machines that they let go down together.
    pub(crate) total: u32,
}

impl Limits {
    /// Returns the limits of the `listed` machines. They also cover the `later` ones, which a percentage does not count.
    pub(crate) fn configured(view: &View<'_>, listed: &[Mac], later: &BTreeSet<Mac>) -> anyhow::Result<Self> {
        let configuration = view.configuration()?;
        let names = names_by_mac(view);
        let all: BTreeSet<Mac> = listed.iter().chain(later).copied().collect();
        let limit = |group: &str, machines: BTreeSet<Mac>, amount: Amount| {
            let count = listed.iter().filter(|mac| machines.contains(*mac)).count();
            Limit { group: group.to_owned(), max_down: amount.of(count, 0), machines }
        };
        let mut groups = Vec::new();
        let mut others = all.clone();
        for section in configuration.section_limits() {
            let members: HashSet<&str> = section.machines.iter().map(String::as_str).collect();
            let is_member = |mac: &Mac| names.get(mac).is_some_and(|name| members.contains(name));
            let machines: BTreeSet<Mac> = all.iter().copied().filter(is_member).collect();
            if !machines.is_empty() {
                others.retain(|mac| !machines.contains(mac));
                groups.push(limit(section.name, machines, section.max_down));
            }
        }
        let others = limit(OTHERS, others, configuration.common_max_down().unwrap_or(Amount::Count(1)));
        if groups.is_empty() {
            return Ok(Self { groups, total: others.max_down });
        }
        groups.extend(Some(others).filter(|others| !others.machines.is_empty()));
        Ok(Self { total: most_down(&groups, listed), groups })
    }
}

/// Returns an upper bound on how many `machines` the `limits` allow to be down at once.
/// The bound is a sum of limits, picked strictest first until they cover all machines.
fn most_down(limits: &[Limit], machines: &[Mac]) -> u32 {
    let mut left: BTreeSet<&Mac> = machines.iter().collect();
    let mut total = 0;
    loop {
        let count = |limit: &Limit| limit.machines.iter().filter(|mac| left.contains(mac)).count();
        let shares = limits.iter().map(|limit| (limit, count(limit))).filter(|(_, count)| *count > 0);
        let shares = shares.map(|(limit, count)| (limit, count.min(limit.max_down as usize), count));
        // The smallest share of its machines that a limit lets go down, compared without a division.
        let Some((strictest, down, _)) =
            shares.min_by(|(_, a, of_a), (_, b, of_b)| (a * of_b).cmp(&(b * of_a)))
        else {
            return u32::try_from(total).unwrap_or(u32::MAX).max(1);
        };
        total += down;
        left.retain(|mac| !strictest.machines.contains(*mac));
    }
}

/// Refuses `rollout` if another rollout may take down other machines of a group with a `max-down`.
/// Each rollout counts only its own machines, so together they could exceed the limit.
fn refuse_shared_limits(view: &View<'_>, rollout: &Rollout) -> anyhow::Result<()> {
    let names = names_by_mac(view);
    let listed: BTreeSet<&str> = rollout.machines.iter().filter_map(|mac| names.get(mac).copied()).collect();
    for section in view.configuration()?.section_limits() {
        let members: BTreeSet<&str> = section.machines.iter().map(String::as_str).collect();
        if members.is_disjoint(&listed) {
            continue;
        }
        for known in view.rollouts.iter().filter(|known| !known.rollout.hands_over()) {
            // The new rollout ends the one that it replaces.
            let is_replaced = rollout.summary_of(known.rollout.id).is_some();
            let going = known.machines.iter().filter(|machine| known.may_take_down(machine));
            let going = going.filter(|machine| machine.is_down() || !is_replaced);
            let shared = going.map(|machine| machine.name.as_str());
            let shared = fold(shared.filter(|name| members.contains(name) && !listed.contains(name)));
            ensure!(
                shared.is_empty(),
                "the rollout of {} may have {shared} down, so the `max-down` of {} could not hold, and nothing was changed: \
                 wait for that rollout, or override the limits with --max-down",
                known.scope,
                section.name
            );
        }
    }
    Ok(())
}

impl request::Upgrade {
    /// Returns what the options of `upgrade` say about the rules.
    pub(super) fn typed(&self) -> RuleOptions<'_> {
        RuleOptions {
            commands: &self.turn.commands,
            soak: None,
            max_down: self.max_down,
            allowed: &self.allowed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_limits_do_not_add_up() {
        let macs = |numbers: &[u8]| numbers.iter().map(|number| [*number; 6]).collect::<Vec<Mac>>();
        let limit = |numbers, max_down| Limit {
            group: String::new(),
            machines: macs(numbers).into_iter().collect(),
            max_down,
        };
        let limits = [limit(&[1, 2, 3], 2), limit(&[4, 5], 1), limit(&[1, 2, 4], 1), limit(&[1], 3)];
        for (machines, most) in [(&[4, 5][..], 1), (&[1, 2, 3], 2), (&[1, 2, 3, 4, 5], 3)] {
            assert_eq!(most_down(&limits, &macs(machines)), most, "{machines:?}");
        }
    }
}
