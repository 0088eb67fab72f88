//! Why a command failed, in a form that scripts can act on.

use std::fmt;

use node::control::NoNode;
use operator::plan::Refused;
use operator::policy::Forbidden;
use operator::proposal::Invalid;
use operator::publish::Refusal;
use serde::Serialize;

/// The kind of a failure. The names in JSON are an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Kind {
    /// The arguments are wrong.
    Usage,
    /// No node runs on this computer.
    NoNode,
    /// The node has lost its peers, and the command needs what they know.
    CutOff,
    /// There is no such rollout.
    NoRollout,
    /// The command would have asked at a terminal.
    NeedsConfirmation,
    /// The configuration's files have errors.
    InvalidConfiguration,
    /// The change was made for a state that is not the latest one.
    Outdated,
    /// Two earlier changes of the same thing are in conflict.
    Conflict,
    /// The change would keep machines from booting, and `--allow` does not name that harm.
    Harm,
    /// The proposal is damaged, or no proposal.
    InvalidProposal,
    /// The policy does not allow the proposal.
    Forbidden,
    /// Any other failure.
    Failed,
}

/// An error of a known kind.
#[derive(Debug)]
struct Failure {
    kind: Kind,
    message: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

impl Kind {
    /// Returns an error of this kind.
    pub(super) fn error(self, message: impl Into<String>) -> anyhow::Error {
        Failure { kind: self, message: message.into() }.into()
    }

    /// Returns its name in JSON.
    pub(super) fn name(self) -> String {
        serde_json::json!(self).as_str().unwrap_or_default().to_owned()
    }

    pub(super) fn of(error: &anyhow::Error) -> Self {
        if let Some(Failure { kind, .. }) = error.downcast_ref() {
            return *kind;
        }
        match error.downcast_ref() {
            Some(Refused::Harm { .. }) => return Self::Harm,
            Some(Refused::CutOff(_)) => return Self::CutOff,
            Some(Refused::NoNode(_)) => return Self::NoNode,
            Some(Refused::NoRollout) => return Self::NoRollout,
            Some(Refused::Outdated(_)) => return Self::Outdated,
            Some(Refused::InvalidConfiguration(_)) => return Self::InvalidConfiguration,
            None => {}
        }
        match error.downcast_ref() {
            Some(Invalid::Expired(_)) => return Self::Outdated,
            Some(_) => return Self::InvalidProposal,
            None if error.is::<Forbidden>() => return Self::Forbidden,
            None => {}
        }
        match error.downcast_ref() {
            Some(Refusal::Outdated { .. }) => Self::Outdated,
            Some(Refusal::Conflict(_)) => Self::Conflict,
            None if error.is::<NoNode>() => Self::NoNode,
            None => Self::Failed,
        }
    }
}
