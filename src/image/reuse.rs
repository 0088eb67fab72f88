//! Finds what earlier builds have compressed: the blocks of a root, and the segments of a first stage.
//!
//! The fabric's store is the only source, so there is nothing to clean up. A blob is verified before it is used, and
//! only if it was compressed in exactly the same way. So a build gives the same bytes with and without it.

use std::fs::File;

use fabric::id::Hash;
use fabric::trust::{Arch, Release};
use linux::squashfs::pack::Earlier;
use operator::publish::Fabric;

use crate::Effort;
use crate::progress::{Progress, Step};
use crate::stored::Stored;

/// How many times larger than the new content an earlier root may be. Reading a larger one costs more than it can save.
const MAX_EXCESS: u64 = 4;
/// Bytes of an earlier root that take no noticeable time to read.
const SMALL_ROOT: u64 = 16 << 20;
/// Most first stages that are compared with a new one: each takes some hundredths of a second.
const MAX_FIRST_STAGES: usize = 4;

/// A version with the parts that the store has of it.
#[derive(Debug, Clone)]
struct Version {
    name: String,
    label: String,
    arch: Arch,
    root: Option<Stored>,
    first_stage: Option<Stored>,
}

/// The versions that a build can take parts from, the most promising first.
#[derive(Debug, Clone, Default)]
pub(crate) struct Versions(Vec<Version>);

/// The blocks of an earlier root.
pub(crate) struct Blocks {
    /// The version that has this root, as `NAME@VERSION`.
    pub(crate) label: String,
    pub(crate) earlier: Earlier,
}

impl Versions {
    /// Lists the versions of `fabric` by image, the newest first.
    pub(crate) fn of(fabric: &Fabric) -> anyhow::Result<Self> {
        let mut all = Vec::new();
        for version in operator::versions::list(fabric)? {
            let Some(release) = version.release.as_ref().filter(|_| !version.is_foreign()) else { continue };
            all.push(Version {
                name: version.name.clone(),
                label: version.label(),
                arch: release.arch,
                root: Stored::find(&fabric.store, release.root),
                first_stage: Stored::find(&fabric.store, release.first_stage),
            });
        }
        Ok(Self(all))
    }

    /// Returns the versions for `arch`, beginning with those of the image `name`.
    pub(crate) fn for_image(&self, name: &str, arch: Arch) -> Self {
        let mut all = self.0.clone();
        all.retain(|version| version.arch == arch);
        all.sort_by_key(|version| version.name != name);
        Self(all)
    }

    /// Returns the versions to reuse for a changed copy of `release`. Versions with the same root come first.
    pub(crate) fn for_copy(&self, release: &Release) -> Self {
        let mut all = self.for_image(&release.name, release.arch);
        all.0.sort_by_key(|version| version.root.as_ref().is_none_or(|root| root.blob != release.root));
        all
    }

    /// Indexes the first root that can help to pack `bytes` of content with `effort`. Adds to `notes` if that is damaged.
    pub(crate) fn blocks(
        &self,
        effort: Effort,
        bytes: u64,
        notes: &mut Vec<String>,
        progress: &dyn Progress,
    ) -> Option<Blocks> {
        let level = effort.root_level();
        let largest = bytes.saturating_mul(MAX_EXCESS).max(SMALL_ROOT);
        let (label, root, file) = self.0.iter().find_map(|version| {
            let root = version.root.as_ref().filter(|root| root.blob.size <= largest)?;
            let file = File::open(&root.path).ok().filter(|file| Earlier::fits(file, level))?;
            Some((&version.label, root, file))
        })?;
        progress.begin(Step::Earlier, None);
        let is_intact = root.is_intact().unwrap_or(false);
        let earlier = if is_intact { Earlier::index(file, level).ok() } else { None };
        progress.end();
        if earlier.is_none() {
            notes.push(damaged("root", label));
        }
        Some(Blocks { label: label.clone(), earlier: earlier? })
    }

    /// Passes first stages to `take`, until that returns true. Adds to `notes` if one is damaged.
    pub(crate) fn first_stages(&self, mut take: impl FnMut(&[u8]) -> bool, notes: &mut Vec<String>) {
        let mut tried = Vec::new();
        for version in &self.0 {
            let Some(stored) = &version.first_stage else { continue };
            if tried.len() == MAX_FIRST_STAGES || tried.contains(&stored.blob) {
                continue;
            }
            tried.push(stored.blob);
            // Another command may have removed it meanwhile.
            let Ok(bytes) = std::fs::read(&stored.path) else { continue };
            if Hash::of(&bytes) != stored.blob.blob.0 {
                notes.push(damaged("first stage", &version.label));
            } else if take(&bytes) {
                return;
            }
        }
    }
}

fn damaged(part: &str, version: &str) -> String {
    format!(
        "The {part} of {version} is damaged in the store, so the build did not use it. \
         `bootfabric store verify` shows what can be repaired."
    )
}
