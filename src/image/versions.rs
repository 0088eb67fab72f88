//! The [versions](operator::versions) of images, and the edition of a version's program.

use fabric::store::Store;
use fabric::trust::Release;
pub use operator::versions::*;

use crate::first_stage;
use crate::stored::Stored;

/// Returns the edition of the program of `release`; `None` if `store` has no readable first stage of it.
#[must_use]
pub fn edition(store: &Store, release: &Release) -> Option<u32> {
    first_stage::read_edition(&Stored::find(store, release.first_stage)?.path).ok()
}
