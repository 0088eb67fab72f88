//! Decides which marks on machines a boot has ended.
//!
//! A node that leaves a running fabric misses its boots. If the fabric has lost its records when the node returns,
//! the node cannot tell which marks have ended. It then treats all of them as ended: a false alert is better than a
//! dead machine that raises none.

use std::time::Duration;

use fabric::swarm::MAX_AGE;
use operator::marks::Generations;
use serde::{Deserialize, Serialize};

/// The age at which an end needs a new record, a day before the old one expires.
const RENEW: Duration = MAX_AGE.saturating_sub(Duration::from_hours(24));

/// A record which says that a machine has booted while its mark had this generation.
#[derive(Debug)]
pub(super) struct End {
    pub(super) machine: String,
    pub(super) generation: u64,
    pub(super) age: Duration,
}

/// What a node knows about the marks that a boot ends. Field names are a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct EndedMarks {
    ended: Generations,
    /// The marks that may have ended while this node was away.
    doubted: Generations,
}

impl EndedMarks {
    /// Notes the `ends` of the current `marks`, and forgets other marks. Returns the ends that need a new record.
    pub(super) fn learn(&mut self, marks: &Generations, ends: &[End]) -> Generations {
        self.ended.retain(|machine, generation| marks.get(machine) == Some(generation));
        self.doubted.retain(|machine, generation| marks.get(machine) == Some(generation));
        let ends: Vec<&End> =
            ends.iter().filter(|end| marks.get(&end.machine) == Some(&end.generation)).collect();
        for end in &ends {
            self.ended.insert(end.machine.clone(), end.generation);
            self.doubted.remove(&end.machine);
        }
        let mut expiring = self.ended.clone();
        for end in ends.iter().filter(|end| end.age < RENEW) {
            expiring.remove(&end.machine);
        }
        expiring
    }

    /// Returns those of the `marks` that are not known to have ended.
    pub(super) fn open(&self, marks: &Generations) -> Generations {
        let mut open = marks.clone();
        open.retain(|machine, generation| self.ended.get(machine) != Some(generation));
        open
    }

    /// Returns the marks that have ended, or may have.
    pub(super) fn inactive(&self) -> Generations {
        let mut inactive = self.ended.clone();
        inactive.extend(self.doubted.clone());
        inactive
    }

    /// Notes that this node stops while the nodes named in `others` run. The open marks become doubted, unless each of
    /// those nodes has an open mark itself, and so is being switched off.
    pub(super) fn leave(&mut self, marks: &Generations, others: &[String]) {
        let open = self.open(marks);
        if others.iter().any(|name| !open.contains_key(name)) {
            self.doubted = open;
        }
    }

    pub(super) fn has_doubts(&self) -> bool {
        !self.doubted.is_empty()
    }

    /// Decides about the doubted marks, because the node has met other nodes.
    ///
    /// If the fabric `remembers` the time of this node's absence, its records say which marks have ended. Otherwise all
    /// of them count as ended.
    pub(super) fn resolve(&mut self, remembers: bool) {
        let doubted = std::mem::take(&mut self.doubted);
        if !remembers {
            self.ended.extend(doubted);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marks(all: &[(&str, u64)]) -> Generations {
        all.iter().map(|(machine, generation)| ((*machine).to_owned(), *generation)).collect()
    }

    fn end(machine: &str, generation: u64, age: Duration) -> End {
        End { machine: machine.into(), generation, age }
    }

    #[test]
    fn an_end_is_written_again_before_its_record_expires_and_after_it_is_lost() {
        let signed = marks(&[("n1", 3), ("n2", 3)]);
        let ended = marks(&[("n1", 3)]);
        let mut memory = EndedMarks::default();
        let young = [end("n1", 3, Duration::ZERO), end("n2", 2, Duration::ZERO), end("stranger", 1, RENEW)];
        assert_eq!(memory.learn(&signed, &young), marks(&[]));
        assert_eq!(memory.learn(&signed, &[end("n1", 3, RENEW)]), ended);
        assert_eq!(memory.learn(&signed, &[end("n1", 3, RENEW), end("n1", 3, Duration::ZERO)]), marks(&[]));
        assert_eq!(memory.learn(&signed, &[]), ended);
        assert_eq!(memory.inactive(), ended);

        memory.learn(&marks(&[("n1", 4)]), &young);
        assert_eq!(memory, EndedMarks::default(), "a new mark counts");
    }

    #[test]
    fn marks_that_nobody_has_watched_end_with_the_records_of_the_fabric() {
        let signed = marks(&[("n1", 3)]);
        for (others, remembers, counts) in
            [(&[][..], false, true), (&["n1"], false, true), (&["n2"], true, true), (&["n2"], false, false)]
        {
            let others: Vec<String> = others.iter().map(|name| (*name).to_owned()).collect();
            let mut memory = EndedMarks::default();
            memory.leave(&signed, &others);
            assert_eq!(memory.inactive().is_empty(), others != ["n2"], "while it is alone after {others:?}");
            memory.resolve(remembers);
            assert_eq!(memory.learn(&signed, &[]).is_empty(), counts, "{others:?}, {remembers}");
            assert_eq!(memory.inactive().is_empty(), counts, "{others:?}, {remembers}");
        }
    }
}
