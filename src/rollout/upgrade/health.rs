//! The health checks of a machine that runs the new version: during its turn, in service, and in the soak time.

use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use super::{
    Failure, Flow, MAX_REASON, Next, Observation, SOAK_PAUSE, TRIAL_PAUSE, Task, Upgrade, turn_timeout,
};
use crate::{Action, Rollout, State, Step};

impl Upgrade {
    /// Checks the new version while the machine is down, until it is healthy or the timeout expires.
    pub(super) fn try_version(&mut self, rollout: &Rollout, seen: &Observation<'_>) -> Flow {
        let step = self.memory.step;
        if step.state != State::Checking {
            return self.enter(State::Checking, "");
        }
        if let Some(why) = self.memory.missing_part(rollout, seen) {
            return self.await_health(rollout, &why, seen);
        }
        match self.run(Task::Check(rollout.id))? {
            Ok(()) => self.return_to_service(step.with(State::Healthy), "", seen),
            Err(failure) => self.fail_trial(rollout, &failure.to_string(), seen),
        }
    }

    /// Waits for another observation while the machine is unhealthy for the reason `why`, until the timeout expires.
    pub(super) fn await_health(&mut self, rollout: &Rollout, why: &str, seen: &Observation<'_>) -> Flow {
        let end = self.since + turn_timeout(rollout);
        if self.now < end { Break(Next::Sleep(end)) } else { self.fail_trial(rollout, why, seen) }
    }

    /// Repeats a failed health check after a pause, and gives up when the timeout has expired.
    pub(super) fn fail_trial(&mut self, rollout: &Rollout, why: &str, seen: &Observation<'_>) -> Flow {
        if self.now < self.since + turn_timeout(rollout) {
            self.memory.failed_check = Some(why.chars().take(MAX_REASON).collect());
            self.pause_until = self.now + TRIAL_PAUSE;
            return Continue(());
        }
        self.give_up(rollout, &format!("not healthy after {} s: {why}", rollout.patience), seen)
    }

    /// Ends the turn of a machine on which the target does not work.
    pub(super) fn give_up(&mut self, rollout: &Rollout, why: &str, seen: &Observation<'_>) -> Flow {
        if rollout.can_return() || self.memory.is_handover {
            self.enter(State::Failed, why)
        } else if rollout.is_reboot() && rollout.action != Action::Finished {
            // The machine stays drained. Nothing that it could boot would be better.
            self.retry_later(why);
            Break(Next::Sleep(self.pause_until))
        } else {
            self.return_to_service(self.alarm(rollout), why, seen)
        }
    }

    /// Checks a machine that runs the new version and is in service, until it is healthy. It never reboots for that.
    pub(super) fn verify(&mut self, rollout: &Rollout, seen: &Observation<'_>) -> Flow {
        let step = self.memory.step;
        if step.state == State::Staged {
            // The others must not expect it to take a turn.
            return self.enter(State::Waiting, "");
        }
        if let Some(why) = self.memory.missing_part(rollout, seen) {
            self.memory.set_reason(&why, None);
            return Break(Next::Idle);
        }
        match self.run(Task::Check(rollout.id))? {
            Ok(()) => return self.enter(State::Healthy, ""),
            Err(failure) => self.retry_later(&failure.to_string()),
        }
        Continue(())
    }

    /// Checks the machine until the soak time is over. One failure stops the rollout.
    pub(super) fn soak(&mut self, rollout: &Rollout, seen: &Observation<'_>) -> Flow {
        let soak = Duration::from_secs(rollout.soak_of(seen.mac).into());
        let end = self.since + soak;
        let outcome = match self.memory.failed_part(rollout, seen) {
            Some(why) => Err(Failure::Error(why)),
            None => self.run(Task::Check(rollout.id))?,
        };
        match outcome {
            Ok(()) if self.now >= end => self.enter(State::Settled, ""),
            Ok(()) => {
                self.pause_until = end.min(self.now + (soak / 10).clamp(TRIAL_PAUSE, SOAK_PAUSE));
                Continue(())
            }
            Err(failure) => self.report(self.alarm(rollout), &format!("during the soak time: {failure}")),
        }
    }

    /// Returns the step of a machine that is in service and unhealthy. It stops the rollout until the next `rollout resume`.
    pub(super) fn alarm(&self, rollout: &Rollout) -> Step {
        Step { state: State::Failed, alarm: Some(rollout.resumed), ..self.memory.step }
    }
}
