//! The JSON of `image ls` and `image show`.

use fabric::trust::Release;
use image::versions::Version;
use operator::choice::{Cohort, Reason};
use serde::Serialize;

/// A version, with further fields for scripts.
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
    /// Which machines boot it, and why.
    boots: Vec<Use<'a>>,
}

/// Machines that boot a version for one reason.
#[derive(Serialize)]
pub(super) struct Use<'a> {
    #[serde(flatten)]
    pub(super) reason: &'a Reason,
    /// The machines that the configuration lists.
    machines: &'a [String],
    /// Whether the machines that the configuration does not list boot the version for this reason.
    unlisted: bool,
    /// False if a machine's progress in a rollout decides whether it boots this version or another one.
    pub(super) certain: bool,
}

/// Returns the machines that boot `version`, by reason.
pub(super) fn uses<'a>(version: &Version, cohorts: &'a [Cohort]) -> Vec<Use<'a>> {
    let mut uses = Vec::new();
    for Cohort { boots, machines, unlisted, .. } in cohorts {
        if let Some(boot) = boots.iter().find(|boot| boot.release == Some(version.id)) {
            uses.push(Use { reason: &boot.reason, machines, unlisted: *unlisted, certain: boots.len() == 1 });
        }
    }
    uses
}

impl<'a> Listed<'a> {
    /// `all` are the fabric's versions, the newest of each image first.
    pub(super) fn new(version: &'a Version, all: &[Version], cohorts: &'a [Cohort]) -> Self {
        let newest = all.iter().find(|other| (&other.name, &other.arch) == (&version.name, &version.arch));
        Self {
            version,
            foreign: version.is_foreign(),
            boots: uses(version, cohorts),
            current: version.booted_by.others,
            newest: newest.is_some_and(|newest| newest.id == version.id),
            bytes: version.release.iter().flat_map(Release::blobs).map(|blob| blob.size).sum(),
        }
    }
}
