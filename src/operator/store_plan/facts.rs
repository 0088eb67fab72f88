//! The inputs of the [plan](super::plan) that decides what a store fetches, keeps and deletes.
//!
//! A *release* here is one version of an image for one architecture. A *spare* release is an older one that no machine uses.
//! It stays only while the disk has room.

use fabric::id::{BlobId, ObjectId};
use fabric::store::MAX_BLOBS;
use fabric::trust::{Arch, Release};

use super::Plan;

/// Spare releases leave `1 / FREE_PART` of the store free, so that the machine has space for replicas.
const FREE_PART: u64 = 4;
/// Spare releases also leave room for the blobs of new versions.
pub(super) const BLOB_THRESHOLD: usize = MAX_BLOBS * 3 / 4;
/// Versions that differ only in their kernel arguments share all blobs, but each takes one of the store's heads.
pub(super) const MAX_SPARE: usize = 256;

/// The input that decides what a store keeps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreFacts {
    /// Who uses the store.
    pub role: Role,
    /// What the node runs; `None` until it knows that, and for a command.
    pub own: Option<RunningRelease>,
    /// The root that this machine boots next.
    pub staged: Option<BlobId>,
    /// The releases to decide about, each once. On a disk, those in use determine which others are spare.
    pub releases: Vec<ReleaseFacts>,
    /// The roots to decide about, each once.
    pub roots: Vec<RootFacts>,
}

impl StoreFacts {
    /// Returns facts without releases and roots.
    #[must_use]
    pub fn new(role: Role, own: Option<RunningRelease>) -> Self {
        Self { role, own, staged: None, releases: Vec::new(), roots: Vec::new() }
    }

    /// Updates the facts after the deletions of `plan`. `freed` is in bytes, and `blobs` counts the remaining blobs.
    ///
    /// The disk is not measured again, because a deleted blob uses space until the chunk exchange has closed its file.
    pub fn record(&mut self, plan: &Plan, freed: u64, blobs: usize) {
        let deleted = plan.deleted();
        self.releases.retain(|release| !deleted.contains(&release.id));
        if let Role::Disk(room) = &mut self.role {
            room.available = room.available.saturating_add(freed);
            room.blobs = blobs;
            room.is_collected = true;
        }
    }
}

/// Who uses the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A node keeps the store in memory.
    Memory,
    /// A machine keeps the store on a disk.
    Disk(DiskSpace),
    /// The node on an operator's computer follows what other operators sign.
    Operator,
    /// An operator's command changes the store.
    Command,
}

/// The space on a machine's disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// The bytes that the store may have.
    pub total: u64,
    /// The bytes that the store can still take.
    pub available: u64,
    /// The bytes still to download: of all boot blobs in use, and of the roots that this machine may run.
    pub missing: u64,
    /// The number of blobs in the store.
    pub blobs: usize,
    /// Whether the store's garbage has just been collected.
    pub is_collected: bool,
}

impl DiskSpace {
    /// Whether the store, with this number of `spare` releases, is near one of its limits.
    pub(super) fn is_short(self, spare: usize) -> bool {
        let needed = self.missing.saturating_add(self.total / FREE_PART);
        self.available < needed || spare > MAX_SPARE || self.blobs > BLOB_THRESHOLD
    }
}

/// What a node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunningRelease {
    /// The release.
    pub release: ObjectId,
    /// The root of that release.
    pub root: BlobId,
}

/// What is known of a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseFacts {
    /// The release's id.
    pub id: ObjectId,
    /// Whether machines boot the release, or still download it.
    pub is_used: bool,
    /// What the signed heads say of the release.
    pub standing: SignatureState,
    /// The release's place among the versions of its image. Without that, the release is never spare.
    pub build: Option<Build>,
}

/// What the signed heads say of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignatureState {
    /// A head names the release.
    Signed,
    /// No head names the release, and an operator has withdrawn the head of its version.
    Removed,
    /// No head names the release, and no more is known.
    Unsigned,
}

/// The place of a release among the versions of its image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Build {
    /// The name of the image.
    pub image: String,
    /// The architecture.
    pub arch: Arch,
    /// The order of the builds: a later build has a higher generation.
    pub generation: u64,
}

impl Build {
    /// Returns the place of `release`.
    #[must_use]
    pub fn of(release: &Release) -> Self {
        Self { image: release.name.clone(), arch: release.arch, generation: release.generation }
    }
}

/// What is known of a root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RootFacts {
    /// The id of the root's blob.
    pub blob: BlobId,
    /// This node's duty; `None` if the root has gone out of use since this node began to download it.
    pub duty: Option<Duty>,
    /// How much of the root the store has.
    pub stored: Amount,
    /// Whether the root has the files of a third-party image.
    pub is_foreign: bool,
    /// Whether the node has the boot blobs of one of the root's releases.
    pub has_boot_blobs: bool,
    /// Whether other nodes may be able to send what the store lacks of the root.
    pub has_source: bool,
    /// Whether another node reports that it has the whole root.
    pub is_elsewhere: bool,
}

impl RootFacts {
    /// Describes a root that has gone out of use since this node began to download it.
    #[must_use]
    pub fn abandoned(blob: BlobId) -> Self {
        Self {
            blob,
            duty: None,
            stored: Amount::Part,
            is_foreign: false,
            has_boot_blobs: false,
            has_source: false,
            is_elsewhere: false,
        }
    }
}

/// What a node does about a root that it does not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// The node downloads the root, and keeps it.
    Replicate,
    /// The node downloads nothing, and keeps a whole copy: too few other nodes have the root.
    Retain,
    /// The node may delete its copy.
    Free,
}

/// How much of a blob a store has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Amount {
    /// The store has no file for the blob.
    Nothing,
    /// The download is unfinished, or the blob is damaged.
    Part,
    /// The store has the whole blob.
    Whole,
}
