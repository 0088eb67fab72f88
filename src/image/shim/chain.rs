//! Reads a version's stored shim and GRUB: what firmware needs to start them, and what they revoke.

use std::ops::Range;

use fabric::content::BlobRef;
use fabric::store::Store;
use fabric::trust::Release;
use model::foreign::{self, Manifest};
use model::secure_boot::{GRUB, SECOND_STAGE, loader};
use operator::cold_start::shims::Chain;

use crate::shim::trust;

/// Maximum size of a loader, in bytes. In a third-party image, any file can have the name of GRUB.
const MAX_PROGRAM: u64 = 256 << 20;

/// Reads the shim and GRUB of `release`; `None` if either is missing in it or in all `stores`.
#[must_use]
pub fn read_chain(stores: &[&Store], release: &Release) -> Option<Chain> {
    let whole = |blob: &BlobRef| read(stores, blob, 0..blob.size);
    let shim = whole(model::shim::of(release)?)?;
    let grub = if foreign::is_release(release) {
        let manifest = stores.iter().find_map(|store| Manifest::of(store, release).ok())?;
        let (_, range) = manifest.find(SECOND_STAGE)?;
        read(stores, &release.root, range.clone())?
    } else {
        whole(loader(release, GRUB)?)?
    };
    let mut own = trust::generations(&shim);
    own.extend(trust::generations(&grub));
    Some(Chain { authorities: trust::authorities(&shim), own, least: trust::least_generations(&shim) })
}

fn read(stores: &[&Store], blob: &BlobRef, range: Range<u64>) -> Option<Vec<u8>> {
    if range.end.saturating_sub(range.start) > MAX_PROGRAM {
        return None;
    }
    stores.iter().find_map(|store| store.blob(&blob.blob)?.read_checked(range.clone()).ok()?)
}
