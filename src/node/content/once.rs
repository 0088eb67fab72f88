//! Reads and writes the replicated records that say which [one-time boots](model::foreign::once) are still pending.
//!
//! The code calls a one-time boot an order. A signed order is pending while it has an "active" record and no "done" record.

pub(crate) mod absence;

use std::collections::BTreeSet;
use std::time::Duration;

use fabric::id::Hash;
use fabric::swarm::{RecordError, SwarmHandle};
use model::foreign::once::{self, Orders};

use crate::topic::{self, ACTIVE_ORDERS, DONE_ORDERS};

/// How long a node waits for the records of a new peer, and how often it looks.
const CATCH_UP: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(100);

/// Returns the orders that wait for their machines.
pub(crate) async fn pending(swarm: &SwarmHandle) -> Orders {
    let mut orders = swarm.heads(|heads| once::signed(heads, operator::publish::now()));
    if !orders.is_empty() {
        let active = keys(swarm, ACTIVE_ORDERS).await;
        let done = keys(swarm, DONE_ORDERS).await;
        orders.retain(|_, order| active.contains(&key(order.id)) && !done.contains(&key(order.id)));
    }
    orders
}

/// Activates signed orders.
pub(crate) async fn activate(swarm: &SwarmHandle, orders: &[Hash]) -> Result<(), RecordError> {
    write(swarm, ACTIVE_ORDERS, orders).await
}

/// Marks an order as done, because its machine is about to start the image. Returns false if it was not pending.
pub(crate) async fn finish(swarm: &SwarmHandle, order: Hash) -> Result<bool, RecordError> {
    // A node that has just joined may have the "active" record of an order, and not yet the "done" record.
    let caught_up = async {
        while !swarm.peers().is_empty() && !swarm.has_all_records().await {
            tokio::time::sleep(POLL).await;
        }
    };
    let _ = tokio::time::timeout(CATCH_UP, caught_up).await;
    let counts = pending(swarm).await.values().any(|pending| pending.id == order);
    if counts {
        write(swarm, DONE_ORDERS, &[order]).await?;
    }
    Ok(counts)
}

/// Writes records, and waits until the peers have the last one.
async fn write(swarm: &SwarmHandle, topic: u8, orders: &[Hash]) -> Result<(), RecordError> {
    let record = |order: &Hash| topic::record(topic, key(*order), Vec::new());
    swarm.put_records(orders.iter().map(record).collect()).await?;
    if let Some(last) = orders.last() {
        swarm.confirm_record(topic, key(*last)).await;
    }
    Ok(())
}

fn key(order: Hash) -> Vec<u8> {
    order.as_bytes().to_vec()
}

async fn keys(swarm: &SwarmHandle, topic: u8) -> BTreeSet<Vec<u8>> {
    swarm.records(topic).await.into_iter().map(|record| record.key).collect()
}
