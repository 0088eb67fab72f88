//! What keeps a machine from booting, or from completing a rollout.

use std::fmt;

use model::identity::admission::Request;
use rollout::upgrade::Trouble;
use serde::{Deserialize, Serialize};

use super::stage::BootStage;

/// The step of a failure in a rollout.
pub const ROLLOUT: &str = "rollout";

/// A failed step of a boot or a rollout. Code decides by `kind` and `step`, never by the text in `reason`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// What kind of thing has gone wrong.
    pub kind: FailureKind,
    /// The name of a [`BootStage`] or of a phase of the first stage, else `rollout`.
    pub step: String,
    /// Words for people.
    pub reason: String,
}

/// The kinds of failures. Nodes send them to each other: add variants at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureKind {
    /// A stage has broken off: DHCP got no answer, a transfer ended early, or a third-party image did not start.
    Broken,
    /// The node does not have the file of a stage.
    Refused,
    /// The node was busy with other machines, so the machine asks again.
    Busy,
    /// A phase of the first stage has failed.
    Phase,
    /// The fabric has not admitted the machine.
    Admission(Request),
    /// A step of a rollout has failed.
    Rollout(Option<Trouble>),
}

impl Failure {
    /// Returns a failure of this `step`.
    pub fn new(kind: FailureKind, step: &str, reason: &str) -> Self {
        Self { kind, step: step.to_owned(), reason: reason.to_owned() }
    }

    /// Returns a failure in a rollout.
    pub fn in_rollout(reason: &str, trouble: Option<Trouble>) -> Self {
        Self::new(FailureKind::Rollout(trouble), ROLLOUT, reason)
    }

    /// Returns the stage that has failed; `None` if the failure came after the first stage had started.
    pub fn stage(&self) -> Option<BootStage> {
        match self.kind {
            FailureKind::Broken | FailureKind::Refused | FailureKind::Busy => BootStage::named(&self.step),
            FailureKind::Phase | FailureKind::Admission(_) | FailureKind::Rollout(_) => None,
        }
    }

    /// Whether the machine only waits for a busy node, and will ask again.
    pub fn is_delay(&self) -> bool {
        self.kind == FailureKind::Busy
    }

    /// Returns the machine's request, if it only waits to be admitted.
    pub fn admission(&self) -> Option<&Request> {
        match &self.kind {
            FailureKind::Admission(request) => Some(request),
            _ => None,
        }
    }
}

/// `STEP: REASON`, as the status has it.
impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.step, self.reason)
    }
}
