//! The messages of the admission handshake.

use serde::{Deserialize, Serialize};

use super::Refusal;
use super::token::BulkToken;
use super::waiting::Applicant;

/// The dialler's first message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Credentials {
    /// The dialler's own signed membership, if it has one.
    pub(crate) mine: Option<Vec<u8>>,
    /// The listener's signed membership, if the dialler knows it: the listener may have been admitted a moment ago.
    /// Or a revocation, if the listener refused the dialler last time or is not a member.
    pub(crate) yours: Option<Vec<u8>>,
    /// The dialler's description, if the dialler has no membership.
    pub(crate) applicant: Option<Applicant>,
}

/// Each end's decision about the other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The other end is a member.
    Accepted(Box<Acceptance>),
    /// The other end is not a member.
    Refused {
        why: Refusal,
        /// The sender's description, if it is not a member itself.
        applicant: Option<Applicant>,
    },
}

/// The reply to a member: the sender's and the receiver's signed memberships, and access to the sender's blobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Acceptance {
    pub(crate) mine: Option<Vec<u8>>,
    /// A revocation instead, if the dialler does not know the listener as a member.
    pub(crate) yours: Option<Vec<u8>>,
    pub(crate) bulk: BulkGrant,
}

/// Access to the sender's bulk service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BulkGrant {
    /// Port of the bulk service, 0 if there is none.
    pub(crate) port: u16,
    pub(crate) token: BulkToken,
}
