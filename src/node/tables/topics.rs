//! Presents the records of one topic (one kind of record, such as leases) as a typed value whose changes a task can await.

use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use fabric::swarm::{NewRecord, Record, RecordError, Succession};
use futures::future::BoxFuture;
use linux::mac::Mac;

use super::RecordTable;
use super::news::{RecordSubscription, Subscribers};
use crate::subjects::{Input, Reader, Revision, Writer};
use crate::topic;

/// What all records of a topic say together.
pub(crate) trait Contents {
    /// The number of the topic, from [`topic`].
    const TOPIC: u8;

    /// Decodes the records of all nodes. It skips those that it cannot read.
    fn decode(records: Vec<Record>) -> Self;
}

/// All topics of a node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Topics {
    table: Arc<dyn RecordTable>,
    /// The revision of each topic, indexed by the topic's number.
    revisions: Arc<[Writer<Revision>]>,
    /// The subscribers of each topic, indexed by the topic's number.
    subscribers: Arc<[Subscribers]>,
}

impl Topics {
    pub(crate) fn new(table: Arc<dyn RecordTable>) -> Self {
        let highest = topic::eviction_order().into_iter().max().unwrap_or(0);
        Self {
            table,
            revisions: (0..=highest).map(|_| Writer::default()).collect(),
            subscribers: (0..=highest).map(|_| Subscribers::default()).collect(),
        }
    }

    pub(crate) fn get<T: Contents>(&self) -> Topic<T> {
        Topic { raw: self.raw(T::TOPIC), contents: PhantomData }
    }

    fn raw(&self, number: u8) -> RawTopic {
        RawTopic { number, topics: self.clone(), revision: self.revisions[usize::from(number)].reader() }
    }

    /// Notifies the readers of the topics of these `records`, which have arrived from other nodes.
    pub(crate) fn note_arrival(&self, records: &[Record]) {
        for record in records {
            if let Some(subscribers) = self.subscribers.get(usize::from(record.topic)) {
                subscribers.deliver(record);
            }
        }
        for (number, revision) in self.revisions.iter().enumerate() {
            if records.iter().any(|record| usize::from(record.topic) == number) {
                revision.advance();
            }
        }
    }
}

/// Reads and writes the records of a topic. All that does not depend on their type is in [`RawTopic`].
///
/// As an input of `any_change`, it changes when records arrive from other nodes. It does not when they expire, or when
/// this node writes one, unless the writer calls [`RawTopic::notify`].
pub(crate) struct Topic<T> {
    raw: RawTopic,
    contents: PhantomData<fn() -> T>,
}

impl<T: Contents> Topic<T> {
    /// Returns what all nodes have written, this one included.
    pub(crate) async fn read(&self) -> T {
        T::decode(self.raw.records().await)
    }

    /// Like [`Self::read`], but decodes only the records whose key `is_wanted`.
    pub(crate) async fn read_some(&self, is_wanted: impl Fn(&[u8]) -> bool) -> T {
        let mut records = self.raw.records().await;
        records.retain(|record| is_wanted(&record.key));
        T::decode(records)
    }
}

impl<T> Clone for Topic<T> {
    fn clone(&self) -> Self {
        Self { raw: self.raw.clone(), contents: PhantomData }
    }
}

impl<T> Deref for Topic<T> {
    type Target = RawTopic;

    fn deref(&self) -> &RawTopic {
        &self.raw
    }
}

impl<T> Input for Topic<T> {
    fn next_change(&mut self) -> BoxFuture<'_, ()> {
        self.raw.revision.next_change()
    }

    fn mark_seen(&mut self) {
        self.raw.revision.mark_seen();
    }
}

/// A [`Topic`] without its type, so that its code is compiled once.
#[derive(Clone)]
pub(crate) struct RawTopic {
    number: u8,
    topics: Topics,
    revision: Reader<Revision>,
}

impl RawTopic {
    pub(crate) fn number(&self) -> u8 {
        self.number
    }

    /// Returns the records of all nodes, undecoded.
    pub(crate) async fn records(&self) -> Vec<Record> {
        self.topics.table.records(self.number).await
    }

    /// Starts to collect the new records.
    pub(crate) fn news(&self) -> RecordSubscription {
        self.subscribers().add(Arc::clone(&self.topics.table))
    }

    fn subscribers(&self) -> &Subscribers {
        &self.topics.subscribers[usize::from(self.number)]
    }

    /// Returns a record of this node as readers get it.
    fn as_read(&self, new: &NewRecord) -> Record {
        debug_assert_eq!(new.topic, self.number);
        let NewRecord { topic, key, value, .. } = new.clone();
        Record { topic, key, value, author: self.topics.table.author(), age: Duration::ZERO }
    }

    /// Delivers the `written` records to the subscribers.
    /// After an error the table may have only some of the records, so the subscribers must read the whole topic again.
    fn note_write(&self, written: &[Record], result: Result<(), RecordError>) -> Result<(), RecordError> {
        match result {
            Ok(()) => written.iter().for_each(|record| self.subscribers().deliver(record)),
            Err(_) => self.subscribers().reset(),
        }
        result
    }

    /// Returns a value that differs after each change.
    pub(crate) fn revision(&self) -> Revision {
        self.revision.get()
    }

    /// Wakes the readers of the topic on this node.
    pub(crate) fn notify(&self) {
        self.topics.revisions[usize::from(self.number)].advance();
    }

    /// Replicates records in this node's name.
    pub(crate) async fn write(&self, records: Vec<NewRecord>) -> Result<(), RecordError> {
        let written: Vec<_> = records.iter().map(|record| self.as_read(record)).collect();
        self.note_write(&written, self.topics.table.put_records(records).await)
    }

    /// Replicates records that other nodes' records may replace once this node is dead.
    pub(crate) async fn write_replaceable(
        &self,
        records: Vec<(NewRecord, Succession)>,
    ) -> Result<(), RecordError> {
        let written: Vec<_> = records.iter().map(|(record, _)| self.as_read(record)).collect();
        self.note_write(&written, self.topics.table.put_replaceable(records).await)
    }

    /// Sends this node's record with this `key` to all peers, and returns how many have confirmed its arrival.
    pub(crate) async fn confirm(&self, key: Vec<u8>) -> usize {
        self.topics.table.confirm_record(self.number, key).await
    }

    /// Replicates records about this node. They replace those which the machine `mac` wrote under its earlier keys.
    pub(crate) async fn write_about_node(
        &self,
        mac: Option<Mac>,
        records: Vec<NewRecord>,
    ) -> Result<(), RecordError> {
        let written: Vec<_> = records.iter().map(|record| self.as_read(record)).collect();
        self.note_write(&written, self.topics.table.put_about_node(mac, records).await)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::subjects::any_change;
    use crate::tables::memory::MemorySwarm;
    use crate::transfer::copies::tests::node;

    struct Count(usize);

    impl Contents for Count {
        const TOPIC: u8 = topic::LOST_HEADS;

        fn decode(records: Vec<Record>) -> Self {
            Self(records.len())
        }
    }

    fn has_changed(topic: &mut Topic<Count>) -> bool {
        any_change([topic]).now_or_never().is_some()
    }

    #[tokio::test]
    async fn a_topic_changes_only_with_its_own_records_from_other_nodes_or_when_notified() {
        let swarm = MemorySwarm::new();
        let [writer, reader] = [1, 2].map(|number| swarm.join(node(number, 0)));
        let mut written = writer.topics.get::<Count>();
        let mut read = reader.topics.get::<Count>();
        let record = |number| vec![topic::record(number, Vec::new(), Vec::new())];

        writer.table().put_records(record(topic::FAULTS)).await.unwrap();
        assert!(!has_changed(&mut read));
        written.write(record(Count::TOPIC)).await.unwrap();
        assert!(has_changed(&mut read) && !has_changed(&mut read));
        assert_eq!(read.read().await.0, 1);

        assert!(!has_changed(&mut written));
        written.notify();
        assert!(has_changed(&mut written) && !has_changed(&mut read));
    }
}
