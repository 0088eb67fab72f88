//! The parts of an image that are installed.

use fabric::trust::Release;
use serde::{Deserialize, Serialize};

/// The parts of an image that are installed on a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// Object id of the signed release, in hexadecimal.
    pub release: String,
    /// The image's title in the boot menu.
    pub title: String,
    /// Id of the kernel blob.
    pub kernel: String,
    /// Id of the first stage blob.
    pub first_stage: String,
    /// Id of the root blob.
    pub root: String,
    /// Ids of all its blobs.
    pub blobs: Vec<String>,
}

impl Image {
    /// Returns the parts of `release`, whose object id is `id`.
    #[must_use]
    pub fn of(id: &str, release: &Release) -> Self {
        Self {
            release: id.to_owned(),
            title: format!("{} {}", release.name, release.version),
            kernel: release.kernel.blob.to_string(),
            first_stage: release.first_stage.blob.to_string(),
            root: release.root.blob.to_string(),
            blobs: release.blobs().map(|blob| blob.blob.to_string()).collect(),
        }
    }
}
