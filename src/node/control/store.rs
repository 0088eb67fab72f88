//! Changes of a store by an operator: made by the command itself, or by the node that has the store open.
//!
//! Defines the request and its result as they are sent over the node's control socket.

use std::path::PathBuf;

use fabric::exchange::ExchangeHandle;
use fabric::id::BlobId;
use fabric::store::{GcReport, Pin, Store, StoreError};
use serde::{Deserialize, Serialize};

/// A change of a store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StoreChange {
    /// Remove garbage.
    Collect,
    /// Add a pin.
    Pin(Pin),
    /// Remove a pin.
    Unpin {
        /// Name of the pin.
        name: String,
    },
    /// Set the size limit.
    Limit {
        /// Maximum size of the store in bytes.
        bytes: Option<u64>,
    },
    /// Hash these blobs, and drop their damaged chunks. A node fetches them again.
    Verify {
        /// The blobs.
        blobs: Vec<BlobId>,
    },
}

/// The result of a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Done {
    /// What was removed and what is kept.
    Collected(GcReport),
    /// The pin was added.
    Pinned,
    /// The pin was removed; false if there was none of that name.
    Unpinned(bool),
    /// The limit is set.
    Limited,
    /// The blobs were hashed.
    Verified,
}

/// A change for a node to make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreRequest {
    /// The store's directory as the client sees it, without symbolic links.
    pub store: PathBuf,
    /// The change.
    pub change: StoreChange,
}

/// Makes the change. Blocks.
///
/// # Errors
/// If the store operation fails.
pub fn apply(store: &Store, change: StoreChange) -> Result<Done, StoreError> {
    match change {
        StoreChange::Collect => store.gc().map(Done::Collected),
        StoreChange::Pin(pin) => store.pin(&pin).map(|()| Done::Pinned),
        StoreChange::Unpin { name } => store.unpin(&name).map(Done::Unpinned),
        StoreChange::Limit { bytes } => store.set_limit(bytes).map(|()| Done::Limited),
        StoreChange::Verify { blobs } => {
            for blob in blobs.iter().filter_map(|id| store.blob(id)) {
                blob.verify()?;
            }
            Ok(Done::Verified)
        }
    }
}

/// Makes the change in a running node, which stops serving what is removed.
pub(crate) async fn apply_in_node(
    store: Store,
    exchange: &ExchangeHandle,
    request: StoreRequest,
) -> anyhow::Result<Done> {
    let done = tokio::task::spawn_blocking(move || {
        anyhow::ensure!(
            std::fs::canonicalize(store.path()).is_ok_and(|path| path == request.store),
            "the running node uses the store {}, not {}: name the state directory of the right node with --state",
            store.path().display(),
            request.store.display()
        );
        anyhow::Ok(apply(&store, request.change)?)
    });
    let done = done.await??;
    if let Done::Collected(report) = &done {
        for blob in report.freed_blobs() {
            exchange.forget(blob).await;
        }
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use fabric::exchange::{Ban, Exchange, Message, Messenger};
    use fabric::id::{Hash, NodeId};
    use fabric::store::{Item, StoreOptions};

    use super::*;
    use crate::control::{self, Outcome, Request, ask_line, outcome, socket_path};

    /// A node without neighbours.
    struct Alone;

    impl Messenger for Alone {
        fn me(&self) -> NodeId {
            NodeId(Hash::of(b"node"))
        }

        fn send(&self, _: NodeId, _: Message) {}

        fn ban(&self, _: NodeId, _: Ban) {}

        fn bans(&self) -> BTreeMap<NodeId, Ban> {
            BTreeMap::new()
        }
    }

    /// Asks over a real control socket.
    async fn ask(state: &std::path::Path, store: PathBuf, change: StoreChange) -> Outcome<Done> {
        let request = Request::Store(StoreRequest { store, change });
        serde_json::from_str(&ask_line(&socket_path(state), &request, None).await.unwrap()).unwrap()
    }

    #[tokio::test]
    async fn a_node_changes_its_store_and_stops_serving_what_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().join("store");
        let (kept, garbage) = {
            let store = Store::open(&home, StoreOptions::default()).unwrap();
            (store.add_bytes(b"kept").unwrap(), store.add_bytes(b"garbage").unwrap())
        };
        let store = Store::open(&home, StoreOptions::default()).unwrap();
        let exchange = Exchange::start(store.clone(), Alone);
        for blob in [kept, garbage] {
            assert!(exchange.seed(&blob.blob).await.unwrap());
        }
        let listener = control::bind(&socket_path(dir.path())).unwrap();
        let node = tokio::spawn({
            let store = store.clone();
            let exchange = exchange.clone();
            async move {
                while let Some(mut pending) = control::next_request(&listener).await {
                    let Request::Store(request) = pending.request else { panic!("{:?}", pending.request) };
                    let done = apply_in_node(store.clone(), &exchange, request).await;
                    control::answer(&mut pending.stream, &outcome(done)).await.unwrap();
                }
            }
        });

        let path = std::fs::canonicalize(&home).unwrap();
        let pin = Pin { name: "kept".into(), item: Item::Blob(kept.blob), reason: "a reason".into() };
        let answered = ask(dir.path(), path.clone(), StoreChange::Pin(pin.clone())).await;
        assert_eq!(answered, Ok(Done::Pinned));
        assert_eq!(store.pins().unwrap(), [pin]);
        let answered = ask(dir.path(), path.clone(), StoreChange::Limit { bytes: Some(1000) }).await;
        assert_eq!((answered, store.limit()), (Ok(Done::Limited), Some(1000)));
        let Ok(Done::Collected(report)) = ask(dir.path(), path.clone(), StoreChange::Collect).await else {
            panic!("nothing collected")
        };
        assert!(report.freed_blobs().eq([garbage.blob]));
        let served = exchange.report().await.unwrap().blobs;
        assert_eq!(served.iter().map(|blob| blob.blob).collect::<Vec<_>>(), [kept.blob]);
        let unpin = StoreChange::Unpin { name: "kept".into() };
        assert_eq!(ask(dir.path(), path, unpin.clone()).await, Ok(Done::Unpinned(true)));

        let elsewhere = dir.path().to_path_buf();
        let Err(why) = ask(dir.path(), elsewhere, unpin).await else { panic!("another store") };
        assert!(why.contains("--state"), "{why}");
        node.abort();
    }
}
