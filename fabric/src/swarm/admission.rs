//! Admission to a private fabric.
//!
//! In a private fabric a machine that no operator has admitted cannot connect. After Noise has proved the keys, and
//! before Yamux carries anything else, both ends exchange their memberships, which are signed [heads](crate::heads),
//! and check the other's. Before that there is no `identify` and no stream. A stranger is told to wait, and
//! listed for an operator.
//!
//! | part | owns |
//! |---|---|
//! | [`waiting`] | core: the machines that ask to be admitted |
//! | [`control`] | core: the decisions and tokens; [`AdmissionControl`] shares them between tasks |
//! | [`message`], [`handshake`] | the messages, their order and framing |
//! | [`upgrade`] | the handshake as a step of libp2p's connection set-up |
//! | [`token`] | bulk tokens |
//!
//! Memberships do not expire. The highest generation of a name counts. Peers compare their heads when they connect, so
//! a node soon knows every withdrawal that its peers know. Each end gives the other a random token for its blobs, which
//! is valid while they are connected.
//!
//! Never owns: connections, the operator's key, the table of heads.

pub(super) mod control;
mod handshake;
mod message;
mod token;
pub(super) mod upgrade;
pub(super) mod waiting;

use crate::id::NodeId;

pub use control::BulkAccess;
pub(super) use control::{AdmissionControl, Report};
pub use token::{BulkToken, NotAToken};
pub use waiting::Waiting;

/// An event of a private fabric's admission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdmissionEvent {
    /// A machine asks to be admitted. Reported once while it keeps asking.
    Requested(Waiting),
    /// A member refused this node.
    Refused {
        /// The node that refused. Its claim to be a member is not verified.
        by: NodeId,
        /// The reason.
        why: Refusal,
    },
}

/// Why a machine is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub enum Refusal {
    /// No operator has admitted the machine.
    NotAdmitted,
    /// The machine's membership was withdrawn, or its name was given to another key.
    Withdrawn,
}
