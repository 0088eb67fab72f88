//! Carries out the tasks of this machine's upgrade: downloads, the operator's commands, and reboots. Decides nothing.
//!
//! A *step* is this machine's progress in a rollout. `memory` is the saved state of the upgrade, which contains the step.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use fabric::content::BlobRef;
use fabric::id::{BlobId, ObjectId};
use linux::command::{Failed, Job, Runner};
use linux::kexec::{self, Inhibitors, Restart, has_systemd};
use linux::memory;
use machine::carry::room::Load;
use machine::disk::slots::Unfit;
use machine::lazy_root::LazyFiles;
use machine::soft_reboot;
use model::builds;
use operator::store_plan::{RootFacts, StoreDecision, plan};
use operator::waves::object_id;
use parking_lot::Mutex;
use rollout::upgrade::{Failure, Outcome, PersistedState, Reboot, Task};
use rollout::{HealthCriterion, ProgramStage, Rollout, Scope, Step, Summary, Waves, booted};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{failed_units, health};
use crate::content::cleaning::node_facts;
use crate::content::fetch::Fetcher;
use crate::own::disk::OwnDisk;
use crate::own::next_boot::{self, BootPlanner};
use crate::own::soft_reboot::Comparison;
use crate::own::sources::percent;
use crate::peers::busy;
use crate::peers::machine_states::{KnownState, States};
use crate::peers::rollouts::PACE;
use crate::subjects::{ActiveSettings, Candidates, NOT_KNOWN, Options, Reader, Shared, Writer};
use crate::supervisor::spawn_change;
use crate::tables::Topic;

/// How long the node may take to sign a step.
const SIGN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the settings of waves may take to arrive, before the machine reports that.
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(30);
/// Shortest timeout of the resume command, in seconds. It may take as long as a machine has to become healthy.
const MIN_RESUME_SECONDS: u32 = 60;
/// How often, a second apart, a drained machine looks for jobs. Their last processes may outlast the drain.
const LOOKS_AFTER_DRAIN: u32 = 5;
/// Exit status of a drain command that means "busy, retry later".
const BUSY: i32 = 75;
/// The exit status of a resume command that has returned the machine to service, and has then found it unhealthy.
const UNHEALTHY: i32 = 76;
/// The unit of all commands. Each command therefore ends one that an earlier process of the node has left running.
const UNIT: &str = "bootfabric-rollout";
/// How much of a health command a reason repeats, in characters.
const SHOWN_COMMAND: usize = 40;
/// Least growth in percent, and shortest time, between two reports of a download: each one reaches every node.
const PROGRESS_STEP: u8 = 10;
const PROGRESS_PACE: Duration = Duration::from_secs(5);

/// The rollout that applies to this machine.
pub(crate) struct Assignment {
    pub(crate) scope: Scope,
    pub(crate) rollout: Arc<Rollout>,
    /// The old version for this machine's architecture, if there is one.
    pub(crate) source: Option<ObjectId>,
    /// The new version for this machine's architecture, if there is one.
    pub(crate) target: Option<ObjectId>,
}

impl Assignment {
    /// Returns the name of exactly the build that the rollout means by one of its versions.
    fn image(&self, version: &str) -> Result<String, Failure> {
        let Rollout { image, to, .. } = &*self.rollout;
        let release = if version == to { self.target } else { self.source };
        let release = release.ok_or_else(|| Failure::Error(format!("there is no {image}@{version}")))?;
        Ok(format!("{image}@{}", builds::exact(builds::plain(version, release), release)))
    }
}

/// Runs the tasks of an upgrade.
pub(crate) struct UpgradeWorker {
    pub(crate) options: Arc<Options>,
    pub(crate) fetcher: Fetcher,
    pub(crate) planner: BootPlanner,
    /// The settings of this machine's own system.
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) candidates: Reader<Candidates>,
    /// The root that this machine boots next, which the store must keep.
    pub(crate) staged: Writer<Option<BlobId>>,
    /// The installed disk, if it has room for two versions.
    pub(crate) disk: Option<OwnDisk>,
    /// Whether a task has loaded a kernel.
    pub(crate) has_loaded: AtomicBool,
    /// The last root that a task has brought into memory, with its release.
    pub(crate) fetched: Mutex<Option<(ObjectId, BlobId)>>,
    /// How much of the new root has arrived, in percent. It is 100 while the disk is written, or the versions are compared.
    pub(crate) downloaded: Writer<u8>,
    pub(crate) comparison: Comparison,
    pub(crate) states: Topic<States>,
}

impl UpgradeWorker {
    /// Runs a task. After `cancel`, returns as soon as all work that the task has started has stopped.
    pub(super) async fn run(
        &self,
        task: Task,
        memory: PersistedState,
        current: Option<Assignment>,
        cancel: CancellationToken,
    ) -> Outcome {
        let scope = current.as_ref().map_or_default(|current| current.scope.text());
        let assigned = || current.as_ref().ok_or_else(|| Failure::Error("there is no rollout".to_owned()));
        match task {
            Task::Download(_) => {
                cancel.run_until_cancelled(self.download(assigned()?)).await.unwrap_or(Ok(()))
            }
            Task::Announce(step) => cancel.run_until_cancelled(self.announce(step)).await.unwrap_or(Ok(())),
            Task::Drain => self.drain(assigned()?, &cancel).await,
            Task::Load(version) => self.load(Some(assigned()?.image(&version)?), &memory, &cancel).await,
            Task::LoadConfigured => self.load(None, &memory, &cancel).await,
            Task::LoadSoft => {
                let image = assigned()?.image(&assigned()?.rollout.to)?;
                self.load_soft(image, &memory.after_kexec(), &cancel).await.map_err(failure)
            }
            Task::Reboot(how) => {
                let ends_jobs = current.as_ref().is_some_and(|current| current.rollout.ends_jobs);
                // A job may have begun since the drain.
                if !ends_jobs && let Some(why) = busy::reason(&self.options.state).await {
                    return Err(Failure::Error(why));
                }
                // A disk that cannot be changed starts the old version, which the rollout notices.
                if let Some(disk) = &self.disk
                    && let Err(error) = disk.choose().await
                {
                    tracing::warn!("{error:#}");
                }
                reboot(how, ends_jobs).await.map_err(failure)
            }
            Task::HandOver => self.hand_over(assigned()?, &cancel).await.map_err(failure),
            Task::HandBack => self.hand_back(&cancel).await.map_err(failure),
            Task::Check(_) => self.check(assigned()?, memory.is_handover, &cancel).await,
            Task::Resume(by) => {
                if memory.is_handover {
                    self.end_handover().await.map_err(failure)?;
                }
                let patience = current.as_ref().map_or(0, |current| current.rollout.patience);
                let timeout = Duration::from_secs(patience.max(MIN_RESUME_SECONDS).into());
                self.resume(scope, &by, timeout, &cancel).await
            }
        }
    }

    /// Downloads the new version, if this machine can use it. Before a soft reboot, compares it with the running one.
    async fn download(&self, assignment: &Assignment) -> Outcome {
        self.staged.set(None);
        self.downloaded.set(0);
        if let Some(waves) = assignment.rollout.as_waves() {
            return self.await_candidate(waves).await;
        }
        if assignment.rollout.hands_over() {
            return self.download_program(assignment).await;
        }
        next_boot::check_running(&self.options.state, self.disk.is_some())
            .map_err(|error| Failure::Unable(format!("{error:#}")))?;
        let target = assignment.target.context("there is no such version").map_err(failure)?;
        let known = self.fetcher.release(target).await.map_err(failure)?;
        let release = &known.release;
        next_boot::kernel_of(release).map_err(|error| Failure::Unable(format!("{error:#}")))?;
        if self.options.role.stores_in_memory() {
            let needed = self.options.needed_mib(release);
            let total = memory::total().map_err(failure)? >> 20;
            if total < needed {
                let why =
                    format!("the new version needs {needed} MiB of memory, and this machine has {total} MiB");
                return Err(Failure::Unable(why));
            }
            self.drop_leftover(release.root.blob).await.map_err(failure)?;
            let is_here = self.fetcher.store.blob(&release.root.blob).is_some();
            let size = release.root.size;
            let free = memory::available().map_err(failure)?;
            let fits = if assignment.rollout.soft {
                // Jobs may be running, so the root gets at most half of what is free.
                self.planner.check_soft(release).is_ok() && size <= free / 2
            } else {
                Load::new(release.kernel.size, release.first_stage.size)
                    .can_carry(size, free.saturating_sub(size))
            };
            let has_room = fits && self.options.root_cache(release.root_mode).is_none();
            if !is_here && !has_room {
                // The machine downloads the root from its neighbours when it boots.
                return Ok(());
            }
            if !is_here {
                *self.fetched.lock() = Some((target, release.root.blob));
            }
        }
        self.staged.set(Some(release.root.blob));
        tokio::select! {
            done = self.fetcher.prefetch(&release.root) => done.map_err(failure)?,
            () = self.report_progress(&release.root) => {}
        }
        if self.disk.is_some() {
            self.downloaded.set(100);
        }
        if let Some(disk) = &self.disk
            && let Err(error) = disk.install(&known).await
        {
            // A machine that runs from memory can upgrade without its disk, and reports the disk afterwards.
            if disk.slots.has_roots() {
                return Err(if error.is::<Unfit>() {
                    Failure::Unable(format!("{error:#}"))
                } else {
                    failure(error)
                });
            }
            tracing::warn!("the disk keeps the old version: {error:#}");
        }
        if assignment.rollout.soft && self.planner.check_soft(release).is_ok() {
            self.fetcher.prefetch(&release.first_stage).await.map_err(failure)?;
            self.downloaded.set(100);
            // The machine acts on the result at its turn.
            let _ = self.comparison.check(&self.planner, &known).await;
        }
        Ok(())
    }

    /// Waits until the candidate settings that these `waves` roll out have arrived.
    async fn await_candidate(&self, waves: Waves<'_>) -> Outcome {
        let Some(candidate) = waves.target() else { return Ok(()) };
        let read = self.candidates.wait(|all| all.get(&object_id(candidate.settings)).cloned());
        let read = timeout(CANDIDATE_TIMEOUT, read).await.context("no node has sent the configuration");
        let read = read.map_err(|error| Failure::Error(error.to_string()))?;
        read.map(drop).map_err(Failure::Unable)
    }

    /// Keeps `downloaded` up to date. Never returns.
    async fn report_progress(&self, root: &BlobRef) {
        loop {
            sleep(PROGRESS_PACE).await;
            let held = self.fetcher.store.blob(&root.blob).map_or(0, |blob| blob.held_bytes());
            let percent = percent(held, root.size).min(99);
            if percent >= self.downloaded.get() + PROGRESS_STEP {
                self.downloaded.set(percent);
            }
        }
    }

    /// Drops the root of a rollout that was replaced before the task `images` saw it, unless it is `needed` again.
    async fn drop_leftover(&self, needed: BlobId) -> anyhow::Result<()> {
        let earlier = self.fetched.lock().take_if(|(_, root)| *root != needed);
        let Some((release, root)) = earlier else { return Ok(()) };
        let releases = &self.fetcher.releases;
        let mut facts = node_facts(&self.options, releases.own.get().as_deref());
        facts.roots.push(RootFacts {
            has_boot_blobs: releases.get(release).is_some(),
            ..RootFacts::abandoned(root)
        });
        if let StoreDecision::Delete(_) = plan(&facts).roots[&root] {
            self.fetcher.forget(root).await?;
        }
        Ok(())
    }

    /// Sends this machine's step to all peers. Fails unless one of them confirms it.
    async fn announce(&self, step: Step) -> Outcome {
        let Some(mac) = self.options.mac else { return Ok(()) };
        let is_ours = |known: &KnownState| known.author == self.options.node && known.state.step == step;
        let signed = async {
            while !self.states.of(mac).await.as_ref().is_some_and(is_ours) {
                sleep(PACE).await;
            }
        };
        let is_signed = timeout(SIGN_TIMEOUT, signed).await.is_ok();
        if is_signed && self.states.confirm(mac.0.to_vec()).await > 0 {
            return Ok(());
        }
        Err(Failure::Error("no other node has confirmed its step: check its network".to_owned()))
    }

    async fn drain(
        &self,
        Assignment { scope, rollout, .. }: &Assignment,
        cancel: &CancellationToken,
    ) -> Outcome {
        let limit = Duration::from_secs(rollout.drain_seconds().into());
        let mac = self.mac();
        let done = self
            .execute(shell(&rollout.rules_of(mac).drain), scope.text(), &rollout.summary(), limit, cancel)
            .await;
        done.map_err(|failed| match failed.code {
            Some(BUSY) if failed.is_silent() => Failure::Busy,
            Some(BUSY) => {
                tracing::info!("rollout: this machine is busy: {failed}");
                Failure::BusyBecause(failed.why)
            }
            _ => Failure::Error(failed.why),
        })?;
        if rollout.waits_for_jobs(mac) {
            self.refuse_if_busy(if rollout.drains(mac) { LOOKS_AFTER_DRAIN } else { 1 }).await?;
        }
        if rollout.proof() == HealthCriterion::Applied {
            failed_units::record(&self.options.state).await.map_err(Failure::Error)?;
        }
        Ok(())
    }

    /// Gives up the turn if the machine is busy at every check. `looks` is the number of checks, a second apart.
    async fn refuse_if_busy(&self, looks: u32) -> Outcome {
        for _ in 1..looks {
            if busy::reason(&self.options.state).await.is_none() {
                return Ok(());
            }
            sleep(Duration::from_secs(1)).await;
        }
        let Some(why) = busy::reason(&self.options.state).await else { return Ok(()) };
        tracing::info!("rollout: this machine is busy: {why}");
        Err(Failure::BusyBecause(why))
    }

    /// Returns the MAC address by which rollouts list this machine.
    fn mac(&self) -> rollout::Mac {
        self.options.mac.map_or_default(|mac| mac.0)
    }

    /// Runs the health command (by default, checks that the system has booted) and the image's own checks, once the
    /// root is complete.
    async fn check(
        &self,
        Assignment { scope, rollout, .. }: &Assignment,
        is_handover: bool,
        cancel: &CancellationToken,
    ) -> Outcome {
        if LazyFiles::of(&self.options.state).is_arriving() {
            return Err(Failure::Error("its root is still being downloaded".to_owned()));
        }
        let own_health = rollout.rules_of(self.mac()).health;
        let first = match (&rollout.program, rollout.proof()) {
            (Some(ProgramStage::Handover { health, .. }), _) if is_handover => {
                // A handover drains nothing, but `own_health` may include the check of a drain. `health` never does.
                let health = if rollout.drains(self.mac()) { health } else { &own_health };
                (health.as_str(), shell(health))
            }
            (_, HealthCriterion::Booted) if own_health.is_empty() && has_systemd() => {
                (booted::NAME, shell(&booted::command()))
            }
            _ => (own_health.as_str(), shell(&own_health)),
        };
        let own = health::programs(health::DIRECTORY.as_ref()).map_err(Failure::Error)?;
        let own = own.iter().map(|path| (path.as_str(), health::words(path)));
        let limit = health::timeout(self.settings.get().as_deref());
        let _running = cancel.run_until_cancelled(health::RUNNING.lock()).await;
        for (name, words) in [first].into_iter().chain(own).collect::<Vec<_>>() {
            let done = self.execute(words, scope.text(), &rollout.summary(), limit, cancel).await;
            done.map_err(|failed| Failure::Error(format!("`{}`: {failed}", shortened(name))))?;
        }
        if rollout.proof() == HealthCriterion::Applied || is_handover {
            failed_units::check(&self.options.state).await.map_err(Failure::Error)?;
        }
        Ok(())
    }

    async fn resume(
        &self,
        scope: &str,
        by: &Summary,
        timeout: Duration,
        cancel: &CancellationToken,
    ) -> Outcome {
        if self.has_loaded.swap(false, Ordering::Relaxed) {
            // Otherwise `systemctl reboot` would start a version that the rollout has given up.
            kexec::unload();
        }
        soft_reboot::discard(&self.options.state);
        if by.resume.is_empty() {
            self.runner().stop(UNIT).await;
        }
        let done = self.execute(shell(&by.resume), scope, by, timeout, cancel).await;
        done.map_err(|failed| match failed.code {
            Some(UNHEALTHY) => Failure::InService(failed.why),
            _ => Failure::Error(failed.why),
        })
    }

    /// Runs an operator's command of the rollout `of`. An empty one succeeds.
    async fn execute(
        &self,
        words: Vec<String>,
        scope: &str,
        of: &Summary,
        timeout: Duration,
        cancel: &CancellationToken,
    ) -> Result<(), Failed> {
        if words.is_empty() {
            return Ok(());
        }
        let name = self.settings.get().and_then(|settings| settings.own_name.clone());
        let variables = vec![
            ("BOOTFABRIC_NODE", name.unwrap_or_else(|| self.options.name.clone())),
            ("BOOTFABRIC_FROM", of.from.clone()),
            ("BOOTFABRIC_TO", of.to.clone()),
            ("BOOTFABRIC_ROLLOUT", scope.to_owned()),
            ("BOOTFABRIC_TIMEOUT", timeout.as_secs().to_string()),
        ];
        let job = Job { unit: UNIT.to_owned(), words, variables, timeout, uses_journal: false };
        self.runner().run(&job, cancel).await
    }

    pub(super) fn runner(&self) -> Runner {
        Runner::new(&self.options.state, has_systemd())
    }

    /// Loads the kernel of `image` for kexec; by default of what this machine would boot anyway.
    async fn load(
        &self,
        image: Option<String>,
        memory: &PersistedState,
        cancel: &CancellationToken,
    ) -> Outcome {
        let loaded = self.try_to_load(image, &memory.after_kexec(), cancel).await.map_err(failure);
        if let Err(why) = &loaded {
            tracing::warn!("kexec is not possible, so this machine reboots through its firmware: {why}");
        }
        loaded
    }

    async fn try_to_load(
        &self,
        image: Option<String>,
        memory: &PersistedState,
        cancel: &CancellationToken,
    ) -> anyhow::Result<()> {
        let arguments = self.settings.get().context(NOT_KNOWN)?.own_boot_args();
        let Some(next) = cancel.run_until_cancelled(self.planner.next_boot_with(image, &arguments)).await
        else {
            return Ok(());
        };
        let next = next?;
        let state = self.options.state.clone();
        let step = serde_json::to_vec(memory)?;
        spawn_change(move || next.load_with_step(&state, Some(&step))).await??;
        self.has_loaded.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn load_soft(
        &self,
        image: String,
        memory: &PersistedState,
        cancel: &CancellationToken,
    ) -> anyhow::Result<()> {
        match cancel.run_until_cancelled(self.planner.next_boot(Some(image))).await {
            Some(next) => {
                self.planner.prepare_soft(next?, serde_json::to_vec(memory)?, &self.comparison).await
            }
            None => Ok(()),
        }
    }
}

/// Reboots this machine. Only a rollout that `ends_jobs` overrides an inhibitor. Returns only if that fails.
async fn reboot(how: Reboot, ends_jobs: bool) -> anyhow::Result<()> {
    let is_blocked = ends_jobs && has_systemd() && linux::inhibitors::blocking_shutdown().await.is_some();
    let inhibitors = if is_blocked { Inhibitors::Ignore } else { Inhibitors::Respect };
    tokio::task::spawn_blocking(move || match how {
        Reboot::Kexec => kexec::restart(Restart::Kexec, inhibitors),
        Reboot::Firmware => kexec::restart(Restart::Firmware, inhibitors),
        Reboot::Soft => kexec::soft_reboot(inhibitors),
    })
    .await??;
    // The shutdown kills this process.
    std::future::pending().await
}

/// Returns the words that run a shell command; none for an empty one.
fn shell(command: &str) -> Vec<String> {
    if command.is_empty() { Vec::new() } else { ["sh", "-c", command].map(str::to_owned).to_vec() }
}

/// Returns the beginning of a command, so that its error fits into the machine's state too.
fn shortened(command: &str) -> String {
    // A built-in command begins with a comment that names it.
    let command = command.strip_prefix("# ").and_then(|rest| rest.lines().next()).unwrap_or(command);
    let command =
        command.strip_prefix(health::DIRECTORY).map_or(command, |name| name.trim_start_matches('/'));
    let dots = if command.chars().count() > SHOWN_COMMAND { "…" } else { "" };
    command.chars().take(SHOWN_COMMAND).chain(dots.chars()).collect()
}

pub(super) fn failure(error: impl Into<anyhow::Error>) -> Failure {
    Failure::Error(format!("{:#}", error.into()))
}
