//! Nodes in one process with store, exchange and HTTP server, and a switch for their messages.

pub mod conformance;
pub mod server;
pub mod stream;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fabric::exchange::{
    Ban, Exchange, ExchangeEvent, ExchangeHandle, Fetch, HttpSource, Message, Messenger, PeerHint, Priority,
};
use fabric::id::{BlobId, Hash, NodeId};
use fabric::store::{Store, StoreOptions};
use server::{Behaviour, Server};
use tempfile::TempDir;
use tokio::sync::{broadcast, mpsc};

/// Deadline of every wait in these tests.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns pseudo-random bytes.
pub fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    let mut hasher = blake3::Hasher::new();
    hasher.update(&seed.to_le_bytes());
    hasher.finalize_xof().fill(&mut bytes);
    bytes
}

pub fn key(name: &str) -> NodeId {
    NodeId(Hash::of(name.as_bytes()))
}

/// Returns an address that refuses connections: its port was free a moment ago.
pub async fn deserted() -> SocketAddr {
    tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap()
}

/// One node.
pub struct Node {
    pub key: NodeId,
    pub store: Store,
    pub handle: ExchangeHandle,
    pub server: Server,
    pub events: broadcast::Receiver<ExchangeEvent>,
    dir: TempDir,
}

/// The switch that connects the nodes.
#[derive(Clone, Default)]
pub struct Switch {
    handles: Arc<Mutex<BTreeMap<NodeId, ExchangeHandle>>>,
}

/// The messenger of one node: sends over the switch and only records bans.
pub struct Wire {
    me: NodeId,
    outgoing: mpsc::UnboundedSender<(NodeId, Message)>,
    bans: Mutex<BTreeMap<NodeId, Ban>>,
}

impl Wire {
    /// Returns a messenger and a receiver for the messages that it sends.
    pub fn new(me: NodeId) -> (Self, mpsc::UnboundedReceiver<(NodeId, Message)>) {
        let (outgoing, messages) = mpsc::unbounded_channel();
        (Self { me, outgoing, bans: Mutex::default() }, messages)
    }
}

impl Messenger for Wire {
    fn me(&self) -> NodeId {
        self.me
    }

    fn send(&self, to: NodeId, message: Message) {
        let _ = self.outgoing.send((to, message));
    }

    fn ban(&self, peer: NodeId, ban: Ban) {
        self.bans.lock().unwrap().insert(peer, ban);
    }

    fn bans(&self) -> BTreeMap<NodeId, Ban> {
        self.bans.lock().unwrap().clone()
    }
}

impl Switch {
    pub async fn node(&self, name: &str) -> Node {
        self.node_that(name, Behaviour::Honest).await
    }

    pub async fn node_that(&self, name: &str, behaviour: Behaviour) -> Node {
        let dir = tempfile::tempdir().unwrap();
        let store =
            Store::open(dir.path(), StoreOptions { durable: false, ..StoreOptions::default() }).unwrap();
        let server = Server::start(store.clone(), behaviour).await;
        let me = key(name);
        let (wire, mut outgoing) = Wire::new(me);
        let handle = Exchange::start(store.clone(), wire);
        let events = handle.events();
        self.handles.lock().unwrap().insert(me, handle.clone());
        let handles = Arc::clone(&self.handles);
        tokio::spawn(async move {
            while let Some((to, message)) = outgoing.recv().await {
                let to = handles.lock().unwrap().get(&to).cloned();
                if let Some(to) = to {
                    let _ = to.inbox().send((me, message)).await;
                }
            }
        });
        Node { key: me, store, handle, server, events, dir }
    }

    /// Disconnects a node and stops its server.
    pub async fn unplug(&self, node: &Node, neighbours: &[&Node]) {
        self.handles.lock().unwrap().remove(&node.key);
        node.server.stop();
        node.handle.shutdown().await;
        for neighbour in neighbours {
            neighbour.handle.peer_down(node.key).await;
        }
    }
}

impl Node {
    /// Puts `bytes` in the store and serves them.
    pub async fn seed(&self, bytes: &[u8]) -> BlobId {
        let blob = self.store.add_bytes(bytes).unwrap().blob;
        assert!(self.handle.seed(&blob).await.unwrap());
        blob
    }

    /// Fetches a blob by the index that `other` holds.
    pub async fn fetch(&self, other: &Node, blob: &BlobId, priority: Priority) -> Fetch {
        let index = other.store.blob(blob).unwrap().index().as_ref().clone();
        self.handle.fetch(index, priority).await.unwrap()
    }

    /// Returns the bytes fetched from `other`.
    pub async fn bytes_from(&self, other: &Node) -> u64 {
        let report = self.handle.report().await.unwrap();
        report.peers.get(&other.key).copied().unwrap_or(0)
    }

    /// Waits for an event.
    pub async fn event(&mut self, wanted: impl Fn(&ExchangeEvent) -> bool) -> ExchangeEvent {
        let search = async {
            loop {
                match self.events.recv().await {
                    Ok(event) if wanted(&event) => return event,
                    Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => panic!("the exchange ended before the event"),
                }
            }
        };
        tokio::time::timeout(TIMEOUT, search).await.expect("the event did not come")
    }
}

/// Makes all of `nodes` neighbours.
pub async fn connect(nodes: &[&Node]) {
    for one in nodes {
        for other in nodes.iter().filter(|other| other.key != one.key) {
            let source = Arc::new(HttpSource::new(other.server.address()));
            one.handle.peer_up(other.key, source, PeerHint::default()).await;
        }
    }
}

/// Waits for the blob and checks every byte.
pub async fn arrives(fetch: &Fetch, bytes: &[u8]) {
    let waited = tokio::time::timeout(TIMEOUT, fetch.wait()).await;
    let blob = waited.unwrap_or_else(|_| panic!("hung: {:?}", *fetch.progress().borrow())).unwrap();
    assert!(blob.is_complete());
    assert!(std::fs::read(blob.path()).unwrap() == bytes, "the file differs from the blob");
}
