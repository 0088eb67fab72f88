//! Keeps the table within its capacity, which grows with the fabric.

use super::{Authorship, Table};
use crate::id::NodeId;
use crate::swarm::members::MAX_MEMBERS;
use crate::swarm::records::authors::Authors;
use crate::swarm::records::{Draft, MAX_KEY, MAX_RECORDS};

/// Capacity per member. A member writes six records and at times two more, and the node that booted it writes two.
/// The rest is for one-time boots, and for the records that announce which nodes hold an image.
const RECORDS_PER_MEMBER: usize = 12;
/// The capacity changes in steps of so many members, so that nodes agree on it while machines come and go.
const MEMBERS_PER_STEP: usize = 1024;
/// Most evicted records of its own that a node remembers. It renews a few dozen at most.
const MAX_EVICTED: usize = 256;

/// Returns the capacity for a fabric of so many live members.
fn capacity_for(members: usize) -> usize {
    (members.min(MAX_MEMBERS).next_multiple_of(MEMBERS_PER_STEP) * RECORDS_PER_MEMBER).max(MAX_RECORDS)
}

impl Table {
    /// Sets the order in which topics are evicted.
    pub(crate) fn set_eviction_order(&mut self, topics: Vec<u8>) {
        self.authors = Authors::new(topics);
        for (author, (topic, _)) in self.newest.keys() {
            self.authors.add(*author, *topic, self.live.contains(*author));
        }
        self.make_room();
    }

    /// Sets the number of live members.
    pub(crate) fn set_members(&mut self, members: usize) {
        self.capacity = capacity_for(members);
        self.make_room();
    }

    /// Evicts records until the table is within its capacity.
    pub(super) fn make_room(&mut self) {
        while self.newest.len() > self.capacity {
            let loser = self.authors.loser(self.capacity, |author| self.topics_of(author));
            let Some((author, topic)) = loser else { return };
            let range = (author, (topic, Vec::new()))..=(author, (topic, vec![u8::MAX; MAX_KEY]));
            let Some(((_, key), newest)) = self.newest.range(range).next_back() else { return };
            let key = key.clone();
            if newest.authorship == Authorship::Renewed
                && self.evicted.len() < MAX_EVICTED
                && let Some(draft) = self.stored(newest).and_then(|stored| stored.draft(None))
            {
                self.evicted.insert(key.clone(), draft);
            }
            self.remove(author, key);
        }
    }

    /// Returns the topics of an author's records, without visiting each record.
    fn topics_of(&self, author: NodeId) -> Vec<u8> {
        let mut topics = Vec::new();
        let mut next = Some(0);
        while let Some(from) = next
            && let Some(((found, (topic, _)), _)) = self.newest.range((author, (from, Vec::new()))..).next()
            && *found == author
        {
            topics.push(*topic);
            next = topic.checked_add(1);
        }
        topics
    }

    /// Returns the evicted records that this node renews, once there is room for them again.
    pub(super) fn take_evicted(&mut self) -> Vec<Draft> {
        if self.newest.len() + self.evicted.len() > self.capacity {
            return Vec::new();
        }
        std::mem::take(&mut self.evicted).into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_fabric_gets_a_larger_table() {
        assert_eq!([1, 4096].map(capacity_for), [MAX_RECORDS; 2]);
        assert_eq!([9_300, 10_000].map(capacity_for), [122_880; 2]);
        assert_eq!(capacity_for(usize::MAX), 4 * MAX_RECORDS);
    }
}
