//! Records that describe this node itself.

use fabric::swarm::{NewRecord, RecordError, Succession, SwarmHandle};
use linux::mac::Mac;

/// Replicates records that replace those which the machine `mac` wrote under its earlier keys.
pub(crate) async fn put(
    swarm: &SwarmHandle,
    mac: Option<Mac>,
    records: Vec<NewRecord>,
) -> Result<(), RecordError> {
    let Some(Mac(mac)) = mac else { return swarm.put_records(records).await };
    swarm
        .put_replaceable(records.into_iter().map(|record| (record, Succession::Machine(mac))).collect())
        .await
}
