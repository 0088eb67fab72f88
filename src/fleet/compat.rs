//! The states of nodes before release 0.3, which describe a failure only in words.

use model::identity::admission::Request;

use crate::facts::{BootStage, FailureKind, ROLLOUT};

/// Returns the kind of the failure `STEP: REASON`.
pub fn failure_kind(step: &str, reason: &str) -> FailureKind {
    if let Some(request) = Request::read(step, reason) {
        FailureKind::Admission(request)
    } else if step == ROLLOUT {
        FailureKind::Rollout
    } else if BootStage::named(step).is_none() {
        FailureKind::Phase
    } else if reason.starts_with("refused: 503") {
        FailureKind::Busy
    } else if reason.starts_with("refused") {
        FailureKind::Refused
    } else {
        FailureKind::Broken
    }
}
