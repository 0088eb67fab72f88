//! The machines that are marked as off or in repair. A command does not wait for them, and does not fail because of them.

use std::collections::BTreeMap;

use config::configuration::names::fold;
use fleet::Machine;
use model::text::Printable;
use operator::marks::{self, Kind};

use super::args::NodeArgs;
use super::target::TargetArgs;

/// The marks `off` and `repair`, by the names of their machines in lower case.
#[derive(Debug, Default)]
pub(super) struct MarkedMachines(BTreeMap<String, Kind>);

impl<'a> FromIterator<(&'a str, Kind)> for MarkedMachines {
    fn from_iter<I: IntoIterator<Item = (&'a str, Kind)>>(marks: I) -> Self {
        let excusing = marks.into_iter().filter(|(_, kind)| *kind != Kind::On);
        Self(excusing.map(|(name, kind)| (name.to_ascii_lowercase(), kind)).collect())
    }
}

impl MarkedMachines {
    /// Takes the marks from a node's description of the machines.
    pub(super) fn among(fleet: &[Machine]) -> Self {
        fleet
            .iter()
            .filter_map(|machine| Some((machine.name.as_str(), machine.mark.as_ref()?.kind)))
            .collect()
    }

    /// Asks the node.
    pub(super) fn ask(node: &NodeArgs) -> anyhow::Result<Self> {
        Ok(Self::among(&node.machines()?))
    }

    /// Finds the marks of `names` for a command that needs no node. Only a node knows whether a mark `off` has ended.
    pub(super) fn find(target: &TargetArgs, names: &[String]) -> anyhow::Result<Self> {
        let fabric = target.open()?;
        if target.status(&fabric)?.is_some() {
            return Self::ask(&target.node);
        }
        let mark = |name| Some((name, marks::kind(&fabric.heads, name)?));
        Ok(names.iter().map(String::as_str).filter_map(mark).collect::<Self>().in_repair())
    }

    /// Keeps only the machines in repair.
    pub(super) fn in_repair(mut self) -> Self {
        self.0.retain(|_, kind| *kind == Kind::Repair);
        self
    }

    /// Excuses no machine if all the `chosen` ones are marked: then the operator means exactly those.
    pub(super) fn unless_all<'a>(self, chosen: impl IntoIterator<Item = &'a str>) -> Self {
        if chosen.into_iter().all(|name| self.contains(name)) { Self::default() } else { self }
    }

    pub(super) fn mark_of(&self, name: &str) -> Option<Kind> {
        self.0.get(&name.to_ascii_lowercase()).copied()
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.mark_of(name).is_some()
    }

    /// Returns those of the `failing` machines that count, and names the others in a warning.
    ///
    /// `problem` completes "these machines".
    pub(super) fn sift<'a>(&self, failing: impl IntoIterator<Item = &'a str>, problem: &str) -> Vec<&'a str> {
        let (marked, others): (Vec<_>, Vec<_>) = failing.into_iter().partition(|name| self.contains(name));
        if !marked.is_empty() {
            eprintln!(
                "Warning: these machines {problem}, but are marked as off or in repair: {}",
                Printable::line(&fold(marked))
            );
        }
        others
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marked_machines() -> MarkedMachines {
        [("N1", Kind::Off), ("n2", Kind::Repair), ("n3", Kind::On)].into_iter().collect()
    }

    #[test]
    fn only_the_marks_off_and_repair_excuse_a_machine() {
        let all = ["n1", "N2", "n3", "n4"];
        assert_eq!(marked_machines().sift(all, "fail"), ["n3", "n4"]);
        assert_eq!(marked_machines().in_repair().sift(all, "fail"), ["n1", "n3", "n4"]);
    }

    #[test]
    fn a_command_for_marked_machines_alone_excuses_none() {
        assert!(!marked_machines().unless_all(["n1", "n2"]).contains("n2"));
        assert!(marked_machines().unless_all(["n2", "n4"]).contains("n2"));
    }
}
