//! Drives the [`Upgrade`] of this machine: observes the fabric, saves and publishes each step, and runs its
//! [tasks], one at a time.
//!
//! [`Upgrader`] reads `phase`, `release`, `heads`, `settings`, `rollouts`, `reports`, `configured` and `members`. It alone writes
//! `step`, `wanted`, `staged` and `disk_problem`.
//!
//! A *step* is this machine's progress in a rollout. The *memory* is the `PersistedState`, which contains the step.
//! Aborting the task loses nothing: the next process of the node continues from the saved memory. A kexec carries
//! the memory into the next kernel. After any other boot the machine waits for the step that other nodes know.

mod failed_units;
mod handover;
pub(super) mod health;
mod last_copy;
pub(crate) mod tasks;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use fabric::trust::Release;
use futures::future::{BoxFuture, FutureExt, OptionFuture};
use linux::mac::Mac;
use machine::carry;
use model::arch;
use model::event::{Event, Events};
use rollout::upgrade::{LastCopy, Next, Observation, Outcome, PersistedState, Task, Upgrade};
use rollout::{Action, Candidate, Kind, Report, Rollout, Scope, State, Step};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use self::last_copy::Machine;
use self::tasks::{Assignment, UpgradeWorker};
use super::disk::{DesiredState, OwnDisk, Proof, slots_around};
use super::init;
use crate::content::choice::{BootingMachine, Catalog, Choice};
use crate::peers::machine_states::writer::own_boot;
use crate::peers::machine_states::{self, States};
use crate::subjects::{
    Configured, KnownRelease, Member, Options, OwnStep, Phase, Reader, Rollouts, Shared, Wanted, Writer,
    any_change, online,
};
use crate::supervisor::{self, OnFailure, Stops};
use crate::tables::Topic;
use crate::transfer::copies::Copies;

/// How long the new process may stay silent in a handover. Neither process serves meanwhile, but a busy machine can be that slow.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_secs(90);
/// The file in the state directory that keeps the [`PersistedState`].
const MEMORY: &str = "upgrade.json";
/// Pause before the steps of other machines cause the next decision: per machine, and at most. Each decision reads all steps.
/// The end of a task and a signed change do not wait, so a machine still sees an alarm before it reboots.
const PAUSE_PER_STEP: Duration = Duration::from_micros(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// A task that runs.
struct Running<'a> {
    task: Task,
    cancel: CancellationToken,
    work: BoxFuture<'a, Outcome>,
}

pub(crate) struct Upgrader {
    pub(crate) options: Arc<Options>,
    pub(crate) events: Events,
    pub(crate) worker: UpgradeWorker,
    pub(crate) catalog: Catalog,
    pub(crate) phase: Reader<Phase>,
    pub(crate) release: Reader<Option<Shared<KnownRelease>>>,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) configured: Reader<Configured>,
    pub(crate) step: Writer<OwnStep>,
    pub(crate) wanted: Writer<Wanted>,
    pub(crate) disk_problem: Writer<Option<String>>,
    /// Whether the saved memory belongs to this boot of the machine.
    pub(crate) resumes_saved_state: bool,
    pub(crate) states: Topic<States>,
}

impl supervisor::Task for Upgrader {
    const NAME: &'static str = "upgrade";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let Some(mac) = self.options.mac else {
            self.wanted.set(Wanted::Active);
            return Ok(());
        };
        let file = self.options.state.join(MEMORY);
        if !self.resumes_saved_state {
            let _ = std::fs::remove_file(&file);
            // If this task restarts, it has written the file itself.
            self.resumes_saved_state = true;
        }
        let saved = std::fs::read(&file).ok().or_else(carry::step);
        let memory = match saved.and_then(|saved| serde_json::from_slice(&saved).ok()) {
            Some(memory) => memory,
            None => self.last_step(mac).await,
        };
        // The service finds the step even if the new version cuts the machine off from the network.
        self.keep(&file, &memory);
        if !init::stays_node(&self.phase).await {
            return Ok(());
        }
        // Only now is this process in the machine's root.
        match OwnDisk::find(&self.worker.planner).await {
            Ok(disk) => self.worker.disk = disk,
            Err(error) => {
                self.disk_problem.set(Some(format!("disk: {error:#}")));
            }
        }
        let follow = self.worker.disk.as_ref().map(|disk| disk.follow(&self.disk_problem));
        tokio::select! {
            () = self.drive(mac, memory, &file) => {}
            Some(()) = OptionFuture::from(follow) => {}
        }
        Ok(())
    }
}

impl Upgrader {
    /// Waits until other nodes have sent the step that this machine reported before it booted.
    async fn last_step(&self, mac: Mac) -> PersistedState {
        // A peer that has just booted knows no states yet. So wait for a peer that can send the settings.
        self.catalog.settings.until(Option::is_some).await;
        machine_states::caught_up(&self.catalog.swarm).await;
        let known = self.states.of(mac).await;
        let state = known.map_or_default(|known| known.state);
        let why = state.rollout_failure().map_or_default(|(why, _)| why.to_owned());
        // The node that serves a kernel advances the step. After a boot from its disk, the machine must do that itself.
        let is_from_disk = self.options.first_peers.is_empty()
            && matches!(slots_around(&self.options, self.worker.fetcher.store.path()).await, Ok(Some(_)));
        let step = if is_from_disk { state.step.after_new_kernel() } else { state.step };
        PersistedState::after_boot(step, why, state.baseline)
            .with_candidate(self.candidate_at_boot(step).await)
    }

    /// Returns the candidate for which this machine has rebooted, if it has done that through its firmware.
    async fn candidate_at_boot(&self, step: Step) -> Option<Candidate> {
        let mut catalog = self.catalog.clone();
        while step.is_down() && !catalog.read(|choice| choice.has_rollout(&Scope::Waves)).unwrap_or(false) {
            catalog.changed().await;
        }
        catalog.rollouts.read(|rollouts| rollouts.waves()?.candidate_at_boot(step))
    }

    /// Saves `memory` to `file`, and then sets `wanted` to the settings that `memory` names.
    fn keep(&self, file: &Path, memory: &PersistedState) {
        save(file, memory);
        self.wanted.set(Wanted::of(memory.candidate()));
    }

    /// Takes this machine through its rollouts. Never returns.
    async fn drive(&self, mac: Mac, memory: PersistedState, file: &Path) {
        let mut catalog = self.catalog.clone();
        let mut steps = self.catalog.rollouts.clone();
        let mut release = self.release.clone();
        let mut members = self.members.clone();
        let mut reports = self.worker.fetcher.holders.reports.clone();
        let mut configured = self.configured.clone();
        let mut downloaded = self.worker.downloaded.reader();
        let began = Instant::now();
        // A new step may allow the next one at once.
        let mut step = self.step.reader();
        let mut upgrade = Upgrade::new(memory.clone(), Duration::ZERO);
        let mut saved = memory;
        let mut running = None::<Running<'_>>;
        let mut ended = None;
        loop {
            let runs = release.get();
            let others = members.get();
            let rollouts = catalog.rollouts.get();
            let lacks_step = saved.step == Step::default() && rollouts.step_of(mac).is_some();
            if lacks_step && machine_states::adopts_steps(began.elapsed()) {
                upgrade = Upgrade::new(self.last_step(mac).await, began.elapsed());
            }
            let poll = |seen: &Observation<'_>| upgrade.poll(began.elapsed(), seen, ended.take());
            let last_copy = self.last_copy(mac, &rollouts, &others);
            let system = configured.get();
            // With the rollouts from above: newer ones might have a step of this machine that `upgrade` lacks.
            let observed = catalog.read(|choice| {
                observe(
                    Choice { rollouts: &rollouts, ..choice },
                    runs.as_deref()?,
                    &others,
                    mac,
                    last_copy,
                    &system,
                    poll,
                )
            });
            let decided = observed.ok().flatten();
            let mut deadline = None;
            if let Some((next, assignment)) = decided {
                if saved != *upgrade.memory() {
                    saved = upgrade.memory().clone();
                    self.keep(file, &saved);
                }
                if let Some(disk) = &self.worker.disk {
                    disk.desired.set(self.desired(disk, mac, saved.step, assignment.as_ref(), &next));
                }
                self.publish_steps(&mut upgrade, &next, assignment.as_ref());
                if let Some(old) = running.take_if(|old| next != Next::Run(old.task.clone())) {
                    old.cancel.cancel();
                    let _ = old.work.await;
                    // The situation may have changed while it ended.
                    continue;
                }
                match next {
                    Next::Run(task) if running.is_none() => {
                        let cancel = CancellationToken::new();
                        let work =
                            self.worker.run(task.clone(), saved.clone(), assignment, cancel.clone()).boxed();
                        running = Some(Running { task, cancel, work });
                    }
                    Next::Sleep(until) => deadline = Some(began + until),
                    Next::Run(_) | Next::Idle => {}
                }
            }
            tokio::select! {
                Some(outcome) = OptionFuture::from(running.as_mut().map(|running| &mut running.work)) => {
                    running = None;
                    ended = Some(outcome);
                }
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => {}
                () = catalog.plans_changed(&rollouts) => {}
                () = other_steps(&mut steps, &rollouts) => {}
                () = any_change([&mut release, &mut members, &mut reports, &mut step, &mut configured, &mut downloaded]) => {}
            }
        }
    }

    /// Returns what the `disk` of the machine `mac` should have after this `step`.
    fn desired(
        &self,
        disk: &OwnDisk,
        mac: Mac,
        step: Step,
        assignment: Option<&Assignment>,
        next: &Next,
    ) -> Option<DesiredState> {
        let node = self.release.get()?.id;
        let runs = disk.booted.unwrap_or(node);
        let checks =
            assignment.filter(|assigned| assigned.target == Some(runs)).map(|assigned| &*assigned.rollout);
        let proof = if self.members.get().is_empty() { Proof::Nothing } else { Proof::of(step, checks) };
        let assignment = assignment
            .filter(|assigned| assigned.rollout.id == step.rollout && !assigned.rollout.keeps_version());
        let action = assignment
            .filter(|assigned| assigned.target.is_some_and(|id| id != runs))
            .map(|assigned| assigned.rollout.action);
        // `rollouts` gets this step only after it has been published, so add it here.
        let mut rollouts = self.catalog.rollouts.get();
        Arc::make_mut(&mut rollouts.steps).insert(mac.0, Report { step, is_confirmed: true });
        let from_network = self.catalog.read(|choice| {
            let name = choice.settings.own_name.as_deref();
            let machine = BootingMachine { name, mac: Some(mac), from_firmware: true };
            Choice { rollouts: &rollouts, ..choice }.release_for(machine, arch::OWN)
        });
        Some(DesiredState {
            runs,
            node,
            proof,
            next: from_network.flatten().ok(),
            is_reserved: needs_root(action, step.state, next),
            is_restarting: step.state == State::Restarting,
        })
    }

    /// Returns a root whose last copy is in the RAM of the machine `mac`, so that a reboot would lose it.
    fn last_copy(&self, mac: Mac, rollouts: &Rollouts, members: &[Member]) -> Option<LastCopy> {
        let is_open = rollouts.by_scope.values().any(|known| known.rollout.action != Action::Finished);
        if !is_open || self.options.role.stores_on_disk() {
            return None;
        }
        let fetcher = &self.worker.fetcher;
        let own_image = self.release.get()?.release.name.clone();
        let mut found = Vec::new();
        rollouts.with_knowledge(&online(members, Some(mac)), |knowledge| {
            let machine = Machine { node: self.options.node, mac: mac.0, image: &own_image };
            for known in fetcher.holders.in_use.get().values() {
                if fetcher.complete(&known.release.root).is_some() {
                    let title = (known.release.name.as_str(), known.release.version.as_str());
                    let judge = |copies: Copies<'_>| last_copy::of(machine, title, copies, knowledge);
                    found.extend(fetcher.holders.copies(&fetcher.holders.root_of(known), judge));
                }
            }
        });
        found.into_iter().min_by_key(|copy| copy.may_be_lost)
    }

    /// Publishes the current step, which is replicated from there, and emits an event for each new one.
    fn publish_steps(&self, upgrade: &mut Upgrade, next: &Next, assignment: Option<&Assignment>) {
        let PersistedState { step, busy, baseline, .. } = upgrade.memory();
        let (why, trouble) = upgrade.memory().reason();
        if !needs_root(assignment.map(|assigned| assigned.rollout.action), step.state, next) {
            self.worker.staged.set(None);
        }
        if !why.is_empty() && why != self.step.get().why {
            tracing::warn!("rollout: {why}");
        }
        let is_downloading = matches!(next, Next::Run(Task::Download(_)));
        self.step.set(OwnStep {
            step: if *step == Step::default() { None } else { Some(*step) },
            why: why.to_owned(),
            trouble,
            busy: busy.clone(),
            waits_for_copy: upgrade.memory().waits_for_copy(),
            baseline: baseline.clone(),
            downloaded: if is_downloading { self.worker.downloaded.get() } else { 0 },
        });
        for (step, why) in upgrade.take_steps() {
            let group = assignment.map_or_default(|assigned| assigned.scope.to_string());
            self.events.emit(Event::RolloutStep { group, state: state_name(step.state), why });
        }
    }
}

/// Waits until the `rollouts` have changed, after a pause that grows with the number of steps in those `seen`.
async fn other_steps(rollouts: &mut Reader<Rollouts>, seen: &Rollouts) {
    sleep(PAUSE_PER_STEP.saturating_mul(seen.steps.len().try_into().unwrap_or(u32::MAX)).min(MAX_PAUSE))
        .await;
    rollouts.changed().await;
}

/// Whether a machine must keep the root that it has downloaded for a rollout. `action` is that of its rollout.
fn needs_root(action: Option<Action>, state: State, next: &Next) -> bool {
    let has_given_up = matches!(state, State::Returned | State::Unable);
    action.is_some_and(|action| action != Action::Finished)
        && (!has_given_up || matches!(next, Next::Run(Task::Download(_))))
}

/// Returns the name that a state has in all JSON. People see other words.
fn state_name(state: State) -> String {
    serde_json::to_value(state).ok().and_then(|name| name.as_str().map(str::to_owned)).unwrap_or_default()
}

/// Calls `decide` with what the machine `mac` sees, and returns the rollout that applies to it as well.
/// Returns `None` while something that operators have signed is missing.
fn observe<T>(
    choice: Choice<'_>,
    runs: &KnownRelease,
    members: &[Member],
    mac: Mac,
    last_copy: Option<LastCopy>,
    system: &Configured,
    decide: impl FnOnce(&Observation<'_>) -> T,
) -> Option<(T, Option<Assignment>)> {
    choice.check_complete(choice.settings.own_name.as_deref()).ok()?;
    let current = choice.turn_of(mac, &runs.release.name).ok()?;
    let assignment = current.map(|(scope, known)| {
        let Rollout { from, to, .. } = &*known.rollout;
        let image = known.rollout.moved_image();
        let release = |version| choice.rolled_out(scope, &format!("{}@{version}", image?), runs.release.arch);
        let Release { name, version, arch, .. } = &runs.release;
        let target = if known.rollout.is_program_handover() {
            choice.rolled_out(scope, &format!("{name}@{version}"), *arch)
        } else {
            release(to)
        };
        Assignment { scope: scope.clone(), rollout: known.rollout.clone(), source: release(from), target }
    });
    let version = version_in(assignment.as_ref(), runs);
    let decided = choice.rollouts.with_knowledge(&online(members, Some(mac)), |knowledge| {
        decide(&Observation {
            mac: mac.0,
            runs: &version,
            progress: current.map(|(_, known)| known.progress(knowledge)),
            rollouts: knowledge.rollouts,
            has_target: assignment.as_ref().is_some_and(|assigned| assigned.target.is_some()),
            has_peers: !members.is_empty(),
            last_copy,
            broken: system.broken.as_deref(),
            applied: system.applied.as_ref(),
        })
    });
    Some((decided, assignment))
}

/// Returns what the rollout of this machine calls the release that it `runs`. Two builds may have one version.
fn version_in(assignment: Option<&Assignment>, runs: &KnownRelease) -> String {
    let own = &runs.release.version;
    let Some(Assignment { rollout, source, target, .. }) = assignment else { return own.clone() };
    match &rollout.kind {
        _ if rollout.is_program_handover() => {
            if *target == Some(runs.id) {
                rollout.to.clone()
            } else {
                rollout.from.clone()
            }
        }
        Kind::Reboot { boots } => {
            let has_rebooted = own_boot().is_some_and(|boot| !boots.contains(&boot));
            if has_rebooted { rollout.to.clone() } else { rollout.from.clone() }
        }
        // The rollout's generations must not be taken for a version of the image.
        Kind::Config { .. } => "a configuration".to_owned(),
        Kind::Upgrade | Kind::Back | Kind::Withdrawn { .. } => {
            if *target == Some(runs.id) {
                rollout.to.clone()
            } else if *source == Some(runs.id) {
                rollout.from.clone()
            } else if rollout.to == *own && target.is_some() {
                format!("{own}, built earlier")
            } else {
                own.clone()
            }
        }
    }
}

/// Saves a memory, unless it is empty: the next process must then ask other nodes.
fn save(file: &Path, memory: &PersistedState) {
    if memory.step == Step::default() {
        return;
    }
    let text = serde_json::to_vec(memory).map_err(std::io::Error::from);
    if let Err(error) = text.and_then(|text| fabric::whole_file::replace(file, &text, 0o600)) {
        tracing::warn!("cannot save the rollout's step in {}: {error}", file.display());
        // Without the file, the next process asks other nodes. That is better than an outdated step.
        let _ = std::fs::remove_file(file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_downloaded_root_is_kept_only_while_the_machine_may_still_boot_it() {
        let going = Some(rollout::Rollout::default().action);
        assert!(
            needs_root(going, State::Staged, &Next::Idle)
                && needs_root(Some(Action::Hold), State::Staged, &Next::Idle)
        );
        assert!(!needs_root(None, State::Staged, &Next::Idle));
        assert!(!needs_root(Some(Action::Finished), State::Staged, &Next::Idle));
        assert!(
            !needs_root(going, State::Returned, &Next::Idle)
                && !needs_root(going, State::Unable, &Next::Idle)
        );
    }
}
