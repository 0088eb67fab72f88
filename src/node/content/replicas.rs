//! Downloads the roots that this node keeps for other machines, and frees their memory when enough others have them.
//!
//! That way an image which few machines run does not disappear with them. The files of a third-party image count as a root.
//! [`rules`] computes this node's duty for each root: download it, only keep an existing copy, or free it. From that, the
//! [plan](operator::store_plan) decides what to fetch or delete.
//!
//! [`ReplicaKeeper`] reads `in_use`, `release`, `held`, `staged`, `reports` and the swarm's members. It alone writes `replicas`.

pub(crate) mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use fabric::id::BlobId;
use fabric::swarm::MemberInfo;
use operator::store_plan::{Amount, RootFacts, StoreDecision, StoreFacts, plan};
use tokio::time::sleep;

use self::rules::duty;
use super::cleaning::node_facts;
use super::holders::roots_of;
use super::root_store::RootStore;
use crate::subjects::{Options, Reader, ReleaseMap, Releases, Revision, Writer, any_change};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::transfer::copies::{Copies, Reports, Root};

/// How long changes are batched: members come and go all the time in a large fabric.
const COLLECT: Duration = Duration::from_millis(500);
/// Pause after a failed download.
const RETRY: Duration = Duration::from_secs(5);

pub(crate) struct ReplicaKeeper {
    pub(crate) options: Arc<Options>,
    pub(crate) store: Arc<dyn RootStore>,
    pub(crate) releases: Releases,
    pub(crate) in_use: Reader<ReleaseMap>,
    pub(crate) reports: Reader<Arc<Reports>>,
    /// All nodes, this one included.
    pub(crate) nodes: Reader<Arc<[MemberInfo]>>,
    /// The root that this machine boots next.
    pub(crate) staged: Reader<Option<BlobId>>,
    pub(crate) replicas: Writer<Revision>,
    /// The roots whose download this task has begun and not finished. Garbage collection spares them.
    pub(crate) unfinished: BTreeSet<BlobId>,
}

impl Task for ReplicaKeeper {
    const NAME: &'static str = "keeper";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        loop {
            let roots = self.in_use.read(roots_of);
            self.delete_unfinished(&roots).await?;
            let mut has_failed = false;
            for root in &roots {
                // Each root gets a plan of its own, because facts change during the download of the one before.
                match self.verdict(self.facts(root)) {
                    StoreDecision::Fetch(_) => {
                        if let Err(error) = self.download(root).await {
                            tracing::warn!("cannot download an image that other machines boot: {error:#}");
                            has_failed = true;
                        }
                    }
                    StoreDecision::Delete(_) => self.store.delete(&root.blob).await?,
                    StoreDecision::Keep(_) | StoreDecision::Spare(_) => continue,
                }
                self.replicas.advance();
            }
            sleep(if has_failed { RETRY } else { COLLECT }).await;
            if !has_failed {
                let Self { nodes, staged, releases, in_use, reports, .. } = self;
                any_change([in_use, reports, &mut releases.held, nodes, staged]).await;
            }
        }
    }
}

impl ReplicaKeeper {
    fn facts(&self, root: &Root) -> RootFacts {
        let me = self.options.node;
        let nodes = self.nodes.get();
        let reports = self.reports.get();
        let copies = Copies { root, nodes: &nodes, reports: &reports };
        let stored = self.store.amount(root.id());
        RootFacts {
            blob: root.id(),
            duty: Some(duty(copies, me)),
            stored,
            is_foreign: root.is_foreign,
            has_boot_blobs: root.releases.iter().any(|id| self.releases.get(*id).is_some()),
            // Ranking the sources takes a hash for each machine that runs the root.
            has_source: stored != Amount::Whole && (copies.is_shared() || !copies.sources(me, "").is_empty()),
            is_elsewhere: copies.holders().any(|node| node.node != me),
        }
    }

    fn verdict(&self, root: RootFacts) -> StoreDecision {
        let node = node_facts(&self.options, self.releases.own.get().as_deref());
        plan(&StoreFacts { staged: self.staged.get(), roots: vec![root], ..node }).roots[&root.blob]
    }

    /// Downloads a root, as long as it is in use.
    async fn download(&mut self, root: &Root) -> anyhow::Result<()> {
        let blob = root.id();
        self.unfinished.insert(blob);
        let is_unused = self.in_use.until(|all| all.values().all(|known| known.release.root.blob != blob));
        tokio::select! {
            result = self.store.download(&root.blob) => result?,
            () = is_unused => return Ok(()),
        }
        self.unfinished.remove(&blob);
        Ok(())
    }

    /// Deletes the parts of roots that went out of use during their download.
    async fn delete_unfinished(&mut self, in_use: &[Root]) -> anyhow::Result<()> {
        for blob in self.unfinished.clone() {
            if in_use.iter().any(|root| root.id() == blob) {
                continue;
            }
            self.unfinished.remove(&blob);
            if let StoreDecision::Delete(_) = self.verdict(RootFacts::abandoned(blob)) {
                self.store.forget(blob).await?;
            }
        }
        Ok(())
    }
}
