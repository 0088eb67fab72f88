//! Decides what a store fetches, keeps and deletes, in memory, on a machine's disk and on an operator's computer.
//!
//! [`plan`] judges only the releases and roots that its facts list. A deleted release loses those of its blobs that
//! nothing else keeps. A root has a verdict of its own, because only few nodes keep the root of a release in use.
//! A release is the signed object that describes one build of a version, and names its blobs.

mod facts;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use fabric::id::{BlobId, ObjectId};

pub use self::facts::{
    Amount, Build, DiskSpace, Duty, ReleaseFacts, Role, RootFacts, RunningRelease, SignatureState, StoreFacts,
};

/// What happens to a release or a root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreDecision {
    /// The node downloads the release or root.
    Fetch(FetchReason),
    /// The node neither downloads nor deletes the release or root.
    Keep(KeepReason),
    /// The release or root stays while the disk has room, because it shortens the next download and a rollback.
    Spare(SpareReason),
    /// The node deletes the release or root.
    Delete(DeleteReason),
}

/// Why a node downloads a root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FetchReason {
    /// The node is one of the root's keepers.
    Keeper,
    /// The root has the files of a third-party image, which an operator cannot build again.
    Foreign,
}

/// Why a release or a root stays as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepReason {
    /// The node does not know its own release yet, so this release or root may be its own.
    OwnUnknown,
    /// This machine runs the release or root.
    RunningRelease,
    /// This machine boots the release or root next.
    Staged,
    /// Machines boot the release or root, or still download it.
    InUse,
    /// A head names the release or root, and this may be its only copy.
    Signed,
    /// The release has lost its head, as by a revocation, but no operator has removed it.
    NotRemoved,
    /// The node is to keep the root, and has all of it.
    Replica,
    /// The node is to keep the root, and waits for the boot blobs or for a source.
    Awaited,
    /// Too few other nodes have the root.
    Scarce,
    /// The root goes only with its release.
    WithRelease,
    /// The store has nothing of the release or root.
    Absent,
}

/// Why a release is spare.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpareReason {
    /// A version of its image that is this many generations newer is in use.
    Behind(u64),
}

/// Why a release or a root is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeleteReason {
    /// No machine needs the release or root, which takes memory.
    Unused,
    /// No head names the release or root.
    Unsigned,
    /// An operator has removed the release or root.
    Removed,
    /// The release is the oldest spare one, and the disk is short of room.
    NoRoom,
    /// Enough other nodes have the root.
    Replicated,
    /// The store has only a part of a root that another node has whole.
    Partial,
}

/// The verdicts for one store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// The verdict for each release of the facts.
    pub releases: BTreeMap<ObjectId, StoreDecision>,
    /// The verdict for each root of the facts.
    pub roots: BTreeMap<BlobId, StoreDecision>,
    /// Whether the store has releases or other garbage to delete.
    pub collects: bool,
}

impl Plan {
    /// Returns the releases to delete.
    #[must_use]
    pub fn deleted(&self) -> Vec<ObjectId> {
        let deleted = self.releases.iter().filter(|(_, verdict)| matches!(verdict, StoreDecision::Delete(_)));
        deleted.map(|(id, _)| *id).collect()
    }
}

/// Decides what happens to each release and each root of `facts`.
///
/// Only garbage collection finds out how much a release frees. So a plan deletes at most one spare release, and the
/// caller [records](StoreFacts::record) the result and plans again.
#[must_use]
pub fn plan(facts: &StoreFacts) -> Plan {
    let mut plan = Plan::default();
    plan.releases.extend(facts.releases.iter().map(|release| (release.id, judge_release(facts, release))));
    plan.roots.extend(facts.roots.iter().map(|root| (root.blob, judge_root(facts, root))));
    plan.collects = !plan.deleted().is_empty();
    if let Role::Disk(room) = facts.role
        && !plan.collects
    {
        make_room(&mut plan, room);
    }
    plan
}

fn judge_release(facts: &StoreFacts, release: &ReleaseFacts) -> StoreDecision {
    match facts.own {
        None if facts.role != Role::Command => return StoreDecision::Keep(KeepReason::OwnUnknown),
        Some(own) if own.release == release.id => return StoreDecision::Keep(KeepReason::RunningRelease),
        _ if release.is_used => return StoreDecision::Keep(KeepReason::InUse),
        _ => {}
    }
    match (facts.role, release.standing) {
        (Role::Memory, _) => StoreDecision::Delete(DeleteReason::Unused),
        (_, SignatureState::Removed) => StoreDecision::Delete(DeleteReason::Removed),
        (Role::Operator, SignatureState::Unsigned) => StoreDecision::Keep(KeepReason::NotRemoved),
        (Role::Disk(_) | Role::Command, SignatureState::Unsigned) => {
            StoreDecision::Delete(DeleteReason::Unsigned)
        }
        (Role::Operator | Role::Command, SignatureState::Signed) => StoreDecision::Keep(KeepReason::Signed),
        (Role::Disk(_), SignatureState::Signed) => match generations_behind(facts, release) {
            // The release may have been built on this machine.
            0 => StoreDecision::Keep(KeepReason::Signed),
            generations => StoreDecision::Spare(SpareReason::Behind(generations)),
        },
    }
}

/// Returns by how many generations the newest used version of the same image is ahead of `release`.
fn generations_behind(facts: &StoreFacts, release: &ReleaseFacts) -> u64 {
    let Some(build) = &release.build else { return 0 };
    let is_used =
        |release: &&ReleaseFacts| release.is_used || facts.own.is_some_and(|own| own.release == release.id);
    let used = facts.releases.iter().filter(is_used).filter_map(|release| release.build.as_ref());
    let same_image = used.filter(|other| other.image == build.image && other.arch == build.arch);
    same_image.map(|other| other.generation.saturating_sub(build.generation)).max().unwrap_or(0)
}

/// Lets a disk that is short of room collect its garbage, and after that delete the oldest spare release.
fn make_room(plan: &mut Plan, room: DiskSpace) {
    let mut spare = Vec::new();
    for (id, verdict) in &plan.releases {
        if let StoreDecision::Spare(SpareReason::Behind(generations)) = verdict {
            spare.push((*generations, *id));
        }
    }
    if !room.is_short(spare.len()) {
        return;
    }
    if room.missing > 0 && !room.is_collected {
        plan.collects = true;
    } else if let Some((_, oldest)) = spare.into_iter().max() {
        plan.releases.insert(oldest, StoreDecision::Delete(DeleteReason::NoRoom));
        plan.collects = true;
    }
}

fn judge_root(facts: &StoreFacts, root: &RootFacts) -> StoreDecision {
    match facts.own {
        None => return StoreDecision::Keep(KeepReason::OwnUnknown),
        Some(own) if own.root == root.blob => return StoreDecision::Keep(KeepReason::RunningRelease),
        _ if facts.staged == Some(root.blob) => return StoreDecision::Keep(KeepReason::Staged),
        _ => {}
    }
    if root.is_foreign && facts.role == Role::Operator {
        return replicate(root, FetchReason::Foreign);
    }
    match root.duty {
        Some(Duty::Replicate) => replicate(root, FetchReason::Keeper),
        _ if facts.role != Role::Memory => StoreDecision::Keep(KeepReason::WithRelease),
        None if root.has_boot_blobs => StoreDecision::Keep(KeepReason::WithRelease),
        // The download may still be running, even if nothing has arrived.
        None => StoreDecision::Delete(DeleteReason::Unused),
        _ if root.stored == Amount::Nothing => StoreDecision::Keep(KeepReason::Absent),
        Some(Duty::Free) => StoreDecision::Delete(DeleteReason::Replicated),
        // A part is of use only if no node has the whole.
        Some(Duty::Retain) if root.stored == Amount::Part && root.is_elsewhere => {
            StoreDecision::Delete(DeleteReason::Partial)
        }
        Some(Duty::Retain) => StoreDecision::Keep(KeepReason::Scarce),
    }
}

/// Judges a root that this node is to have.
fn replicate(root: &RootFacts, reason: FetchReason) -> StoreDecision {
    if root.stored == Amount::Whole {
        StoreDecision::Keep(KeepReason::Replica)
    } else if root.has_boot_blobs && root.has_source {
        // The boot blobs come first. From then on the release protects its root from garbage collection.
        StoreDecision::Fetch(reason)
    } else {
        StoreDecision::Keep(KeepReason::Awaited)
    }
}
