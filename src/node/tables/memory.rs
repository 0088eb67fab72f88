//! A swarm in memory, for tests of tasks in tokio's paused time.
//!
//! All nodes share one table, so a record reaches them at once. A record with a lifetime expires by tokio's clock. One
//! without a lifetime stays. Unlike the real swarm, this one never replaces a dead author's record with another node's.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use fabric::heads::Heads;
use fabric::id::NodeId;
use fabric::swarm::{MemberInfo, NewRecord, Record, RecordError, Succession, Waiting};
use fabric::trust::{DatedHead, Head, Operator, RootKey, Signed};
use linux::mac::Mac;
use model::node_options::NodeConfig;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::{RecordTable, SwarmView, Topics};
use crate::subjects::{Member, Options, Origin, Reader, Revision, Writer};
use crate::supervisor::Task;

/// The swarm of all nodes of a test. Cheap to clone.
#[derive(Clone)]
pub(crate) struct MemorySwarm(Arc<Mutex<State>>);

struct State {
    /// By topic, author and key, each with the time at which it was written.
    records: BTreeMap<(u8, NodeId, Vec<u8>), (NewRecord, Instant)>,
    /// How many records nodes have written.
    writes: usize,
    /// How many records nodes have read from the table.
    reads: usize,
    live: BTreeMap<NodeId, Live>,
    nodes: Writer<Arc<[MemberInfo]>>,
    operator: Operator,
    heads: Heads,
    heads_revision: Writer<Revision>,
}

/// A running node, and what the task `neighbours` would write for it.
struct Live {
    info: MemberInfo,
    topics: Topics,
    members: Writer<Arc<[Member]>>,
    connected: Writer<usize>,
}

impl State {
    fn publish_members(&self) {
        self.nodes.set(self.live.values().map(|live| live.info.clone()).collect());
        for (node, live) in &self.live {
            let others = self.live.values().filter(|other| other.info.node != *node);
            live.members.set(others.map(|other| Member { info: other.info.clone() }).collect());
            live.connected.set(self.live.len() - 1);
        }
    }
}

impl MemorySwarm {
    pub(crate) fn new() -> Self {
        let operator = RootKey::generate().unwrap().as_operator().unwrap();
        Self(Arc::new(Mutex::new(State {
            records: BTreeMap::new(),
            writes: 0,
            reads: 0,
            live: BTreeMap::new(),
            nodes: Writer::default(),
            heads: Heads::new(operator.trust_root()),
            operator,
            heads_revision: Writer::default(),
        })))
    }

    /// Adds a node in 10.77.0.0/24, without tasks. It is a member until it is dropped.
    pub(crate) fn join(&self, info: MemberInfo) -> MemoryNode {
        let handle = Arc::new(Handle { swarm: self.clone(), node: info.node });
        let mut options = Options::example(Origin::Successor, |config: &mut NodeConfig| {
            config.address = format!("{}/24", info.address).parse().ok();
        });
        options.node = info.node;
        options.mac = info.mac.map(Mac);
        let topics = Topics::new(handle.clone());
        let live = Live { info, topics, members: Writer::default(), connected: Writer::default() };
        let mut state = self.0.lock();
        let node = MemoryNode {
            options: Arc::new(options),
            topics: live.topics.clone(),
            members: live.members.reader(),
            connected: live.connected.reader(),
            nodes: state.nodes.reader(),
            heads: state.heads_revision.reader(),
            handle,
            tasks: JoinSet::new(),
        };
        state.live.insert(live.info.node, live);
        state.publish_members();
        node
    }

    /// Changes the description of a live node.
    pub(crate) fn describe(&self, node: NodeId, change: impl FnOnce(&mut MemberInfo)) {
        let mut state = self.0.lock();
        change(&mut state.live.get_mut(&node).unwrap().info);
        state.publish_members();
    }

    /// Signs a head as the fabric's operator, and gives it to all nodes.
    pub(crate) fn sign(&self, head: Head) {
        let mut state = self.0.lock();
        let signed = Signed::sign(&state.operator, &DatedHead::new(head, None)).unwrap();
        state.heads.merge(signed.bytes()).unwrap();
        state.heads_revision.advance();
    }

    /// Erases all records, as a power failure of all nodes does.
    pub(crate) fn lose_records(&self) {
        self.0.lock().records.clear();
    }

    /// Returns how many records nodes have written so far.
    pub(crate) fn writes(&self) -> usize {
        self.0.lock().writes
    }

    /// Returns how many records nodes have read from the table so far.
    pub(crate) fn reads(&self) -> usize {
        self.0.lock().reads
    }
}

/// One node of a [`MemorySwarm`]: the inputs of its tasks, and those tasks.
pub(crate) struct MemoryNode {
    pub(crate) options: Arc<Options>,
    pub(crate) topics: Topics,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) connected: Reader<usize>,
    /// All nodes, this one included.
    pub(crate) nodes: Reader<Arc<[MemberInfo]>>,
    pub(crate) heads: Reader<Revision>,
    handle: Arc<Handle>,
    tasks: JoinSet<()>,
}

impl MemoryNode {
    pub(crate) fn view(&self) -> Arc<dyn SwarmView> {
        self.handle.clone()
    }

    pub(crate) fn table(&self) -> Arc<dyn RecordTable> {
        self.handle.clone()
    }

    pub(crate) fn spawn(&mut self, mut task: impl Task) {
        self.tasks.spawn(async move { task.run().await.unwrap() });
    }

    /// Keeps the node's description in step with a `subject`, as the task `announcer` does.
    pub(crate) fn announce<T: Send + Sync + 'static>(
        &mut self,
        mut subject: Reader<T>,
        describe: fn(&T, &mut MemberInfo),
    ) {
        let handle = Arc::clone(&self.handle);
        self.tasks.spawn(async move {
            loop {
                subject.read(|value| handle.swarm.describe(handle.node, |info| describe(value, info)));
                subject.changed().await;
            }
        });
    }

    /// Ends the tasks, and then leaves the swarm.
    pub(crate) async fn stop(mut self) {
        self.tasks.shutdown().await;
    }
}

impl Drop for MemoryNode {
    fn drop(&mut self) {
        let mut state = self.handle.swarm.0.lock();
        state.live.remove(&self.handle.node);
        state.publish_members();
    }
}

/// The swarm as one node uses it.
struct Handle {
    swarm: MemorySwarm,
    node: NodeId,
}

fn record(new: &NewRecord, author: NodeId, age: Duration) -> Record {
    Record { topic: new.topic, key: new.key.clone(), author, value: new.value.clone(), age }
}

#[async_trait]
impl RecordTable for Handle {
    fn author(&self) -> NodeId {
        self.node
    }

    fn remove_revoked(&self, _: &mut Vec<Record>) {}

    async fn records(&self, topic: u8) -> Vec<Record> {
        let mut state = self.swarm.0.lock();
        let mut records = Vec::new();
        for ((_, author, _), (new, written)) in &state.records {
            if new.topic == topic && new.lifetime.is_none_or(|lifetime| written.elapsed() < lifetime) {
                records.push(record(new, *author, written.elapsed()));
            }
        }
        state.reads += records.len();
        records
    }

    async fn put_records(&self, records: Vec<NewRecord>) -> Result<(), RecordError> {
        let mut state = self.swarm.0.lock();
        let sent: Vec<Record> = records.iter().map(|new| record(new, self.node, Duration::ZERO)).collect();
        state.writes += records.len();
        for new in records {
            state.records.insert((new.topic, self.node, new.key.clone()), (new, Instant::now()));
        }
        for other in state.live.values().filter(|live| live.info.node != self.node) {
            other.topics.note_arrival(&sent);
        }
        Ok(())
    }

    async fn put_replaceable(&self, records: Vec<(NewRecord, Succession)>) -> Result<(), RecordError> {
        self.put_records(records.into_iter().map(|(record, _)| record).collect()).await
    }

    async fn confirm_record(&self, _: u8, _: Vec<u8>) -> usize {
        self.members().len() - 1
    }

    async fn has_all_records(&self) -> bool {
        self.members().len() > 1
    }
}

impl SwarmView for Handle {
    fn node(&self) -> NodeId {
        self.node
    }

    fn members(&self) -> Arc<[MemberInfo]> {
        self.swarm.0.lock().nodes.get()
    }

    fn is_admitted(&self) -> bool {
        true
    }

    fn waiting(&self) -> Vec<Waiting> {
        Vec::new()
    }

    fn visit_heads(&self, read: &mut dyn FnMut(&Heads)) {
        read(&self.swarm.0.lock().heads);
    }
}

/// Whether the `subject` is as wanted at some moment within so many `seconds`. Returns as soon as it is.
pub(crate) async fn becomes<T>(subject: &Reader<T>, seconds: u64, is: impl Fn(&T) -> bool) -> bool {
    timeout(Duration::from_secs(seconds), subject.until(is)).await.is_ok()
}

/// Whether the `subject` is as wanted all the time for so many `seconds`.
pub(crate) async fn stays<T>(subject: &Reader<T>, seconds: u64, is: impl Fn(&T) -> bool) -> bool {
    !becomes(subject, seconds, |value| !is(value)).await
}
