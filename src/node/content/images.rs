//! Tracks which releases the fabric's machines boot, downloads their boot blobs, and deletes unused releases.
//!
//! Every node keeps the boot blobs of all images in use, so that it can boot any machine, and the object that begins the index of
//! each root, so that a machine gets it from any neighbour. Only [some nodes](super::replicas) keep the roots.
//!
//! [`Images`] reads `heads`, `settings`, `rollouts`, `release`, `downloaded`, `reports` and `connected`. It alone writes `in_use`,
//! `held` and its part of `faults`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use fabric::id::ObjectId;
use fabric::trust::Release;
use model::event::Event;
use operator::cold_start::{Arrival, Observed, Usage};
use operator::publish;
use operator::store_plan::Build;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::choice::Catalog;
use super::cleaning::{Deleted, GcRun, node_facts};
use super::fetch::{Fetcher, NoMemory, lacks_room};
use super::replicas::rules::is_awaited;
use crate::subjects::{
    Client, Downloaded, Fault, FaultOutput, KnownRelease, Options, Reader, ReleaseMap, Shared, Writer,
    any_change,
};
use crate::supervisor::{OnFailure, Stops, Task};

/// How long changes are batched.
const COLLECT: Duration = Duration::from_secs(1);
/// Pause after a failed download, and while the signed heads of peers are still arriving.
const RETRY: Duration = Duration::from_secs(5);
/// Time between two checks whether machines still need a release that was replaced.
const LINGER_CHECK: Duration = Duration::from_secs(20);

pub(crate) struct Images {
    pub(crate) options: Arc<Options>,
    pub(crate) fetcher: Fetcher,
    pub(crate) catalog: Catalog,
    pub(crate) downloaded: Reader<Downloaded>,
    /// Asks from which releases machines still download.
    pub(crate) downloaders: Client<(), BTreeSet<ObjectId>>,
    /// Held while a command publishes through this node.
    pub(crate) publishing: Arc<Mutex<()>>,
    pub(crate) in_use: Writer<ReleaseMap>,
    pub(crate) held: Writer<ReleaseMap>,
    pub(crate) room_fault: FaultOutput,
}

impl Task for Images {
    const NAME: &'static str = "images";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        loop {
            let rollouts = self.catalog.rollouts.get();
            let mut is_current = true;
            let mut has_lingering = false;
            if let Ok((usage, is_complete)) = self.usage() {
                // A revocation can arrive before the heads that replace those of the revoked key. Until they
                // arrive, `usage` lacks releases that are still in use.
                let has_caught_up = self.fetcher.swarm.has_caught_up().await;
                // Nothing wakes this task when a peer turns out to have no newer heads, so it polls until it is current.
                is_current = has_caught_up || self.fetcher.connected.get() == 0;
                // The heads may have caught up only after `usage` was computed.
                let may_drop = is_complete
                    && has_caught_up
                    && self.usage().is_ok_and(|(now, _)| now.chosen == usage.chosen);
                let in_use = usage.on_node(&self.observe(&usage).await);
                has_lingering = in_use != usage.chosen;
                let errors = self.hold(&in_use, may_drop).await;
                self.room_fault.set(errors.iter().find_map(room_fault));
                if let Some(error) = errors.first() {
                    tracing::warn!("cannot download an image that other machines boot: {error:#}");
                    sleep(RETRY).await;
                    continue;
                }
            }
            sleep(COLLECT).await;
            let Self { catalog, downloaded, fetcher: Fetcher { releases, holders, connected, .. }, .. } =
                self;
            tokio::select! {
                () = catalog.plans_changed(&rollouts) => {}
                () = any_change([downloaded, &mut releases.own, &mut holders.reports, connected]) => {}
                () = sleep(RETRY), if !is_current => {}
                () = sleep(LINGER_CHECK), if has_lingering => {}
            }
        }
    }
}

impl Images {
    /// Returns which releases operators have chosen, and whether enough is known to choose this machine's own.
    fn usage(&self) -> anyhow::Result<(Usage, bool)> {
        self.catalog.read(|choice| {
            (choice.cold_start().usage(publish::now()), choice.own_release(self.options.mac).is_ok())
        })
    }

    /// Gathers the facts that decide whether the replaced releases of `usage` are still in use.
    async fn observe(&self, usage: &Usage) -> Observed {
        if usage.replaced.is_empty() {
            return Observed::default();
        }
        let downloaded = self.downloaders.ask(()).await.ok();
        let before = self.in_use.get();
        let mut observed = Observed {
            used_before: before.keys().copied().collect(),
            downloaded,
            booting: self.options.release,
            lacks_room: self.room_fault.get().is_some(),
            ..Observed::default()
        };
        for known in before.values().filter(|known| usage.replaced.contains(&known.id)) {
            if self.is_replica(&known.release) {
                observed.replicas.insert(known.id, Build::of(&known.release));
            }
        }
        if !observed.replicas.is_empty() {
            for &id in &usage.chosen {
                observed.arrivals.insert(id, self.arrival(id).await);
            }
        }
        observed
    }

    /// Whether this machine has the whole root of `release`, and does not run it.
    fn is_replica(&self, release: &Release) -> bool {
        let is_own = self.fetcher.releases.own.get().is_some_and(|own| own.release.root == release.root);
        !is_own && !self.options.role.is_operator() && self.fetcher.complete(&release.root).is_some()
    }

    /// Returns whether the root of the release `id` has reached a machine, or is still awaited.
    async fn arrival(&self, id: ObjectId) -> Arrival {
        let Ok(known) = self.release(id).await else { return Arrival::Unknown };
        let holders = &self.fetcher.holders;
        if holders.copies(&holders.root_of(&known), is_awaited) {
            Arrival::Awaited(Build::of(&known.release))
        } else {
            Arrival::Arrived
        }
    }

    /// Cleans the store if it `may_drop` releases, then fetches the `wanted` ones.
    /// Returns the errors: one image that fails does not hold up the others.
    async fn hold(&self, wanted: &BTreeSet<ObjectId>, may_drop: bool) -> Vec<anyhow::Error> {
        let mut releases = ReleaseMap::new();
        let mut errors = Vec::new();
        for &id in wanted {
            match self.release(id).await {
                Ok(known) => {
                    releases.insert(id, known);
                }
                Err(error) => errors.push(error),
            }
        }
        self.in_use.set(releases.clone());
        // First, because the new images may need that memory.
        if may_drop && let Err(error) = self.clean(wanted, &releases).await {
            errors.push(error);
        }
        // In the first stage of a diskless machine, its own download fetches the boot blobs. Nothing may compete with that.
        if self.options.role.is_bare() && self.downloaded.get() == Downloaded::Nothing {
            return errors;
        }
        for known in releases.values() {
            if let Err(error) = self.hold_boot_blobs(known).await {
                // Report the fault at once, so that other nodes see it before the remaining images have been tried.
                if let Some(fault) = room_fault(&error) {
                    self.room_fault.set(Some(fault));
                }
                errors.push(error);
            }
        }
        for known in releases.values() {
            let root = &known.release.root;
            let is_missing = self.fetcher.store.object(&root.index).is_none();
            if is_missing
                && !self.fetcher.holders.of_release(known).is_empty()
                && let Err(error) = self.fetcher.index_object(root).await
            {
                errors.push(error);
            }
        }
        errors
    }

    async fn release(&self, id: ObjectId) -> anyhow::Result<Shared<KnownRelease>> {
        match self.in_use.get().remove(&id) {
            Some(known) => Ok(known),
            None => self.fetcher.release(id).await,
        }
    }

    async fn hold_boot_blobs(&self, known: &Shared<KnownRelease>) -> anyhow::Result<()> {
        for blob in known.release.boot_blobs() {
            self.fetcher.prefetch(blob).await?;
        }
        if self.fetcher.releases.get(known.id).is_none() {
            publish::protect_release(&self.fetcher.store, known.id)?;
            self.held.update(|held| {
                held.insert(known.id, known.clone());
            });
            self.fetcher.events.emit(Event::ImageHeld {
                release: known.id.to_string(),
                name: known.release.name.clone(),
                version: known.release.version.clone(),
            });
        } else if self.options.role.is_operator() {
            // This node's own release may change while machines still boot the release `known`.
            self.held.update(|held| {
                held.entry(known.id).or_insert_with(|| known.clone());
            });
        }
        Ok(())
    }

    /// Deletes the releases that the plan gives up. `known` are those of `wanted` that have arrived.
    async fn clean(&self, wanted: &BTreeSet<ObjectId>, known: &ReleaseMap) -> anyhow::Result<()> {
        let Some(own) = self.fetcher.releases.own.get() else { return Ok(()) };
        // A new version is in the store before its head is in force.
        let _turn = self.publishing.lock().await;
        let store = self.fetcher.store.clone();
        let protected = publish::protected_releases(&store)?;
        // Forget the releases that a command on this computer has deleted from the store.
        self.held.update(|held| {
            held.retain(|id, _| protected.contains(id) || wanted.contains(id) || *id == own.id);
        });
        // Mark the releases, so that a machine's garbage collection keeps their unfinished downloads. In a full store,
        // marking fails until the collection has made room, so its error is returned only at the end.
        let mut marked = Ok(());
        if !self.options.role.is_operator() {
            for &id in known.keys().filter(|id| !protected.contains(id)) {
                marked = marked.and(publish::protect_release(&store, id));
            }
        }

        let facts = node_facts(&self.options, Some(&own));
        let mut known = known.clone();
        known.insert(own.id, own.clone());
        let cleaning = GcRun {
            store,
            swarm: self.fetcher.swarm.clone(),
            trust_root: self.options.trust_root,
            own,
            wanted: wanted.clone(),
            known,
        };
        let clean = move || {
            let mut deleted = Deleted::default();
            let result = cleaning.run(facts, &mut deleted);
            (deleted, result)
        };
        let (deleted, result) = tokio::task::spawn_blocking(clean).await?;
        self.held.update(|held| held.retain(|id, _| !deleted.releases.contains(id)));
        for blob in deleted.blobs {
            self.fetcher.exchange.forget(blob).await;
        }
        result.and(marked)
    }
}

/// Returns the fault that `error` shows, if it comes from a lack of room.
fn room_fault(error: &anyhow::Error) -> Option<Fault> {
    if error.is::<NoMemory>() { Some(Fault::NoMemory) } else { lacks_room(error).then_some(Fault::StoreFull) }
}
