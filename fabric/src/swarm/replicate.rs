//! Replicates a table to all nodes by gossip. A node's *neighbours* are its peers.
//!
//! There are three such [tables](Replicated): signed heads, members, and the records of machines. A node sends a new item
//! to all its neighbours within [`BATCH`]. They pass it on to those of their neighbours that
//! are not neighbours of the sender, since each node knows the neighbours of its neighbours. So in a full mesh nothing
//! is sent twice, and in a thin mesh everything floods. A [sparse](Replica::sparse) replica sends fewer copies: of its
//! well connected neighbours, it passes an item on only to a few, and to its *successor*, the one with the next id in the
//! ring of ids. When its table has [settled](SETTLE), it sends its digest to a few more.
//!
//! A table is divided into *buckets*, each with a *digest* (a hash of its items). These fold into the digest of the table.
//! Lost items are found by digests, which every greeting and every ping carries: a node whose digest differs *pulls* the
//! differing buckets, from one neighbour at a time, and from each at most once per [`PULL_AGAIN`]. Pulled items are not
//! flooded. Instead the node sends its new digest, and its neighbours pull in turn, so that a new node with thirty
//! neighbours fetches the table once.
//!
//! Never owns: sockets, clocks, connections.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::dial::TARGET_DEGREE;
use crate::digests::Digests;
use crate::id::{Hash, NodeId};

/// How long a new item is held back for batching: a tenth of the delay of a standby DHCP responder.
pub(crate) const BATCH: Duration = Duration::from_millis(5);
/// Bytes of items in one message, so that it does not delay a ping.
const MAX_BATCH_LEN: usize = 64 * 1024;
/// Bytes of items in the answer to one pull; the rest is pulled again at once.
const MAX_ANSWER_LEN: usize = 1024 * 1024;
/// Timeout of a pull, which usually takes milliseconds; then another neighbour is asked.
const PULL_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout grows up to this while answers arrive slowly. Otherwise a node with a slow link would ask for the table
/// again and again, until the answers break all its connections.
const LONGEST_PULL_TIMEOUT: Duration = Duration::from_secs(24);
/// For this long after a slow pull of its own, a node suspects its link. All neighbours pull from a node that lags, and
/// the answers would keep that link full for ever. So it sends only one large answer in each [`PULL_AGAIN`].
const SUSPECT_LINK: Duration = Duration::from_secs(30);
/// Bytes of items from which on an answer is large.
const LARGE_ANSWER_LEN: usize = 16 * 1024;
/// Pause between pulls from one neighbour: under constant change digests always differ.
const PULL_AGAIN: Duration = Duration::from_secs(5);
/// Shortest time between the answers to a neighbour that pulls a large table in parts.
const NEXT_PART: Duration = Duration::from_millis(50);
/// Pause before a neighbour is asked again although its digest did not change since the last pull.
const PULL_ANYWAY: Duration = Duration::from_secs(60);
/// Well connected neighbours to which a sparse replica passes an item on, besides its successor.
const FANOUT: usize = 3;
/// Time without new items after which all nodes have every item, unless one was sent to a dead neighbour.
const SETTLE: Duration = Duration::from_millis(500);
/// Number of neighbours that makes a node *well connected*: it receives each item even if most neighbours skip the node.
pub(crate) const WELL_CONNECTED: usize = 16;
/// How often old items are removed.
const EXPIRE_EVERY: Duration = Duration::from_secs(60);

/// A table that all nodes have in common.
pub(crate) trait Replicated {
    /// The unit of replication.
    type Item: Clone;

    /// Merges an item that came from another node. Returns the part of it that is new.
    fn merge(&mut self, item: &Self::Item, now: Instant) -> Result<Option<Self::Item>, Refused>;

    /// Returns the digests of the table.
    fn digests(&self) -> Digests;

    /// Returns the items of all buckets whose digests differ from `theirs`.
    fn differing(&self, theirs: &Digests, now: Instant) -> impl Iterator<Item = Self::Item>;

    /// Removes items that are too old.
    fn expire(&mut self, _now: Instant) {}

    /// Returns the approximate length of an item on the wire (bytes).
    fn wire_len(item: &Self::Item) -> usize;
}

/// An item is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Refused {
    /// What the sender did wrong, if only a hostile peer sends such an item.
    pub(crate) offence: Option<&'static str>,
}

/// A message between two replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message<Item> {
    /// New items.
    Items(Vec<Item>),
    /// Items that answer a pull, and are not to be flooded.
    Pulled(Vec<Item>),
    /// Requests all buckets that differ from these digests.
    Pull(Box<Digests>),
    /// Ends the answer to a pull.
    PullEnd {
        /// Whether all differing items were sent.
        complete: bool,
        /// The sender's digest.
        digest: u64,
    },
    /// The digest of the sender's table has changed.
    Digest(u64),
}

impl<Item> Message<Item> {
    /// Converts the items, and leaves out those for which `convert` returns `None`.
    pub(crate) fn filter_map<New>(self, convert: impl FnMut(Item) -> Option<New>) -> Message<New> {
        match self {
            Self::Items(items) => Message::Items(items.into_iter().filter_map(convert).collect()),
            Self::Pulled(items) => Message::Pulled(items.into_iter().filter_map(convert).collect()),
            Self::Pull(digests) => Message::Pull(digests),
            Self::PullEnd { complete, digest } => Message::PullEnd { complete, digest },
            Self::Digest(digest) => Message::Digest(digest),
        }
    }
}

/// An action for the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action<Item> {
    /// Send the message to these neighbours.
    Send(Vec<NodeId>, Message<Item>),
    /// Report these new items.
    NewItems(Vec<Item>),
    /// Drop a neighbour that violated the protocol.
    Offence(NodeId, &'static str),
}

#[derive(Debug, Default)]
struct Neighbour {
    neighbours: Arc<BTreeSet<NodeId>>,
    is_well_connected: bool,
    digest: u64,
    /// Whether the neighbour's digest was equal to ours when that digest arrived. No pull is needed then, even if ours
    /// changes: the neighbour sends its later items, or a new digest.
    agreed: bool,
    /// The neighbour's digest at the last pull from it.
    pulled: Option<u64>,
    last_pull: Option<Instant>,
    /// Whether the last pull brought only a part of what differs.
    partial: bool,
    /// The neighbour's position in the queue for pulls. It goes to the end when it connects, and after each pull.
    ticket: u64,
    /// The time until which this node ignores the neighbour's pulls.
    answer_after: Option<Instant>,
}

/// One node's replica of a table.
#[derive(Debug)]
pub(crate) struct Replica<T: Replicated> {
    pub(crate) table: T,
    /// This node's id, if the replica is sparse.
    ring: Option<NodeId>,
    /// The number of calls of `thin_out`, which seeds its pseudo-random choice.
    choices: u64,
    neighbours: BTreeMap<NodeId, Neighbour>,
    /// Items to send, by the neighbour that they came from.
    pending: BTreeMap<Option<NodeId>, Vec<T::Item>>,
    flush_at: Option<Instant>,
    settled_at: Option<Instant>,
    /// The neighbour that is being asked, and since when.
    pulling: Option<(NodeId, Instant)>,
    pull_timeout: Duration,
    /// When a pull was last slow.
    slow_at: Option<Instant>,
    large_answer_at: Option<Instant>,
    /// Whether the current pull has brought a new item.
    pulled_news: bool,
    /// Whether the table has refused an item of the current pull.
    pulled_refused: bool,
    last_ticket: u64,
    expire_at: Option<Instant>,
}

impl<T: Replicated> Replica<T> {
    pub(crate) fn new(table: T) -> Self {
        Self {
            table,
            ring: None,
            choices: 0,
            neighbours: BTreeMap::new(),
            pending: BTreeMap::new(),
            flush_at: None,
            settled_at: None,
            pulling: None,
            pull_timeout: PULL_TIMEOUT,
            slow_at: None,
            large_answer_at: None,
            pulled_news: false,
            pulled_refused: false,
            last_ticket: 0,
            expire_at: None,
        }
    }

    /// Returns the replica of the node `me` for a table with many changes: each item arrives about four times.
    pub(crate) fn sparse(table: T, me: NodeId) -> Self {
        Self { ring: Some(me), ..Self::new(table) }
    }

    pub(crate) fn digest(&self) -> u64 {
        self.table.digests().fold()
    }

    /// Sends an item that this node has merged into the table itself.
    pub(crate) fn send(&mut self, item: T::Item, now: Instant) {
        self.queue(item, None, now);
    }

    pub(crate) fn peer_up(&mut self, node: NodeId, digest: u64) {
        self.last_ticket += 1;
        self.neighbours.insert(node, Neighbour { ticket: self.last_ticket, ..Neighbour::default() });
        self.set_digest(node, digest);
    }

    pub(crate) fn peer_down(&mut self, node: NodeId) {
        self.neighbours.remove(&node);
        if self.pulling.is_some_and(|(from, _)| from == node) {
            self.pulling = None;
        }
    }

    /// Lets this node pull from each neighbour again, because it has removed items that they may have.
    pub(crate) fn pull_again(&mut self) {
        for neighbour in self.neighbours.values_mut() {
            neighbour.agreed = false;
            neighbour.pulled = None;
        }
    }

    /// Sets the neighbours of a neighbour.
    pub(crate) fn set_neighbours(&mut self, node: NodeId, neighbours: impl Into<Arc<BTreeSet<NodeId>>>) {
        if let Some(neighbour) = self.neighbours.get_mut(&node) {
            neighbour.neighbours = neighbours.into();
        }
    }

    /// Sets whether a neighbour has [many](WELL_CONNECTED) neighbours. Only such a neighbour can be the successor.
    pub(crate) fn set_well_connected(&mut self, node: NodeId, is_well_connected: bool) {
        if let Some(neighbour) = self.neighbours.get_mut(&node) {
            neighbour.is_well_connected = is_well_connected;
        }
    }

    /// Sets the digest of a neighbour.
    pub(crate) fn set_digest(&mut self, node: NodeId, digest: u64) {
        let agreed = digest == self.digest();
        if let Some(neighbour) = self.neighbours.get_mut(&node) {
            neighbour.digest = digest;
            neighbour.agreed = agreed;
        }
    }

    /// Handles a message from a neighbour.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        message: Message<T::Item>,
        now: Instant,
    ) -> Vec<Action<T::Item>> {
        if !self.neighbours.contains_key(&from) {
            return Vec::new();
        }
        match message {
            Message::Items(items) => self.merge(from, &items, false, now),
            Message::Pulled(items) => {
                self.pull_timeout = self.pull_timeout.max(self.timeout_after_answer(from, now));
                self.merge(from, &items, true, now)
            }
            Message::Pull(theirs) => self.answer(from, &theirs, now),
            Message::PullEnd { complete, digest } => {
                self.pull_timeout = self.timeout_after_answer(from, now);
                if self.pull_timeout > PULL_TIMEOUT {
                    self.slow_at = Some(now);
                }
                self.pull_ended(from, complete, digest)
            }
            Message::Digest(digest) => {
                self.set_digest(from, digest);
                Vec::new()
            }
        }
    }

    /// Returns what is due now.
    pub(crate) fn poll(&mut self, now: Instant) -> Vec<Action<T::Item>> {
        let mut actions = Vec::new();
        if self.flush_at.is_some_and(|at| at <= now) {
            self.flush(&mut actions, now);
        }
        if let Some(me) = self.ring
            && self.settled_at.take_if(|at| *at <= now).is_some()
        {
            let all = self
                .neighbours
                .iter()
                .filter(|(_, neighbour)| neighbour.is_well_connected)
                .map(|(node, _)| *node);
            actions.push(Action::Send(self.thin_out(all.collect(), me), Message::Digest(self.digest())));
        }
        if let Some((node, since)) = self.pulling
            && since + self.pull_timeout <= now
        {
            self.pulling = None;
            self.slow_at = Some(now);
            if let Some(neighbour) = self.neighbours.get_mut(&node) {
                neighbour.pulled = None;
            }
        }
        if self.pulling.is_none()
            && let Some(node) = self.next_pull(now)
        {
            self.pulling = Some((node, now));
            if let Some(neighbour) = self.neighbours.get_mut(&node) {
                neighbour.pulled = Some(neighbour.digest);
                neighbour.last_pull = Some(now);
                self.last_ticket += 1;
                neighbour.ticket = self.last_ticket;
            }
            actions.push(Action::Send(vec![node], Message::Pull(Box::new(self.table.digests()))));
        }
        if self.expire_at.is_none_or(|at| at <= now) {
            self.table.expire(now);
            self.expire_at = Some(now + EXPIRE_EVERY);
        }
        actions
    }

    /// Whether there are neighbours, and this node has received each one's whole table since they connected.
    pub(crate) fn has_caught_up(&self) -> bool {
        let is_pulled = |node| self.neighbours.get(&node).is_some_and(|neighbour| neighbour.pulled.is_some());
        !self.neighbours.is_empty()
            && self.pulling.is_none()
            && self.wanted().all(|(node, _)| is_pulled(node))
    }

    /// Returns when [`poll`](Self::poll) has more to do.
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let pull = match self.pulling {
            Some((_, since)) => Some(since + self.pull_timeout),
            None => self.wanted().map(|(_, at)| at.unwrap_or(now)).min(),
        };
        [self.flush_at, self.settled_at, pull, self.expire_at].into_iter().flatten().min()
    }

    fn merge(&mut self, from: NodeId, items: &[T::Item], pulled: bool, now: Instant) -> Vec<Action<T::Item>> {
        let mut actions = Vec::new();
        let mut news = Vec::new();
        for item in items {
            match self.table.merge(item, now) {
                Ok(Some(new)) if pulled => {
                    self.pulled_news = true;
                    news.push(new);
                }
                Ok(Some(new)) => {
                    self.queue(new.clone(), Some(from), now);
                    news.push(new);
                }
                Ok(None) => {}
                Err(Refused { offence: None }) => self.pulled_refused |= pulled,
                Err(Refused { offence: Some(why) }) => {
                    actions.push(Action::Offence(from, why));
                    break;
                }
            }
        }
        if !news.is_empty() {
            actions.push(Action::NewItems(news));
        }
        actions
    }

    fn queue(&mut self, item: T::Item, from: Option<NodeId>, now: Instant) {
        self.pending.entry(from).or_default().push(item);
        self.flush_at.get_or_insert(now + BATCH);
    }

    /// Sends the pending items, in one batch to all neighbours that lack the same ones.
    fn flush(&mut self, actions: &mut Vec<Action<T::Item>>, now: Instant) {
        self.flush_at = None;
        for (from, items) in std::mem::take(&mut self.pending) {
            let source = from.and_then(|from| self.neighbours.get(&from));
            let lacks = |node: &NodeId| {
                Some(*node) != from && source.is_none_or(|source| !source.neighbours.contains(node))
            };
            let mut to: Vec<NodeId> = self.neighbours.keys().filter(|node| lacks(node)).copied().collect();
            if let Some(me) = self.ring.filter(|_| from.is_some() && !to.is_empty()) {
                to = self.thin_out(to, me);
                to.retain(|node| Some(*node) != from);
                self.settled_at = Some(now + SETTLE);
            }
            if !to.is_empty() {
                let batches = batches::<T>(items).into_iter().map(Message::Items);
                actions.extend(batches.map(|message| Action::Send(to.clone(), message)));
            }
        }
    }

    /// Returns the nodes of `all` that are not well connected, up to [`FANOUT`] of the others, and the successor of `me`.
    fn thin_out(&mut self, all: Vec<NodeId>, me: NodeId) -> Vec<NodeId> {
        let is_well_connected =
            |node: &NodeId| self.neighbours.get(node).is_some_and(|neighbour| neighbour.is_well_connected);
        let (mut many, mut chosen): (Vec<_>, Vec<_>) = all.into_iter().partition(is_well_connected);
        let ring = self.neighbours.range(me..).chain(self.neighbours.range(..me));
        let successor = ring.map(|(node, _)| *node).find(is_well_connected);
        many.retain(|node| Some(*node) != successor);
        self.choices += 1;
        let draws = Hash::of(&[me.0.as_bytes().as_slice(), &self.choices.to_le_bytes()].concat());
        for draw in draws.as_bytes().iter().take(FANOUT.min(many.len())) {
            chosen.push(many.swap_remove(usize::from(*draw) % many.len()));
        }
        chosen.extend(successor);
        chosen
    }

    fn answer(&mut self, to: NodeId, theirs: &Digests, now: Instant) -> Vec<Action<T::Item>> {
        let Some(neighbour) = self.neighbours.get_mut(&to) else { return Vec::new() };
        if neighbour.answer_after.is_some_and(|after| now < after) {
            return Vec::new();
        }
        let mut items = Vec::new();
        let mut len = 0;
        let mut complete = true;
        for item in self.table.differing(theirs, now) {
            len += T::wire_len(&item);
            if len > MAX_ANSWER_LEN {
                complete = false;
                break;
            }
            items.push(item);
        }
        neighbour.answer_after = Some(now + if complete { PULL_AGAIN / 2 } else { NEXT_PART });
        if len > LARGE_ANSWER_LEN && !self.admits_large_answer(now) {
            items.clear();
            complete = false;
        }
        let end = Message::PullEnd { complete, digest: self.digest() };
        let answer = batches::<T>(items).into_iter().map(Message::Pulled).chain([end]);
        answer.map(|message| Action::Send(vec![to], message)).collect()
    }

    /// Whether a large answer may be sent `now`. If so, it counts as sent.
    fn admits_large_answer(&mut self, now: Instant) -> bool {
        let is_slow = self.slow_at.is_some_and(|at| now < at + SUSPECT_LINK);
        if is_slow && self.large_answer_at.is_some_and(|at| now < at + PULL_AGAIN) {
            return false;
        }
        self.large_answer_at = Some(now);
        true
    }

    /// Returns the timeout that suits an answer from the neighbour `from` which arrives `now`.
    fn timeout_after_answer(&self, from: NodeId, now: Instant) -> Duration {
        let asked = self.neighbours.get(&from).and_then(|neighbour| neighbour.last_pull);
        let taken = asked.map_or_default(|asked| now.saturating_duration_since(asked));
        (2 * taken).clamp(PULL_TIMEOUT, LONGEST_PULL_TIMEOUT)
    }

    fn pull_ended(&mut self, from: NodeId, complete: bool, digest: u64) -> Vec<Action<T::Item>> {
        if self.pulling.is_none_or(|(node, _)| node != from) {
            return Vec::new();
        }
        self.pulling = None;
        let news = std::mem::take(&mut self.pulled_news);
        // A pull that brought only refused items counts as complete, or the peer would send the same part again and again.
        // For example, the peer may still have heads that this node has archived.
        let is_futile = std::mem::take(&mut self.pulled_refused) && !news;
        self.set_digest(from, digest);
        if let Some(neighbour) = self.neighbours.get_mut(&from) {
            neighbour.pulled = (complete || is_futile).then_some(digest);
            neighbour.partial = !complete && news;
        }
        if !news {
            return Vec::new();
        }
        let mut to: Vec<NodeId> = self.neighbours.keys().copied().collect();
        if let Some(me) = self.ring.filter(|_| to.len() >= TARGET_DEGREE) {
            // Under constant change most pulls bring news, and each would cause a pull by every neighbour.
            to = self.thin_out(to, me);
        }
        vec![Action::Send(to, Message::Digest(self.digest()))]
    }

    /// Returns the neighbours that may have items which this node lacks, and when to pull from them: their table is not
    /// empty, and their digest differs from ours.
    fn wanted(&self) -> impl Iterator<Item = (NodeId, Option<Instant>)> {
        let ours = self.digest();
        self.neighbours.iter().filter(move |(_, n)| !n.agreed && n.digest != 0 && n.digest != ours).map(
            |(node, n)| {
                let pause = match n.pulled {
                    _ if n.partial => NEXT_PART * 2,
                    Some(digest) if digest == n.digest => PULL_ANYWAY,
                    _ => PULL_AGAIN,
                };
                (*node, n.last_pull.map(|last| last + pause))
            },
        )
    }

    /// Chooses the next due neighbour round-robin, so that neighbours that never answer cannot starve the others.
    fn next_pull(&self, now: Instant) -> Option<NodeId> {
        let due = self.wanted().filter(|(_, at)| at.is_none_or(|at| at <= now)).map(|(node, _)| node);
        due.min_by_key(|node| self.neighbours.get(node).map(|neighbour| neighbour.ticket))
    }
}

/// Divides items into messages of bounded length.
fn batches<T: Replicated>(items: Vec<T::Item>) -> Vec<Vec<T::Item>> {
    let mut batches: Vec<Vec<T::Item>> = Vec::new();
    let mut len = 0;
    for item in items {
        len += T::wire_len(&item);
        match batches.last_mut() {
            Some(batch) if len <= MAX_BATCH_LEN => batch.push(item),
            _ => {
                len = T::wire_len(&item);
                batches.push(vec![item]);
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests;
