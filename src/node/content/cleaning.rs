//! Garbage collection of a node's store: describes its releases to the [`plan`], and deletes those that the plan drops.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use fabric::heads::Heads;
use fabric::id::{BlobId, ObjectId};
use fabric::store::Store;
use fabric::swarm::SwarmHandle;
use fabric::trust::{Head, Release, SignedRelease, TrustRoot};
use model::builds;
use operator::publish::{self, Fabric};
use operator::store_plan::{
    Build, DiskSpace, ReleaseFacts, Role, RunningRelease, SignatureState, StoreFacts, plan,
};

use crate::subjects::{KnownRelease, Options, ReleaseMap, Shared};

/// Returns the collector's input for a node that runs `own`, without releases and without measuring the disk.
pub(crate) fn node_facts(options: &Options, own: Option<&KnownRelease>) -> StoreFacts {
    let role = if options.role.is_operator() {
        Role::Operator
    } else if options.role.stores_in_memory() {
        Role::Memory
    } else {
        Role::Disk(DiskSpace::default())
    };
    StoreFacts::new(role, own.map(|own| RunningRelease { release: own.id, root: own.release.root.blob }))
}

/// One garbage collection of a store.
pub(super) struct GcRun {
    pub(super) store: Store,
    pub(super) swarm: SwarmHandle,
    pub(super) trust_root: TrustRoot,
    /// The release that this node runs.
    pub(super) own: Shared<KnownRelease>,
    /// The releases that machines boot, or still download.
    pub(super) wanted: BTreeSet<ObjectId>,
    /// The `wanted` releases that have arrived, and this node's own.
    pub(super) known: ReleaseMap,
}

/// What a garbage collection has deleted.
#[derive(Default)]
pub(super) struct Deleted {
    pub(super) releases: Vec<ObjectId>,
    pub(super) blobs: Vec<BlobId>,
}

impl GcRun {
    /// Completes the `facts` of the node, and carries out plans until nothing is left to delete. Blocks.
    pub(super) fn run(&self, mut facts: StoreFacts, deleted: &mut Deleted) -> anyhow::Result<()> {
        facts.releases = self.releases(facts.role)?;
        if let Role::Disk(room) = &mut facts.role {
            *room = self.room()?;
        }
        loop {
            let plan = plan(&facts);
            if !plan.collects {
                return Ok(());
            }
            let freed = self.delete(facts.role, &plan.deleted(), deleted)?;
            facts.record(&plan, freed, self.store.blobs().len());
        }
    }

    /// Deletes releases, and on a machine all other garbage too. Returns the number of bytes freed.
    fn delete(&self, role: Role, releases: &[ObjectId], deleted: &mut Deleted) -> anyhow::Result<u64> {
        if role == Role::Operator {
            let heads = self.swarm.heads(Heads::clone);
            let fabric = Fabric::new(self.store.clone(), self.trust_root, heads);
            let done = publish::remove_releases(&fabric, releases)?;
            deleted.releases.extend(releases);
            deleted.blobs.extend(done.removed);
            return Ok(done.freed);
        }
        for &id in releases {
            publish::drop_release(&self.store, id)?;
            deleted.releases.push(id);
        }
        let report = self.store.gc()?;
        deleted.blobs.extend(report.freed_blobs());
        Ok(report.freed_bytes)
    }

    /// Describes the releases that the store keeps, and the known ones.
    fn releases(&self, role: Role) -> anyhow::Result<Vec<ReleaseFacts>> {
        let mut ids: BTreeSet<ObjectId> = self.known.keys().copied().collect();
        ids.extend(publish::protected_releases(&self.store)?);
        let signed: HashSet<ObjectId> = self.swarm.heads(|heads| builds::releases(heads).collect());
        let mut releases = Vec::new();
        for id in ids {
            let is_signed = signed.contains(&id);
            // An operator's computer may have thousands of signed releases, and none of them is spare.
            let release = if is_signed && role == Role::Operator { None } else { self.read(id) };
            let standing = match &release {
                _ if is_signed => SignatureState::Signed,
                Some(release) if self.is_removed(id, release) => SignatureState::Removed,
                _ => SignatureState::Unsigned,
            };
            let build = release.as_ref().map(Build::of);
            releases.push(ReleaseFacts { id, is_used: self.wanted.contains(&id), standing, build });
        }
        Ok(releases)
    }

    fn read(&self, id: ObjectId) -> Option<Release> {
        if let Some(known) = self.known.get(&id) {
            return Some(known.release.clone());
        }
        SignedRelease::decode(&self.store.object(&id)?).ok()?.verify(&self.trust_root).ok()
    }

    /// Whether the head of the version is withdrawn, and no other head names this build. Such a head may just have arrived.
    fn is_removed(&self, id: ObjectId, release: &Release) -> bool {
        let name = Head::version(&release.name, &release.version, release.arch);
        self.swarm
            .heads(|heads| heads.is_withdrawn(&name) && builds::releases(heads).all(|signed| signed != id))
    }

    fn room(&self) -> anyhow::Result<DiskSpace> {
        let space = self.store.space()?;
        let mut room = DiskSpace {
            total: space.total,
            available: space.available,
            missing: self.missing_bytes(),
            blobs: self.store.blobs().len(),
            is_collected: false,
        };
        if let Some(limit) = self.store.limit() {
            room.total = room.total.min(limit);
            room.available = room.available.min(limit.saturating_sub(self.store.used()?));
        }
        Ok(room)
    }

    /// Returns the bytes still to download: of all boot blobs in use, and of the roots that this machine may run.
    fn missing_bytes(&self) -> u64 {
        let releases = || self.known.values().map(|known| &known.release);
        let roots = releases()
            .filter(|release| is_same_image(release, &self.own.release))
            .map(|release| &release.root);
        let mut missing = BTreeMap::new();
        for part in releases().flat_map(Release::boot_blobs).chain(roots) {
            let held = self.store.blob(&part.blob).map_or(0, |blob| blob.held_bytes());
            missing.insert(part.blob, part.size.saturating_sub(held));
        }
        missing.into_values().fold(0, u64::saturating_add)
    }
}

fn is_same_image(one: &Release, other: &Release) -> bool {
    one.name == other.name && one.arch == other.arch
}
