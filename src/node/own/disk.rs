//! Keeps an installed disk at the version that the fabric gives this machine.
//!
//! The disk has two slots. It boots the chosen one by default; the other is the spare. A new version is written to the spare
//! slot and booted once, as a trial. It becomes the chosen version only when it has proven itself.
//!
//! The task `upgrade` sets the [desired state](DesiredState), and runs [`OwnDisk::follow`]. Aborting that is like a power cut.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use fabric::id::ObjectId;
use fabric::trust::SignedRelease;
use machine::disk::slots::{self, Next, Slots, SpareStart, State, Unfit};
use model::event::Event;
use model::kernel_cmdline::{Parsed, sealed};
use rollout::{Action, Rollout, Step};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use super::next_boot::BootPlanner;
use crate::subjects::{KnownRelease, Options, Writer};
use crate::supervisor::spawn_change;

/// The store's head that keeps the chosen version, even if an operator removes it.
const STORE_HEAD: &str = "disk";
/// How long a version must run before the disk keeps it, if no rollout checks its health.
const PROBATION: Duration = Duration::from_secs(60);
/// First pause after a failure. It doubles up to the longest, because each attempt may write a whole root.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(3600);

/// How far the running version is known to work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Proof {
    /// The version is on trial or has failed, or the machine is down or reaches no other node.
    Nothing,
    /// The machine is in service.
    InService,
    /// The version has passed the checks of a rollout.
    Healthy,
}

impl Proof {
    /// Judges by the machine's `step`, and by the `rollout` whose new version it runs.
    pub(super) fn of(step: Step, rollout: Option<&Rollout>) -> Self {
        match rollout {
            _ if step.is_down() || step.state == rollout::State::Failed => Self::Nothing,
            Some(rollout) if rollout.id == step.rollout && rollout.is_proven_by(step.state) => Self::Healthy,
            Some(rollout) if rollout.action != Action::Finished => Self::Nothing,
            _ => Self::InService,
        }
    }
}

/// The desired state of the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DesiredState {
    /// The release that the machine has booted.
    pub(super) runs: ObjectId,
    /// The release of its node. After a handover, that is another build of the same version.
    pub(super) node: ObjectId,
    pub(super) proof: Proof,
    /// What the machine would boot from the network now.
    pub(super) next: Option<ObjectId>,
    /// Whether a rollout needs the spare slot for its new version.
    pub(super) is_reserved: bool,
    /// Whether a rollout restarts the machine. The disk may then retry a version that has had its trial.
    pub(super) is_restarting: bool,
}

impl DesiredState {
    /// Returns the build that stands for the running system on a disk in this `state`.
    fn running(self, state: State) -> ObjectId {
        if state.chosen_release == self.node { self.node } else { self.runs }
    }
}

/// Returns the slots of the disk with this machine's `store`, if this fabric has installed it.
pub(super) async fn slots_around(options: &Options, store: &Path) -> anyhow::Result<Option<Slots>> {
    if options.role.stores_in_memory() {
        return Ok(None);
    }
    let store = store.to_owned();
    let slots = tokio::task::spawn_blocking(move || Slots::around(&store)).await??;
    Ok(slots.filter(|slots| slots.label.fabric == Some(options.trust_root)))
}

/// Returns the slots of the disk with this machine's `store`, if the node may change them.
///
/// It may not if the slots have roots but the machine runs from memory: then it was booted for a repair, or for another job.
pub(super) async fn own_slots(options: &Options, store: &Path) -> anyhow::Result<Option<Slots>> {
    let slots = slots_around(options, store).await?;
    Ok(slots.filter(|slots| !slots.has_roots() || slots.holds(Path::new("/"))))
}

/// This machine's disk with two slots.
pub(crate) struct OwnDisk {
    pub(super) slots: Slots,
    pub(super) desired: Writer<Option<DesiredState>>,
    /// The release that the machine has booted. After a handover its node runs another, which the disk has not tried.
    pub(super) booted: Option<ObjectId>,
    planner: BootPlanner,
    /// When the probation of the running version ends.
    proven_at: Instant,
    /// Held while a slot is written. The write continues even if its caller is cancelled.
    writing: Arc<Mutex<()>>,
    /// The state that the last event reported. Locked while the disk's state changes.
    shown: Mutex<Option<State>>,
}

impl OwnDisk {
    /// Finds the disk, if this machine has one.
    pub(super) async fn find(planner: &BootPlanner) -> anyhow::Result<Option<Self>> {
        let slots = own_slots(&planner.options, planner.fetcher.store.path()).await?;
        Ok(slots.map(|slots| Self {
            slots,
            booted: sealed::booted(&planner.options.state)
                .ok()
                .and_then(|line| Parsed::read(&line).line.release),
            desired: Writer::default(),
            planner: planner.clone(),
            proven_at: Instant::now() + PROBATION,
            writing: Arc::default(),
            shown: Mutex::default(),
        }))
    }

    /// Applies each desired state to the disk, and reports failures in `problem`. Never returns.
    pub(super) async fn follow(&self, problem: &Writer<Option<String>>) {
        let mut desired_states = self.desired.reader();
        let mut pause = FIRST_PAUSE;
        loop {
            let is_on_probation = Instant::now() < self.proven_at;
            let error = self.catch_up().await.err();
            problem.set(error.as_ref().map(|error| format!("disk: {error:#}")));
            let may_pass = error.is_some_and(|error| !error.is::<Unfit>());
            tokio::select! {
                () = desired_states.changed() => pause = FIRST_PAUSE,
                () = sleep_until(self.proven_at), if is_on_probation => {}
                () = sleep(pause), if may_pass => pause = (pause * 2).min(LONGEST_PAUSE),
            }
        }
    }

    /// Updates what the disk boots. Then installs the desired next version, if the spare slot may be overwritten.
    async fn catch_up(&self) -> anyhow::Result<()> {
        let state = self.choose().await?;
        let Some(desired) = self.desired.get() else { return Ok(()) };
        let Some(next) = desired.next.filter(|next| *next != state.chosen_release) else { return Ok(()) };
        let needs_spare = state.spare_release == Some(desired.running(state));
        if desired.proof == Proof::Nothing || desired.is_reserved || needs_spare {
            return Ok(());
        }
        let install = async {
            let known = self.planner.fetcher.release(next).await?;
            let release = &known.release;
            // `image install` can give a machine an image that the configuration does not.
            if release.name != self.planner.running()?.release.name {
                return Ok(());
            }
            let label = format!("{}@{}", release.name, release.version);
            anyhow::ensure!(
                state.spare_release != Some(next) || state.trial != SpareStart::Used,
                "{label} has started once, and did not stay up: try it again with `bootfabric node kexec`"
            );
            self.install(&known).await.with_context(|| format!("cannot add {label}"))
        };
        let desired_states = self.desired.reader();
        tokio::select! {
            done = install => done,
            () = desired_states.until(|now| *now != Some(desired)) => Ok(()),
        }
    }

    /// Sets what the disk starts, as far as it has the desired versions.
    pub(super) async fn choose(&self) -> anyhow::Result<State> {
        self.change(false).await
    }

    /// Works like [`Self::choose`]. With `keeps_running`, the running version becomes the chosen one without a proof.
    async fn change(&self, keeps_running: bool) -> anyhow::Result<State> {
        let mut shown = self.shown.lock().await;
        let desired = self.desired.get();
        let is_proven = desired.is_some_and(|desired| match desired.proof {
            Proof::Nothing => false,
            Proof::InService => Instant::now() >= self.proven_at,
            Proof::Healthy => true,
        });
        let next = desired.and_then(|desired| desired.next).filter(|next| self.has_root(*next));
        let apply = move |state: &mut State| {
            let Some(desired) = desired else { return };
            if is_proven || keeps_running {
                state.choose(desired.running(*state));
            }
            // The fallback must have the present program: one of 0.6.0 would give that build a new root.
            if keeps_running {
                state.choose(desired.node);
            }
            if desired.is_restarting {
                state.trial = SpareStart::No;
            }
            state.start_next(next);
            // A version that hangs during its probation must not start again.
            if state.spare_release == Some(desired.running(*state)) {
                state.trial = SpareStart::Used;
            }
        };
        let slots = self.slots.clone();
        let directory = self.planner.options.state.clone();
        let state = spawn_change(move || slots.update(&directory, apply)).await??;
        if *shown != Some(state) {
            let fetcher = &self.planner.fetcher;
            if fetcher.store.object(&state.chosen_release).is_some() {
                fetcher.store.set_head(STORE_HEAD, &state.chosen_release)?;
            }
            fetcher.events.emit(Event::DiskVersions {
                chosen: state.chosen_release.to_string(),
                spare: state.spare_release.map_or_default(|id| id.to_string()),
                trial: state.trial == SpareStart::Due,
            });
            *shown = Some(state);
        }
        Ok(state)
    }

    /// Whether a slot with the release `id` would find its root without a network.
    fn has_root(&self, id: ObjectId) -> bool {
        let fetcher = &self.planner.fetcher;
        let stored = || {
            let signed = SignedRelease::decode(&fetcher.store.object(&id)?).ok()?;
            fetcher.complete(&signed.verify(&fetcher.trust_root).ok()?.root)
        };
        self.slots.has_roots() || stored().is_some()
    }

    /// Downloads a version, and writes it beside the running one, which becomes the fallback.
    ///
    /// # Errors
    /// [`Unfit`], or if the download or the disk fails.
    pub(super) async fn install(&self, known: &KnownRelease) -> anyhow::Result<()> {
        let fetcher = &self.planner.fetcher;
        let id = known.id;
        let release = known.release.clone();
        fetcher.prefetch(&release.first_stage).await?;
        let first_stage = fetcher.complete(&release.first_stage).context("the first stage is missing")?;
        tokio::task::spawn_blocking(move || slots::check_first_stage(&first_stage.path())).await??;
        for blob in release.blobs() {
            fetcher.prefetch(blob).await?;
        }
        let line = self.planner.fresh_line(id, &release, &sealed::booted(&self.planner.options.state)?)?;
        let writing = Arc::clone(&self.writing).lock_owned().await;
        if self.choose().await?.slot_of(id).is_some() {
            return Ok(());
        }
        self.change(true).await?;
        let slots = self.slots.clone();
        let store = fetcher.store.path().to_owned();
        let state = self.planner.options.state.clone();
        let write = move || {
            let _writing = writing;
            slots.write(&Next { id, release: &release, line: &line, store: &store, state: &state })
        };
        spawn_change(write).await??;
        self.choose().await.map(drop)
    }
}
