//! Which releases boot through a distribution's shim.

use fabric::content::BlobRef;
use fabric::trust::Release;

use crate::foreign;
use crate::secure_boot::{GRUB, SHIM, loader};

/// Returns the shim through which a release boots. Without a GRUB, a loader with that name is an ordinary one.
#[must_use]
pub fn of(release: &Release) -> Option<&BlobRef> {
    let is_ordinary = if foreign::is_release(release) {
        loader(release, &foreign::own_loader(SHIM)).is_some()
    } else {
        loader(release, GRUB).is_none()
    };
    loader(release, SHIM).filter(|_| !is_ordinary)
}
