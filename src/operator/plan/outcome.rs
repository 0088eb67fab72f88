//! What a plan has chosen, for the command that describes it and follows it.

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

/// The details of a plan, by the kind of request.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant belongs to the request with the like name")]
pub enum Outcome {
    Configured(Box<Configured>),
    Added {
        id: ObjectId,
        release: Box<Release>,
    },
    Released(Vec<Version>),
    Removed(Vec<Version>),
    Retired(Retired),
    Started(Box<Started>),
    Rebooting(Box<Rebooting>),
    Upgrading(Box<Upgrading>),
    Closed(Closed),
    Changed(Vec<Changed>),
    Marked {
        machines: Vec<String>,
        kind: Option<marks::Kind>,
        reason: Option<String>,
    },
    Switching(Switching),
    Ordered(Ordered),
    Cancelled(Vec<String>),
    KeptChange(KeptChange),
    Dhcp(Dhcp),
    Admitted(Box<Admitted>),
    /// The unlisted machine with this MAC address is accepted. It needs no membership.
    Accepted(Mac),
    Revoked(Revoked),
    KeptIdentity {
        when: KeepIdentity,
        is_new: bool,
    },
    Replaced(Box<Replacement>),
    RevokedKey(Box<RevokedKey>),
    /// The plan's notes say all that there is to say.
    Plain,
}
