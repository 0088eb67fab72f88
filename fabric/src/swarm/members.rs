//! The table of members, which all nodes replicate.
//!
//! It follows the rules of SWIM (Das, Gupta, Motivala, DSN 2002). The revision of a signed description is the
//! incarnation number: a higher one replaces all that is known about its node, and for one revision the [`State`] only
//! rises. So only a member itself can refute a suspicion or return from the dead.
//!
//! - A suspect counts as live. Each node declares it dead after [`suspicion_timeout`], unless it refutes that.
//! - Another node's verdict is only a suspicion here, because it may come from the far side of a partition.
//! - A member that shuts down signs a last description, which says so.
//! - A member that is not [watched](Description::is_watched) renews its description, and is dead after [`max_age`].
//!
//! The digests cover the live members. The dead are kept for [`REMEMBER_DEAD`], so that old news does not bring them back.
//! Never owns: signatures (verified before), connections, sockets, clocks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::fair::eviction_victim;
use super::member::{Description, Presence, Revision};
use super::replicate::{Refused, Replicated};
use crate::digests::{BUCKETS, Digests};
use crate::id::NodeId;

/// Most live members, 0.6 KiB each: a cluster of 10,000 machines. As many dead ones are kept.
pub(crate) const MAX_MEMBERS: usize = 16_384;
/// How long a dead member is remembered: longer than nodes pass its description on.
const REMEMBER_DEAD: Duration = Duration::from_secs(3600);

/// Target interval between two renewed descriptions that a node receives. Each costs about 3 kB on a node's links.
const REFRESH_EVERY: Duration = Duration::from_secs(4);
const SHORTEST_REFRESH: Duration = Duration::from_secs(30);
const LONGEST_REFRESH: Duration = Duration::from_secs(600);

/// Returns how long a member waits before it renews its description, in a fabric of `members`.
pub(crate) fn refresh_after(members: usize) -> Duration {
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    REFRESH_EVERY.saturating_mul(members).clamp(SHORTEST_REFRESH, LONGEST_REFRESH)
}

/// Returns how long a renewed description keeps its member live: three of them may be lost.
pub(crate) fn max_age(members: usize) -> Duration {
    refresh_after(members) * 4
}

/// Returns how long a suspect has to refute: 5 s among 2 members, 8 s among 200, 11 s among 10,000.
pub(crate) fn suspicion_timeout(members: usize) -> Duration {
    Duration::from_millis(4500) + Duration::from_millis(500) * members.max(1).ilog2()
}

/// What is known about one revision of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum State {
    Alive,
    Suspect,
    Dead,
}

/// What nodes tell each other about a member. On the wire, `M` is its signed description.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct News<M = Arc<Description>> {
    pub(crate) member: M,
    pub(crate) state: State,
    /// Seconds until the sender's entry expires, so that passing it on does not renew it.
    pub(crate) seconds: u32,
}

impl News {
    /// Returns the news that a member has just signed this description.
    pub(crate) fn fresh(member: Arc<Description>) -> Self {
        Self { member, state: State::Alive, seconds: u32::MAX }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) member: Arc<Description>,
    pub(crate) state: State,
    /// When a live member is dead, or a dead one forgotten. `None` for one that is watched and alive.
    expires: Option<Instant>,
}

impl Entry {
    pub(crate) fn is_live(&self) -> bool {
        self.state != State::Dead
    }

    fn news(&self, now: Instant) -> News {
        let left = |at: Instant| at.saturating_duration_since(now).as_millis().div_ceil(1000);
        let left = self.expires.map_or(u128::MAX, left);
        News {
            member: Arc::clone(&self.member),
            state: self.state,
            seconds: left.try_into().unwrap_or(u32::MAX),
        }
    }
}

/// The known members, this node included.
#[derive(Debug, Clone)]
pub(crate) struct Members {
    me: Arc<Description>,
    /// Divided by the first bits of the ids. The nodes of a simulation share the buckets that they have not changed.
    buckets: [Arc<BTreeMap<NodeId, Entry>>; BUCKETS],
    digests: Digests,
    live: usize,
    dead: usize,
    expiries: BTreeSet<(Instant, NodeId)>,
    /// The revision that this node must exceed, because it is suspected or an earlier run has used that revision.
    to_exceed: Option<Revision>,
    /// Another address in a description with this node's key: that of an earlier run, or of a [twin](super::twins).
    other_address: Option<SocketAddr>,
    /// Suspicions that have arisen here, and that all nodes must learn.
    raised: Vec<News>,
}

fn bucket_of(node: NodeId) -> usize {
    usize::from(node.0.as_bytes()[0]) * BUCKETS / 256
}

impl Members {
    pub(crate) fn new(me: Arc<Description>) -> Self {
        let mut members = Self {
            me: Arc::clone(&me),
            buckets: std::array::from_fn(|_| Arc::default()),
            digests: Digests::default(),
            live: 0,
            dead: 0,
            expiries: BTreeSet::new(),
            to_exceed: None,
            other_address: None,
            raised: Vec::new(),
        };
        members.set_own(me);
        members
    }

    pub(crate) fn own(&self) -> &Arc<Description> {
        &self.me
    }

    /// Replaces this node's description.
    pub(crate) fn set_own(&mut self, me: Arc<Description>) {
        self.to_exceed = self.to_exceed.filter(|revision| *revision >= me.revision);
        if self.get(me.info.node).is_none_or(|known| !Arc::ptr_eq(&known.member, &me)) {
            self.put(Entry { member: Arc::clone(&me), state: State::Alive, expires: None });
        }
        self.me = me;
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Entry> {
        self.buckets[bucket_of(node)].get(&node)
    }

    /// Returns all entries by id.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.buckets.iter().flat_map(|bucket| bucket.values())
    }

    /// Returns the other entries in the order of the ring of ids, beginning after this node.
    pub(crate) fn successors(&self) -> impl Iterator<Item = &Entry> {
        let me = self.me.info.node;
        let own = bucket_of(self.me.info.node);
        let others = (1..BUCKETS).flat_map(move |step| self.buckets[(own + step) % BUCKETS].iter());
        let ring = self.buckets[own].range((Excluded(me), Unbounded)).chain(others);
        ring.chain(self.buckets[own].range(..me)).map(|(_, entry)| entry)
    }

    /// Returns the number of live members.
    pub(crate) fn count(&self) -> usize {
        self.live
    }

    pub(crate) fn to_exceed(&self) -> Option<Revision> {
        self.to_exceed
    }

    pub(crate) fn take_other_address(&mut self) -> Option<SocketAddr> {
        self.other_address.take()
    }

    pub(crate) fn take_raised(&mut self) -> Vec<News> {
        std::mem::take(&mut self.raised)
    }

    /// Raises a suspicion against a member that counts as alive.
    pub(crate) fn suspect(&mut self, node: NodeId, now: Instant) {
        let Some(member) = self.get(node).map(|known| Arc::clone(&known.member)) else { return };
        let raised = self.add(&News { member, state: State::Suspect, seconds: u32::MAX }, now);
        self.raised.extend(raised);
    }

    /// Forgets all other live members. A node without peers cannot tell which of them still run.
    pub(crate) fn forget_live(&mut self) {
        let others = self.successors().filter(|entry| entry.is_live()).map(|entry| entry.member.info.node);
        for node in others.collect::<Vec<_>>() {
            self.remove(node);
        }
        self.raised.clear();
    }

    /// Returns when [`Self::expire_due`] has more to do.
    pub(crate) fn next_expiry(&self) -> Option<Instant> {
        self.expiries.first().map(|(at, _)| *at)
    }

    /// Handles expired entries: declares live members dead, and forgets dead ones. Returns whether a member has died.
    /// The entry of an unwatched member is renewed instead while that member is a peer.
    pub(crate) fn expire_due(&mut self, is_peer: impl Fn(NodeId) -> bool, now: Instant) -> bool {
        let live = self.live;
        while let Some(&(_, node)) = self.expiries.first().filter(|(at, _)| *at <= now) {
            let Some(entry) = self.get(node).cloned() else { break };
            if !entry.is_live() {
                self.remove(node);
            } else if is_peer(node) && !entry.member.is_watched() {
                self.put(Entry { state: State::Alive, expires: Some(now + max_age(live)), ..entry });
            } else if self.dead < MAX_MEMBERS {
                self.put(Entry { state: State::Dead, expires: Some(now + REMEMBER_DEAD), ..entry });
            } else {
                self.remove(node);
            }
        }
        self.live != live
    }

    /// Merges news, and returns the new entry if it has changed.
    fn add(&mut self, News { member, state, seconds }: &News, now: Instant) -> Option<News> {
        let node = member.info.node;
        let has_left = member.presence == Presence::Left;
        if node == self.me.info.node {
            let is_wrong = *state != State::Alive || member.signed != self.me.signed;
            if is_wrong && member.revision >= self.me.revision {
                self.to_exceed = self.to_exceed.max(Some(member.revision));
            }
            let at = member.info.swarm_address();
            if !has_left && at != self.me.info.swarm_address() {
                self.other_address = at;
            }
            return None;
        }
        let known = self.get(node).map(|known| (known.member.revision, known.state));
        let was_live = known.is_some_and(|(_, state)| state != State::Dead);
        let is_verdict = *state == State::Dead;
        let is_hearsay = is_verdict && was_live && !has_left;
        let state = match *state {
            _ if has_left => State::Dead,
            _ if is_hearsay => State::Suspect,
            // A suspect that is unknown or dead here counts as dead until it refutes. A suspicion must not bring the member
            // back to life, or give it more time on a node that has just joined.
            State::Suspect if !was_live => State::Dead,
            state => state,
        };
        if known >= Some((member.revision, state)) {
            return None;
        }
        let at_most = |longest: Duration| now + longest.min(Duration::from_secs((*seconds).into()));
        let expires = match state {
            State::Alive => (!member.is_watched()).then(|| at_most(max_age(self.live))),
            State::Suspect => {
                let timeout = suspicion_timeout(self.live);
                Some(if is_hearsay { now + timeout } else { at_most(timeout).max(now + timeout / 2) })
            }
            State::Dead => Some(if is_verdict { at_most(REMEMBER_DEAD) } else { now + REMEMBER_DEAD }),
        };
        let entry = Entry { member: Arc::clone(member), state, expires };
        if !self.make_room(&entry, was_live, known.is_some()) {
            return None;
        }
        let news = entry.news(now);
        self.raised.extend(is_hearsay.then(|| news.clone()));
        self.put(entry);
        Some(news)
    }

    /// Finds room for an entry. A live one takes the place of a member whose address has more entries than its own.
    fn make_room(&mut self, new: &Entry, was_live: bool, is_known: bool) -> bool {
        if !new.is_live() {
            return is_known || self.dead < MAX_MEMBERS;
        }
        if was_live || self.live <= MAX_MEMBERS {
            return true;
        }
        let others = self.successors().filter(|entry| entry.is_live()).map(|entry| &entry.member.info);
        let evicted = eviction_victim(others.map(|info| (info.address, info.node)), &new.member.info.address);
        evicted.inspect(|node| self.remove(*node)).is_some()
    }

    fn put(&mut self, entry: Entry) {
        let node = entry.member.info.node;
        self.remove(node);
        self.account(&entry, 1);
        self.expiries.extend(entry.expires.map(|at| (at, node)));
        Arc::make_mut(&mut self.buckets[bucket_of(node)]).insert(node, entry);
    }

    fn remove(&mut self, node: NodeId) {
        if let Some(entry) = Arc::make_mut(&mut self.buckets[bucket_of(node)]).remove(&node) {
            self.account(&entry, -1);
            entry.expires.inspect(|at| _ = self.expiries.remove(&(*at, node)));
        }
    }

    /// Adds an entry to the counts and the digests, or takes it out.
    fn account(&mut self, entry: &Entry, change: isize) {
        if !entry.is_live() {
            self.dead = self.dead.saturating_add_signed(change);
            return;
        }
        self.live = self.live.saturating_add_signed(change);
        self.digests.0[bucket_of(entry.member.info.node)] ^=
            entry.member.digest.rotate_left(entry.state as u32);
    }
}

impl Replicated for Members {
    type Item = News;

    fn merge(&mut self, news: &News, now: Instant) -> Result<Option<News>, Refused> {
        Ok(self.add(news, now))
    }

    fn digests(&self) -> Digests {
        self.digests
    }

    /// Begins with this node's own bucket, so that newcomers do not all learn and dial the same members first.
    fn differing(&self, theirs: &Digests, now: Instant) -> impl Iterator<Item = News> {
        let differs = self.digests.differences(theirs);
        let own = bucket_of(self.me.info.node);
        let buckets =
            (0..BUCKETS).map(move |step| (own + step) % BUCKETS).filter(move |number| differs[*number]);
        buckets.flat_map(|number| self.buckets[number].values()).map(move |entry| entry.news(now))
    }

    fn wire_len(news: &News) -> usize {
        news.member.signed.wire_len() + 6
    }
}

#[cfg(test)]
mod tests;
