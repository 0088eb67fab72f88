//! The request of `bootfabric upgrade`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use fabric::id::{Hash, ObjectId};
use fabric::trust::Release;
use model::secure_boot::SignedImage;
use rollout::operator::Amount;

use crate::request::{Harm, Turn};

/// The arguments of `upgrade`. The command repeats the request until its plan has no rollout.
#[derive(Debug, Clone, Default)]
pub struct Upgrade {
    /// The versions that lack the program, each with its new build.
    pub builds: Vec<NewBuild>,
    /// The directory of the store that has their new blobs; `None` if the fabric's store has all.
    pub blobs: Option<PathBuf>,
    /// The machines that the operator prefers for a reboot that proves a first stage.
    pub canaries: Option<String>,
    /// How many machines may take their turns at once; by default one if any reboots, and else a tenth.
    pub max_down: Option<Amount>,
    /// The turn of each machine that reboots. Its timeout and its health command also apply to a handover.
    pub turn: Turn,
    /// Whether the operator says that silent machines are off.
    pub all_off: bool,
    /// Whether an old node may replace the root on its disk.
    pub replaces_roots: bool,
    /// The harms that the operator accepts.
    pub allowed: Vec<Harm>,
    /// The machines that get no further turn from this command.
    pub without_further_turn: BTreeSet<rollout::Mac>,
    /// The machines whose reboots the operator has confirmed; `None` before the first step of this command.
    pub confirmed: Option<BTreeSet<String>>,
    /// Whether the command only shows the plan.
    pub is_dry_run: bool,
}

/// A build of an existing version with another program.
#[derive(Debug, Clone)]
pub struct NewBuild {
    /// The build that it replaces.
    pub old: ObjectId,
    /// The new build.
    pub release: Release,
    /// The new build's image for Secure Boot and the hash of the certificate, unless those are recorded already.
    pub signed: Option<(SignedImage, Option<Hash>)>,
    /// Whether machines can install the old build on their disks.
    pub is_for_disks: bool,
}

/// The closing of an open fabric.
#[derive(Debug, Clone, Default)]
pub struct Close {
    /// Whether the operator has said that all machines are off.
    pub all_off: bool,
    /// The harms that the operator has allowed.
    pub allowed: Vec<Harm>,
    /// Whether to sign nothing.
    pub is_dry_run: bool,
}
