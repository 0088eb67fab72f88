//! Decides which node a [direct](super::direct) download asks next.
//!
//! It stays with the node that answered last, as long as that is listed. Otherwise it follows the order of the list, and
//! leaves out nodes that have failed lately.
//!
//! A request that takes long is *raced*: the next node gets it too, and the download stays with the faster one. That
//! needs no estimate of the possible speed. If all are equally slow, the first wins by its head start, and races pause.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use machine::lazy_root::Holder;

/// How long a node is left out that could not be reached. It then comes after those that have not failed.
const DOWN: Duration = Duration::from_secs(2);
/// How long a node is left out that has sent wrong bytes.
const WRONG: Duration = Duration::from_secs(60);
/// A request is raced after this time, and the time that its bytes take at [`GOOD_RATE`].
const RACE_AFTER: Duration = Duration::from_millis(100);
/// Bytes per second at which no other node is tried.
const GOOD_RATE: u64 = 4_000_000;
/// After a race that the first node has won, races pause for this many times its duration.
/// That bounds the bytes which a slow link of the client carries twice.
const PAUSE_FACTOR: u32 = 8;
/// The longest such pause: the next node may be faster than both.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Delivered,
    /// The node works, but lacks the chunk or is busy.
    Declined,
    Failed,
    /// The node has sent a wrong chunk, but not again after a request to check the chunk.
    Damaged,
    /// The node has sent a wrong chunk twice.
    WrongBytes,
    /// Another node has answered the same request sooner.
    Outrun,
}

#[derive(Default)]
pub(super) struct Ranking {
    holders: Vec<Holder>,
    last: Option<Holder>,
    /// Until when the nodes are left out whose last request failed.
    failed: HashMap<Holder, Instant>,
    /// No request is raced before this time.
    no_race_until: Option<Instant>,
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

    /// Returns when a request for `bytes` that begins `now` is raced.
    pub(super) fn race_at(&self, now: Instant, bytes: u64) -> Instant {
        let late = now + RACE_AFTER + Duration::from_millis(bytes.saturating_mul(1000) / GOOD_RATE);
        self.no_race_until.map_or(late, |until| until.max(late))
    }

    /// Records that a raced request, which `took` so long, has found no faster node.
    pub(super) fn raced_in_vain(&mut self, now: Instant, took: Duration) {
        self.no_race_until = Some(now + (took * PAUSE_FACTOR).min(LONGEST_PAUSE));
    }

    pub(super) fn note(&mut self, now: Instant, holder: Holder, outcome: Outcome) {
        if self.last.as_ref() == Some(&holder) {
            self.last = None;
        }
        self.failed.remove(&holder);
        match outcome {
            Outcome::Delivered => self.last = Some(holder),
            Outcome::Declined => {}
            Outcome::Outrun => _ = self.failed.insert(holder, now),
            Outcome::Failed | Outcome::Damaged => _ = self.failed.insert(holder, now + DOWN),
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
        let mut ranking = Ranking::default();
        let now = Instant::now();
        let order = |ranking: &Ranking, now| {
            let mut asked = HashSet::new();
            let next =
                || ranking.next(now, &asked).cloned().inspect(|holder| _ = asked.insert(holder.clone()));
            std::iter::from_fn(next).map(|holder| holder.address.port()).collect::<Vec<_>>()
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

    #[test]
    fn a_node_that_was_outrun_is_asked_last_and_races_pause_where_all_are_slow() {
        let mut ranking = Ranking::default();
        let now = Instant::now();
        ranking.set([1, 2].map(holder).into());
        ranking.note(now, holder(1), Outcome::Delivered);
        ranking.note(now, holder(1), Outcome::Outrun);
        assert_eq!(ranking.next(now, &HashSet::new()).unwrap().address.port(), 2);
        assert_eq!(ranking.next(now, &[holder(2)].into()).unwrap().address.port(), 1);

        let second = Duration::from_secs(1);
        assert_eq!(ranking.race_at(now, GOOD_RATE), now + RACE_AFTER + second);
        ranking.raced_in_vain(now, second);
        assert_eq!(ranking.race_at(now, 0), now + PAUSE_FACTOR * second);
        ranking.raced_in_vain(now, 60 * second);
        assert_eq!(ranking.race_at(now, 0), now + LONGEST_PAUSE);
    }
}
