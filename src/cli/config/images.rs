//! Finds the releases that machines have, and opens their roots for the checks of a configuration.
//! A *release* is one version of an image.

use std::cell::RefCell;
use std::collections::BTreeMap;

use config::configuration::Configuration;
use config::release::find_release;
use config::review::image::SharedImage;
use fabric::content::BlobRef;
use fabric::id::ObjectId;
use fabric::trust::{Arch, Release, Settings};
use machine::system::dry_run;
use operator::choice::{Chooser, Reason};
use operator::publish::Fabric;
use operator::rollouts::borrowed;

/// The release that most machines of each image have.
pub(super) struct Releases<'a> {
    fabric: &'a Fabric,
    settings: &'a Settings,
    arch: Arch,
    /// `NAME@VERSION` for each image of which most machines get their version from a rollout.
    rolled_out: BTreeMap<String, String>,
}

/// A release, with the name of its image or version.
pub(super) struct NamedRelease {
    pub(super) name: String,
    id: ObjectId,
    pub(super) release: Release,
}

impl NamedRelease {
    pub(super) fn is_foreign(&self) -> bool {
        model::foreign::is_release(&self.release)
    }
}

impl<'a> Releases<'a> {
    pub(super) fn new(
        fabric: &'a Fabric,
        settings: &'a Settings,
        configuration: &Configuration,
        arch: Arch,
    ) -> Self {
        let rollouts = fabric.rollouts();
        let chooser = Chooser::new(&fabric.heads, settings, configuration, borrowed(&rollouts));
        let mut cohorts = chooser.cohorts(rollout::ALL, arch);
        // A cohort is the machines of one image that boot the same version. Sort the largest last, so that it wins below.
        cohorts.sort_by_key(|cohort| (cohort.machines.len(), cohort.unlisted));
        let mut rolled_out = BTreeMap::new();
        for mut cohort in cohorts {
            let Some(boot) = cohort.boots.pop() else { continue };
            match boot.reason {
                Reason::Rollout { .. } => {
                    rolled_out.insert(cohort.image, boot.image);
                }
                Reason::Released => {
                    rolled_out.remove(&cohort.image);
                }
                Reason::Order | Reason::Pinned => {}
            }
        }
        Self { fabric, settings, arch, rolled_out }
    }

    /// Returns the release of `image`, or of the default image.
    /// Falls back to another architecture if the image has no release for this one.
    pub(super) fn of(&self, image: Option<&str>) -> Option<NamedRelease> {
        let heads = &self.fabric.heads;
        let image = image.or(self.settings.image.as_deref())?;
        let name = self.rolled_out.get(image).map_or(image, String::as_str);
        let id =
            find_release(heads, name, Some(self.arch)).or_else(|_| find_release(heads, name, None)).ok()?;
        Some(NamedRelease { name: name.to_owned(), id, release: self.fabric.release(id).ok().flatten()? })
    }
}

/// A cache of the root filesystems that a command has opened, by the id of their release.
#[derive(Default)]
pub(in crate::cli) struct Roots(RefCell<BTreeMap<ObjectId, SharedImage>>);

impl Roots {
    /// Opens the root of a release, if the store has all of it.
    pub(super) fn open(&self, fabric: &Fabric, found: &NamedRelease) -> Option<anyhow::Result<SharedImage>> {
        if let Some(image) = self.0.borrow().get(&found.id) {
            return Some(Ok(image.clone()));
        }
        let opened = open(fabric, &found.release)?;
        if let Ok(image) = &opened {
            self.0.borrow_mut().insert(found.id, image.clone());
        }
        Some(opened)
    }
}

fn open(fabric: &Fabric, release: &Release) -> Option<anyhow::Result<SharedImage>> {
    let path = |blob: &BlobRef| Some(fabric.store.blob(&blob.blob).filter(|blob| blob.is_complete())?.path());
    let root = path(&release.root)?;
    let version = &release.kernel_version;
    // If the store lacks the first stage, only the modules of the root are known.
    let first_stage =
        path(&release.first_stage).and_then(|path| image::first_stage_modules(&path, version).ok());
    let kernel = dry_run::Kernel {
        arch: release.arch,
        version: version.clone(),
        arguments: release.cmdline.clone(),
        first_stage,
    };
    Some(dry_run::open(&root, kernel))
}
