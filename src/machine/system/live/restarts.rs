//! Predicts the units that a change restarts, for `config set`. The rules are those of a running machine.

use std::collections::{BTreeMap, BTreeSet};

use config::configuration::system::System;
use linux::root_dir::Node;

use super::action::Action;
use super::persistent::Persistent;
use super::{SystemChange, Units};
use crate::system::units::DIRECTORIES;
use crate::system::{Applied, Root, plan};

/// Returns the units that a machine restarts when `past` becomes `system`, if they run. `root` is its image.
pub fn restarts(past: &System, system: &System, root: &Root, has_systemd: bool) -> BTreeSet<String> {
    let before = Files::of(past, root);
    let after = Files::of(system, root);
    let mut applied = Applied::default();
    for path in before.planned.keys().chain(after.planned.keys()) {
        let old = before.node(path);
        let new = after.node(path);
        if old != new {
            let is_removed = matches!(old, Node::File { .. }) && !after.planned.contains_key(path);
            applied.note(path, new != Node::Nothing, is_removed && new == Node::Nothing);
        }
    }
    let units = Units::of(past);
    let lasting = Persistent::of(past);
    let change =
        SystemChange { past: Some(&units), lasting: &lasting, system, applied: &applied, has_systemd };
    let restarted = |action| match action {
        // For a new unit this action is its first start.
        Action::Restart(unit) => Some(unit).filter(|unit| before.has_unit(unit)),
        Action::TryRestart(unit) => Some(unit),
        _ => None,
    };
    change.actions(|unit| after.has_unit(unit)).into_iter().filter_map(restarted).collect()
}

/// The files of an image, overlaid with the files that a configuration would write.
struct Files<'a> {
    root: &'a Root,
    planned: BTreeMap<String, Node>,
}

impl<'a> Files<'a> {
    fn of(system: &System, root: &'a Root) -> Self {
        Self { root, planned: plan::preview(system, root).0.into_iter().collect() }
    }

    fn node(&self, path: &str) -> Node {
        let of_image = || self.root.node(path).unwrap_or(Node::Nothing);
        self.planned.get(path).cloned().unwrap_or_else(of_image)
    }

    fn has_unit(&self, name: &str) -> bool {
        DIRECTORIES.iter().any(|directory| self.node(&format!("{directory}/{name}")) != Node::Nothing)
    }
}
