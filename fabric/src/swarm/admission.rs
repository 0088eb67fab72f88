//! Admits only members to a fabric, by a handshake on each new connection.
//!
//! After Noise has proved the keys, and before Yamux carries anything else, both ends exchange
//! their memberships, and check the other's. A membership is a signed [head](crate::heads), or a
//! [voucher](crate::trust::Voucher). Before that there is no `identify` and no stream. An unknown host is told to wait,
//! and listed for an operator.
//!
//! | part | owns |
//! |---|---|
//! | [`waiting`] | core: the machines that ask to be admitted |
//! | [`control`] | core: the decisions and tokens; [`AdmissionControl`] shares them between tasks |
//! | [`message`], [`handshake`] | the messages, their order and framing |
//! | [`upgrade`] | the handshake as a step of libp2p's connection set-up |
//! | [`token`] | bulk tokens |
//!
//! A *core* is a state machine without I/O. *Bulk* means the transfer of blobs.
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

use std::net::SocketAddr;

use crate::id::NodeId;

pub use control::BulkAccess;
pub(super) use control::{AdmissionControl, Report};
pub use token::{BulkToken, NotAToken};
pub use waiting::Waiting;

/// An event of the admission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdmissionEvent {
    /// A machine asks to be admitted. Reported once while it keeps asking.
    Requested(Waiting),
    /// A member refused this node.
    Refused {
        /// The node that refused. Its claim to be a member is not verified.
        by: NodeId,
        /// The address of the node that refused.
        at: Option<SocketAddr>,
        /// The reason.
        why: Refusal,
    },
}

/// Why a machine is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub enum Refusal {
    /// No operator has admitted the machine, and no member has vouched for it.
    NotAdmitted,
    /// The machine's membership was withdrawn, or its name was given to another key.
    Withdrawn,
}
