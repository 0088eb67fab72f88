//! The rule that each signed change of the configuration either is in force on the machines, or is listed in a conflict.

use std::collections::BTreeMap;

use bootfabric_operator::conflicts::Conflict;
use bootfabric_operator::waves;
use fabric::trust::Head;

use super::{Reached, Rule, RuleResult};
use crate::files::Files;
use crate::steps::Command;
use crate::table::{Shared, Table};

/// What machines have: the active files, and those that go in waves.
type Given = (Files, Option<Files>);

fn given(shared: &Shared, table: &Table) -> Given {
    (table.files.clone(), table.candidate(shared))
}

/// Whether the head `name` decides about the configuration.
pub fn is_about_configuration(name: &str) -> bool {
    name == Head::CONFIG || name == waves::head()
}

/// Returns the conflicts that `conflict ls` shows about the configuration.
pub fn conflicts(table: &Table) -> Vec<Conflict> {
    let lost = table.heads().lost().filter(|known| is_about_configuration(&known.head.name));
    let ids: Vec<String> = lost.map(|known| known.basis.change.to_string()).collect();
    table.conflicts().into_iter().filter(|conflict| ids.contains(&conflict.lost.id)).collect()
}

/// What each decision about the configuration gave to the machines of its signer, by the id of its change.
#[derive(Debug, Clone, Default)]
pub struct Decisions(BTreeMap<String, Given>);

impl Decisions {
    /// Remembers the decision of a `command`. If it has kept a change, machines must have that one.
    pub fn check_command(
        &mut self,
        shared: &Shared,
        command: &Command,
        [before, after]: [&Table; 2],
        reached: &mut Reached,
    ) -> RuleResult {
        let now = given(shared, after);
        for known in after.heads().below("").filter(|known| is_about_configuration(&known.head.name)) {
            self.0.entry(known.basis.change.to_string()).or_insert_with(|| now.clone());
        }
        let Command::Settle { keeps_lost } = *command else { return Ok(()) };
        let first = before.conflicts().into_iter().next();
        let Some(conflict) = first.filter(|first| conflicts(before).contains(first)) else { return Ok(()) };
        let kept = self.0.get(if keeps_lost { &conflict.lost.id } else { &conflict.in_force.id });
        if !before.heads().lost_of(&waves::head()).is_empty() {
            reached.insert("a conflict of waves is settled");
        }
        Rule::DecisionsTakeEffect
            .require(kept == Some(&now), || format!("{kept:?} is kept, and machines get {now:?}"))
    }

    /// Checks the table in which two `sides` have met. They have parted with the table `common`.
    pub fn check_meeting(
        &self,
        shared: &Shared,
        common: &Table,
        sides: [&Table; 2],
        merged: &Table,
    ) -> RuleResult {
        let conflicts = conflicts(merged);
        let now = given(shared, merged);
        for decided in sides.map(|side| given(shared, side)) {
            let is_lost = decided != given(shared, common) && decided != now;
            Rule::DecisionsTakeEffect.require(!is_lost || !conflicts.is_empty(), || {
                format!("{decided:?} is lost without a conflict")
            })?;
        }
        // During a conflict, no machine takes a turn in waves.
        for conflict in conflicts {
            let files = self.0.get(&conflict.in_force.id).map(|(files, _)| files);
            Rule::DecisionsTakeEffect.require(files == Some(&now.0), || {
                format!("{files:?} is in force, and machines get {now:?}")
            })?;
        }
        Ok(())
    }
}
