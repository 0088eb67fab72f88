//! The conditions that a machine can have in addition to its boot stage. Most are problems.

use super::{Obstacle, Symptom};

/// One thing that a node knows about a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// The machine has asked a member to be admitted with this id.
    AwaitsAdmission(String),
    /// Members do not vouch for the machine, for this reason.
    NotVouchedFor(model::identity::voucher::Refusal),
    /// The machine's key will not last until its next boot. The text has the reason and the remedy.
    CannotKeepKey(String),
    /// Something keeps a neighbour from reaching the machine's node. The text says what the neighbour has found.
    Unreachable(Obstacle, String),
    /// The machine's node has a fault. The worst one is the first in the list.
    Fault(Symptom),
    /// There is no release for the machine, for this reason.
    NoRelease(String),
    /// The machine's image has no release for its architecture.
    OtherArch,
    /// The machine would boot another version than the one that it runs.
    Behind,
    /// The machine reboots again and again, and has done so this many times in a row.
    RebootsOften(u8),
    /// The machine has the only copy of an image in use.
    HasLastCopy,
    /// The machine's node is online, and boots no machines.
    NotServing,
    /// The machine only caches its root, and too few nodes keep all of that.
    FewHolders,
    /// No node has the root of the image that it runs or loads.
    ImageLost,
    /// Changes of its configuration wait for a reboot. The text names them, unless the machine's state record had no room.
    NeedsReboot(Option<String>),
    /// Somebody has changed what the machine's configuration sets.
    Differs(model::drift::Drift),
    /// The machine had a mark, which a boot has ended or may have ended.
    MarkHasEnded,
    /// The machine is neither listed nor accepted, and so does not get these things.
    Unknown(Vec<operator::cold_start::Withheld>),
    /// Something would keep it from booting after a power failure.
    WouldNotBoot(operator::cold_start::Obstacle),
}
