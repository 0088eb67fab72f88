//! The upgrade of one machine, as a state machine: observations and results in, a task and a deadline out.
//!
//! The driver calls [`Upgrade::poll`] when its observation changes, when the task ends, and at the deadline. The answer
//! names the task that must be running; the driver stops any other. Before it starts a task, the driver saves
//! [`Upgrade::memory`] and publishes the *step* in it: the machine's report of its state in a rollout.
//!
//! ```text
//! waiting → staged → draining → restarting, starting → checking → healthy → settled
//!    ↓         ↑ busy  ↓  ↓                    ↓          ↓          ↓
//! unable       └───────┘  └──→  returned  ←  failed  ←────┘     failed, with an alarm
//! ```
//!
//! This file covers the states up to the reboot, and `health` the checks after it. A machine that is *down* (out of service)
//! always returns to service through the resume command, in `resume`. `config` covers what differs in the rollout of a
//! configuration, and `handover` what differs when a node changes its program without a reboot.
//!
//! Machines take their turns by *round*, and then by their place in the list. A busy machine moves to the next round. One
//! that could not take part at first goes in the last round, because the others have not counted it.
//!
//! An *alarm* is the failure of a machine that is in service. It stops the rollout, until `rollout resume` raises
//! [`Rollout::resumed`] above the number in the alarm.

mod config;
mod driver;
mod handover;
mod health;
mod persisted;
mod resume;
#[cfg(test)]
mod tests;

use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use crate::step::LAST_ROUND;
use crate::turn::WaitReason;
use crate::{Action, Baseline, HealthCriterion, Kind, Progress, RestartBy, Rollout, State, Step};
pub use driver::{Applied, Failure, LastCopy, Next, Observation, Outcome, Reboot, Task, TrialState};
pub use persisted::{PersistedState, Trouble};

/// First pause after a task has failed, or the machine was busy. It doubles up to [`LONGEST_PAUSE`].
pub(crate) const FIRST_PAUSE: Duration = Duration::from_secs(2);
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// Pause between health checks while the machine is down, and between attempts to announce a step.
const TRIAL_PAUSE: Duration = Duration::from_secs(2);
/// Longest pause between health checks during the soak time.
pub(crate) const SOAK_PAUSE: Duration = Duration::from_secs(10);
/// The failure that a machine reports when its node has restarted [`MOST_DRAINS`] times during one drain.
const KEEPS_RESTARTING: &str = "its node restarts again and again: see `journalctl -u bootfabric`";
const MOST_DRAINS: u32 = 4;
/// Why a machine is not healthy before the node has examined its system.
const NOT_APPLIED: &str = "its configuration is not applied yet";
/// Maximum length of a reason, in characters.
const MAX_REASON: usize = 120;

/// The upgrade of one machine. Times are durations since any fixed moment.
#[derive(Debug)]
pub struct Upgrade {
    memory: PersistedState,
    now: Duration,
    /// When the step began, or the node started.
    since: Duration,
    running: Option<Task>,
    /// The outcome of `running`, until a decision uses it.
    ended: Option<Outcome>,
    /// Failed attempts in this step, and the time before which no task starts.
    failures: u32,
    pause_until: Duration,
    /// The time before which a machine that was busy takes no turn.
    busy_until: Duration,
    /// How often operators had resumed the rollout when the machine was last busy.
    resumed: u32,
    /// The result of the download, once it has one that will not change.
    download: Option<Result<(), String>>,
    /// Whether the drain command has succeeded in this turn.
    is_drained: bool,
    /// The version that the machine is ready to boot, and how.
    loaded: Option<(String, Reboot)>,
    /// The outcome of preparing a soft reboot in this turn.
    soft: Option<Outcome>,
    /// The step that was announced last, and whether another node has confirmed it.
    announced: Option<(Step, Outcome)>,
    /// The steps of the last poll, with their failures.
    steps: Vec<(Step, String)>,
}

/// `Continue` if something has changed and the machine decides again; `Break` with the answer otherwise.
type Flow<T = ()> = ControlFlow<Next, T>;

impl Upgrade {
    /// Continues from `memory`.
    #[must_use]
    pub fn new(mut memory: PersistedState, now: Duration) -> Self {
        memory.restarts += u32::from(memory.step.state == State::Draining || memory.is_handover);
        Self {
            memory,
            now,
            since: now,
            running: None,
            ended: None,
            failures: 0,
            pause_until: now,
            busy_until: now,
            resumed: 0,
            download: None,
            is_drained: false,
            loaded: None,
            soft: None,
            announced: None,
            steps: Vec::new(),
        }
    }

    /// Returns what the driver saves and publishes.
    #[must_use]
    pub fn memory(&self) -> &PersistedState {
        &self.memory
    }

    /// Returns all steps that the last poll made, with their failures.
    pub fn take_steps(&mut self) -> Vec<(Step, String)> {
        std::mem::take(&mut self.steps)
    }

    /// Decides what to do. `ended` is the outcome of the running task; the task in the answer is then a new one.
    pub fn poll(&mut self, now: Duration, seen: &Observation<'_>, ended: Option<Outcome>) -> Next {
        self.now = now;
        self.ended = ended;
        self.steps.clear();
        let next = loop {
            if let Break(next) = self.decide(seen) {
                break next;
            }
        };
        self.ended = None;
        self.running = if let Next::Run(task) = &next { Some(task.clone()) } else { None };
        next
    }

    /// Makes one transition, or returns the answer for the driver.
    fn decide(&mut self, seen: &Observation<'_>) -> Flow {
        if let (Some(reboot @ Task::Reboot(_)), None) = (&self.running, &self.ended) {
            // A shutdown cannot be stopped.
            return Break(Next::Run(reboot.clone()));
        }
        if let Some(exit) = self.memory.exit.clone() {
            return self.resume(exit, seen);
        }
        if self.memory.is_handover {
            return self.hand_over(seen);
        }
        let step = self.memory.step;
        if !step.is_down() {
            self.drop_obsolete_candidate(seen);
        }
        match &seen.progress {
            Some(progress) if progress.rollout.id == step.rollout => match progress.rollout.as_waves() {
                Some(waves) => self.take_part_in_waves(waves, progress, seen),
                None => self.take_part(progress, seen),
            },
            _ if step.is_down() => self.abandon_turn(seen),
            Some(Progress { rollout, .. }) if rollout.number_of(seen.mac).is_some() => {
                self.download = None;
                self.busy_until = self.now;
                self.report(Step { rollout: rollout.id, ..Step::default() }, "")
            }
            _ => {
                self.memory.set_reason("", None);
                self.memory.busy.clear();
                Break(Next::Idle)
            }
        }
    }

    /// Takes the next step in the current rollout.
    fn take_part(&mut self, progress: &Progress<'_>, seen: &Observation<'_>) -> Flow {
        use State::*;
        let rollout = progress.rollout;
        let step = self.memory.step;
        let is_finished = rollout.action == Action::Finished;
        if seen.runs == rollout.to {
            return match step.state {
                Failed if step.alarm == Some(rollout.resumed) && !is_finished => Break(Next::Idle),
                Failed if step.alarm.is_some() => self.verify(rollout, seen),
                Failed if rollout.can_return() => self.roll_back(rollout),
                Draining | Restarting | Starting | Checking | Failed => self.try_version(rollout, seen),
                Waiting | Staged | Returned | Unable => self.verify(rollout, seen),
                Healthy if rollout.soak > 0 && !is_finished => self.soak(rollout, seen),
                Healthy | Settled => Break(Next::Idle),
            };
        }
        let awaits_reboot = !self.memory.has_rebooted || rollout.restart == RestartBy::External;
        match (step.state, rollout.number_of(seen.mac)) {
            (Waiting | Staged | Unable, Some(me)) if !is_finished => self.queue(progress, me, seen),
            (Waiting | Staged | Unable | Returned, _) => Break(Next::Idle),
            (Draining, Some(me)) => self.go_down(progress, me, seen, Self::restart),
            (Restarting, Some(me)) if awaits_reboot => self.go_down(progress, me, seen, Self::restart),
            (Starting, Some(me)) if !self.memory.has_rebooted => {
                self.go_down(progress, me, seen, Self::restart)
            }
            (state, _) => {
                let why = match (state, self.memory.why.as_str()) {
                    (Failed, "") => "the new version did not come up".to_owned(),
                    (Failed, why) => why.to_owned(),
                    _ if rollout.is_program_handover() => {
                        "the machine came back with its earlier program".to_owned()
                    }
                    _ if rollout.is_reboot() => "the machine did not reboot".to_owned(),
                    _ => format!("the machine came back with version {}", seen.runs),
                };
                if step.is_down() {
                    self.return_to_service(step.with(Returned), &why, seen)
                } else {
                    self.enter(Returned, &why)
                }
            }
        }
    }

    /// Ends the turn in a rollout that another one has replaced, or that does not apply to this machine any more.
    fn abandon_turn(&mut self, seen: &Observation<'_>) -> Flow {
        let step = self.memory.step;
        if let Some(waves) = seen.waves().find(|waves| waves.rollout.summary_of(step.rollout).is_some()) {
            return self.abandon_waves(waves.rollout, seen);
        }
        let is_on_trial = step.state != State::Draining && self.drained_by(seen).to == seen.runs;
        match seen.progress.as_ref().map(|progress| progress.rollout) {
            Some(rollout) if is_on_trial && seen.runs != rollout.safe_version() => match step.state {
                State::Failed => self.roll_back(rollout),
                _ if seen.runs == rollout.to => self.try_version(rollout, seen),
                _ => self.enter(State::Failed, &format!("the rollout of {} was replaced", seen.runs)),
            },
            _ => self.return_to_service(step.with(State::Staged), "", seen),
        }
    }

    /// Downloads the new version, and waits for this machine's turn.
    fn queue(&mut self, progress: &Progress<'_>, me: usize, seen: &Observation<'_>) -> Flow {
        let step = self.memory.step;
        let obstacle = match &self.download {
            _ if progress.rollout.is_reboot() && !progress.rollout.hands_over() => None,
            _ if !seen.has_target && !progress.rollout.keeps_version() => {
                Some("there is no such version for its architecture".to_owned())
            }
            Some(result) => result.clone().err(),
            None => return self.fetch(progress.rollout),
        };
        match (obstacle, step.state) {
            (Some(_), State::Unable) => return Break(Next::Idle),
            (Some(why), _) => return self.enter(State::Unable, &why),
            (None, State::Unable) => {
                return self.report(Step { round: LAST_ROUND, ..step.with(State::Staged) }, "");
            }
            (None, State::Waiting) => return self.enter(State::Staged, ""),
            (None, _) => self.memory.set_reason("", None),
        }
        // A busy machine tries again at once when an operator resumes the rollout.
        if self.resumed != progress.rollout.resumed {
            self.busy_until = self.now;
        }
        // A mount or unit that is still starting would be recorded as broken, and the new version could then break it unnoticed.
        let is_settled = seen.broken.is_some_and(|broken| broken.iter().all(|part| part.has_failed));
        let ready = match progress.wait_reason(me, step.round) {
            _ if !seen.has_peers => return Break(Next::Idle),
            None if is_settled => self.busy_until,
            None | Some(WaitReason::Staging(_)) => {
                self.busy_until.max(self.since + turn_timeout(progress.rollout))
            }
            Some(_) => return Break(Next::Idle),
        };
        if self.now < ready {
            return Break(Next::Sleep(ready));
        }
        self.memory.is_handover = progress.rollout.hands_over();
        if let Some(copy) = &seen.last_copy
            && !self.memory.is_handover
            && !(copy.may_be_lost && progress.is_alone(me, step.round))
        {
            let why = format!("it has the last copy of {}, and waits until another node has one", copy.image);
            self.memory.set_reason(&why, Some(Trouble::LastCopy));
            return Break(Next::Idle);
        }
        self.memory.baseline = match progress.rollout.proof() {
            HealthCriterion::Booted => seen.broken.and_then(Baseline::of),
            HealthCriterion::Applied => {
                Some(Baseline::of_problems(seen.applied.map_or(&[], |applied| &applied.problems)))
            }
        };
        self.enter(State::Draining, "")
    }

    fn fetch(&mut self, rollout: &Rollout) -> Flow {
        match self.run(Task::Download(rollout.id))? {
            Ok(()) => self.download = Some(Ok(())),
            Err(Failure::Unable(why)) => self.download = Some(Err(why)),
            Err(failure) => self.retry_later(&failure.to_string()),
        }
        Continue(())
    }

    /// Drains the machine and then makes the `change`, unless the operator objects meanwhile.
    fn go_down(
        &mut self,
        progress: &Progress<'_>,
        me: usize,
        seen: &Observation<'_>,
        change: fn(&mut Self, &Rollout, &Observation<'_>) -> Flow,
    ) -> Flow {
        let rollout = progress.rollout;
        let step = self.memory.step;
        let is_external = rollout.restart == RestartBy::External;
        match progress.veto(me) {
            // Somebody may be about to reboot it, and relies on the drain.
            Some(WaitReason::Held | WaitReason::Alarm) if is_external && step.state == State::Restarting => {}
            Some(_) => return self.return_to_service(step.with(State::Staged), "", seen),
            None => {}
        }
        if step.state == State::Draining && !self.is_drained {
            self.drain(rollout, seen)?;
            return Continue(());
        }
        change(self, rollout, seen)
    }

    /// Reboots a drained machine into the target of its rollout.
    fn restart(&mut self, rollout: &Rollout, seen: &Observation<'_>) -> Flow {
        let step = self.memory.step;
        let (how, note) =
            if rollout.soft { self.load_soft()? } else { (self.load(rollout, &rollout.to)?, String::new()) };
        // `Starting` means that the machine has the new kernel. Firmware loads it later, and a neighbour then reports that.
        let state = if how == Reboot::Firmware { State::Restarting } else { State::Starting };
        if step.state != state {
            self.memory.has_rebooted = false;
            return self.enter(state, &note);
        }
        if rollout.restart == RestartBy::External {
            return Break(Next::Idle);
        }
        self.announce()?;
        self.memory.set_reason(&note, None);
        let why = self.reboot(how)?;
        match rollout.kind {
            Kind::Upgrade | Kind::Back | Kind::Reboot { .. } | Kind::Withdrawn { .. } => {
                self.return_to_service(step.with(State::Returned), &why, seen)
            }
            // The machine has applied a part of the change already.
            Kind::Config { .. } => self.give_up(rollout, &why, seen),
        }
    }

    fn drain(&mut self, rollout: &Rollout, seen: &Observation<'_>) -> Flow {
        let step = self.memory.step;
        if !rollout.own_summary(seen.mac).resume.is_empty() {
            // After a crash, only other nodes know that the machine has to be resumed.
            self.announce()?;
        }
        if self.memory.restarts >= MOST_DRAINS {
            self.memory.set_reason(KEEPS_RESTARTING, Some(Trouble::KeepsRestarting));
        }
        let outcome = self.run(Task::Drain)?;
        self.memory.busy = match &outcome {
            Err(Failure::BusyBecause(why)) => why.chars().take(MAX_REASON).collect(),
            _ => String::new(),
        };
        match outcome {
            Ok(()) => {
                self.is_drained = true;
                Continue(())
            }
            Err(Failure::Busy | Failure::BusyBecause(_)) => {
                let round = if step.round < LAST_ROUND - 1 { step.round + 1 } else { step.round };
                self.return_to_service(Step { round, ..step.with(State::Staged) }, "", seen)?;
                self.busy_until = self.now + pause(step.round.into());
                self.resumed = rollout.resumed;
                Continue(())
            }
            Err(failure) => {
                self.return_to_service(step.with(State::Returned), &format!("drain: {failure}"), seen)?;
                if let Some(exit) = &mut self.memory.exit {
                    exit.trouble = Some(Trouble::DrainFailed);
                }
                Continue(())
            }
        }
    }

    /// Loads the kernel of `version` if the rollout uses kexec, and returns how the machine can reboot.
    fn load(&mut self, rollout: &Rollout, version: &str) -> Flow<Reboot> {
        match &self.loaded {
            _ if rollout.restart != RestartBy::Kexec => return Continue(Reboot::Firmware),
            Some((loaded, how)) if loaded == version => return Continue(*how),
            _ => {}
        }
        let task = match rollout.kind {
            Kind::Upgrade | Kind::Back | Kind::Reboot { .. } | Kind::Withdrawn { .. } => {
                Task::Load(version.to_owned())
            }
            Kind::Config { .. } => Task::LoadConfigured,
        };
        let how = self.run(task)?.map_or(Reboot::Firmware, |()| Reboot::Kexec);
        self.loaded = Some((version.to_owned(), how));
        Continue(how)
    }

    /// Prepares a soft reboot. Returns how the machine can reboot, and the reason if a soft reboot is impossible.
    fn load_soft(&mut self) -> Flow<(Reboot, String)> {
        if self.soft.is_none() {
            self.soft = Some(self.run(Task::LoadSoft)?);
        }
        Continue(match &self.soft {
            Some(Err(why)) => (Reboot::Firmware, format!("no soft reboot: {why}")),
            _ => (Reboot::Soft, String::new()),
        })
    }

    /// Reboots. Continues only if that fails, with the reason.
    fn reboot(&mut self, how: Reboot) -> Flow<String> {
        let failure = self.run(Task::Reboot(how))?.err();
        Continue(format!("it cannot reboot: {}", failure.map_or_default(|failure| failure.to_string())))
    }

    fn roll_back(&mut self, rollout: &Rollout) -> Flow {
        let how = self.load(rollout, rollout.safe_version())?;
        // One attempt is enough: a version that breaks the network must still roll back.
        let _ = self.try_to_announce()?;
        let why = self.reboot(how)?;
        self.retry_later(&why);
        Continue(())
    }

    /// Waits until another node has confirmed the current step, however long that takes.
    fn announce(&mut self) -> Flow {
        let Err(failure) = self.try_to_announce()? else {
            self.memory.set_reason("", None);
            return Continue(());
        };
        self.memory.set_reason(&failure.to_string(), None);
        self.announced = None;
        self.pause_until = self.now + TRIAL_PAUSE;
        Break(Next::Sleep(self.pause_until))
    }

    /// Announces the current step once, and continues with the outcome.
    fn try_to_announce(&mut self) -> Flow<Outcome> {
        let step = self.memory.step;
        if let Some((_, outcome)) = self.announced.as_ref().filter(|(announced, _)| *announced == step) {
            return Continue(outcome.clone());
        }
        let outcome = self.run(Task::Announce(step))?;
        self.announced = Some((step, outcome.clone()));
        Continue(outcome)
    }

    /// Continues with the outcome of `task` if it has just ended; otherwise asks the driver for it.
    fn run(&mut self, task: Task) -> Flow<Outcome> {
        if self.running.as_ref() != Some(&task) {
            return Break(if self.now < self.pause_until {
                Next::Sleep(self.pause_until)
            } else {
                Next::Run(task)
            });
        }
        let Some(outcome) = self.ended.take() else { return Break(Next::Run(task)) };
        self.running = None;
        Continue(outcome)
    }

    fn retry_later(&mut self, why: &str) {
        self.memory.set_reason(why, None);
        self.pause_until = self.now + pause(self.failures);
        self.failures = self.failures.saturating_add(1);
    }

    fn enter(&mut self, state: State, why: &str) -> Flow {
        self.report(self.memory.step.with(state), why)
    }

    /// Moves to `step` with the failure `why`, which may be empty, and resets the timers and retry counts.
    fn report(&mut self, step: Step, why: &str) -> Flow {
        self.memory.step = step;
        self.memory.restarts = 0;
        self.memory.failed_check = None;
        self.memory.set_reason(why, None);
        self.memory.is_handover &= step.is_down();
        if !step.state.is_down() && step.state != State::Healthy {
            self.memory.baseline = None;
        }
        if !matches!(step.state, State::Staged | State::Draining) {
            self.memory.busy.clear();
        }
        self.steps.push((step, self.memory.why.clone()));
        self.since = self.now;
        self.failures = 0;
        self.pause_until = self.now;
        self.announced = None;
        Continue(())
    }
}

fn turn_timeout(rollout: &Rollout) -> Duration {
    Duration::from_secs(rollout.patience.into())
}

/// Returns the pause after `earlier` pauses.
fn pause(earlier: u32) -> Duration {
    FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(earlier)).min(LONGEST_PAUSE)
}
