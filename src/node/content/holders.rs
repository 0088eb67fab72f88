//! Finds the nodes that have a root or a rare boot file, and announces those that this node has.
//!
//! Such a node is a holder. The exchange, which trades chunks with peers, cannot find holders that are not its peers.

use std::collections::BTreeSet;
use std::sync::Arc;

use fabric::id::{BlobId, Hash, NodeId};
use fabric::swarm::{MAX_AGE, MemberInfo, NewRecord, Record, SwarmHandle};

use crate::subjects::{KnownRelease, Reader, ReleaseMap, Shared};
use crate::tables::{Contents, RawTopic};
use crate::topic::{HOLDERS, OWN_FILES};
use crate::transfer::copies::{Copies, HELD, Reports, Root};

/// Reads which nodes have which roots. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Holders {
    pub(crate) swarm: SwarmHandle,
    /// This node's rack.
    pub(crate) rack: String,
    pub(crate) own: Reader<Option<Shared<KnownRelease>>>,
    pub(crate) in_use: Reader<ReleaseMap>,
    pub(crate) reports: Reader<Arc<Reports>>,
}

impl Holders {
    /// Returns the roots of the releases in use.
    pub(crate) fn roots(&self) -> Vec<Root> {
        self.in_use.read(roots_of)
    }

    /// Returns the root of a release, with the releases in use that share it.
    pub(crate) fn root_of(&self, known: &KnownRelease) -> Root {
        let in_use = self.roots().into_iter().find(|root| root.releases.contains(&known.id));
        in_use.unwrap_or_else(|| Root::of(known.id, &known.release))
    }

    /// Calls `read` with the copies of `root` that are known now.
    pub(crate) fn copies<T>(&self, root: &Root, read: impl FnOnce(Copies<'_>) -> T) -> T {
        read(Copies { root, nodes: &self.swarm.members(), reports: &self.reports.get() })
    }

    /// Returns the other nodes to ask for the blobs of a release, best first.
    pub(crate) fn of_release(&self, known: &KnownRelease) -> Vec<MemberInfo> {
        self.copies(&self.root_of(known), |copies| {
            copies.sources(self.swarm.node(), &self.rack).into_iter().cloned().collect()
        })
    }

    /// Returns the other nodes to ask for a blob of this machine's release or of one in use, best first.
    /// If none has all of it, they are those that may have parts.
    pub(crate) fn of_blob(&self, blob: BlobId) -> Vec<MemberInfo> {
        let mut releases: Vec<_> =
            self.own.get().into_iter().chain(self.in_use.get().into_values()).collect();
        releases.retain(|known| known.release.blobs().any(|part| part.blob == blob));
        for known in &releases {
            let nodes = self.of_release(known);
            if !nodes.is_empty() {
                return nodes;
            }
        }
        let Some(known) = releases.first() else { return Vec::new() };
        self.copies(&self.root_of(known), |copies| {
            copies.partial_sources(self.swarm.node()).into_iter().cloned().collect()
        })
    }
}

/// Returns the roots of these releases, each once.
pub(super) fn roots_of(releases: &ReleaseMap) -> Vec<Root> {
    Root::all(releases.values().map(|known| (known.id, &known.release)))
}

impl Contents for Reports {
    const TOPIC: u8 = HOLDERS;

    fn decode(records: Vec<Record>) -> Self {
        Self::new(&records)
    }
}

/// Which nodes say that they have which files of `up --files`.
pub(crate) struct FileHolders(Vec<Record>);

impl Contents for FileHolders {
    const TOPIC: u8 = OWN_FILES;

    fn decode(records: Vec<Record>) -> Self {
        Self(records)
    }
}

impl FileHolders {
    /// Returns the nodes that say that they have the file whose name has this `hash`.
    pub(crate) fn of(&self, hash: Hash) -> BTreeSet<NodeId> {
        let records = self.0.iter().filter(|record| record.key == hash.as_bytes() && record.value == HELD);
        records.map(|record| record.author).collect()
    }
}

/// Announces `held` as all that this `node` has in a `topic`. Writes only what has changed.
pub(crate) async fn announce(topic: &RawTopic, node: NodeId, held: &BTreeSet<Hash>) {
    let held: BTreeSet<Vec<u8>> = held.iter().map(|hash| hash.as_bytes().to_vec()).collect();
    let mut own = topic.records().await;
    own.retain(|record| record.author == node && record.value == HELD);
    // The swarm renews only the records that this process has written. Those of an earlier process are written again
    // before they expire.
    own.retain(|record| record.age < MAX_AGE * 2 / 3 || !held.contains(&record.key));
    let announced = own.into_iter().map(|record| record.key).collect();
    let record = |key: &Vec<u8>| {
        let (value, lifetime) =
            if held.contains(key) { (HELD.to_vec(), None) } else { (Vec::new(), Some(MAX_AGE)) };
        NewRecord { topic: topic.number(), key: key.clone(), value, lifetime }
    };
    let changes: Vec<_> = held.symmetric_difference(&announced).map(record).collect();
    if !changes.is_empty()
        && let Err(error) = topic.write(changes).await
    {
        tracing::warn!(%error, "other nodes do not learn which boot files this one has");
    }
}
