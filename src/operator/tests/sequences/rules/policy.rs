//! The rule for a proposer. Every command of a sequence is also judged as a proposal under the policy for group `a`.

use std::collections::BTreeSet;

use bootfabric_operator::marks;
use bootfabric_operator::policy::{Policy, Right};
use rollout::operator::Amount;
use rollout::{Action, Rollout};

use super::{Reached, Rule, Verdict};
use crate::commands::Terminal;
use crate::files::{IMAGE, MACHINES, mac};
use crate::judge;
use crate::steps::Command;
use crate::table::Table;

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
        max_down: Amount::Count(1),
        drains: false,
    }
}

/// Checks a `command` that has led to `after`, and of which the policy has said whether it `is_allowed`.
pub fn check(
    terminal: &Terminal<'_>,
    command: &Command,
    is_allowed: bool,
    after: &Table,
    reached: &mut Reached,
) -> Verdict {
    let before = terminal.table;
    for machine in MACHINES.into_iter().filter(|machine| !before.files.covers("a", machine)) {
        let facts = |table: &Table| {
            let answer = judge::ask(terminal.shared, table, machine, None);
            let files = &table.files;
            let is_pending = |(_, rollout): &&(String, Rollout)| {
                let place = rollout.number_of(mac(machine).0);
                rollout.action == Action::Go && place.is_some_and(|place| !rollout.is_skipped(place))
            };
            let turns: Vec<u32> =
                table.rollouts.iter().filter(is_pending).map(|(_, rollout)| rollout.id).collect();
            let settings =
                (files.lists(machine), files.covers("a", machine), files.init_of(machine), files.dhcp);
            let builds: BTreeSet<_> = answer.releases.into_iter().collect();
            let boots = (builds, judge::own_key(table, machine), files.pin_of(machine).map(str::to_owned));
            (settings, boots, marks::kind(table.heads(), machine), turns)
        };
        let old = facts(before);
        let new = facts(after);
        // A finished reboot keeps its list until the next one replaces it.
        let has_new_turn = new.3.iter().any(|id| !old.3.contains(id));
        if (&old.0, &old.1, old.2) != (&new.0, &new.1, new.2) || has_new_turn {
            Rule::PolicyConfines
                .require(!is_allowed, || format!("{machine} changes from {old:?} to {new:?}"))?;
            reached.insert("a policy refuses a change of another group");
        }
    }
    match command {
        Command::Set(files) if is_allowed && *files != before.files => {
            reached.insert("a policy allows a configuration")
        }
        Command::Start { .. } if is_allowed => reached.insert("a policy allows a rollout"),
        _ => false,
    };
    Ok(())
}
