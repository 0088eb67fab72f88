//! Announces which roots this node stores, and how much room it offers for more. Reads the other nodes' reports.
//!
//! The offer is part of the node's description in the swarm; each copy is a record. A spare copy is one on disk, or one
//! staged for a rollout. Many machines may have one, so it is reported only when other nodes need it. A *holder* is a node
//! that reports a copy. The *keepers* of a root are the few nodes with room that are chosen to store it for the others.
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
    pub(crate) replicas: Reader<Revision>,
    pub(crate) step: Reader<OwnStep>,
    /// Also changes when a copy becomes damaged, or whole again.
    pub(crate) fitness: Reader<Fitness>,
    pub(crate) holders: Topic<Reports>,
    pub(crate) offer: Writer<Offer>,
    pub(crate) reports: Writer<Arc<Reports>>,
}

/// The roots of which this node has a spare copy, each with the time since which it has had too few holders.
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

impl Task for CopyReporter {
    const NAME: &'static str = "copies";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut scarce = Scarce::new();
        let mut announced: Option<Announcement> = None;
        // When this node last stopped reporting a root.
        let mut withdrawn_at = None;
        let mut room_mib = self.room_mib();
        let mut has_changed = true;
        loop {
            let roots = self.roots_to_report(&mut scarce);
            if announced.as_ref().is_some_and(|last| !last.roots.is_subset(&roots)) {
                withdrawn_at = Some(Instant::now());
            }
            if self.must_delay_offer(withdrawn_at) {
                room_mib = 0;
            }
            self.offer_room(room_mib);

            let revision = self.holders.revision();
            // Skip this while nothing changes, because reading a topic takes a pass over all records.
            if announced.as_ref().is_none_or(|last| last.is_outdated(&roots, revision)) {
                holders::announce(&self.holders, self.options.node, &roots).await;
                self.reports.set(Arc::new(self.holders.read().await));
                announced = Some(Announcement { roots, revision, at: Instant::now() });
            }

            if has_changed {
                sleep(COLLECT).await;
            }
            has_changed = tokio::select! {
                () = self.changed() => true,
                // Commands change the store without telling the node.
                () = next_poll() => false,
            };
            // A poll alone does not measure the room: free memory varies with jobs, so thousands of nodes would keep
            // announcing new offers. Only a node that offers nothing, as during a delay, measures each time.
            if has_changed || room_mib == 0 {
                room_mib = self.room_mib();
            }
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

    /// Publishes this node's offer. The swarm calls the room `spare_mib`, which has nothing to do with spare copies.
    fn offer_room(&self, room_mib: u32) {
        let own = self.release.get();
        let own_root = own.as_ref().map_or(OwnRoot::Missing, |own| self.own_root(own));
        self.offer.set(Offer { release: own.map(|own| own.id), own_root, spare_mib: room_mib });
    }

    /// Whether the offer must stay at zero for now, to prevent this race:
    ///
    /// 1. This node runs short of memory and offers no room, so other nodes become the keepers of its roots.
    /// 2. It deletes its copies, withdraws their records, and has room again.
    /// 3. Its new offer arrives first, because descriptions spread faster than records.
    /// 4. It seems to have both room and the roots, and is chosen as a keeper again. The real keepers delete their copies.
    fn must_delay_offer(&self, withdrawn_at: Option<Instant>) -> bool {
        self.offer.get().spare_mib == 0 && withdrawn_at.is_some_and(|at| at.elapsed() < WITHDRAWAL)
    }

    /// Returns how much of its own root this node keeps. A root that it is about to unpack and delete does not count.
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
    fn roots_to_report(&self, scarce: &mut Scarce) -> BTreeSet<Hash> {
        let own = self.release.get().map(|own| own.release.root.blob);
        let mut reported = BTreeSet::new();
        let earlier = std::mem::take(scarce);
        for root in self.in_use.read(roots_of) {
            let blob = root.blob.blob;
            if self.store.amount(blob) != Amount::Whole {
                continue;
            }
            let is_spare = self.options.role.stores_on_disk() || self.staged.get() == Some(blob);
            let is_reported = if self.options.role.is_operator() {
                // There are few operators' computers, and one of them has the only copy of a new root.
                true
            } else if own == Some(blob) {
                // The node's description in the swarm reports its own root.
                false
            } else if is_spare {
                self.review_spare_copy(&root, earlier.get(&blob).copied(), scarce)
            } else {
                // The node holds this replica in memory for other nodes.
                true
            };
            if is_reported {
                reported.insert(blob.0);
            }
        }
        reported
    }

    /// Returns whether to report the spare copy of `root`, and adds the root to `scarce` if it has too few holders.
    /// `since` is when the root became scarce, if it was so at the last check.
    fn review_spare_copy(&self, root: &Root, since: Option<Instant>, scarce: &mut Scarce) -> bool {
        let nodes = self.nodes.get();
        let reports = self.reports.get();
        let copies = Copies { root, nodes: &nodes, reports: &reports };
        let Some(me) = nodes.iter().find(|node| node.node == self.options.node) else { return false };
        match duty(copies, me.node) {
            // This node is one of the root's keepers.
            Duty::Replicate => true,
            // Enough other holders are keepers, or run the root, and so will not delete it.
            Duty::Free => false,
            // In the other cases this node must retain its copy. If it has reported the copy, it continues to.
            Duty::Retain if copies.is_holder(me) => true,
            // Enough other nodes have reported their copies, even if some are only spare ones.
            Duty::Retain if copies.holders().count() >= REPLICAS => false,
            // Each node waits for a different time, so that only a few of those with a spare copy report it.
            Duty::Retain => {
                let since = since.unwrap_or_else(Instant::now);
                scarce.insert(root.blob.blob, since);
                since.elapsed() >= report_delay(copies, me)
            }
        }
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
        for Root { blob: root, .. } in self.in_use.read(roots_of) {
            if own != Some(root.blob) {
                let held = self.store.held_bytes(root.blob);
                roots.push(Stored { size: root.size, held });
            }
        }
        offer_mib(free, &roots)
    }

    /// Returns how many more bytes the store can take.
    fn free_bytes(&self) -> anyhow::Result<u64> {
        let own = self.release.get().context("this node has no release yet")?;
        ensure!(self.options.root_cache(own.release.root_mode).is_none(), "it only caches its own root");
        // A root that is not in the store was unpacked, or its download has not begun.
        ensure!(self.downloaded.get() == Downloaded::Root, "its own root is not complete yet");
        ensure!(!self.step.get().is_leaving(), "a rollout may reboot it");
        ensure!(self.fitness.read(Fitness::serves), "it has stepped back");
        self.store.free_bytes()
    }
}
