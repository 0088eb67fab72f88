//! Chooses the release that an operator's node starts with and announces to its peers, although that node runs no image.

#[cfg(test)]
mod tests;

use std::collections::HashSet;

use config::configuration::Configuration;
use config::release::released;
use fabric::id::ObjectId;
use fabric::trust::Release;
use model::settings::RELEASE_HEAD;
use model::{arch, builds};

use super::{Fabric, is_complete, protect_release};
use crate::choice::Chooser;

/// Returns the releases that machines boot, those of unlisted machines first. A release may come more than once.
pub fn booted<'a>(
    chooser: &'a Chooser<'_>,
    configuration: &'a Configuration,
) -> impl Iterator<Item = ObjectId> + 'a {
    let unlisted = configuration.allows_strangers().then_some(None);
    let machines = unlisted.into_iter().chain(configuration.names().map(Some));
    // Machines with the same image and the same rollout boot the same.
    let mut seen = HashSet::new();
    let machines = machines.filter(move |machine| {
        seen.insert((chooser.image_of(*machine), chooser.rollout_of(*machine).map(|(group, _)| group)))
    });
    let boots = machines.flat_map(move |machine| {
        let others = arch::ALL.into_iter().filter(|arch| *arch != arch::OWN);
        [arch::OWN].into_iter().chain(others).flat_map(move |arch| chooser.possible_boots(machine, arch))
    });
    boots.filter_map(|boot| boot.release)
}

/// Returns the release to start with; `None` if the store has no signed one.
///
/// A node boots machines only when it has the boot blobs of that release. So this prefers a release whose boot blobs are
/// complete in the store, and among those a release that machines boot.
pub(super) fn first_release(fabric: &Fabric) -> Option<ObjectId> {
    let mut candidates = Vec::new();
    if let Ok(choices) = fabric.choices() {
        candidates.extend(booted(&choices.chooser(), &choices.configuration));
        candidates.dedup();
    }
    candidates.extend(released(&fabric.heads).chain(builds::releases(&fabric.heads)));
    let has_boot_blobs =
        |release: &Release| release.boot_blobs().all(|part| is_complete(&fabric.store, &part.blob));
    let mut incomplete = None;
    for id in candidates {
        let Ok(Some(release)) = fabric.release(id) else { continue };
        if has_boot_blobs(&release) {
            return Some(id);
        }
        incomplete.get_or_insert(id);
    }
    incomplete
}

/// Sets the release with which an operator's node starts. Changes from other operators may have outdated the stored one.
///
/// # Errors
/// If the store cannot be written.
pub fn update_first_release(fabric: &Fabric) -> anyhow::Result<()> {
    let stored = fabric.store.head(RELEASE_HEAD)?;
    let Some(first) = first_release(fabric).filter(|id| Some(*id) != stored) else { return Ok(()) };
    // This store head may be all that protects the earlier release. Only a removal may delete it from an operator's computer.
    if let Some(earlier) = stored.filter(|id| fabric.store.object(id).is_some()) {
        protect_release(&fabric.store, earlier)?;
    }
    Ok(fabric.store.set_head(RELEASE_HEAD, &first)?)
}
