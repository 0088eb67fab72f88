//! The details of a planned change, which the command needs to print the result and to wait for its effect.

use fabric::id::ObjectId;
use fabric::trust::Release;
use linux::mac::Mac;
use model::identity::KeepIdentity;

use crate::marks;
use crate::plan::admission::Closed;
use crate::plan::boots::{Ordered, Switching};
use crate::plan::keys::RevokedKey;
use crate::plan::members::{Admitted, Revoked};
use crate::plan::reboot::Rebooting;
use crate::plan::replace::Replacement;
use crate::plan::retire::Retired;
use crate::plan::rollouts::{Changed, Started};
use crate::plan::set_config::Configured;
use crate::plan::simple::{Dhcp, KeptChange};
use crate::plan::upgrade::Upgrading;
use crate::versions::Version;

/// The details of a plan, by the command that has requested it.
#[derive(Debug)]
pub enum Outcome {
    /// `config set` and `config undo`.
    Configured(Box<Configured>),
    /// `image build`, and each other command that makes a version.
    Added {
        /// The id of the signed release.
        id: ObjectId,
        /// The description of the new version.
        release: Box<Release>,
    },
    /// `image release`.
    Released(Vec<Version>),
    /// `image rm`.
    Removed(Vec<Version>),
    /// The removal of old versions by the rules of `image keep`.
    Retired(Retired),
    /// `rollout start`.
    Started(Box<Started>),
    /// `reboot`.
    Rebooting(Box<Rebooting>),
    /// One step of `upgrade`.
    Upgrading(Box<Upgrading>),
    /// The last step of `upgrade`, which restricts an open fabric to its members.
    Closed(Closed),
    /// The commands that change running rollouts, such as `rollout hold` and `rollout back`.
    Changed(Vec<Changed>),
    /// `mark`.
    Marked {
        /// The names of the machines.
        machines: Vec<String>,
        /// The new mark; `None` for `mark clear`.
        kind: Option<marks::Kind>,
        /// The operator's reason for the mark.
        reason: Option<String>,
    },
    /// `power on`, `power off` and `power cycle`.
    Switching(Switching),
    /// `boot once`.
    Ordered(Ordered),
    /// `boot cancel`, with the names of the machines.
    Cancelled(Vec<String>),
    /// `conflict keep`.
    KeptChange(KeptChange),
    /// `dhcp stop` and `dhcp resume`.
    Dhcp(Dhcp),
    /// `member admit`.
    Admitted(Box<Admitted>),
    /// `member admit` for an unlisted machine with this MAC address, which is accepted and needs no membership.
    Accepted(Mac),
    /// `member revoke`.
    Revoked(Revoked),
    /// `member keep-identity`.
    KeptIdentity {
        /// The setting that applies after the command.
        when: KeepIdentity,
        /// Whether the command changes the setting.
        is_new: bool,
    },
    /// `config replace`.
    Replaced(Box<Replacement>),
    /// `key revoke`.
    RevokedKey(Box<RevokedKey>),
    /// Any command that prints only the plan's notes.
    Plain,
}
