//! The JSON of `image ls` and `image show`.

use fabric::trust::Release;
use image::versions::Version;
use serde::Serialize;

/// A version, with the fields that scripts for the first release read.
#[derive(Serialize)]
pub(super) struct Listed<'a> {
    #[serde(flatten)]
    version: &'a Version,
    /// Whether machines that are not in the configuration boot it.
    current: bool,
    /// Whether it is the newest version of its image.
    newest: bool,
    /// Bytes of all its blobs.
    bytes: u64,
    /// Whether it is a foreign image.
    foreign: bool,
}

impl<'a> Listed<'a> {
    /// `all` are the fabric's versions, the newest of each image first.
    pub(super) fn new(version: &'a Version, all: &[Version]) -> Self {
        let newest = all.iter().find(|other| (&other.name, &other.arch) == (&version.name, &version.arch));
        Self {
            version,
            foreign: version.is_foreign(),
            current: version.booted_by.others,
            newest: newest.is_some_and(|newest| newest.id == version.id),
            bytes: version.release.iter().flat_map(Release::blobs).map(|blob| blob.size).sum(),
        }
    }
}
