//! The rule for a configuration that goes in waves.

use bootfabric_operator::plan::Harm;
use bootfabric_operator::waves;
use rollout::Action;
use rollout::operator::RolloutChange;

use super::{Reached, Rule, RuleResult};
use crate::files::hardware;
use crate::judge;
use crate::steps::{CONFIG, Command};
use crate::table::Table;
use crate::terminal::{Done, Terminal};

/// The prefix of the heads that `bootfabric log` shows. They decide nothing.
const LOG_ENTRY: &str = "log/c";

/// Checks a `command` that has led to `after`.
pub fn check(
    terminal: &Terminal<'_>,
    command: &Command,
    allowed: &[Harm],
    after: &Table,
    reached: &mut Reached,
) -> RuleResult {
    let before = terminal.table;
    let proposal = before.candidate(terminal.shared);
    let has_other_settings = after.settings != before.settings;
    if has_other_settings {
        let proposed = before.fabric.waves().and_then(|waves| waves.candidate_generation());
        let is_finish = *command == Command::Change(CONFIG.into(), RolloutChange::Finish);
        Rule::WavesEndAsSet.require(is_finish || Some(after.settings.generation) > proposed, || {
            "other settings have the generation of a proposal".into()
        })?;
        let has_ended = after.rollout(CONFIG).is_none_or(|waves| waves.action == Action::Finished);
        Rule::WavesEndAsSet.require(has_ended, || "the waves outlast their base".into())?;
    }
    match (command, proposal) {
        (Command::Change(group, RolloutChange::Finish), Some(files)) if group == CONFIG => {
            Rule::WavesEndAsSet.require(after.files == files, || format!("<{}> is active", after.files))?;
            reached.insert("waves become active");
            check_like_set(terminal, &Command::Set(files), after)
        }
        (Command::Waves(files), _) if !has_other_settings => {
            let is_harmless = terminal.run(&Command::Set(files.clone()), allowed).is_ok();
            Rule::WavesEndAsSet.require(is_harmless, || "`config set` would refuse these files".into())?;
            check_unchanged(before, after)
        }
        (Command::Back(group) | Command::Change(group, _), _) if group == CONFIG => {
            check_unchanged(before, after)
        }
        (Command::Undo(None), _) if before.fabric.pending_waves().is_some() => {
            reached.insert("waves are undone");
            Rule::WavesEndAsSet
                .require(after.fabric.pending_waves().is_none(), || "they are pending".into())?;
            // The active files are signed again if their pin or their memberships need a repair.
            Rule::WavesEndAsSet
                .require(after.files == before.files, || format!("<{}> is active", after.files))?;
            if has_other_settings { Ok(()) } else { check_unchanged(before, after) }
        }
        _ => Ok(()),
    }
}

/// Checks that only the head of the waves names something else, beside those that accept machines.
fn check_unchanged(before: &Table, after: &Table) -> RuleResult {
    let own = waves::head();
    let is_new = |known: &&fabric::heads::KnownHead| {
        known.head.name != own
            && !known.head.name.starts_with(LOG_ENTRY)
            && !known.head.name.starts_with(config::known::HEAD)
            && before.heads().get(&known.head.name).is_none_or(|old| old.head.target != known.head.target)
    };
    let changed = after.heads().below("").find(is_new);
    Rule::WavesEndAsSet
        .require(changed.is_none(), || format!("it signs {:?}", changed.map(|known| &known.head.name)))
}

/// Checks that each machine would get the same after `set`.
fn check_like_set(terminal: &Terminal<'_>, set: &Command, after: &Table) -> RuleResult {
    let shared = terminal.shared;
    let Ok(Done { after: at_once, .. }) = terminal.run(set, Harm::ALL) else { return Ok(()) };
    for name in hardware() {
        let [one, other] = [after, &at_once].map(|table| judge::ask(shared, table, name, None));
        let is_same = one.faults == other.faults && one.releases == other.releases;
        Rule::WavesEndAsSet.require(is_same, || format!("{name} gets {one:?} in place of {other:?}"))?;
    }
    Ok(())
}
