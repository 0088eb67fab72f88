//! The rule that setting earlier files again undoes a wrong change. Any files that were once in force count as right.

use std::collections::BTreeMap;

use super::{Reached, Rule, RuleResult};
use crate::files::Files;
use crate::judge::{self, Answer};
use crate::steps::Command;
use crate::table::{Shared, Table};
use crate::world::Computer;

/// Checks that a plain `config undo` has chosen the files that the last change has replaced.
pub fn check_choice(shared: &Shared, before: &Table, after: &Table, command: &Command) -> RuleResult {
    if after.files != before.files && !matches!(command, Command::Settle { .. }) {
        shared.note_replaced(after.settings_id(), &before.files);
    }
    if *command != Command::Undo(None) || before.fabric.pending_waves().is_some() {
        return Ok(());
    }
    let replaced = shared.replaced_in(before);
    let is_right = after.files != before.files && replaced.as_ref().is_none_or(|files| *files == after.files);
    Rule::RightFilesUndo
        .require(is_right, || format!("it chooses <{}> in place of {replaced:?}", after.files))
}

/// What machines had with earlier files, since a person last decided anything else about them.
#[derive(Debug, Clone, Default)]
pub struct Memory {
    answers: BTreeMap<Files, BTreeMap<&'static str, Answer>>,
    /// What machines had before the current command.
    latest: BTreeMap<&'static str, Answer>,
}

impl Memory {
    /// Remembers the files that `command` may replace, and forgets those that the log of its `computer` lacks.
    pub fn prepare(&mut self, shared: &Shared, computer: &Computer, command: &Command) {
        let table = &computer.table;
        if matches!(command, Command::Set(_) | Command::Undo(_) | Command::Keep(_) | Command::Retire) {
            self.answers.retain(|files, _| computer.log.iter().any(|logged| logged.files == *files));
        }
        if matches!(command, Command::Set(_) | Command::Undo(_)) {
            let ask = |name: &&'static str| (*name, judge::ask(shared, table, name, None));
            self.latest = table.files.machines.iter().map(ask).collect();
            self.answers.insert(table.files.clone(), self.latest.clone());
        }
    }

    /// Checks that files which return give each machine its versions and its key again.
    pub fn check(&self, shared: &Shared, after: &Table, command: &Command) -> RuleResult<Reached> {
        let mut reached = Reached::new();
        if !matches!(command, Command::Set(_) | Command::Undo(_)) {
            return Ok(reached);
        }
        for (name, old) in self.answers.get(&after.files).into_iter().flatten() {
            let new = judge::ask(shared, after, name, None);
            let latest = self.latest.get(name).cloned().unwrap_or_default();
            let has_way_back = old.way_back.is_none() || new.way_back == old.way_back;
            let has_versions = new.releases == old.releases && has_way_back;
            let has_key = new.key == old.key;
            Rule::RightFilesUndo.require(
                (has_versions || !old.faults.is_empty()) && (has_key || old.key.is_none()),
                || format!("with these files {name} had {old:?}, and now gets {new:?}"),
            )?;
            if latest.releases != new.releases {
                reached.insert("the right files restore a version");
            }
            if old.key.is_some() && latest.key.is_none() {
                reached.insert("the right files restore a key");
            }
        }
        Ok(reached)
    }

    /// Forgets what a successful `command` has changed on purpose.
    pub fn follow(&mut self, after: &Table, command: &Command) {
        let files = &after.files;
        match command {
            // That is the documented way to replace all keys.
            Command::Set(_) | Command::Undo(_) if !files.admits_listed && !files.machines.is_empty() => {
                self.answers.values_mut().flat_map(BTreeMap::values_mut).for_each(|answer| answer.key = None);
            }
            Command::Release { .. }
            | Command::Remove(_)
            | Command::Waves(_)
            | Command::Replace(_)
            | Command::Start { .. }
            | Command::Back(_)
            | Command::Change(..)
            | Command::Admit(_)
            | Command::Revoke(_)
            | Command::Settle { .. } => self.answers.clear(),
            _ => {}
        }
    }
}
