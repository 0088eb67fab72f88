//! The new records of a topic, for tasks that would otherwise read all records after each change.

use std::sync::{Arc, Weak};

use fabric::swarm::Record;
use parking_lot::Mutex;

use super::RecordTable;

/// Most records that wait for one task: a few hundred kB. After more of them, the task reads the whole topic.
const MAX_WAITING: usize = 1024;

/// The records that wait for a task; `None` if some are missing.
type Inbox = Mutex<Option<Vec<Record>>>;

/// The tasks that get the new records of one topic.
#[derive(Default)]
pub(super) struct Subscribers(Mutex<Vec<Weak<Inbox>>>);

impl Subscribers {
    pub(super) fn add(&self, table: Arc<dyn RecordTable>) -> RecordSubscription {
        let inbox = Arc::default();
        let mut inboxes = self.0.lock();
        inboxes.retain(|inbox| inbox.strong_count() > 0);
        inboxes.push(Arc::downgrade(&inbox));
        RecordSubscription { inbox, table }
    }

    /// Gives each task a copy of a record that the table has taken.
    pub(super) fn deliver(&self, record: &Record) {
        for inbox in self.0.lock().iter().filter_map(Weak::upgrade) {
            let mut inbox = inbox.lock();
            match &mut *inbox {
                Some(records) if records.len() < MAX_WAITING => records.push(record.clone()),
                _ => *inbox = None,
            }
        }
    }

    /// Makes each task read the whole topic.
    pub(super) fn reset(&self) {
        for inbox in self.0.lock().iter().filter_map(Weak::upgrade) {
            *inbox.lock() = None;
        }
    }
}

/// Collects the records of a topic that arrive, or that this node writes. It does not report those that the table drops.
pub(crate) struct RecordSubscription {
    inbox: Arc<Inbox>,
    table: Arc<dyn RecordTable>,
}

impl RecordSubscription {
    /// Returns the records since the last call, in the order of their arrival.
    ///
    /// Returns `None` at the first call, and after too many records. The caller must then read the whole topic.
    pub(crate) fn take(&self) -> Option<Vec<Record>> {
        let mut records = self.inbox.lock().replace(Vec::new())?;
        self.table.remove_revoked(&mut records);
        Some(records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::machine_states::States;
    use crate::tables::memory::MemorySwarm;
    use crate::topic::{self, FAULTS, STATES};
    use crate::transfer::copies::tests::node;

    #[tokio::test]
    async fn a_task_gets_each_new_record_of_its_topic_or_learns_that_some_are_missing() {
        let swarm = MemorySwarm::new();
        let [other, own] = [1, 2].map(|number| swarm.join(node(number, 0)));
        let states = own.topics.get::<States>();
        let news = states.news();
        let records = |topic, count| vec![topic::record(topic, Vec::new(), Vec::new()); count];
        assert_eq!(news.take(), None);

        other.table().put_records([records(FAULTS, 1), records(STATES, 1)].concat()).await.unwrap();
        states.write(records(STATES, 1)).await.unwrap();
        let authors: Vec<_> = news.take().unwrap().iter().map(|record| record.author).collect();
        assert_eq!(authors, [other.options.node, own.options.node]);

        other.table().put_records(records(STATES, MAX_WAITING + 2)).await.unwrap();
        assert_eq!(news.take(), None);
        assert_eq!(news.take(), Some(Vec::new()));
    }
}
