//! What a machine remembers of its turn, across restarts of its node and across kexec.
//!
//! Other comments call this state the machine's *memory*. Its *step* is the progress report that the machine publishes.

use serde::{Deserialize, Serialize};

use super::config::ConfigMemory;
use super::{MAX_REASON, NOT_APPLIED, Observation};
use crate::{Baseline, HealthCriterion, Rollout, State, Step, Summary};

/// Classifies why a machine waits or fails, where a rule depends on that. Nodes exchange it: add variants at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trouble {
    /// The drain command has failed.
    DrainFailed,
    /// The resume command fails.
    ResumeFails,
    /// The machine has its turn, and waits because of a [`LastCopy`](super::LastCopy).
    LastCopy,
    /// The machine's node restarts again and again during the drain.
    KeepsRestarting,
    /// A health check fails, and the machine still has time to pass it.
    CheckFails,
}

/// What must survive a restart of the node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersistedState {
    /// The step that the machine publishes.
    pub step: Step,
    /// The failure that the machine publishes; empty if there is none.
    pub why: String,
    #[serde(default)]
    pub(super) trouble: Option<Trouble>,
    /// The message of the last health check of this step, if that check has failed.
    #[serde(skip)]
    pub(super) failed_check: Option<String>,
    /// Why the machine's last drain was busy, until another one ends. That is no failure.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub busy: String,
    /// What did not work when the machine's turn began; `None` if that is not known, or no check needs it.
    #[serde(default)]
    pub baseline: Option<Baseline>,
    /// Whether the machine has booted since it was drained.
    pub(super) has_rebooted: bool,
    /// Whether the node hands over in this turn, so that the machine is neither drained nor rebooted.
    #[serde(default)]
    pub is_handover: bool,
    /// How often the node has restarted during the current drain, or step of a handover. Each restart resets the timeout.
    #[serde(default)]
    pub(super) restarts: u32,
    /// Set while the machine returns to service.
    pub(super) exit: Option<Exit>,
    #[serde(default)]
    pub(super) config: ConfigMemory,
}

impl PersistedState {
    /// Returns the memory of a machine that has just booted, from what other nodes know.
    #[must_use]
    pub fn after_boot(step: Step, why: String, baseline: Option<Baseline>) -> Self {
        Self {
            step,
            why,
            trouble: None,
            failed_check: None,
            busy: String::new(),
            baseline,
            has_rebooted: true,
            is_handover: false,
            restarts: 0,
            exit: None,
            config: ConfigMemory::default(),
        }
    }

    /// Whether the machine has its turn, and waits because of a [`LastCopy`](super::LastCopy).
    #[must_use]
    pub fn waits_for_copy(&self) -> bool {
        self.step.state == State::Staged && self.trouble == Some(Trouble::LastCopy)
    }

    /// Returns the reason that the machine publishes, with its kind.
    #[must_use]
    pub fn reason(&self) -> (&str, Option<Trouble>) {
        match &self.failed_check {
            Some(message) if self.why.is_empty() => (message, Some(Trouble::CheckFails)),
            _ => (&self.why, self.trouble),
        }
    }

    pub(super) fn set_reason(&mut self, why: &str, trouble: Option<Trouble>) {
        self.why = why.chars().take(MAX_REASON).collect();
        self.trouble = trouble;
    }

    /// Returns the memory that a task passes to the next boot when it loads a kernel.
    #[must_use]
    pub fn after_kexec(&self) -> Self {
        let baseline = self.baseline.clone();
        let memory = match self.step.state {
            State::Failed => Self::after_boot(self.step, self.why.clone(), baseline),
            _ => Self::after_boot(self.step.with(State::Starting), String::new(), baseline),
        };
        memory.with_candidate(self.candidate())
    }

    /// Returns why the machine is not healthy yet, such as a mount that worked only before its turn.
    pub(super) fn missing_part(&self, rollout: &Rollout, seen: &Observation<'_>) -> Option<String> {
        match rollout.proof() {
            HealthCriterion::Booted => {
                let baseline = self.baseline.as_ref()?;
                match seen.broken {
                    Some(broken) => baseline.missing(broken),
                    None => Some(NOT_APPLIED.to_owned()),
                }
            }
            HealthCriterion::Applied => self.missing_step(seen),
        }
    }

    /// Returns why the machine fails its soak time. A starting part has not failed: a configuration change may restart it.
    pub(super) fn failed_part(&self, rollout: &Rollout, seen: &Observation<'_>) -> Option<String> {
        match rollout.proof() {
            HealthCriterion::Booted => self.baseline.as_ref()?.failed(seen.broken.unwrap_or_default()),
            HealthCriterion::Applied => self.new_problem(seen),
        }
    }
}

/// The resume command that a machine runs, and what it reports afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Exit {
    /// The rollout whose resume command runs.
    pub(super) by: Summary,
    pub(super) step: Step,
    pub(super) why: String,
    #[serde(default)]
    pub(super) trouble: Option<Trouble>,
}
