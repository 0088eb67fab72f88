//! Downloads this machine's release: the signed object, its verification, then its blobs.
//!
//! The boot blobs come first, unless a bare machine (a diskless one in its first stage) finds
//! [enough nodes](model::crowd::demand) that serve them. A server is a node that boots other machines.
//!
//! The same steps serve a bare machine, a node with a full store, and a successor: blobs in the store are not fetched.
//! Each failure becomes an event with a remedy, and the step is repeated for ever with growing pauses, because peers
//! come and go.
//!
//! [`Download`] reads `heads`, `settings`, `own_settings`, `rollouts`, `members` and `phase`, and asks for the network and for sharing.
//! It alone writes `release`, `downloaded` and `root`. On a machine it ends when all blobs are here.

mod operator_release;

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use config::release::released;
use fabric::content::BlobRef;
use fabric::exchange::Priority;
use fabric::id::{Hash, ObjectId};
use fabric::store::{Blob, StoreError};
use fabric::trust::{Release, RootMode, SignedRelease};
use linux::memory;
use machine::lazy_root::LazyFiles;
use model::crowd::demand::{DEMAND_CHECK, RootDelay, needs_a_server};
use model::event::{Event, Events};
use model::families::number_in;
use model::paths::replace_file;
use model::secure_boot;
use model::settings::RELEASE_HEAD;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use self::operator_release::booted_releases;
use super::booting_machines::BootingMachines;
use super::network::SystemClient;
use super::next_boot::BootPlanner;
use crate::content::choice::Catalog;
use crate::content::fetch::{Fetcher, Role, has_store_error, lacks_room};
use crate::content::root_dropped::{drop_root, is_dropped};
use crate::peers::machine_states::States;
use crate::subjects::{
    ActiveSettings, Downloaded, KnownRelease, NotAdmitted, Options, Phase, Reader, Shared, Writer,
};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::Topic;
use crate::transfer::distant::Received;

/// Initial delay after a failure; it doubles up to the maximum.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// Longest pause between attempts.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// Timeout for receiving the fabric's settings and the signed heads of images.
const STATEMENTS_TIMEOUT: Duration = Duration::from_secs(30);
/// Remedy if a blob does not arrive.
const REMEDY_BLOB: &str = "is another node that has this image running on this switch?";
/// Remedy for a full store.
const REMEDY_FULL: &str = "make room: `bootfabric store ls` shows what is kept and why; `image rm`, `store unpin` and `store gc` remove it; \
                    `store limit` raises the limit";
/// Remedy for I/O errors of the store.
const REMEDY_IO: &str =
    "check the disk of the store (`dmesg` shows its errors), or move the store to another one";
/// Pause between two reminders that this machine waits to be admitted.
const REMIND: Duration = Duration::from_secs(30);

pub(crate) struct Download {
    pub(crate) options: Arc<Options>,
    pub(crate) fetcher: Fetcher,
    pub(crate) events: Events,
    pub(crate) catalog: Catalog,
    pub(crate) planner: BootPlanner,
    pub(crate) own_settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) phase: Reader<Phase>,
    pub(crate) system: SystemClient,
    pub(crate) begin_sharing: mpsc::Sender<()>,
    pub(crate) release: Writer<Option<Shared<KnownRelease>>>,
    pub(crate) downloaded: Writer<Downloaded>,
    pub(crate) root: Writer<Option<Shared<Blob>>>,
    pub(crate) states: Topic<States>,
}

/// What a node does about its root's blob, which a machine with an unpacked root does not keep whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RootPlan {
    /// False if the root is unpacked already: it needs no more memory, and its blob is not fetched again.
    fetches: bool,
    /// What is left to do afterwards. For a new root, PID 1 gives these commands when it has unpacked it.
    then: Option<Leftover>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Leftover {
    /// Deleting the blob: the previous process may have died before it did so.
    Drop,
    /// Keeping only this node's share of the blob's chunks.
    Share,
}

impl RootPlan {
    /// `is_marked` says that an earlier process has begun to delete the blob, `is_stored` that a part of it is here.
    fn new(options: &Options, mode: RootMode, is_marked: bool, is_stored: bool) -> Self {
        let drops = options.drops_root(mode);
        let shares = options.shares_root(mode).is_some();
        let share = shares.then_some(Leftover::Share);
        if options.role.continues() {
            Self { fetches: !(drops || shares && is_stored), then: share }
        } else if is_marked {
            Self { fetches: false, then: if drops { Some(Leftover::Drop) } else { share } }
        } else {
            Self { fetches: true, then: None }
        }
    }
}

impl Task for Download {
    const NAME: &'static str = "download";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        self.serve_stored().await;
        if let Some(seal) = self.options.image_to_check {
            self.check_sealed(seal).await;
            return Ok(());
        }
        let known = self.find_release().await?;
        if self.options.role.awaits_disk() {
            self.wait_approved(&known).await;
            let remedy = "does another node hold the root of this release (`bootfabric status` there)? Nothing is written to the disk before one sends a part of it";
            self.until_done(&Role::Root.to_string(), remedy, || self.fetcher.probe(&known.release.root))
                .await;
            return Ok(());
        }
        self.prepare(&known).await?;
        if self.options.role.is_operator() && self.options.release.is_none() {
            return self.follow_choices(known).await;
        }
        self.blobs(&known.release).await;
        Ok(())
    }
}

impl Download {
    /// Offers the complete blobs of the store to peers.
    async fn serve_stored(&self) {
        for blob in self.fetcher.store.blobs().into_iter().filter(|blob| blob.complete) {
            if let Err(error) = self.fetcher.exchange.seed(&blob.reference.blob).await {
                tracing::warn!(%error, blob = %blob.reference.blob, "a blob cannot be served");
            }
        }
    }

    /// Tells PID 1 whether this machine may go on with the Secure Boot image that it has started, or must kexec.
    /// `seal` is the hash by which that image identifies its release.
    async fn check_sealed(&self, seal: Hash) {
        let check = || async {
            self.fetcher.join().await?;
            let permitted = self.in_time("named an image for this machine", self.planner.permitted()).await?;
            // A store on a disk starts with older settings. Wait for the active ones, or a candidate that follows them.
            let is_current = |own: &Shared<ActiveSettings>| {
                self.catalog
                    .settings
                    .get()
                    .is_some_and(|active| [own.id, own.signed.previous].contains(&active.id))
            };
            let own = self.own_settings.wait(|own| own.clone().filter(is_current)).await;
            self.planner.check_sealed(seal, &permitted, &own.own_boot_args()).await
        };
        let remedy = "check `bootfabric secure-boot status`, and that a node runs on this switch";
        self.events.emit(self.until_done("release", remedy, check).await);
    }

    /// Fetches and verifies the release that the boot script names, else the stored one, else the operators' choice.
    async fn find_release(&self) -> anyhow::Result<Shared<KnownRelease>> {
        let named = match self.options.release {
            Some(id) => Some(id),
            None => {
                self.fetcher.store.head(RELEASE_HEAD).context("cannot read which release this node runs")?
            }
        };
        if let Some(id) = named {
            let remedy = "is a node that has this release running on this switch?";
            return Ok(self.until_done("release", remedy, || self.adopt(id)).await);
        }
        let chosen = || async {
            self.adopt(self.in_time("named an image for this machine", self.chosen()).await?).await
        };
        Ok(self.until_done("release", "is a node that has an image running on this switch?", chosen).await)
    }

    /// Returns the release that operators chose for this machine, as soon as that is known.
    async fn chosen(&self) -> ObjectId {
        let mut catalog = self.catalog.clone();
        loop {
            let chosen = catalog.read(|choice| {
                let own = choice.own_release(self.options.mac).ok();
                if own.is_some() || self.options.role.owns_machine() {
                    return own;
                }
                // An operator's node runs no image. It needs one only for its loaders, so any will do.
                choice.check_complete(None).ok()?;
                let booted = booted_releases(choice).first().copied();
                booted.or_else(|| released(choice.heads).next())
            });
            if let Ok(Some(id)) = chosen {
                return id;
            }
            catalog.changed().await;
        }
    }

    /// Makes the release `id` the one that this machine runs.
    async fn adopt(&self, id: ObjectId) -> anyhow::Result<Shared<KnownRelease>> {
        let known = self.fetcher.release(id).await?;
        self.fetcher.store.set_head(RELEASE_HEAD, &id)?;
        self.events.emit(Event::ReleaseVerified {
            release: id.to_string(),
            name: known.release.name.clone(),
            version: known.release.version.clone(),
            generation: known.release.generation,
            root_mode: known.release.root_mode.to_string(),
        });
        self.release.set(Some(known.clone()));
        Ok(known)
    }

    /// Waits for the settings. A machine that has just booted then checks its release and configures its network.
    async fn prepare(&self, known: &KnownRelease) -> anyhow::Result<()> {
        let settings = &self.catalog.settings;
        let remedy = "is another node of this fabric running on this switch?";
        self.until_done("settings", remedy, || self.in_time("sent the fabric's settings", settings.known()))
            .await;
        if self.options.role.continues() {
            return Ok(());
        }
        if self.options.release.is_some() {
            self.wait_approved(known).await;
        }
        if self.options.role.owns_machine() {
            self.system.ask(self.own_settings.known().await).await?;
        }
        Ok(())
    }

    /// Waits while the release of the boot script is signed by a revoked key, and no valid head names it.
    /// A machine that has the root already, as on its disk, goes on using it.
    async fn wait_approved(&self, known: &KnownRelease) {
        if self.fetcher.complete(&known.release.root).is_some() {
            return;
        }
        let check = || async {
            let signed = SignedRelease::decode(&self.fetcher.object(known.id).await?)?;
            let signed = signed.verify_signer(&self.options.trust_root)?;
            let is_approved = self.fetcher.swarm.heads(|heads| {
                !heads.is_revoked(signed.operator) || model::builds::releases(heads).any(|id| id == known.id)
            });
            let Release { name, version, .. } = &known.release;
            ensure!(is_approved, "{name} {version} is signed by the revoked key `{}`", signed.operator_name);
            Ok(())
        };
        self.until_done("release", "reboot this machine, and check which node answered it", check).await;
    }

    /// Fetches the boot blobs, which starts the boot services, and the root.
    async fn blobs(&self, release: &Release) {
        let options = &*self.options;
        let root = &release.root;
        if options.root_cache(release.root_mode).is_some() && self.fetcher.complete(root).is_none() {
            return self.without_root(release).await;
        }
        let is_stored = self.fetcher.store.blob(&root.blob).is_some();
        // The system already runs from a root that is still arriving. Memory was checked before it started, and is not again.
        let is_mounted = options.role.continues() && LazyFiles::of(&options.state).is_mounted();
        let plan =
            RootPlan::new(options, release.root_mode, is_dropped(&options.state, &root.blob), is_stored);
        if options.role.stores_in_memory() && plan.fetches && !is_mounted {
            self.wait_for_memory(release).await;
        }
        // A disk must hold the boot blobs before the system starts: the machine may boot from it next.
        let may_reorder = options.role.is_bare() && plan.fetches && self.fetcher.complete(root).is_none();
        // The boot script's peers are all servers. Count them too, because the swarm may not have reported them yet.
        let near = options.first_peers.iter().filter(|peer| self.is_near(number_in(**peer))).count();
        let servers = self.servers().max(near);
        if may_reorder && !needs_a_server(servers, self.demand().await.waiting) {
            self.events.emit(Event::BootBlobsDeferred { servers, bytes: boot_bytes(release) });
            self.root_first(release).await;
        } else {
            let began = Instant::now();
            self.boot_blobs(release, false).await;
            if may_reorder {
                self.yield_to_kernels(began.elapsed()).await;
            }
            self.report_held(root, Role::Root);
            if is_mounted {
                self.report_takeover().await;
            }
            if plan.fetches {
                self.blob(root, Role::Root).await;
            }
        }
        if !is_mounted {
            self.report_takeover().await;
        }
        match plan.then {
            Some(Leftover::Drop) => {
                if let Err(error) = drop_root(&self.fetcher, &options.state).await {
                    tracing::error!("cannot delete the root's blob: {error:#}");
                }
            }
            Some(Leftover::Share) => {
                // Fails if a request waits already.
                let _ = self.begin_sharing.try_send(());
            }
            None => {}
        }
        self.downloaded.set(Downloaded::Root);
    }

    /// Fetches what a machine needs that only caches its root: the boot blobs, and the index for its reader.
    async fn without_root(&self, release: &Release) {
        if !self.options.role.continues() {
            self.wait_for_memory(release).await;
        }
        self.boot_blobs(release, false).await;
        let file = LazyFiles::of(&self.options.state).index();
        let index = || async {
            let index = self
                .in_time("sent the root's index", self.fetcher.index(release.root, Priority::Root))
                .await??;
            replace_file(&file, &index.encode())
        };
        if !file.exists() {
            self.until_done(&Role::Root.to_string(), REMEDY_BLOB, index).await;
        }
        self.report_takeover().await;
        self.downloaded.set(Downloaded::Root);
    }

    /// Emits `blob-complete` for a blob that was here when the machine booted, because no download will emit it.
    fn report_held(&self, reference: &BlobRef, role: Role<'_>) {
        if !self.options.role.continues() && self.fetcher.complete(reference).is_some() {
            self.fetcher.report_complete(reference, role, &Received::new(), reference.size);
        }
    }

    /// Emits `TookOver` with the bytes fetched so far, if this node has taken over from another process.
    async fn report_takeover(&self) {
        if self.options.role.takes_over() {
            let fetched =
                self.fetcher.exchange.report().await.map_or(0, |report| report.peers.values().sum());
            self.events.emit(Event::TookOver { fetched });
        }
    }

    /// Fetches the root. The boot blobs follow it, or overtake it as soon as other machines need them.
    async fn root_first(&self, release: &Release) {
        let root_done = Notify::new();
        let root = async {
            self.blob(&release.root, Role::Root).await;
            root_done.notify_one();
        };
        let boot_blobs = async {
            loop {
                let has_root = tokio::time::timeout(DEMAND_CHECK, root_done.notified()).await.is_ok();
                if has_root || needs_a_server(self.servers(), self.demand().await.waiting) {
                    break;
                }
            }
            self.boot_blobs(release, true).await;
        };
        tokio::join!(root, boot_blobs);
    }

    /// Whether an address is in this node's subnet; always true if the node has no rack. Each rack needs servers of its own.
    fn is_near(&self, address: Ipv4Addr) -> bool {
        self.options.rack().is_empty() || self.options.address.contains(&address)
    }

    /// Returns the number of near nodes that boot machines.
    fn servers(&self) -> usize {
        self.fetcher.members.read(|members| {
            members.iter().filter(|member| member.info.boots && self.is_near(member.info.address)).count()
        })
    }

    /// Counts the near machines that still need a server.
    async fn demand(&self) -> BootingMachines {
        let states = self.states.read().await;
        BootingMachines::of(
            states.values().filter(|known| known.state.address.is_none_or(|address| self.is_near(address))),
        )
    }

    /// Delays the root while many machines load their kernels over slow links. `took` is the time that the boot blobs needed.
    async fn yield_to_kernels(&self, took: Duration) {
        let Some(mut held) = RootDelay::begin(took, self.servers(), self.demand().await.loading) else {
            return;
        };
        let began = Instant::now();
        while held.continues(began.elapsed(), self.demand().await.loading) {
            tokio::time::sleep(DEMAND_CHECK).await;
        }
    }

    /// Waits until the machine has the memory that `release` needs, before anything large is fetched.
    async fn wait_for_memory(&self, release: &Release) {
        // PID 1 waits for `MemoryChecked` even if a kexec has carried the root over.
        if self.fetcher.complete(&release.root).is_some() && self.phase.get() != Phase::FirstStage {
            return;
        }
        let remedy = "give the machine more memory, boot a smaller image, or keep a part of it with bootfabric.root-cache";
        self.until_done("memory", remedy, || async { self.check_memory(release) }).await;
    }

    fn check_memory(&self, release: &Release) -> anyhow::Result<()> {
        let mode = self.options.root_mode(release.root_mode);
        let held: u64 = self.fetcher.store.blobs().iter().map(|blob| blob.held_bytes).sum();
        let available = memory::available().context("cannot read how much memory is free")?;
        let available_mib = available.saturating_add(held) / (1024 * 1024);
        let needed_mib = self.options.needed_mib(release);
        ensure!(
            available_mib >= needed_mib,
            "{} {} needs {needed_mib} MiB of memory as {mode}, this machine has {available_mib} MiB left",
            release.name,
            release.version,
        );
        self.events.emit(Event::MemoryChecked { needed_mib, available_mib });
        Ok(())
    }

    /// Fetches the boot blobs of `release`. The signed ones come last, because they reuse the chunks of the others.
    async fn boot_blobs(&self, release: &Release, is_deferred: bool) {
        if self.options.role.is_bare() {
            self.report_held(&release.kernel, Role::Kernel);
            self.report_held(&release.first_stage, Role::FirstStage);
        }
        let fetch = |blob, role| self.boot_blob(blob, role, is_deferred);
        let loaders = |are_signed| {
            let loaders =
                release.loaders.iter().filter(move |loader| secure_boot::is_signed(loader) == are_signed);
            loaders.map(|loader| fetch(&loader.blob, Role::Loader(&loader.name)))
        };
        let parts = [fetch(&release.kernel, Role::Kernel), fetch(&release.first_stage, Role::FirstStage)];
        futures::future::join_all(parts.into_iter().chain(loaders(false))).await;
        futures::future::join_all(loaders(true)).await;
        self.events.emit(Event::BootBlobsHeld { bytes: boot_bytes(release) });
        self.downloaded.set(Downloaded::BootBlobs);
    }

    /// Fetches a boot blob. Failures of a deferred one are only logged: as events, they would fail the current phase.
    async fn boot_blob(&self, reference: &BlobRef, role: Role<'_>, is_deferred: bool) {
        if !is_deferred {
            return self.blob(reference, role).await;
        }
        while let Err(error) = self.fetcher.blob(reference, role, |_| ()).await {
            tracing::warn!("cannot download `{role}` for other machines: {error:#}");
            tokio::time::sleep(LONGEST_PAUSE).await;
        }
    }

    /// Fetches a blob. The root is available to its readers as soon as its download starts.
    async fn blob(&self, reference: &BlobRef, role: Role<'_>) {
        let begun = |blob: &Arc<Blob>| {
            if role == Role::Root {
                self.root.set(Some(Shared(Arc::clone(blob))));
            }
        };
        self.until_done(&role.to_string(), REMEDY_BLOB, || self.fetcher.blob(reference, role, begun)).await;
    }

    /// Waits up to [`STATEMENTS_TIMEOUT`] for `done`. `does` completes the error message "no other node …".
    async fn in_time<T>(&self, does: &str, done: impl Future<Output = T>) -> anyhow::Result<T> {
        let refused = async {
            let refused = self.fetcher.refused.known().await;
            // One node may refuse this one while others are connected.
            self.fetcher.connected.until(|count| *count == 0).await;
            refused
        };
        tokio::select! {
            biased;
            done = tokio::time::timeout(STATEMENTS_TIMEOUT, done) => {
                done.with_context(|| format!("no other node {does} within {} s", STATEMENTS_TIMEOUT.as_secs()))
            }
            refused = refused => Err(refused.into()),
        }
    }

    /// Repeats `attempt` until it succeeds; reports each failure of `phase` with its remedy.
    async fn until_done<T, F: Future<Output = anyhow::Result<T>>>(
        &self,
        phase: &str,
        remedy: &str,
        mut attempt: impl FnMut() -> F,
    ) -> T {
        let mut pause = FIRST_PAUSE;
        loop {
            let error = match attempt().await {
                Ok(done) => return done,
                Err(error) => error,
            };
            if let Some(refused) = error.downcast_ref::<NotAdmitted>() {
                self.events.emit(Event::PhaseWaiting {
                    phase: phase.to_owned(),
                    reason: refused.to_string(),
                    remedy: refused.remedy(),
                });
                // An operator has to admit this machine; the member that learns of it connects at once.
                let _ = tokio::time::timeout(REMIND, self.fetcher.wait_for_peer()).await;
                continue;
            }
            let remedy = if lacks_room(&error) {
                REMEDY_FULL
            } else if has_store_error(&error, |error| matches!(error, StoreError::Io { .. })) {
                REMEDY_IO
            } else {
                remedy
            };
            self.events.emit(Event::PhaseFailed {
                phase: phase.to_owned(),
                error: format!("{error:#}"),
                remedy: remedy.to_owned(),
            });
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }
}

fn boot_bytes(release: &Release) -> u64 {
    release.boot_blobs().map(|blob| blob.size).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subjects::Origin;

    #[test]
    fn an_unpacked_root_is_not_fetched_again() {
        use model::kernel_cmdline::root::Seed;
        let plan = |origin, seed, is_marked, is_stored| {
            let options = Options::example(origin, |config| config.root.seed = seed);
            let RootPlan { fetches, then } = RootPlan::new(&options, RootMode::Zram, is_marked, is_stored);
            (fetches, then)
        };
        let share = Seed::Share { copies: 2 };
        for seed in [Seed::All, Seed::None, share] {
            assert_eq!(
                plan(Origin::FirstStage, seed, false, true),
                (true, None),
                "PID 1 has not unpacked it"
            );
        }
        assert_eq!(plan(Origin::FirstStage, Seed::None, true, true), (false, Some(Leftover::Drop)));
        assert_eq!(plan(Origin::FirstStage, share, true, true), (false, Some(Leftover::Share)));
        for origin in [Origin::Successor, Origin::StandIn, Origin::Resumed] {
            assert_eq!(plan(origin, Seed::All, false, true), (true, None));
            assert_eq!(plan(origin, Seed::None, true, false), (false, None));
            assert_eq!(plan(origin, share, true, true), (false, Some(Leftover::Share)));
            assert_eq!(plan(origin, share, true, false), (true, Some(Leftover::Share)), "the share is lost");
        }
    }

    #[test]
    fn a_store_without_room_is_recognised_through_all_layers() {
        let full = || StoreError::Full { dir: "/".into(), needed: 2, available: 1 };
        let fetch = fabric::exchange::FetchError::from(full());
        assert!(lacks_room(&anyhow::Error::from(fetch).context("root")) && lacks_room(&full().into()));
        let other = StoreError::NoStore { dir: "/".into() };
        assert!(!lacks_room(&other.into()) && !lacks_room(&anyhow::anyhow!("no peer")));
    }
}
