//! Core: which node a [direct](super::direct) download asks next.
//!
//! It stays with the node that answered last, as long as that is listed. Otherwise it follows the order of the list, and
//! leaves out nodes that have failed lately.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use machine::lazy_root::Holder;

/// How long a node is left out that could not be reached. It then comes after those that have not failed.
const DOWN: Duration = Duration::from_secs(2);
/// How long a node is left out that has sent wrong bytes.
const WRONG: Duration = Duration::from_secs(60);

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Delivered,
    /// The node works, but lacks the chunk or is busy.
    Declined,
    Failed,
    WrongBytes,
}

#[derive(Default)]
pub(super) struct Ranking {
    holders: Vec<Holder>,
    last: Option<Holder>,
    /// Until when the nodes are left out whose last request failed.
    failed: HashMap<Holder, Instant>,
}

impl Ranking {
    /// Takes a new list.
    pub(super) fn set(&mut self, holders: Vec<Holder>) {
        self.failed.retain(|holder, _| holders.contains(holder));
        self.holders = holders;
    }

    pub(super) fn holders(&self) -> &[Holder] {
        &self.holders
    }

    /// Returns the best node that was not `asked` for a chunk yet.
    pub(super) fn next(&self, now: Instant, asked: &HashSet<Holder>) -> Option<&Holder> {
        let is_ready = |holder: &&Holder| self.failed.get(holder).is_none_or(|until| *until <= now);
        let ready = self.holders.iter().filter(|holder| !asked.contains(holder)).filter(is_ready);
        ready.min_by_key(|holder| (self.last.as_ref() != Some(holder), self.failed.get(holder)))
    }

    pub(super) fn note(&mut self, now: Instant, holder: Holder, outcome: Outcome) {
        self.last.take_if(|last| *last == holder);
        self.failed.remove(&holder);
        match outcome {
            Outcome::Delivered => self.last = Some(holder),
            Outcome::Declined => {}
            Outcome::Failed => _ = self.failed.insert(holder, now + DOWN),
            Outcome::WrongBytes => _ = self.failed.insert(holder, now + WRONG),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(port: u16) -> Holder {
        Holder { address: ([127, 0, 0, 1], port).into(), private: None }
    }

    #[test]
    fn the_reader_stays_with_a_node_that_answers_and_returns_last_to_those_that_failed() {
        let (mut ranking, now) = (Ranking::default(), Instant::now());
        let order = |ranking: &Ranking, now| {
            let mut asked = HashSet::new();
            let next = || ranking.next(now, &asked).cloned().inspect(|it| _ = asked.insert(it.clone()));
            std::iter::from_fn(next).map(|it| it.address.port()).collect::<Vec<_>>()
        };
        ranking.set([1, 2, 3, 4].map(holder).into());
        assert_eq!(order(&ranking, now), [1, 2, 3, 4]);
        for (port, outcome) in
            [(1, Outcome::WrongBytes), (2, Outcome::Failed), (3, Outcome::Declined), (4, Outcome::Delivered)]
        {
            ranking.note(now, holder(port), outcome);
        }
        assert_eq!(order(&ranking, now), [4, 3]);
        assert_eq!(order(&ranking, now + DOWN), [4, 3, 2]);
        assert_eq!(order(&ranking, now + WRONG), [4, 3, 2, 1]);
        ranking.set([1, 3].map(holder).into());
        assert_eq!(order(&ranking, now), [3]);
    }
}
