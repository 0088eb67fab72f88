//! Reads from the stored shim and GRUB of a version what firmware needs to start them, and what they revoke.

use std::collections::BTreeSet;
use std::ops::Range;

use fabric::content::BlobRef;
use fabric::store::Store;
use fabric::trust::Release;
use model::foreign::{self, Manifest};
use model::secure_boot::{GRUB, SECOND_STAGE, loader};

use super::trust::{self, Generations};

/// Most bytes that are read of a loader. In a foreign image, any file can have the name of GRUB.
const MAX_PROGRAM: u64 = 256 << 20;

/// The shim and the GRUB of a version.
#[derive(Debug, Clone)]
pub struct Chain {
    /// Microsoft's authorities that have signed the shim. Firmware must trust one of them.
    pub authorities: BTreeSet<&'static str>,
    /// The generations of both programs.
    own: Generations,
    /// The oldest generations that a machine accepts once it has started this shim.
    least: Generations,
}

impl Chain {
    /// Reads the loaders of `release`; `None` if it has no shim, or they cannot be read from `store`.
    #[must_use]
    pub fn read(store: &Store, release: &Release) -> Option<Self> {
        let whole = |blob: &BlobRef| read(store, blob, 0..blob.size);
        let shim = whole(model::shim::of(release)?)?;
        let grub = if foreign::is_release(release) {
            let manifest = Manifest::of(store, release).ok()?;
            let (_, range) = manifest.find(SECOND_STAGE)?;
            read(store, &release.root, range.clone())?
        } else {
            whole(loader(release, GRUB)?)?
        };
        let mut own = trust::generations(&shim);
        own.extend(trust::generations(&grub));
        Some(Self { authorities: trust::authorities(&shim), own, least: trust::least_generations(&shim) })
    }

    /// Names a part of these loaders that the shim of `other` revokes, such as `grub,4`.
    #[must_use]
    pub fn revoked_by(&self, other: &Self) -> Option<String> {
        trust::older(&self.own, &other.least)
    }

    /// Names a part of these loaders that `other` has in a later generation.
    #[must_use]
    pub fn older_than(&self, other: &Self) -> Option<String> {
        trust::older(&self.own, &other.own)
    }
}

fn read(store: &Store, blob: &BlobRef, range: Range<u64>) -> Option<Vec<u8>> {
    if range.end.saturating_sub(range.start) > MAX_PROGRAM {
        return None;
    }
    store.blob(&blob.blob)?.read_checked(range).ok()?
}
