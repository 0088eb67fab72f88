//! Records that say which nodes have something that only few have. The exchange knows that only of its peers.

use std::collections::BTreeSet;

use fabric::id::{Hash, NodeId};
use fabric::swarm::{MAX_AGE, MemberInfo, NewRecord, SwarmHandle};

/// The value of a record whose author has the thing. An empty value withdraws that.
const HELD: [u8; 1] = [1];

/// Says that of the things of a `topic`, this node has exactly those that are `held`. Writes only what has changed.
pub(crate) async fn announce(swarm: &SwarmHandle, topic: u8, held: &BTreeSet<Hash>) {
    let held: BTreeSet<Vec<u8>> = held.iter().map(|hash| hash.as_bytes().to_vec()).collect();
    let own =
        swarm.records(topic).await.into_iter().filter(|it| it.author == swarm.node() && it.value == HELD);
    let announced = own.map(|record| record.key).collect();
    let record = |key: &Vec<u8>| {
        let (value, lifetime) =
            if held.contains(key) { (HELD.to_vec(), None) } else { (Vec::new(), Some(MAX_AGE)) };
        NewRecord { topic, key: key.clone(), value, lifetime }
    };
    let changes: Vec<_> = held.symmetric_difference(&announced).map(record).collect();
    if !changes.is_empty()
        && let Err(error) = swarm.put_records(changes).await
    {
        tracing::warn!(%error, "other nodes do not learn which boot files this one has");
    }
}

/// Returns the other nodes that are online, and say that they have `thing`.
pub(crate) async fn of(swarm: &SwarmHandle, topic: u8, thing: Hash) -> Vec<MemberInfo> {
    let records =
        swarm.records(topic).await.into_iter().filter(|it| it.key == thing.as_bytes() && it.value == HELD);
    let authors: BTreeSet<NodeId> =
        records.map(|it| it.author).filter(|node| *node != swarm.node()).collect();
    swarm.members().iter().filter(|member| authors.contains(&member.node)).cloned().collect()
}
