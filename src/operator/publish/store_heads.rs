//! Updates a store's own heads, which protect objects from garbage collection, to match the signed heads.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use fabric::heads::Heads;
use fabric::id::{BlobId, ObjectId};
use fabric::store::Store;
use fabric::trust::{Head, Release, TrustRoot};
use model::settings::RELEASE_HEAD;
use model::{builds, secure_boot, settings};

use super::Retention;
use super::served::first_release;
use super::{Fabric, Published};
use crate::store_plan::{ReleaseFacts, Role, SignatureState, StoreFacts, plan};

/// Prefix of the store's own heads for releases: `release.ID` keeps the release ID and its blobs.
const RELEASE_PREFIX: &str = "release.";
/// Prefix of the store's own heads for rollouts.
const ROLLOUT_PREFIX: &str = "rollout.";

/// Stores `heads`, keeps what they name and the releases `in_use`, and removes the blobs of other releases.
///
/// # Errors
/// If the store cannot be written.
pub fn follow_heads(
    store: &Store,
    trust_root: TrustRoot,
    heads: &Heads,
    in_use: &[ObjectId],
) -> anyhow::Result<Published> {
    save(store, heads, in_use)?;
    tidy(store, trust_root, heads, in_use)
}

/// Protects the releases that `heads` name and those `in_use`, and then stores the heads.
///
/// # Errors
/// If the store cannot be written.
pub fn save(store: &Store, heads: &Heads, in_use: &[ObjectId]) -> anyhow::Result<()> {
    let kept = protected_releases(store)?;
    let named: BTreeSet<ObjectId> = builds::releases(heads).chain(in_use.iter().copied()).collect();
    for id in named {
        if !kept.contains(&id) && store.object(&id).is_some() {
            protect_release(store, id)?;
        }
    }
    for (_, id) in secure_boot::revocations(heads).into_iter().filter(|(_, id)| store.object(id).is_some()) {
        store.set_head(&secure_boot::revocation_store_head(id), &id)?;
    }
    save_heads(store, &heads.to_store())
}

/// Writes the `signed` heads to the store, unless it has them.
///
/// # Errors
/// If the store cannot be written.
pub fn save_heads(store: &Store, signed: &[Bytes]) -> anyhow::Result<()> {
    match store.signed_heads() {
        Ok(saved) if saved == signed => Ok(()),
        _ => Ok(store.keep_signed_heads(signed)?),
    }
}

/// Keeps the settings that `heads` name, and removes the releases that they do not name, unless those are `in_use`.
pub(super) fn tidy(
    store: &Store,
    trust_root: TrustRoot,
    heads: &Heads,
    in_use: &[ObjectId],
) -> anyhow::Result<Published> {
    let fabric = Fabric::new(store.clone(), trust_root, heads.clone());
    protect_config(&fabric)?;
    clean(&fabric, protected_releases(store)?.into_iter().collect(), in_use)
}

/// Deletes those of the `releases` that no head names and that are not `in_use`, as [`plan`] decides.
pub(super) fn clean(
    fabric: &Fabric,
    releases: BTreeSet<ObjectId>,
    in_use: &[ObjectId],
) -> anyhow::Result<Published> {
    let signed: HashSet<ObjectId> = builds::releases(&fabric.heads).collect();
    let mut facts = StoreFacts::new(Role::Command, None);
    for id in releases {
        let standing = if signed.contains(&id) { SignatureState::Signed } else { SignatureState::Unsigned };
        facts.releases.push(ReleaseFacts { id, is_used: in_use.contains(&id), standing, build: None });
    }
    remove_releases(fabric, &plan(&facts).deleted())
}

/// Deletes releases, and those of their blobs that nothing else keeps.
///
/// # Errors
/// If the store cannot be changed.
pub fn remove_releases(fabric: &Fabric, ids: &[ObjectId]) -> anyhow::Result<Published> {
    let mut releases = Vec::new();
    for &id in ids {
        releases.extend(fabric.release(id).ok().flatten());
        drop_release(&fabric.store, id)?;
    }
    let mut done = remove_blobs(&fabric.store, &releases)?;
    if !ids.is_empty() && Retention::is_set(&fabric.heads) {
        // The small objects of these releases are deleted too, and so are old configurations.
        done.removed.extend(fabric.store.gc()?.freed_blobs());
    }
    Ok(done)
}

/// Returns the releases that the store keeps.
///
/// # Errors
/// If the store cannot be read.
pub fn protected_releases(store: &Store) -> anyhow::Result<Vec<ObjectId>> {
    let heads = store.heads()?.into_iter();
    Ok(heads.filter(|(name, _)| name.starts_with(RELEASE_PREFIX)).map(|(_, id)| id).collect())
}

/// Leaves a release to garbage collection.
///
/// # Errors
/// If the store cannot be written.
pub fn drop_release(store: &Store, id: ObjectId) -> anyhow::Result<()> {
    store.remove_head(&format!("{RELEASE_PREFIX}{id}"))?;
    Ok(())
}

/// Keeps a release with those of its blobs that are in the store.
///
/// # Errors
/// If the store cannot be written.
pub fn protect_release(store: &Store, id: ObjectId) -> anyhow::Result<()> {
    Ok(store.set_head(&format!("{RELEASE_PREFIX}{id}"), &id)?)
}

/// Keeps the settings and the configuration, and sets the release with which a node starts.
fn protect_config(fabric: &Fabric) -> anyhow::Result<()> {
    let Some(id) = fabric.heads.object(Head::CONFIG) else { return Ok(()) };
    let store = &fabric.store;
    let settings = fabric.settings_at(id)?;
    settings::protect_settings(store, id, &settings)?;
    match first_release(fabric) {
        Some(release) => store.set_head(RELEASE_HEAD, &release)?,
        None => {
            store.remove_head(RELEASE_HEAD)?;
        }
    }
    Ok(())
}

/// Removes those blobs of `releases` that nothing keeps any more.
fn remove_blobs(store: &Store, releases: &[Release]) -> anyhow::Result<Published> {
    let mut done = Published::default();
    if releases.is_empty() {
        return Ok(done);
    }
    let garbage: HashSet<BlobId> = store.garbage()?.freed_blobs().collect();
    for part in releases.iter().flat_map(Release::blobs).filter(|part| garbage.contains(&part.blob)) {
        if store.forget(&part.blob)? {
            done.removed.push(part.blob);
            done.freed += part.size;
        }
    }
    Ok(done)
}

fn current_rollouts(heads: &Heads) -> BTreeSet<ObjectId> {
    heads.below(rollout::HEAD).filter_map(|known| known.head.object()).collect()
}

/// Keeps the current rollouts from garbage collection, as a running node does.
pub(super) fn protect_rollouts(store: &Store, heads: &Heads) -> anyhow::Result<()> {
    for id in current_rollouts(heads).iter().filter(|id| store.object(id).is_some()) {
        store.set_head(&format!("{ROLLOUT_PREFIX}{id}"), id)?;
    }
    Ok(())
}

/// Leaves the earlier rollouts to garbage collection.
pub(super) fn drop_rollouts(store: &Store, heads: &Heads) -> anyhow::Result<()> {
    let current = current_rollouts(heads);
    for (name, id) in store.heads()? {
        if name.starts_with(ROLLOUT_PREFIX) && !current.contains(&id) {
            store.remove_head(&name)?;
        }
    }
    Ok(())
}
