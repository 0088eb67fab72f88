//! Upgrades this machine when it is its turn in a rollout.
//!
//! The task [`Join::take_part`] runs on machines that the fabric booted, and ends with the node. A machine signs its step
//! before it goes down, so that it can resume afterwards and other nodes can detect a version that fails to boot.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fabric::id::ObjectId;
use fabric::trust::{Head, Release};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::{PACE, SERVICE, why_of};
use crate::event::Event;
use crate::kexec::{self, Restart, has_systemd};
use crate::node::join::Join;
use crate::node::view::KnownRelease;
use crate::node::{boot, mac_bytes, machine_states, next_boot};
use crate::rollout::turn::Turn;
use crate::rollout::{Action, RestartBy, Rollout, State, Step};
use crate::{carry, memory};

/// How often a machine rechecks its turn if nothing changes.
const POLL: Duration = Duration::from_secs(5);
/// How long a freshly booted machine waits to recover its previous step from peers.
const LAST_STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a machine stays up after its last step was signed, so that others have it.
const REPLICATION_DELAY: Duration = Duration::from_millis(700);
/// Interval between health checks, and the timeout of each.
const CHECK: Duration = Duration::from_secs(2);
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// Exit status of a drain command that means "busy, retry later".
const BUSY: i32 = 75;
/// Programs of the image that must all succeed on a healthy machine.
const HEALTH: &str = "/etc/bootfabric/health.d";
/// Default `PATH`.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Maximum length of a published reason.
const MAX_REASON: usize = 120;

/// Why a command failed.
struct CommandError {
    /// Its exit status, if it ended by itself.
    code: Option<i32>,
    /// The last line of its output, or another reason.
    why: String,
}

/// Why a machine could not download the new version.
enum StageError {
    /// The machine cannot run this version.
    Unable(String),
    /// A later attempt may succeed.
    Transient(anyhow::Error),
}

impl From<anyhow::Error> for StageError {
    fn from(error: anyhow::Error) -> Self {
        Self::Transient(error)
    }
}

/// This machine's position and progress in a rollout.
#[derive(Clone)]
struct Participation {
    group: String,
    /// Whether a member has paused the rollout.
    is_held: bool,
    rollout: Rollout,
    /// Its index in the list.
    number: usize,
    step: Step,
    /// The new version for this machine's architecture, if there is one.
    to: Option<ObjectId>,
    runs: Arc<KnownRelease>,
}

impl Join {
    /// Takes this machine through its rollouts. Never returns.
    pub(in crate::node) async fn take_part(self, is_successor: bool) {
        // In a system with systemd the service does this.
        let is_brief = || !is_successor && Path::new(SERVICE).exists();
        let mut changes = self.view.watch();
        // The machine may have rebooted during a rollout; then only other nodes know its step.
        let known = async {
            while self.part().is_none_or(|part| part.step.state == State::Waiting) {
                if changes.changed().await.is_err() {
                    return;
                }
            }
        };
        let _ = timeout(LAST_STEP_TIMEOUT, known).await;
        loop {
            changes.mark_unchanged();
            if let Some(part) = self.part().filter(|_| !is_brief()) {
                self.next_step(part).await;
            }
            let _ = timeout(POLL, changes.changed()).await;
        }
    }

    /// Returns this machine's part in the rollout that applies to it, if it is on the list.
    fn part(&self) -> Option<Participation> {
        let facts = self.view.facts();
        let mac = mac_bytes(&facts.config.mac)?;
        let runs = facts.release.clone().filter(|_| facts.running)?;
        let (name, configuration) = (facts.own_name(), facts.configuration.as_ref()?);
        // The configuration may pin the version.
        if configuration.image_of(name.as_deref()).is_some_and(|image| image.contains('@')) {
            return None;
        }
        let (group, known) = facts.rollout_for(name.as_deref(), &runs.release.name)?;
        let rollout = known.rollout.clone();
        let number = rollout.machines.iter().position(|listed| *listed == mac)?;
        let own = facts.step.filter(|step| step.rollout == rollout.id);
        let step = own.unwrap_or_else(|| rollout.step_of(&mac, &facts.steps));
        let to = Head::version(&rollout.image, &rollout.to, runs.release.arch);
        let to = facts.swarm.as_ref()?.heads(|heads| heads.object(&to));
        Some(Participation { group: group.clone(), is_held: known.is_held, rollout, number, step, to, runs })
    }

    /// Whether the rollout's plan for this machine is unchanged. An operator may have modified it.
    fn is_wanted(&self, part: &Participation) -> bool {
        let is_same = |now: Participation| {
            now.rollout.id == part.rollout.id && now.rollout.action == Action::Go && !now.is_held
        };
        self.part().is_some_and(is_same)
    }

    /// Runs the next steps. Returns when there is nothing to do.
    async fn next_step(&self, mut part: Participation) {
        let is_new = part.to == Some(part.runs.id);
        let is_finished = part.rollout.action == Action::Finished;
        match part.step.state {
            State::Healthy if is_new => self.settle(&part),
            State::Settled if is_new => {}
            State::Failed if is_new && !is_finished => self.return_to_old(&part).await,
            State::Draining | State::Restarting | State::Starting | State::Checking if is_new => {
                self.set_step(&mut part, State::Checking, "");
                match self.check_health(&part).await {
                    None => {}
                    Some(Ok(())) => {
                        self.resume(&part).await;
                        self.set_step(&mut part, State::Healthy, "");
                    }
                    Some(Err(why)) => {
                        self.set_step(&mut part, State::Failed, &why);
                        self.return_to_old(&part).await;
                    }
                }
            }
            // It ran this version before the rollout, and never restarts because of it.
            _ if is_new => match self.is_healthy(&part).await {
                Ok(()) => self.set_step(&mut part, State::Healthy, ""),
                Err(why) => self.note(why),
            },
            _ if is_finished => self.view.update(|facts| facts.staged = None),
            State::Waiting | State::Unable => match self.stage(&part).await {
                Ok(()) => {
                    // Others may have started in the meantime without counting this machine.
                    let was_unable = part.step.state == State::Unable;
                    part.step.round = part.step.round.saturating_add(was_unable.into());
                    self.set_step(&mut part, State::Staged, "");
                }
                Err(StageError::Unable(why)) => self.set_step(&mut part, State::Unable, &why),
                Err(StageError::Transient(error)) => self.note(format!("{error:#}")),
            },
            State::Staged => {
                let turn = {
                    let facts = self.view.facts();
                    facts.rollouts.get(&part.group).map(|known| {
                        let mut progress = facts.progress(known);
                        if let Some(own) = progress.steps.get_mut(part.number) {
                            *own = part.step;
                        }
                        progress.turn(&part.rollout, part.number)
                    })
                };
                if turn == Some(Turn::Go) {
                    self.drain_and_reboot(&mut part).await;
                }
            }
            // The node was restarted meanwhile.
            State::Draining => self.drain_and_reboot(&mut part).await,
            State::Restarting if part.rollout.restart == RestartBy::External => {}
            State::Returned => {}
            state => {
                let why = match state {
                    State::Failed => self.failure_reason().await,
                    _ => format!("the machine came back with {}", part.runs.release.version),
                };
                self.resume(&part).await;
                self.set_step(&mut part, State::Returned, &why);
            }
        }
    }

    /// Records that this machine has been healthy for the whole soak time.
    fn settle(&self, part: &Participation) {
        if part.rollout.soak == 0 {
            return;
        }
        // The soak timer starts over when the node restarts.
        let since = self.view.facts().step_since;
        match since {
            None => self.view.update(|facts| facts.step_since = Some(Instant::now())),
            Some(since) if since.elapsed() >= Duration::from_secs(part.rollout.soak.into()) => {
                self.set_step(&mut part.clone(), State::Settled, "");
            }
            Some(_) => {}
        }
    }

    /// Records a step, which is published in the machine's signed state.
    fn set_step(&self, part: &mut Participation, state: State, why: &str) {
        if part.step.state == state && self.view.facts().step == Some(part.step) {
            return;
        }
        part.step = Step { state, ..part.step };
        let why: String = why.chars().take(MAX_REASON).collect();
        self.view.update(|facts| {
            facts.step = Some(part.step);
            facts.step_since = Some(Instant::now());
            if matches!(state, State::Returned | State::Unable) {
                facts.staged = None;
            }
            facts.rollout_note.clone_from(&why);
        });
        self.events.emit(Event::RolloutStep { group: part.group.clone(), state: boot::name(&state), why });
    }

    /// Returns why this machine failed, from its latest signed state.
    async fn failure_reason(&self) -> String {
        let mac = mac_bytes(&self.view.config().mac).unwrap_or_default();
        let known = machine_states::all(&self.swarm).await.remove(&mac);
        let why = known.map(|known| why_of(&known.state.failure)).unwrap_or_default();
        if why.is_empty() { "the new version did not come up".to_owned() } else { why }
    }

    /// Publishes a reason without changing the step.
    fn note(&self, why: String) {
        if self.view.facts().rollout_note != why {
            tracing::warn!("the rollout is waiting on this machine: {why}");
            self.view.update(|facts| facts.rollout_note = why);
        }
    }

    /// Downloads the new version, if this machine can use it.
    async fn stage(&self, part: &Participation) -> Result<(), StageError> {
        let arch = part.runs.release.arch;
        let to = part.to.ok_or_else(|| StageError::Unable(format!("there is no such version for {arch}")))?;
        next_boot::check_running().map_err(|error| StageError::Unable(format!("{error:#}")))?;
        let release = self.verified_release(to).await?;
        let config = self.view.config();
        let Release { root, .. } = &release.release;
        if config.volatile {
            let needed = memory::needed_mib(&release.release, config.root_mode(release.release.root_mode));
            let total = memory::total().map_err(anyhow::Error::from)? >> 20;
            if total < needed {
                let why =
                    format!("the new version needs {needed} MiB of memory, and this machine has {total} MiB");
                return Err(StageError::Unable(why));
            }
            if !carry::has_room(root.size, memory::available().map_err(anyhow::Error::from)?) {
                // It downloads the root from its neighbours when it boots.
                return Ok(());
            }
        }
        self.view.update(|facts| facts.staged = Some(root.blob));
        Ok(self.prefetch(root).await?)
    }

    /// Drains the machine and reboots it into the new version. Returns if that is not possible now.
    async fn drain_and_reboot(&self, part: &mut Participation) {
        self.set_step(part, State::Draining, "");
        let patience = Duration::from_secs(part.rollout.patience.into());
        match self.run(part, &part.rollout.drain, patience).await {
            Ok(()) => {}
            Err(CommandError { code: Some(BUSY), .. }) => {
                part.step.round = part.step.round.saturating_add(1);
                return self.set_step(part, State::Staged, "it was busy");
            }
            Err(CommandError { why, .. }) => {
                self.resume(part).await;
                return self.set_step(part, State::Returned, &format!("drain: {why}"));
            }
        }
        if !self.is_wanted(part) {
            self.resume(part).await;
            return self.set_step(part, State::Staged, "");
        }
        let state =
            if part.rollout.restart == RestartBy::Kexec { State::Starting } else { State::Restarting };
        self.set_step(part, state, "");
        if part.rollout.restart == RestartBy::External {
            return;
        }
        if let Err(error) = self.restart(part, &part.rollout.to).await {
            self.resume(part).await;
            self.set_step(part, State::Returned, &format!("it cannot reboot: {error:#}"));
        }
    }

    /// Reboots into the old version.
    async fn return_to_old(&self, part: &Participation) {
        if let Err(error) = self.restart(part, &part.rollout.from).await {
            tracing::error!("cannot roll back to the old version: {error:#}");
            sleep(POLL).await;
        }
    }

    /// Reboots this machine into a version. Returns only if that fails.
    async fn restart(&self, part: &Participation, version: &str) -> anyhow::Result<()> {
        self.wait_replicated(part.step).await;
        let how = match part.rollout.restart {
            RestartBy::Kexec => {
                let image = format!("{}@{version}", part.rollout.image);
                let next = self.next_boot(Some(image)).await?;
                let state = self.view.config().state;
                tokio::task::spawn_blocking(move || next.load(&state)).await??;
                Restart::Kexec
            }
            RestartBy::Firmware | RestartBy::External => Restart::Firmware,
        };
        tokio::task::spawn_blocking(move || kexec::restart(how)).await??;
        // The shutdown kills this process.
        std::future::pending().await
    }

    /// Waits until other nodes have this machine's step.
    async fn wait_replicated(&self, step: Step) {
        let Some(mac) = mac_bytes(&self.view.config().mac) else { return };
        let is_written = async {
            while machine_states::all(&self.swarm)
                .await
                .get(&mac)
                .is_none_or(|known| known.state.step != step)
            {
                sleep(PACE).await;
            }
        };
        let _ = timeout(CHECK, is_written).await;
        sleep(REPLICATION_DELAY).await;
    }

    /// Waits until the machine is healthy. `None` if the rollout has ended or changed meanwhile.
    async fn check_health(&self, part: &Participation) -> Option<Result<(), String>> {
        let patience = Duration::from_secs(part.rollout.patience.into());
        let began = Instant::now();
        loop {
            let why = match self.is_healthy(part).await {
                Ok(()) => return Some(Ok(())),
                Err(why) => why,
            };
            if self
                .part()
                .is_none_or(|now| now.rollout.id != part.rollout.id || now.rollout.action == Action::Finished)
            {
                return None;
            }
            if began.elapsed() >= patience {
                return Some(Err(format!("not healthy after {} s: {why}", patience.as_secs())));
            }
            sleep(CHECK).await;
        }
    }

    /// Runs the health command (by default, checks that the system has booted) and the image's own checks.
    async fn is_healthy(&self, part: &Participation) -> Result<(), String> {
        let usual = if has_systemd() { "systemctl is-system-running" } else { "" };
        let command = if part.rollout.health.is_empty() { usual } else { &part.rollout.health };
        let mut commands = vec![command.to_owned()];
        let own = std::fs::read_dir(HEALTH).into_iter().flatten().flatten();
        let own: BTreeSet<String> = own.map(|entry| entry.path().display().to_string()).collect();
        commands.extend(own);
        for command in commands {
            if let Err(CommandError { why, .. }) = self.run(part, &command, CHECK_TIMEOUT).await {
                return Err(format!("`{command}`: {why}"));
            }
        }
        Ok(())
    }

    /// Runs the command that puts the machine back to work, if there is one.
    async fn resume(&self, part: &Participation) {
        if let Err(CommandError { why, .. }) = self.run(part, &part.rollout.resume, CHECK_TIMEOUT).await {
            tracing::warn!("the rollout's resume command failed: {why}");
        }
    }

    /// Runs an operator's command as root. An empty one succeeds.
    async fn run(&self, part: &Participation, command: &str, limit: Duration) -> Result<(), CommandError> {
        if command.is_empty() {
            return Ok(());
        }
        let Rollout { from, to, .. } = &part.rollout;
        let name = self.view.config().name;
        let variables = [("NODE", name.as_str()), ("FROM", from), ("TO", to), ("ROLLOUT", &part.group)];
        let variables = variables.map(|(name, value)| (format!("BOOTFABRIC_{name}"), value));
        let mut child = Command::new("sh");
        if has_systemd() {
            // Outside of the node's own unit, whose restrictions do not suit every program.
            child = Command::new("systemd-run");
            child.args(["--quiet", "--wait", "--pipe", "--collect"]);
            child.arg(format!("--property=RuntimeMaxSec={}", limit.as_secs()));
            child.args(variables.iter().map(|(name, value)| format!("--setenv={name}={value}"))).arg("sh");
        }
        // The first stage starts this program without a `PATH`.
        let path = std::env::var_os("PATH").unwrap_or_else(|| PATH.into());
        child.env("PATH", path).envs(variables).args(["-c", command]).stdin(Stdio::null()).kill_on_drop(true);
        // The unit's own timeout expires first.
        let (code, why) = match timeout(limit + CHECK, child.output()).await {
            Ok(Ok(output)) if output.status.success() => return Ok(()),
            Ok(Ok(output)) => {
                let text = [output.stdout, output.stderr].concat();
                let text = String::from_utf8_lossy(&text);
                let last = text.lines().rev().find(|line| !line.trim().is_empty()).map(str::to_owned);
                (output.status.code(), last.unwrap_or_else(|| output.status.to_string()))
            }
            Ok(Err(error)) => (None, error.to_string()),
            Err(_) => (None, format!("timed out after {} s", limit.as_secs())),
        };
        Err(CommandError { code, why })
    }
}
