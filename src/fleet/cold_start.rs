//! The machines that would not come back after a power failure, as all views show them.

use std::collections::BTreeMap;

use config::configuration::names;
use operator::cold_start::{Finding, Obstacle, ObstacleKind};
use operator::machines::Machine;
use serde::{Deserialize, Serialize};

use crate::fold_within;

/// Most obstacles that an overview lists.
pub(crate) const MAX_LISTED: usize = 20;
/// Longest list of names, in bytes.
const NAMES: usize = 60;

/// Machines that would meet the same obstacle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unbootable {
    /// The kind of the obstacle.
    pub obstacle: ObstacleKind,
    /// The machines' names as ranges, shortened if necessary. The text is `machines` if the fabric has none yet.
    pub names: String,
    /// How many machines there are.
    pub count: usize,
    /// What would happen to the machines, and the remedy. The text follows the names.
    pub note: String,
}

impl From<&Finding<'_>> for Unbootable {
    fn from(Finding { obstacle, machines }: &Finding<'_>) -> Self {
        let labels: Vec<String> = machines.iter().copied().map(Machine::label).collect();
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        let names =
            if labels.is_empty() { "machines".to_owned() } else { names::fold_within(&labels, &[], NAMES) };
        Self { obstacle: obstacle.kind(), names, count: machines.len(), note: note(obstacle) }
    }
}

/// Says what would happen, and how to prevent it.
pub(crate) fn note(obstacle: &Obstacle) -> String {
    let consequence = obstacle.consequence();
    obstacle.remedy().map_or_else(|| consequence.clone(), |remedy| format!("{consequence}. {remedy}"))
}

/// Returns the section of `status`; nothing if all machines would boot.
pub(crate) fn lines(all: &[Unbootable]) -> Vec<String> {
    section(all.iter().map(|unbootable| (unbootable.names.clone(), unbootable.note.as_str())))
}

/// Returns the section "after a power failure" of `status` for only these `machines`.
pub fn lines_of(machines: &[&super::Machine]) -> Vec<String> {
    let mut by_note = BTreeMap::<&str, Vec<&super::Machine>>::new();
    for machine in machines.iter().filter(|machine| !machine.cold_start.is_empty()) {
        by_note.entry(&machine.cold_start).or_default().push(machine);
    }
    section(by_note.iter().map(|(note, alike)| (fold_within(alike, NAMES), *note)))
}

fn section<'a>(rows: impl Iterator<Item = (String, &'a str)>) -> Vec<String> {
    let mut lines: Vec<String> = rows.map(|(names, note)| format!("  {names} {note}")).collect();
    if !lines.is_empty() {
        lines.insert(0, "\nafter a power failure".to_owned());
    }
    lines
}
