//! Checks that a policy allows a new version of an image.
//!
//! Most checks concern the version's loaders: they are its only part that nodes may serve to machines of another image.

use fabric::id::Hash;
use fabric::trust::{Head, SignedRelease};
use model::arch::USUAL_LOADERS;
use model::secure_boot::{GRUB, SHIM, SIGNED_IMAGE, SIGNED_KERNEL, loader};
use rollout::ALL;

use crate::cold_start::loaders::{loader_names, requested_name};
use crate::judge::Judge;
use crate::policy::{Right, require};

/// The loaders that a machine requests under another name, and gets only from its own version.
const CHOSEN_BY_NODES: [&str; 4] = [SHIM, GRUB, SIGNED_IMAGE, SIGNED_KERNEL];

impl Judge<'_> {
    /// Judges the signed release `id` as a new version of `image`.
    pub(super) fn build(&self, image: &str, id: Hash) -> anyhow::Result<()> {
        let policy = self.policy;
        policy.check_build(image)?;
        if policy.groups.contains(ALL) {
            return Ok(());
        }
        let fabric = self.view.fabric;
        let release = SignedRelease::decode(&self.object(id)?)?.verify(&fabric.trust_root)?;
        let released = fabric.heads.object(&Head::image(image, release.arch));
        let released = released.and_then(|id| fabric.release(id).ok()?);
        let configuration = &self.before.configuration;
        let of_others = configuration.loader_files_of(&|machine| !policy.covers(configuration, machine));
        for name in release.loaders.iter().map(|loader| loader.name.as_str()) {
            if USUAL_LOADERS.contains(&name) {
                continue;
            }
            let shown = name.escape_debug();
            let means_it = |written: &&str| {
                requested_name(written)
                    .map_or(written.contains(name), |own| loader_names(&own).any(|loader| loader == name))
            };
            require(!of_others.iter().any(means_it), || {
                format!("`loaders` gives `{shown}` to machines outside of its `groups`")
            })?;
            let is_released = released.as_ref().is_some_and(|released| loader(released, name).is_some());
            require(is_released || CHOSEN_BY_NODES.contains(&name), || {
                format!(
                    "the released version of {image} has no loader `{shown}`, and only a person can approve a new one"
                )
            })?;
        }
        Ok(())
    }

    /// Judges the head of the fabric's first Secure Boot shim. That head changes the DHCP boot file of all UEFI machines.
    pub(super) fn first_shim(&self) -> anyhow::Result<()> {
        self.policy.check_right(Right::Build)?;
        require(self.policy.groups.contains(ALL), || {
            "the fabric's first shim changes the boot file of all UEFI machines, outside of its `groups`"
                .to_owned()
        })
    }
}
