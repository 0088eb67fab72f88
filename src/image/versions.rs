//! Adds a built release to the [versions](operator::versions) of its image, and finds out what a version's program can do.

use fabric::id::ObjectId;
use fabric::store::Store;
use fabric::trust::Release;
use operator::publish::Signer;
pub use operator::versions::*;

use crate::stored::Stored;
use crate::{first_stage, ipv6};

/// As [`add_with`], for a release whose first stage is that of another version.
///
/// # Errors
/// If [`check_new`] fails, or the release is invalid.
pub fn add(signer: &mut Signer<'_>, release: &mut Release) -> anyhow::Result<ObjectId> {
    let has_ipv6 = ipv6::is_inherited(signer.fabric, release);
    add_with(signer, release, has_ipv6)
}

/// Returns the edition of the configuration that the program of `release` reads at least; `None` if `store` has no readable
/// first stage of it.
#[must_use]
pub fn edition(store: &Store, release: &Release) -> Option<u32> {
    first_stage::read_edition(&Stored::find(store, release.first_stage)?.path).ok()
}
