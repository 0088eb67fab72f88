//! The table of records, a state-based CRDT with a bound.
//!
//! For each author, topic and key, the record with the highest revision is the current one. The table drops and
//! refuses [obsolete](super::rivals) records of dead authors. Each author has a [share](super::authors) of the table: if
//! the table is full, the author with the most records loses one, dead authors first. So the table depends on the
//! set of records received and on who is live, not on the order of events. Tables converge when the lists of members do.
//!
//! The table keeps records in the batches in which they were signed, because only a whole batch can be verified. The
//! digests divide the batches into buckets.

mod room;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::authors::Authors;
use super::batch::{Batch, Body, Key, Leaf, LeafHash, MAX_LEAVES, Signer};
use super::rivals::{Live, Rival, Rivals};
use super::{Draft, MAX_AGE, MAX_KEY, MAX_RECORDS, NewRecord, Record, RecordError, Succession};
use crate::digests::{BUCKETS, Digests};
use crate::id::NodeId;
use crate::swarm::pace::TokenBucket;
use crate::swarm::replicate::{Refused, Replicated};

/// How often a node looks for records that it must renew: they live for days.
const RENEW_EVERY: Duration = Duration::from_secs(3600);
/// How often a node rewrites refused records, per second and at once. Two processes with one key would outbid each
/// other as fast as they can.
const REWRITES_PER_SECOND: u32 = 1;
const REWRITE_BURST: u32 = 8;

/// Identifies a batch; ordered by bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct BatchId {
    bucket: usize,
    hash: LeafHash,
}

impl BatchId {
    fn of(hashes: &[LeafHash]) -> Self {
        let hash = Batch::id(hashes);
        Self { bucket: usize::from(hash.0[0]) % BUCKETS, hash }
    }
}

/// A batch with at least one current record.
#[derive(Debug)]
struct StoredBatch {
    author: NodeId,
    /// The author's public key.
    key: [u8; 32],
    signature: Box<[u8]>,
    hashes: Box<[LeafHash]>,
    /// The current records, with their positions in the batch.
    records: Vec<(usize, Stored)>,
}

#[derive(Debug)]
struct Stored {
    topic: u8,
    body: Box<[u8]>,
    lifetime: Duration,
    expires: Instant,
}

impl Stored {
    fn age(&self, now: Instant) -> Duration {
        self.lifetime.saturating_sub(self.expires.saturating_duration_since(now))
    }

    /// Returns the record for signing it again, with this lifetime.
    fn draft(&self, lifetime: Option<Duration>) -> Option<Draft> {
        let Body { topic, key, value, succession, .. } = Body::decode(&self.body)?;
        Some(Draft { record: NewRecord { topic, key, value, lifetime }, succession })
    }
}

impl StoredBatch {
    /// Returns the batch with its current records; the other leaves are hashes.
    fn batch(&self, now: Instant) -> Batch {
        let mut leaves: Vec<Leaf> = self.hashes.iter().copied().map(Leaf::Hash).collect();
        for (position, stored) in &self.records {
            if let Some(leaf) = leaves.get_mut(*position) {
                let age = u32::try_from(stored.age(now).as_millis()).unwrap_or(u32::MAX);
                *leaf = Leaf::Record { body: stored.body.to_vec(), age };
            }
        }
        Batch { author: self.key, signature: self.signature.to_vec(), leaves }
    }
}

/// The newest record of an author with one key.
#[derive(Debug, Clone, Copy)]
struct Newest {
    revision: u64,
    hash: LeafHash,
    batch: BatchId,
    position: usize,
    authorship: Authorship,
    succession: Option<Succession>,
}

/// Whether this node wrote a record since it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Authorship {
    NotWritten,
    Written,
    /// This node wrote the record and also renews it.
    Renewed,
}

/// The table.
#[derive(Debug)]
pub(crate) struct Table {
    signer: Signer,
    me: NodeId,
    /// The highest revision of this node's records.
    revision: u64,
    /// One map for all authors: most have few records, and a map of their own would cost each a kilobyte.
    newest: BTreeMap<(NodeId, Key), Newest>,
    authors: Authors,
    rivals: Rivals,
    live: Live,
    batches: BTreeMap<BatchId, StoredBatch>,
    /// The batches that have a current record of each topic.
    topics: BTreeMap<u8, BTreeSet<BatchId>>,
    capacity: usize,
    /// Records that this node renews, and that a full table has evicted.
    evicted: BTreeMap<Key, Draft>,
    digests: Digests,
    /// Records of this node that others refuse, because it used higher revisions before it restarted.
    refused: BTreeSet<Key>,
    rewrites: TokenBucket,
    /// When to look for records that this node must renew.
    renew_at: Option<Instant>,
}

impl Table {
    pub(crate) fn new(signer: Signer) -> Self {
        Self::with_capacity(signer, MAX_RECORDS)
    }

    pub(crate) fn with_capacity(signer: Signer, capacity: usize) -> Self {
        Self {
            me: signer.key.node_id(),
            signer,
            revision: 0,
            newest: BTreeMap::new(),
            authors: Authors::default(),
            rivals: Rivals::default(),
            live: Live::default(),
            batches: BTreeMap::new(),
            topics: BTreeMap::new(),
            capacity,
            evicted: BTreeMap::new(),
            digests: Digests::default(),
            refused: BTreeSet::new(),
            rewrites: TokenBucket::new(REWRITES_PER_SECOND, REWRITE_BURST),
            renew_at: None,
        }
    }

    /// Sets the live nodes, and drops the records that are obsolete then. At first all nodes count as live.
    pub(crate) fn set_live(&mut self, nodes: impl Iterator<Item = NodeId>) {
        self.live = Live::only(nodes.chain([self.me]));
        let changed =
            self.authors.liveness().filter(|(author, was_live)| self.live.contains(*author) != *was_live);
        for (author, was_live) in changed.collect::<Vec<_>>() {
            self.authors.set_live(author, !was_live);
            for key in self.of(author).map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                self.drop_obsolete(author, &key);
            }
        }
    }

    /// Returns the number of records.
    pub(crate) fn len(&self) -> usize {
        self.newest.len()
    }

    /// Signs and adds records of this node. If several have the same key, the last one wins.
    /// Returns the batches for the other nodes, and the first error.
    pub(crate) fn put(
        &mut self,
        records: Vec<impl Into<Draft>>,
        now: Instant,
    ) -> (Vec<Batch>, Result<(), RecordError>) {
        let mut result = Ok(());
        let mut news = BTreeMap::new();
        for draft in records.into_iter().map(Into::<Draft>::into) {
            let authorship =
                if draft.record.lifetime.is_none() { Authorship::Renewed } else { Authorship::Written };
            match Body::new(draft, self.revision.saturating_add(1)) {
                Ok(body) => {
                    self.revision = body.revision;
                    self.evicted.remove(&body.full_key());
                    news.insert((body.topic, body.key.clone()), (body, authorship));
                }
                Err(error) => result = result.and(Err(error)),
            }
        }
        let news: Vec<_> = news.into_values().collect();
        let mut batches = Vec::new();
        for news in news.chunks(MAX_LEAVES) {
            match self.signer.sign(news.iter().map(|(body, _)| body)) {
                Ok(batch) => {
                    let news = news.iter().cloned().enumerate().collect();
                    let part = self.add(&batch, &batch.hashes(), self.me, news, now);
                    if part.as_ref() != Some(&batch) {
                        result = result.and(Err(RecordError::Full));
                    }
                    batches.extend(part);
                }
                Err(error) => result = result.and(Err(error)),
            }
        }
        (batches, result)
    }

    /// Verifies and merges a batch; returns the part that is new, if any.
    fn merge_batch(&mut self, batch: &Batch, now: Instant) -> Result<Option<Batch>, Refused> {
        const FORGED: Refused = Refused { offence: Some("it sent records that their author did not sign") };
        if batch.leaves.len() > MAX_LEAVES {
            return Err(Refused::default());
        }
        let author = batch.author().ok_or(FORGED)?;
        let hashes = batch.hashes();
        let mut news = Vec::new();
        for (position, (leaf, hash)) in batch.leaves.iter().zip(&hashes).enumerate() {
            if let Leaf::Record { body, age } = leaf
                && let Some(body) = Body::decode(body)
                && Duration::from_millis((*age).into()) < body.lifetime()
                && self.is_newer(author, &body, *hash)
                && !self.is_obsolete(author, &body)
            {
                news.push((position, (body, Authorship::NotWritten)));
            }
        }
        // Most are known already, and verifying signatures is expensive.
        if news.is_empty() {
            return Ok(None);
        }
        let signature = match self.batches.get(&BatchId::of(&hashes)) {
            // Use the stored signature: the one that came with this part is not verified.
            Some(held) => held.signature.to_vec(),
            None if batch.is_signed(self.signer.tag, &hashes) => batch.signature.clone(),
            None => return Err(FORGED),
        };
        if author == self.me {
            news.retain(|(_, (body, _))| self.is_of_an_earlier_run(body));
        }
        let batch = Batch { signature, ..batch.clone() };
        Ok(self.add(&batch, &hashes, author, news, now))
    }

    fn newest(&self, author: NodeId, key: Key) -> Option<&Newest> {
        self.newest.get(&(author, key))
    }

    fn stored(&self, newest: &Newest) -> Option<&Stored> {
        let records = &self.batches.get(&newest.batch)?.records;
        records.iter().find(|(position, _)| *position == newest.position).map(|(_, stored)| stored)
    }

    /// Returns the records of an author by key.
    fn of(&self, author: NodeId) -> impl DoubleEndedIterator<Item = (&Key, &Newest)> {
        let range = (author, (0, Vec::new()))..=(author, (u8::MAX, vec![u8::MAX; MAX_KEY]));
        self.newest.range(range).map(|((_, key), newest)| (key, newest))
    }

    fn is_newer(&self, author: NodeId, body: &Body, hash: LeafHash) -> bool {
        let known = self.newest(author, body.full_key());
        known.is_none_or(|known| (known.revision, known.hash) < (body.revision, hash))
    }

    fn is_obsolete(&self, author: NodeId, body: &Body) -> bool {
        let rival = body.succession.map(|succession| Rival::new(author, &body.full_key(), succession));
        rival.is_some_and(|rival| self.rivals.is_obsolete(&rival, &self.live))
    }

    /// Removes the records that this one makes obsolete, and itself if it is obsolete.
    fn drop_obsolete(&mut self, author: NodeId, key: &Key) {
        let Some(succession) = self.newest(author, key.clone()).and_then(|newest| newest.succession) else {
            return;
        };
        for loser in self.rivals.losers(&Rival::new(author, key, succession), &self.live) {
            self.remove(loser, key.clone());
        }
    }

    /// Whether to accept one of this node's own records from a peer. If this node has written the key since it started,
    /// it keeps its value and marks the key as `refused`, so that `renew` signs that value with a higher revision.
    fn is_of_an_earlier_run(&mut self, body: &Body) -> bool {
        self.revision = self.revision.max(body.revision);
        let key = body.full_key();
        let replaced =
            self.newest(self.me, key.clone()).is_some_and(|known| known.authorship != Authorship::NotWritten);
        if replaced {
            self.refused.insert(key);
        }
        !replaced
    }

    /// Adds the records `news` of a verified batch; each comes with its position in the batch.
    /// Returns the batch with the records that the table kept, and hashes for the rest; `None` if it kept none.
    fn add(
        &mut self,
        batch: &Batch,
        hashes: &[LeafHash],
        author: NodeId,
        news: Vec<(usize, (Body, Authorship))>,
        now: Instant,
    ) -> Option<Batch> {
        let id = BatchId::of(hashes);
        let mut added = Vec::new();
        for (position, (body, authorship)) in news {
            let Some(Leaf::Record { body: bytes, age }) = batch.leaves.get(position) else {
                continue;
            };
            let Some(&hash) = hashes.get(position) else {
                continue;
            };
            // A batch may have several records with one key.
            if !self.is_newer(author, &body, hash) {
                continue;
            }
            let key = body.full_key();
            let lifetime = body.lifetime();
            self.remove(author, key.clone());
            let left = lifetime.saturating_sub(Duration::from_millis((*age).into()));
            let stored =
                Stored { topic: body.topic, body: bytes.as_slice().into(), lifetime, expires: now + left };
            let held = self.batches.entry(id).or_insert_with(|| StoredBatch {
                author,
                key: batch.author,
                signature: batch.signature.as_slice().into(),
                hashes: hashes.into(),
                records: Vec::with_capacity(1),
            });
            held.records.push((position, stored));
            self.topics.entry(body.topic).or_default().insert(id);
            let Body { revision, succession, .. } = body;
            let newest = Newest { revision, hash, batch: id, position, authorship, succession };
            self.newest.insert((author, key.clone()), newest);
            self.authors.add(author, key.0, self.live.contains(author));
            self.flip(id, hash);
            if let Some(succession) = succession {
                self.rivals.insert(Rival::new(author, &key, succession));
                self.drop_obsolete(author, &key);
            }
            self.make_room();
            added.push((position, key));
        }
        added.retain(|(position, key)| {
            self.newest(author, key.clone())
                .is_some_and(|newest| newest.batch == id && newest.position == *position)
        });
        if added.is_empty() {
            return None;
        }
        let leaves = batch.leaves.iter().zip(hashes).enumerate().map(|(position, (leaf, hash))| {
            if added.iter().any(|(added_at, _)| *added_at == position) {
                leaf.clone()
            } else {
                Leaf::Hash(*hash)
            }
        });
        Some(Batch { author: batch.author, signature: batch.signature.clone(), leaves: leaves.collect() })
    }

    /// Adds a record to the digests, or removes it.
    fn flip(&mut self, batch: BatchId, record: LeafHash) {
        if let Some(bucket) = self.digests.0.get_mut(batch.bucket) {
            *bucket ^= record.bits();
        }
    }

    fn remove(&mut self, author: NodeId, key: Key) {
        let Some(((_, key), newest)) = self.newest.remove_entry(&(author, key)) else { return };
        let Newest { hash, batch, position, succession, .. } = newest;
        self.authors.remove(author, key.0, self.live.contains(author));
        if let Some(succession) = succession {
            self.rivals.remove(&Rival::new(author, &key, succession));
        }
        self.flip(batch, hash);
        if let Some(held) = self.batches.get_mut(&batch) {
            held.records.retain(|(held_at, _)| *held_at != position);
            if !held.records.iter().any(|(_, stored)| stored.topic == key.0)
                && let Some(batches) = self.topics.get_mut(&key.0)
            {
                batches.remove(&batch);
            }
            if held.records.is_empty() {
                self.batches.remove(&batch);
            }
        }
    }

    /// Signs some of this node's records again, with a higher revision.
    /// These are the `refused` records, and the self-renewing ones that were evicted or are past half of their lifetime.
    /// Returns the batches for the other nodes.
    pub(crate) fn renew(&mut self, now: Instant) -> Vec<Batch> {
        let evicted = self.take_evicted();
        if !evicted.is_empty() {
            return self.put(evicted, now).0;
        }
        let rewrites = !self.refused.is_empty() && self.rewrites.try_take(now);
        if !rewrites && self.renew_at.is_some_and(|at| now < at) {
            return Vec::new();
        }
        self.renew_at = Some(now + RENEW_EVERY);
        let refused = std::mem::take(&mut self.refused);
        let due = self.of(self.me).filter_map(|(key, newest)| {
            let stored = self.stored(newest)?;
            let old = newest.authorship == Authorship::Renewed && stored.age(now) >= MAX_AGE / 2;
            if !old && !refused.contains(key) {
                return None;
            }
            let left = stored.expires.saturating_duration_since(now);
            stored.draft((newest.authorship != Authorship::Renewed).then_some(left))
        });
        let due: Vec<_> = due.collect();
        self.put(due, now).0
    }

    /// Makes all records older by the time that this computer has `slept`, which `now` does not count.
    /// Returns the batches with the renewed records of this node.
    pub(crate) fn wake(&mut self, slept: Duration, now: Instant) -> Vec<Batch> {
        for (_, stored) in self.batches.values_mut().flat_map(|held| &mut held.records) {
            stored.expires = now + stored.expires.saturating_duration_since(now).saturating_sub(slept);
        }
        let evicted = self.take_evicted();
        let mut renewed = self.put(evicted, now).0;
        self.renew_at = None;
        renewed.extend(self.renew(now));
        self.expire(now);
        renewed
    }

    /// Removes the records of a topic from this table alone, except those whose key is `kept`. A peer may send them again.
    pub(crate) fn forget(&mut self, topic: u8, kept: &BTreeSet<Vec<u8>>, now: Instant) {
        for record in self.topic(topic, now) {
            if !kept.contains(&record.key) {
                self.remove(record.author, (topic, record.key));
            }
        }
    }

    /// Returns the batch with this node's own record of `key`.
    pub(crate) fn own_batch(&self, key: Key, now: Instant) -> Option<Batch> {
        Some(self.batches.get(&self.newest(self.me, key)?.batch)?.batch(now))
    }

    /// Returns all records of a topic. It decodes no others.
    pub(crate) fn topic(&self, topic: u8, now: Instant) -> Vec<Record> {
        let ids = self.topics.get(&topic).into_iter().flatten();
        let mut records = Vec::new();
        for held in ids.filter_map(|id| self.batches.get(id)) {
            for (_, stored) in &held.records {
                if stored.topic == topic
                    && let Some(body) = Body::decode(&stored.body)
                {
                    records.push(body.record(held.author, stored.age(now)));
                }
            }
        }
        records
    }

    /// Returns all records with their authors.
    fn records(&self) -> impl Iterator<Item = (NodeId, &Stored)> {
        self.batches.values().flat_map(|held| held.records.iter().map(|(_, stored)| (held.author, stored)))
    }
}

impl Replicated for Table {
    type Item = Batch;

    fn merge(&mut self, batch: &Batch, now: Instant) -> Result<Option<Batch>, Refused> {
        self.merge_batch(batch, now)
    }

    fn digests(&self) -> Digests {
        self.digests
    }

    fn differing(&self, theirs: &Digests, now: Instant) -> impl Iterator<Item = Batch> {
        let differs = self.digests.differences(theirs);
        self.batches
            .iter()
            .filter(move |(id, _)| differs.get(id.bucket).copied().unwrap_or(false))
            .map(move |(_, held)| held.batch(now))
    }

    /// Removes the records that have reached the end of their lifetime.
    fn expire(&mut self, now: Instant) {
        let expired = self.records().filter(|(_, stored)| stored.expires <= now);
        let expired: Vec<_> = expired
            .filter_map(|(author, stored)| Some((author, Body::decode(&stored.body)?.full_key())))
            .collect();
        for (author, key) in expired {
            self.remove(author, key);
        }
    }

    fn wire_len(batch: &Batch) -> usize {
        let leaf = |leaf: &Leaf| match leaf {
            Leaf::Record { body, .. } => body.len() + 8,
            Leaf::Hash(_) => 17,
        };
        // The key (32 bytes), the signature (64), and two lengths.
        98 + batch.leaves.iter().map(leaf).sum::<usize>()
    }
}

#[cfg(test)]
mod tests;
