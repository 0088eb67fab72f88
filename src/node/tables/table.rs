//! The interface to the swarm's table of replicated records, as undecoded bytes.

use async_trait::async_trait;
use fabric::id::NodeId;
use fabric::swarm::{NewRecord, Record, RecordError, Succession, SwarmHandle};
use linux::mac::Mac;
use operator::revoked;

use crate::topic::{DONE_ORDERS, ENDED_MARKS};

/// Reads the records of all nodes, and writes those of this one. [`SwarmHandle`] describes the methods.
///
/// Records outlast their author by days, so reads leave out the records of revoked members.
#[async_trait]
pub(crate) trait RecordTable: Send + Sync {
    /// Returns the author of the records that this node writes.
    fn author(&self) -> NodeId;
    /// Removes the records of revoked members, as [`Self::records`] does.
    fn remove_revoked(&self, records: &mut Vec<Record>);
    async fn records(&self, topic: u8) -> Vec<Record>;
    async fn put_records(&self, records: Vec<NewRecord>) -> Result<(), RecordError>;
    async fn put_replaceable(&self, records: Vec<(NewRecord, Succession)>) -> Result<(), RecordError>;
    async fn confirm_record(&self, topic: u8, key: Vec<u8>) -> usize;
    async fn has_all_records(&self) -> bool;
}

impl dyn RecordTable {
    /// Replicates records about this node. They replace those which the machine `mac` wrote under its earlier keys.
    pub(crate) async fn put_about_node(
        &self,
        mac: Option<Mac>,
        records: Vec<NewRecord>,
    ) -> Result<(), RecordError> {
        let Some(Mac(mac)) = mac else { return self.put_records(records).await };
        self.put_replaceable(records.into_iter().map(|record| (record, Succession::Machine(mac))).collect())
            .await
    }
}

#[async_trait]
impl RecordTable for SwarmHandle {
    fn author(&self) -> NodeId {
        self.node()
    }

    fn remove_revoked(&self, records: &mut Vec<Record>) {
        // These two topics count even from a revoked author. Otherwise an installer would run twice, and a mark would return.
        let is_kept = |record: &Record| {
            record.author == self.node() || [DONE_ORDERS, ENDED_MARKS].contains(&record.topic)
        };
        self.heads(|heads| {
            let is_revoked = |author| !heads.admits(author) && revoked::is_revoked(heads, author);
            if revoked::is_any(heads) {
                records.retain(|record| is_kept(record) || !is_revoked(record.author));
            }
        });
    }

    async fn records(&self, topic: u8) -> Vec<Record> {
        let mut records = Self::records(self, topic).await;
        self.remove_revoked(&mut records);
        records
    }

    async fn put_records(&self, records: Vec<NewRecord>) -> Result<(), RecordError> {
        Self::put_records(self, records).await
    }

    async fn put_replaceable(&self, records: Vec<(NewRecord, Succession)>) -> Result<(), RecordError> {
        Self::put_replaceable(self, records).await
    }

    async fn confirm_record(&self, topic: u8, key: Vec<u8>) -> usize {
        Self::confirm_record(self, topic, key).await
    }

    async fn has_all_records(&self) -> bool {
        Self::has_all_records(self).await
    }
}
