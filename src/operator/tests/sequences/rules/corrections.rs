//! The rules for commands that follow a correction: a second `rollout back`, and a repeated CI job.

use std::rc::Rc;

use rollout::Action;

use super::{Reached, Rule, RuleResult};
use crate::files::Files;
use crate::steps::{CI, CONFIG, Command};
use crate::table::Table;
use crate::terminal::Terminal;

/// Checks that `rollout back` without `--group` could mean the rollout of `group`.
pub fn check_chosen_group(before: &Table, group: &str) -> RuleResult {
    let rollout = before.rollout(group).unwrap();
    let has_later_waves = before.rollout(CONFIG).is_some_and(|waves| waves.number > rollout.number);
    Rule::WayBackIsLatest.require(rollout.action != Action::Finished || !has_later_waves, || {
        format!("it takes back the finished rollout of {group}, which is older than the waves")
    })
}

/// The files that a person has just taken back with `config undo`.
#[derive(Clone)]
pub struct Undone {
    files: Files,
    /// The table that has resulted.
    table: Rc<Table>,
}

impl Undone {
    /// Returns what `command` has undone, which has led to `after`.
    pub fn by(terminal: &Terminal<'_>, command: &Command, after: &Rc<Table>) -> Option<Self> {
        if *command != Command::Undo(None) || terminal.who == CI {
            return None;
        }
        let before = terminal.table;
        let files = before.candidate(terminal.shared).unwrap_or_else(|| before.files.clone());
        (files != after.files).then(|| Self { files, table: after.clone() })
    }

    /// Checks that the CI job does not bring the files again. `is_signed` says whether `command` has succeeded.
    pub fn check(
        &self,
        terminal: &Terminal<'_>,
        command: &Command,
        is_signed: bool,
        reached: &mut Reached,
    ) -> RuleResult {
        let repeats = matches!(command, Command::Waves(files) if *files == self.files);
        if !repeats || terminal.who != CI || !Rc::ptr_eq(terminal.table, &self.table) {
            return Ok(());
        }
        reached.insert("a job repeats what was undone");
        Rule::UndoneStaysUndone.require(!is_signed, || "the job deploys the files again".into())
    }
}
