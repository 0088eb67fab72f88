//! The result of a transfer, for counters and events.

use super::packet::ErrorCode;
use super::sender::Verdict;
use crate::files::FileError;
use crate::service_event::Outcome;

/// Why the server ends a transfer that still runs.
pub(super) const REPLACED: &str = "another request took its place";

/// The result of a transfer.
pub(super) struct Report {
    pub(super) bytes: u64,
    pub(super) outcome: Outcome,
    /// The error code that was sent, if any.
    pub(super) error: Option<ErrorCode>,
}

impl Report {
    pub(super) fn new(bytes: u64, outcome: Outcome) -> Self {
        Self { bytes, outcome, error: None }
    }

    pub(super) fn client_left(bytes: u64, reason: &impl ToString) -> Self {
        Self::new(bytes, Outcome::ClientLeft(reason.to_string()))
    }

    /// Returns the result of a request that is answered with an ERROR.
    pub(super) fn refused(code: ErrorCode, reason: &str) -> Self {
        Self { bytes: 0, outcome: Outcome::Refused(reason.into()), error: Some(code) }
    }

    /// Returns the result of a transfer that the server ends with an ERROR.
    pub(super) fn failed(bytes: u64, reason: String) -> Self {
        Self { bytes, outcome: Outcome::Failed(reason), error: Some(ErrorCode::NotDefined) }
    }

    /// Returns the result of a transfer that ended with `verdict`.
    pub(super) fn of(verdict: &Verdict, bytes: u64) -> Self {
        let outcome = match verdict {
            Verdict::Complete | Verdict::Unacknowledged => Outcome::Complete,
            Verdict::Probe => Outcome::Probe,
            Verdict::Aborted { code, message } => Outcome::ClientLeft(format!("ERROR {code}: {message}")),
            Verdict::TimedOut => Outcome::ClientLeft("no answer".into()),
        };
        Self::new(bytes, outcome)
    }
}

impl From<FileError> for Report {
    fn from(error: FileError) -> Self {
        match error {
            FileError::NotFound => Self::refused(ErrorCode::NotFound, &error.to_string()),
            FileError::Forbidden(reason) => Self::refused(ErrorCode::AccessViolation, &reason),
            // Firmware repeats an unanswered request for some 20 s, and drops the boot at an ERROR.
            FileError::NotHeld | FileError::Busy { .. } => Self::new(0, Outcome::Refused(error.to_string())),
            FileError::Io(reason) => Self::failed(0, reason),
        }
    }
}
