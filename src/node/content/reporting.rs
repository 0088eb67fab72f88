//! Announces which roots this node stores, and how much room it offers for more. Reads the other nodes' reports.
//!
//! A node announces things in its [`Offer`], which is a part of its description in the swarm, or in a record for each root:
//!
//! | what the node has | announced in |
//! |---|---|
//! | free room | its `Offer` |
//! | the root that its machine runs | its `Offer` |
//! | any root, on an operator's computer | a record |
//! | a root that it holds in memory only for other nodes | a record |
//! | a *spare copy*: a root that is on its disk anyway, or staged for a rollout | a record, in the two cases below |
//!
//! Thousands of nodes may have a spare copy. One gets a record only if the node is among the root's *keepers*, the few nodes
//! that are chosen to store it, or if too few nodes have announced the root. A node that has announced a root is a *holder*.
//!
//! [`CopyReporter`] never waits for a download, so a copy that is gone is withdrawn at once. It reads `in_use`, `release`,
//! `downloaded`, `phase`, `share`, `staged`, `replicas`, `step`, `fitness`, the topic of holders, and the swarm's members.
//! It alone writes `offer` and `reports`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::exchange::ShareReport;
use fabric::id::{BlobId, Hash};
use fabric::swarm::{MemberInfo, OwnRoot};
use operator::store_plan::Amount;
use tokio::time::{Instant, sleep};

use super::holders::{self, roots_of};
use super::replicas::rules::{Duty, REPLICAS, Stored, duty, offer_mib, report_delay};
use super::root_store::RootStore;
use crate::poll::next_poll;
use crate::subjects::{
    Downloaded, Fitness, KnownRelease, Offer, Options, OwnStep, Phase, Reader, ReleaseMap, Revision, Shared,
    Writer, any_change,
};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::Topic;
use crate::transfer::copies::{Copies, Reports, Root};

/// How long changes are batched: members come and go all the time in a large fabric.
const COLLECT: Duration = Duration::from_millis(500);
/// Interval between checks of unchanged records. Nothing signals that a record has expired.
const REFRESH: Duration = Duration::from_secs(3600);
/// Time in which all nodes learn that a copy is gone.
const WITHDRAWAL: Duration = Duration::from_secs(10);

pub(crate) struct CopyReporter {
    pub(crate) options: Arc<Options>,
    pub(crate) store: Arc<dyn RootStore>,
    pub(crate) release: Reader<Option<Shared<KnownRelease>>>,
    pub(crate) in_use: Reader<ReleaseMap>,
    /// All nodes, this one included.
    pub(crate) nodes: Reader<Arc<[MemberInfo]>>,
    pub(crate) downloaded: Reader<Downloaded>,
    pub(crate) phase: Reader<Phase>,
    pub(crate) share: Reader<Option<(BlobId, ShareReport)>>,
    pub(crate) staged: Reader<Option<BlobId>>,
    /// Only wakes this task: it changes when the node has fetched or deleted a replica.
    pub(crate) replicas: Reader<Revision>,
    pub(crate) step: Reader<OwnStep>,
    /// Also changes when a copy becomes damaged, or whole again.
    pub(crate) fitness: Reader<Fitness>,
    pub(crate) holders: Topic<Reports>,
    pub(crate) offer: Writer<Offer>,
    pub(crate) reports: Writer<Arc<Reports>>,
}

/// The roots that have too few holders, and of which this node has a spare copy without a record yet.
/// The value is when the root became scarce.
type Scarce = BTreeMap<BlobId, Instant>;

/// What this node has last announced.
struct Announcement {
    roots: BTreeSet<Hash>,
    /// The revision of the topic of holders at that time.
    revision: Revision,
    at: Instant,
}

impl Announcement {
    fn is_outdated(&self, roots: &BTreeSet<Hash>, revision: Revision) -> bool {
        self.roots != *roots || self.revision != revision || self.at.elapsed() >= REFRESH
    }
}

/// The room that this node offers.
#[derive(Default)]
struct Room {
    offered_mib: u32,
    /// When this node last stopped reporting a root.
    withdrawn_at: Option<Instant>,
}

impl Room {
    /// Offers `measured_mib`. `has_withdrawn_a_root` says that the node has just stopped announcing a root.
    ///
    /// But an offer of zero stays for [`WITHDRAWAL`] after the node has stopped reporting a root, to prevent this race:
    ///
    /// 1. The node runs short of memory and offers no room, so other nodes become the keepers of its roots.
    /// 2. It deletes its replicas, withdraws their records, and has room again.
    /// 3. Its new offer arrives first, because descriptions spread faster than records.
    /// 4. It seems to have both room and the roots, and is chosen as a keeper again. The real keepers delete their replicas.
    fn update(&mut self, measured_mib: u32, has_withdrawn_a_root: bool) {
        if has_withdrawn_a_root {
            self.withdrawn_at = Some(Instant::now());
        }
        let is_withdrawing = self.withdrawn_at.is_some_and(|at| at.elapsed() < WITHDRAWAL);
        if self.offered_mib == 0 && is_withdrawing {
            return;
        }
        self.offered_mib = measured_mib;
    }
}

impl Task for CopyReporter {
    const NAME: &'static str = "copies";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut scarce = Scarce::new();
        let mut room = Room::default();
        let mut announced: Option<Announcement> = None;
        // Whether a change of an input has started this pass, and not a poll.
        let mut has_changed = true;
        loop {
            // A poll leaves an existing offer alone: free memory varies with jobs, so thousands of nodes would keep
            // announcing new offers.
            let must_measure = has_changed || room.offered_mib == 0;
            let measured_mib = if must_measure { self.room_mib() } else { room.offered_mib };
            // Measure first. If a deletion has made room, `Room::update` then sees its withdrawal in the same pass.
            let roots = self.roots_needing_a_record(&mut scarce);
            let has_withdrawn_a_root = announced.as_ref().is_some_and(|last| !last.roots.is_subset(&roots));
            room.update(measured_mib, has_withdrawn_a_root);
            self.publish_offer(room.offered_mib);

            let revision = self.holders.revision();
            // Skip this while nothing changes, because reading a topic takes a pass over all records.
            if announced.as_ref().is_none_or(|last| last.is_outdated(&roots, revision)) {
                holders::announce(&self.holders, self.options.node, &roots).await;
                self.reports.set(Arc::new(self.holders.read().await));
                announced = Some(Announcement { roots, revision, at: Instant::now() });
            }

            // More changes often follow the one that this pass has handled.
            if has_changed {
                sleep(COLLECT).await;
            }
            has_changed = tokio::select! {
                () = self.changed() => true,
                // Commands change the store without telling the node.
                () = next_poll() => false,
            };
        }
    }
}

impl CopyReporter {
    async fn changed(&mut self) {
        any_change([
            &mut self.in_use,
            &mut self.release,
            &mut self.nodes,
            &mut self.downloaded,
            &mut self.phase,
            &mut self.share,
            &mut self.staged,
            &mut self.replicas,
            &mut self.step,
            &mut self.fitness,
            &mut self.holders,
        ])
        .await;
    }

    fn publish_offer(&self, room_mib: u32) {
        let own = self.release.get();
        let own_root = own.as_ref().map_or(OwnRoot::Missing, |own| self.own_root(own));
        self.offer.set(Offer { release: own.map(|own| own.id), own_root, room_mib });
    }

    /// Returns how much of its own root this node keeps.
    /// A root does not count if the node is about to delete it after unpacking, or to cut it down to its share.
    fn own_root(&self, own: &KnownRelease) -> OwnRoot {
        let mode = own.release.root_mode;
        let will_shrink = self.options.drops_root(mode) || self.options.shares_root(mode).is_some();
        if self.share.get().is_some() {
            OwnRoot::Share
        } else if !will_shrink && self.store.amount(own.release.root.blob) == Amount::Whole {
            OwnRoot::Whole
        } else {
            OwnRoot::Missing
        }
    }

    /// Returns the roots for which this node writes a record. Replaces `scarce` with the roots that are scarce now.
    fn roots_needing_a_record(&self, scarce: &mut Scarce) -> BTreeSet<Hash> {
        let own = self.release.get().map(|own| own.release.root.blob);
        let mut roots = BTreeSet::new();
        let earlier = std::mem::take(scarce);
        for root in self.in_use.read(roots_of) {
            let blob = root.id();
            if self.store.amount(blob) != Amount::Whole {
                continue;
            }
            let is_spare = self.options.role.stores_on_disk() || self.staged.get() == Some(blob);
            let needs_record = if self.options.role.is_operator() {
                // There are few operators' computers, and one of them has the only copy of a new root.
                true
            } else if own == Some(blob) {
                // The `Offer` announces this root already.
                false
            } else if is_spare {
                self.review_spare_copy(&root, earlier.get(&blob).copied(), scarce)
            } else {
                // The node holds this replica in memory for other nodes.
                true
            };
            if needs_record {
                roots.insert(blob.0);
            }
        }
        roots
    }

    /// Returns whether the spare copy of `root` needs a record, and adds the root to `scarce` if it has too few holders.
    /// `since` is when the root became scarce, if it was so at the last check.
    fn review_spare_copy(&self, root: &Root, since: Option<Instant>, scarce: &mut Scarce) -> bool {
        let nodes = self.nodes.get();
        let reports = self.reports.get();
        let copies = Copies { root, nodes: &nodes, reports: &reports };
        let Some(me) = nodes.iter().find(|node| node.node == self.options.node) else { return false };
        match duty(copies, me.node) {
            // This node is one of the root's keepers.
            Duty::Replicate => return true,
            // Enough keepers, or machines that run the root, have it.
            Duty::Free => return false,
            // Too few of them have it, so spare copies must fill the gap.
            Duty::Retain => {}
        }
        let has_written_record = copies.is_holder(me);
        if has_written_record {
            return true;
        }
        // The spare copies of other nodes have filled the gap.
        if copies.holders().count() >= REPLICAS {
            return false;
        }
        // Each node waits for a different time, so that only a few of those with a spare copy write a record.
        let since = since.unwrap_or_else(Instant::now);
        scarce.insert(root.id(), since);
        since.elapsed() >= report_delay(copies, me)
    }

    /// Returns the memory that this node offers for roots that it does not run. With none, other nodes take over its roots.
    fn room_mib(&self) -> u32 {
        let free = match self.free_bytes() {
            Ok(free) => free,
            Err(error) => {
                tracing::debug!("no memory is offered: {error:#}");
                return 0;
            }
        };
        let own = self.release.get().map(|own| own.release.root.blob);
        let mut roots = Vec::new();
        for root in self.in_use.read(roots_of) {
            if own != Some(root.id()) {
                let held = self.store.held_bytes(root.id());
                roots.push(Stored { size: root.blob.size, held });
            }
        }
        offer_mib(free, &roots)
    }

    /// Returns how many more bytes the store can take.
    fn free_bytes(&self) -> anyhow::Result<u64> {
        let own = self.release.get().context("this node has no release yet")?;
        ensure!(self.options.root_cache(own.release.root_mode).is_none(), "it only caches its own root");
        // Ask the download, and not the store: a root that is complete may have been unpacked and deleted from there.
        ensure!(self.downloaded.get() == Downloaded::Root, "its own root is not complete yet");
        ensure!(!self.step.get().is_leaving(), "a rollout may reboot it");
        ensure!(self.fitness.read(Fitness::serves), "it has stepped back");
        self.store.free_bytes()
    }
}
