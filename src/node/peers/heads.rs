//! Saves the signed heads in the store, for the node's next start.
//!
//! [`HeadWriter`] reads `heads`, and writes no subject (state that the node's tasks share).
//! Aborting it loses nothing: nodes exchange the heads again.

use std::sync::Arc;

use fabric::heads::Heads;
use fabric::store::Store;
use fabric::swarm::SwarmHandle;
use operator::publish::save_heads;
use tokio::sync::Mutex;

use crate::subjects::{Reader, Revision};
use crate::supervisor::{OnFailure, Stops, Task};

/// Held from reading the swarm's heads until the store has what follows from them, so that an older table of heads
/// never replaces a newer one.
pub(crate) type HeadsLock = Arc<Mutex<()>>;

/// Writes the swarm's heads to the store, unless it has them.
pub(crate) async fn save(store: &Store, swarm: &SwarmHandle, lock: &HeadsLock) -> anyhow::Result<()> {
    let _lock = lock.lock().await;
    let signed = swarm.heads(Heads::to_store);
    let store = store.clone();
    tokio::task::spawn_blocking(move || save_heads(&store, &signed)).await?
}

pub(crate) struct HeadWriter {
    pub(crate) store: Store,
    pub(crate) swarm: SwarmHandle,
    pub(crate) lock: HeadsLock,
    pub(crate) heads: Reader<Revision>,
}

impl Task for HeadWriter {
    const NAME: &'static str = "head-writer";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut written = Revision::default();
        loop {
            written = self.heads.wait(|now| (*now != written).then_some(*now)).await;
            if let Err(error) = save(&self.store, &self.swarm, &self.lock).await {
                tracing::warn!("cannot store the signed heads: {error:#}");
            }
        }
    }
}
