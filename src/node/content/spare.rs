//! Deletes versions from the store on a machine's disk.
//!
//! A version that no signed head names goes at once. One that is older than the version in use is *spare*: it shortens the next
//! download and the way back, and goes when the store runs short of room. Any other version stays, because it may have been
//! built on this machine, and have no other copy.

use std::collections::{BTreeMap, BTreeSet};

use fabric::id::{BlobId, ObjectId};
use fabric::store::{MAX_BLOBS, Store};
use fabric::trust::{Release, SignedRelease, TrustRoot};
use operator::publish;

use crate::subjects::{HeldReleases, KnownRelease, Shared};

/// Spare versions leave the store's size divided by this number free, so that the machine can offer room as a keeper.
const FREE_PART: u64 = 4;
/// They also leave room for the blobs of new versions.
const MOST_BLOBS: usize = MAX_BLOBS * 3 / 4;
/// Versions that differ only in their kernel arguments share all blobs, but each takes one of the store's heads.
const MOST_SPARE: usize = 256;

/// One cleaning of a store.
pub(super) struct Cleaning {
    pub(super) store: Store,
    pub(super) trust_root: TrustRoot,
    /// The release that this machine runs.
    pub(super) own: Shared<KnownRelease>,
    /// The releases that machines boot, and this machine's own.
    pub(super) in_use: HeldReleases,
    /// The other releases in the store.
    pub(super) unused: Vec<ObjectId>,
    /// The releases that signed heads name.
    pub(super) signed: BTreeSet<ObjectId>,
}

/// What a cleaning has deleted.
#[derive(Default)]
pub(super) struct Deleted {
    pub(super) releases: Vec<ObjectId>,
    pub(super) blobs: Vec<BlobId>,
}

impl Cleaning {
    /// Deletes the removed versions, then as many spare ones as needed. Blocks.
    pub(super) fn run(&self, deleted: &mut Deleted) -> anyhow::Result<()> {
        let (listed, removed): (Vec<ObjectId>, Vec<ObjectId>) =
            self.unused.iter().partition(|id| self.signed.contains(id));
        // Measured only once: a deleted blob still uses space until the exchange has closed it.
        let mut shortage = self.shortage()?;
        if removed.is_empty() && shortage == 0 && !self.has_too_many(listed.len()) {
            return Ok(());
        }
        if !removed.is_empty() || self.missing_bytes() > 0 {
            shortage = shortage.saturating_sub(self.delete(&removed, deleted)?);
        }
        let mut spare = self.spare(&listed);
        while (shortage > 0 || self.has_too_many(spare.len()))
            && let Some(oldest) = spare.pop()
        {
            shortage = shortage.saturating_sub(self.delete(&[oldest], deleted)?);
        }
        Ok(())
    }

    /// Deletes these releases, and all other garbage. Returns the number of bytes.
    fn delete(&self, releases: &[ObjectId], deleted: &mut Deleted) -> anyhow::Result<u64> {
        for &id in releases {
            publish::drop_release(&self.store, id)?;
            deleted.releases.push(id);
        }
        let report = self.store.gc()?;
        deleted.blobs.extend(report.freed_blobs());
        Ok(report.freed_bytes)
    }

    /// Returns the spare ones of these releases. The last is the furthest behind the version in use.
    fn spare(&self, releases: &[ObjectId]) -> Vec<ObjectId> {
        let mut spare = Vec::new();
        for &id in releases {
            let Some(release) = self.read(id) else { continue };
            let same_image = self.in_use.values().filter(|it| is_same_image(&it.release, &release));
            let newest = same_image.map(|it| it.release.generation).max().unwrap_or(0);
            if newest > release.generation {
                spare.push((newest - release.generation, id));
            }
        }
        spare.sort_unstable();
        spare.into_iter().map(|(_, id)| id).collect()
    }

    fn read(&self, id: ObjectId) -> Option<Release> {
        SignedRelease::decode(&self.store.object(&id)?).ok()?.verify(&self.trust_root).ok()
    }

    /// Whether the store, with this number of `spare` versions, is near one of its limits.
    fn has_too_many(&self, spare: usize) -> bool {
        spare > MOST_SPARE || self.store.blobs().len() > MOST_BLOBS
    }

    /// Returns how many bytes must go, so that the store has room for what it lacks.
    fn shortage(&self) -> anyhow::Result<u64> {
        let mut space = self.store.space()?;
        if let Some(limit) = self.store.limit() {
            space.total = space.total.min(limit);
            space.available = space.available.min(limit.saturating_sub(self.store.used()?));
        }
        Ok(self.missing_bytes().saturating_add(space.total / FREE_PART).saturating_sub(space.available))
    }

    /// Returns how much the store lacks of all boot blobs in use, and of the roots that this machine may run.
    fn missing_bytes(&self) -> u64 {
        let releases = || self.in_use.values().map(|known| &known.release);
        let roots = releases().filter(|it| is_same_image(it, &self.own.release)).map(|it| &it.root);
        let mut missing = BTreeMap::new();
        for part in releases().flat_map(Release::boot_blobs).chain(roots) {
            let held = self.store.blob(&part.blob).map_or(0, |blob| blob.held_bytes());
            missing.insert(part.blob, part.size.saturating_sub(held));
        }
        missing.into_values().fold(0, u64::saturating_add)
    }
}

pub(super) fn is_same_image(one: &Release, other: &Release) -> bool {
    one.name == other.name && one.arch == other.arch
}
