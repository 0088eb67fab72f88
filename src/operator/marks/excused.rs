//! Decides which marked machines a command neither waits for nor fails on.

use std::collections::BTreeMap;

use fabric::heads::Heads;

use crate::marks::{self, Kind};

/// The marks `off` and `repair`, by the names of their machines in lower case.
#[derive(Debug, Default)]
pub struct MarkedMachines(BTreeMap<String, Kind>);

impl<'a> FromIterator<(&'a str, Kind)> for MarkedMachines {
    fn from_iter<I: IntoIterator<Item = (&'a str, Kind)>>(marks: I) -> Self {
        let excusing = marks.into_iter().filter(|(_, kind)| *kind != Kind::On);
        Self(excusing.map(|(name, kind)| (name.to_ascii_lowercase(), kind)).collect())
    }
}

impl MarkedMachines {
    /// Finds those of `names` that are in repair. Only a node knows whether a mark `off` has ended.
    #[must_use]
    pub fn without_node(heads: &Heads, names: &[String]) -> Self {
        let mark = |name| Some((name, marks::kind(heads, name)?));
        names.iter().map(String::as_str).filter_map(mark).collect::<Self>().in_repair()
    }

    /// Keeps only the machines in repair.
    #[must_use]
    pub fn in_repair(mut self) -> Self {
        self.0.retain(|_, kind| *kind == Kind::Repair);
        self
    }

    /// Excuses no machine if all the `chosen` ones are marked: then the operator means exactly those.
    #[must_use]
    pub fn unless_all<'a>(self, chosen: impl IntoIterator<Item = &'a str>) -> Self {
        if chosen.into_iter().all(|name| self.contains(name)) { Self::default() } else { self }
    }

    /// Returns the mark of the machine `name`.
    #[must_use]
    pub fn mark_of(&self, name: &str) -> Option<Kind> {
        self.0.get(&name.to_ascii_lowercase()).copied()
    }

    /// Whether a mark excuses the machine `name`.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.mark_of(name).is_some()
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
        let excused = |marked: MarkedMachines| ["n1", "N2", "n3", "n4"].map(|name| marked.contains(name));
        assert_eq!(excused(marked_machines()), [true, true, false, false]);
        assert_eq!(excused(marked_machines().in_repair()), [false, true, false, false]);
    }

    #[test]
    fn a_command_for_marked_machines_alone_excuses_none() {
        assert!(!marked_machines().unless_all(["n1", "n2"]).contains("n2"));
        assert!(marked_machines().unless_all(["n2", "n4"]).contains("n2"));
    }
}
