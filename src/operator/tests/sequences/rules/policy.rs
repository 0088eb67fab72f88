//! The rule for a proposer. Every command of a sequence is also proposed under each policy for group `a`.

use std::collections::BTreeSet;

use bootfabric_operator::marks::{self, Kind};
use bootfabric_operator::plan::Outcome;
use bootfabric_operator::policy::{Forbidden, Policy, Right};
use bootfabric_operator::request::Commands;
use fabric::id::{NodeId, ObjectId};
use rollout::Action;
use rollout::operator::Amount;

use super::{Reached, Rule, RuleResult};
use crate::files::{Dhcp, Files, IMAGE, Init, Loader, hardware, mac};
use crate::judge;
use crate::planted::Planted;
use crate::steps::Command;
use crate::table::{Shared, Table};
use crate::terminal::{Done, Terminal};

/// Returns a policy that allows all that a policy for one group can. Other groups boot its image too.
pub fn of_group_a() -> Policy {
    Policy {
        rights: [
            Right::Build,
            Right::Release,
            Right::Rollout,
            Right::Config,
            Right::Mark,
            Right::Power,
            Right::Reboot,
        ]
        .into(),
        groups: ["a".to_owned()].into(),
        images: [IMAGE.to_owned()].into(),
        secrets: ["a/*".to_owned()].into(),
        canary: 1,
        soak: 0,
        max_down: None,
        commands: Commands::default(),
    }
}

/// Returns that policy, and the three of the manual: for a CI job, a person on call, and Slurm.
pub fn all() -> [Policy; 4] {
    let widest = of_group_a();
    let with = |rights: &[Right], max_down| Policy {
        rights: rights.iter().copied().collect(),
        max_down: Some(max_down),
        ..of_group_a()
    };
    [
        widest,
        with(&[Right::Config, Right::Build, Right::Rollout], Amount::Percent(10)),
        // The manual allows four, which is more than the group has.
        with(&[Right::Mark, Right::Reboot], Amount::Count(2)),
        with(&[Right::Power], Amount::Count(1)),
    ]
}

/// What files say about one machine.
#[derive(Debug, PartialEq)]
struct Settings {
    is_listed: bool,
    is_in_a: bool,
    init: Option<Init>,
    pin: Option<String>,
    name: String,
    loader: Option<Loader>,
    dhcp: Option<Dhcp>,
    pool: Option<usize>,
}

impl Settings {
    fn of(files: &Files, machine: &str) -> Self {
        Self {
            is_listed: files.lists(machine),
            is_in_a: files.covers("a", machine),
            init: files.init_of(machine),
            pin: files.pin_of(machine).map(str::to_owned),
            name: files.name_of(machine).to_owned(),
            loader: files.loader_of(machine),
            dhcp: files.dhcp,
            pool: files.pool,
        }
    }
}

/// All that decides what becomes of one machine.
#[derive(Debug, PartialEq)]
struct Facts {
    settings: Settings,
    builds: BTreeSet<ObjectId>,
    key: Option<NodeId>,
    mark: Option<Kind>,
}

impl Facts {
    fn of(shared: &Shared, table: &Table, machine: &str) -> Self {
        Self {
            settings: Settings::of(&table.files, machine),
            builds: judge::ask(shared, table, machine, None).releases.into_iter().collect(),
            key: judge::own_key(table, machine),
            mark: marks::kind(table.heads(), table.files.name_of(machine))
                .filter(|_| table.files.successor_of(machine).is_none()),
        }
    }
}

/// Returns the ids of the rollouts in which `machine` has a turn.
fn turns(table: &Table, machine: &str) -> BTreeSet<u32> {
    let mut ids = BTreeSet::new();
    for (_, rollout) in &table.rollouts {
        let place = rollout.number_of(mac(machine).0);
        if rollout.action == Action::Go && place.is_some_and(|place| !rollout.is_skipped(place)) {
            ids.insert(rollout.id);
        }
    }
    ids
}

/// Describes a change of a machine outside of group `a`.
fn change_of_others(shared: &Shared, before: &Table, after: &Table) -> Option<String> {
    let candidate = after.candidate(shared).filter(|files| Some(files) != before.candidate(shared).as_ref());
    for machine in hardware().filter(|machine| !before.files.covers("a", machine)) {
        let old = Facts::of(shared, before, machine);
        let new = Facts::of(shared, after, machine);
        if old != new {
            return Some(format!("{machine} changes from {old:?} to {new:?}"));
        }
        if let Some(files) = candidate.as_ref().filter(|files| Settings::of(files, machine) != old.settings) {
            return Some(format!("waves bring <{files}> to {machine}"));
        }
        // A finished reboot keeps its list until the next one replaces it.
        if !turns(after, machine).is_subset(&turns(before, machine)) {
            return Some(format!("{machine} gets a turn"));
        }
    }
    None
}

/// Names a machine outside of group `a` that is switched, or that loses a turn for which it waits.
fn disturbed(terminal: &Terminal<'_>, done: &Done) -> Option<String> {
    let before = terminal.table;
    for machine in hardware().filter(|machine| !before.files.covers("a", machine)) {
        let name = before.files.name_of(machine).to_owned();
        let is_listed_so = before.files.lists(machine);
        if matches!(&done.outcome, Outcome::Switching(switching) if is_listed_so && switching.machines.contains(&name))
        {
            return Some(format!("{machine} is switched"));
        }
        for known in &terminal.view.rollouts {
            let place = known.rollout.number_of(mac(machine).0);
            let waits = place.is_some_and(|place| known.is_pending(&known.machines[place]));
            let id = known.rollout.id;
            if waits && turns(before, machine).contains(&id) && !turns(&done.after, machine).contains(&id) {
                return Some(format!("{machine} loses its turn"));
            }
        }
    }
    None
}

/// Proposes a `command` that has led to `typed` when an operator typed it. A mark is also proposed as `power off`.
pub fn check(terminal: &Terminal<'_>, command: &Command, typed: &Table, reached: &mut Reached) -> RuleResult {
    let mut commands = vec![command.clone()];
    if let Command::Mark(machine, Some(_)) = command {
        commands.extend([Command::PowerOff(machine), Command::RecordOff(machine)]);
    }
    for mut policy in all() {
        if terminal.planted == Some(Planted::PolicyCoversOtherGroup) {
            policy.groups.insert("b".to_owned());
        }
        for command in &commands {
            check_under(terminal, policy.clone(), command, typed, reached)?;
        }
    }
    Ok(())
}

fn check_under(
    terminal: &Terminal<'_>,
    policy: Policy,
    command: &Command,
    typed: &Table,
    reached: &mut Reached,
) -> RuleResult {
    let Terminal { shared, table: before, .. } = *terminal;
    let is_widest = policy == of_group_a();
    let done = match terminal.propose(command, policy) {
        Ok(done) => done,
        Err(error) => {
            if is_widest && error.is::<Forbidden>() && change_of_others(shared, before, typed).is_some() {
                reached.insert("a policy refuses a change of another group");
            }
            return Ok(());
        }
    };
    let change = change_of_others(shared, before, &done.after).or_else(|| disturbed(terminal, &done));
    Rule::PolicyConfines.require(change.is_none(), || change.unwrap_or_default())?;
    match command {
        Command::Set(files) if *files != before.files => reached.insert("a policy allows a configuration"),
        Command::Start { .. } => reached.insert("a policy allows a rollout"),
        Command::PowerOff(_) => reached.insert("a policy allows switching"),
        _ => false,
    };
    Ok(())
}
