//! The turn of a machine whose node changes its program, while the system keeps running.
//!
//! A handover ends the process that runs this code. The next process learns the outcome from its own program:
//! the observed version is the rollout's target only if the handover has succeeded.

use super::{Flow, KEEPS_RESTARTING, MOST_DRAINS, Observation, Task, Upgrade};
use crate::{Progress, Rollout, State};

/// The default failure of a node that still runs its earlier program.
const NOT_TAKEN_OVER: &str = "the new program did not take over: see `journalctl -u 'bootfabric*'`";
/// Why a node is not healthy after its handover, although its system may be.
const NO_PEERS: &str = "its node reaches no other node";

impl Upgrade {
    /// Takes the next step of a handover that has begun.
    pub(super) fn hand_over(&mut self, seen: &Observation<'_>) -> Flow {
        let step = self.memory.step;
        let Some(progress) = seen.progress.as_ref().filter(|progress| progress.rollout.id == step.rollout)
        else {
            return self.return_to_service(step.with(State::Staged), "", seen);
        };
        if seen.runs == progress.rollout.to {
            self.with_new_program(progress.rollout, seen)
        } else {
            self.with_old_program(progress, seen)
        }
    }

    fn with_old_program(&mut self, progress: &Progress<'_>, seen: &Observation<'_>) -> Flow {
        let step = self.memory.step;
        let why = match step.state {
            State::Draining => {
                let me = progress.rollout.number_of(seen.mac);
                return match me.filter(|me| progress.veto(*me).is_none()) {
                    Some(_) => self.enter(State::Starting, ""),
                    None => self.return_to_service(step.with(State::Staged), "", seen),
                };
            }
            State::Starting if self.memory.restarts == 0 => {
                // The node is offline for a moment, and the others must not take that for a fault.
                self.announce()?;
                let failure = self.run(Task::HandOver)?.err();
                failure
                    .map_or_else(|| NOT_TAKEN_OVER.to_owned(), |why| format!("the new program failed: {why}"))
            }
            State::Failed => self.memory.why.clone(),
            _ => NOT_TAKEN_OVER.to_owned(),
        };
        self.return_to_service(step.with(State::Returned), &why, seen)
    }

    fn with_new_program(&mut self, rollout: &Rollout, seen: &Observation<'_>) -> Flow {
        match self.memory.step.state {
            State::Failed => {
                if self.memory.restarts == 0 {
                    // Whatever the outcome is, this is still the new program.
                    let _ = self.run(Task::HandBack)?;
                }
                let why = format!("it cannot return to its earlier program; {}", self.memory.why);
                self.return_to_service(self.alarm(rollout), &why, seen)
            }
            State::Checking if self.memory.restarts >= MOST_DRAINS => {
                self.enter(State::Failed, KEEPS_RESTARTING)
            }
            State::Checking if !seen.has_peers => self.await_health(rollout, NO_PEERS, seen),
            _ => self.try_version(rollout, seen),
        }
    }
}
