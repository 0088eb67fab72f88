//! Finds the records of different authors that describe the same thing, and decides which are obsolete.
//!
//! Such records are *rivals*. Only a dead author's record is ever obsolete, so no rival can remove the record of a live node.

use std::collections::BTreeSet;

use super::Succession;
use super::batch::{Key, LeafHash};
use crate::id::{Hash, NodeId};

/// The live nodes; `None` if all nodes count as live.
#[derive(Debug, Default)]
pub(super) struct Live(Option<Vec<NodeId>>);

impl Live {
    pub(super) fn only(nodes: impl Iterator<Item = NodeId>) -> Self {
        let mut nodes: Vec<_> = nodes.collect();
        nodes.sort_unstable();
        Self(Some(nodes))
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.0.as_ref().is_none_or(|nodes| nodes.binary_search(&node).is_ok())
    }
}

/// A record with a [`Succession`]. Rivals have the same subject, and so the same topic and key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rival {
    subject: LeafHash,
    counter: Option<u64>,
    author: NodeId,
}

impl Rival {
    pub(super) fn new(author: NodeId, (topic, key): &Key, succession: Succession) -> Self {
        let (subject, counter) = match succession {
            Succession::Counter(counter) => (LeafHash::of(&[&[0, *topic], key]), Some(counter)),
            Succession::Machine(mac) => (LeafHash::of(&[&[1, *topic], &mac, key]), None),
        };
        Self { subject, counter, author }
    }

    /// Whether this record makes `old` obsolete.
    ///
    /// Counters must be later both as numbers, so that no three records replace each other in a circle, and as serial
    /// numbers, so that a forged counter does not replace the one that follows it.
    fn replaces(&self, old: &Self, live: &Live) -> bool {
        let is_later = match self.counter.zip(old.counter) {
            Some((new, earlier)) => self > old && new - earlier <= u64::MAX / 2,
            None => live.contains(self.author),
        };
        is_later && !live.contains(old.author)
    }
}

/// All records that have a [`Succession`].
#[derive(Debug, Default)]
pub(super) struct Rivals(BTreeSet<Rival>);

impl Rivals {
    pub(super) fn insert(&mut self, record: Rival) {
        self.0.insert(record);
    }

    pub(super) fn remove(&mut self, record: &Rival) {
        self.0.remove(record);
    }

    /// Whether another record replaces this one.
    pub(super) fn is_obsolete(&self, record: &Rival, live: &Live) -> bool {
        !live.contains(record.author) && self.of(record).any(|other| other.replaces(record, live))
    }

    /// Returns the authors of the records that this one replaces, and its own if it is obsolete itself.
    pub(super) fn losers(&self, record: &Rival, live: &Live) -> Vec<NodeId> {
        let replaced = self.of(record).filter(|other| record.replaces(other, live)).map(|other| other.author);
        replaced.chain(self.is_obsolete(record, live).then_some(record.author)).collect()
    }

    /// Returns the other authors' records with the same subject.
    fn of(&self, record: &Rival) -> impl Iterator<Item = &Rival> {
        let first = Rival { counter: None, author: NodeId(Hash::from_bytes([0; 32])), ..*record };
        let same = self.0.range(first..).take_while(|other| other.subject == record.subject);
        same.filter(|other| other.author != record.author)
    }
}
