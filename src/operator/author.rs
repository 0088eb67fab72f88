//! Who signs a change, and who approves it.

use fabric::trust::{Operator, OperatorId};

use crate::policy::Policy;
use crate::secrecy::Access;

/// Who approves a change.
#[derive(Debug, Clone)]
pub enum Approver {
    /// The owner of the key has typed the command.
    Owner,
    /// The owner of the key approves somebody's proposal, and is asked.
    Person {
        /// What the proposer calls itself.
        proposer: String,
    },
    /// A policy approves a proposal, and nobody is asked.
    Policy {
        /// The proposer's name in the policy's file.
        proposer: String,
        /// What the proposer may change.
        policy: Box<Policy>,
    },
}

/// The signer of a change, and what the log says about it.
#[derive(Debug)]
pub struct Author {
    /// This computer's key, or why it has none. A dry run needs no key.
    pub key: anyhow::Result<Operator>,
    /// Who approves the change.
    pub approver: Approver,
    /// The words of the command, such as `rollout start`.
    pub command: String,
    /// Why the change is made.
    pub message: String,
}

impl Author {
    /// Returns the key.
    ///
    /// # Errors
    /// If this computer has none.
    pub fn key(&self) -> anyhow::Result<&Operator> {
        self.key.as_ref().map_err(|error| anyhow::anyhow!("{error:#}"))
    }

    /// Returns which secrets the command may open.
    #[must_use]
    pub fn access(&self) -> Access<'_> {
        Access { key: self.key.as_ref().ok(), policy: self.policy() }
    }

    /// Returns the name of the proposer, if there is one.
    #[must_use]
    pub fn proposer(&self) -> Option<&str> {
        match &self.approver {
            Approver::Owner => None,
            Approver::Person { proposer } | Approver::Policy { proposer, .. } => Some(proposer),
        }
    }

    /// Whether an earlier change is this author's own. The key `signer` has signed it, perhaps for a `proposer`.
    #[must_use]
    pub(crate) fn has_made(&self, signer: OperatorId, proposer: Option<&str>) -> bool {
        match self.proposer() {
            // The approver's key signs for many proposers.
            Some(own) => proposer == Some(own),
            None => self.key.as_ref().is_ok_and(|key| key.grant().operator() == signer),
        }
    }

    /// Returns the policy, if that approves.
    #[must_use]
    pub fn policy(&self) -> Option<&Policy> {
        match &self.approver {
            Approver::Policy { policy, .. } => Some(policy),
            Approver::Owner | Approver::Person { .. } => None,
        }
    }
}
