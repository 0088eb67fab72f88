//! The end of a machine's turn: the resume command returns it to service, and only then it reports the outcome.

use std::ops::ControlFlow::Continue;

use super::persisted::Exit;
use super::{Failure, Flow, Observation, Task, Trouble, Upgrade};
use crate::{State, Step, Summary};

/// How often a replaced rollout's resume command may fail before the machine uses that of the current one.
const RESUME_ATTEMPTS: u32 = 3;

impl Upgrade {
    /// Returns the rollout that drained this machine. If that is unknown, uses the current rollout's resume command.
    pub(super) fn drained_by(&self, seen: &Observation<'_>) -> Summary {
        let id = self.memory.step.rollout;
        seen.rollouts.iter().find_map(|rollout| rollout.summary_for(id, seen.mac)).unwrap_or_else(|| {
            let current =
                seen.progress.as_ref().map(|progress| progress.rollout.own_summary(seen.mac).resume);
            Summary { id, resume: current.unwrap_or_default(), ..Summary::default() }
        })
    }

    /// Begins to return the machine to service. It reports `step` when the resume command has succeeded.
    pub(super) fn return_to_service(&mut self, step: Step, why: &str, seen: &Observation<'_>) -> Flow {
        let mut by = self.drained_by(seen);
        if self.memory.is_handover {
            // No command has drained the machine, but a person may have.
            by.resume.clear();
        }
        self.memory.exit = Some(Exit { by, step, why: why.to_owned(), trouble: None });
        self.failures = 0;
        self.pause_until = self.now;
        Continue(())
    }

    /// Runs the resume command, and ends the turn when it has succeeded.
    pub(super) fn resume(&mut self, mut exit: Exit, seen: &Observation<'_>) -> Flow {
        let current = seen.progress.as_ref().map(|progress| progress.rollout);
        let failure = match (self.run(Task::Resume(exit.by.clone()))?, current) {
            // The machine may run jobs again, which a rollback would kill.
            (Err(Failure::InService(why)), Some(rollout)) if exit.step.state == State::Healthy => {
                return self.end_turn(self.alarm(rollout), &why);
            }
            (Ok(()) | Err(Failure::InService(_)), _) => {
                self.end_turn(exit.step, &exit.why)?;
                self.memory.trouble = exit.trouble;
                return Continue(());
            }
            (Err(failure), _) => failure,
        };
        let why = format!("resume: {failure}");
        if let Some(rollout) = current.filter(|_| exit.step.state == State::Healthy) {
            // The new version may be the cause, so this counts like a failed health check.
            self.memory.exit = None;
            return self.fail_trial(rollout, &why, seen);
        }
        self.retry_later(&why);
        self.memory.trouble = Some(Trouble::ResumeFails);
        if self.failures < RESUME_ATTEMPTS {
            return Continue(());
        }
        if self.memory.step.state == State::Draining {
            // `rollout skip` must be able to release the others, and they wait for a skipped machine that still drains.
            // `report` would also forget the reason and the failed attempts.
            self.memory.step.state = State::Failed;
        }
        if let Some(rollout) = current {
            // The operator may have started the current rollout to correct the resume command.
            exit.by = rollout.own_summary(seen.mac);
            self.memory.exit = Some(exit);
        }
        Continue(())
    }

    /// Reports `step` for a machine that is in service again.
    fn end_turn(&mut self, step: Step, why: &str) -> Flow {
        self.memory.exit = None;
        self.is_drained = false;
        self.loaded = None;
        self.soft = None;
        self.report(step, why)
    }
}
