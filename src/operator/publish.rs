//! What operators publish: signed heads, with the objects and blobs that they lead to.
//!
//! A command builds new blobs in a store of its own (`BuildStore`), signs heads, and hands both to the node that has
//! the fabric's store open, or writes them to the store itself. Blobs come first and heads last, so an interruption
//! leaves garbage at worst.

mod progress;
mod retention;
mod served;
mod signature;
mod signer;
mod store_heads;

use std::path::PathBuf;

use anyhow::{Context, ensure};
use config::assignment::Assignment;
use config::configuration::{Configuration, MachineList};
use config::release::find_release;
use fabric::heads::{Heads, may_lose, merge_batch};
use fabric::id::{BlobId, ObjectId};
use fabric::store::{Store, StoreOptions};
use fabric::trust::{
    ChangeId, ConfigurationFiles, DatedHead, Head, Release, Settings, SignedRelease, SignedSettings,
    TrustRoot,
};
use model::settings::SETTINGS_HEAD;
use model::{builds, foreign, settings};
use parking_lot::Mutex;
pub use progress::Progress;
pub use retention::Retention;
use serde::{Deserialize, Serialize};
pub use served::{booted, update_first_release};
pub use signature::{Moment, Signature, now};
pub use signer::{Draft, Intent, Signer};
pub(crate) use signer::{LEAP, leap};
use std::sync::Arc;
use store_heads::{clean, drop_rollouts, protect_rollouts, tidy};
pub use store_heads::{
    drop_release, follow_heads, protect_release, protected_releases, remove_releases, save, save_heads,
};

use crate::cache::Cache;

/// With less free space, in bytes, a removal may be unable to write its heads: thousands of versions take a megabyte.
const ROOM_FOR_HEADS: u64 = 4 << 20;

/// A fabric's state in one store.
#[derive(Debug)]
pub struct Fabric {
    /// The store.
    pub store: Store,
    /// The fabric's public key.
    pub trust_root: TrustRoot,
    /// The heads that its operators signed.
    pub heads: Heads,
    /// Where commands keep their work for the next one.
    pub cache: Option<Cache>,
}

impl Fabric {
    /// Returns the state that has these `heads`.
    #[must_use]
    pub fn new(store: Store, trust_root: TrustRoot, heads: Heads) -> Self {
        Self { store, trust_root, heads, cache: None }
    }

    /// Reads the heads in `store`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn of(store: Store, trust_root: TrustRoot) -> anyhow::Result<Self> {
        let heads = Heads::of(trust_root, &store.signed_heads()?);
        Ok(Self::new(store, trust_root, heads))
    }

    /// Returns the fabric's settings.
    ///
    /// # Errors
    /// If the store does not have them.
    pub fn settings(&self) -> anyhow::Result<Settings> {
        self.settings_at(self.settings_id()?)
    }

    /// Returns the id of the signed settings.
    ///
    /// # Errors
    /// If the store does not have them.
    pub fn settings_id(&self) -> anyhow::Result<ObjectId> {
        // A running node may know of newer settings that it is still fetching.
        let signed = self.heads.object(Head::CONFIG).filter(|id| self.store.object(id).is_some());
        signed.or(self.store.head(SETTINGS_HEAD)?).with_context(|| settings::not_restored(self.store.path()))
    }

    /// Returns the signed settings `id`.
    ///
    /// # Errors
    /// If the store lacks them.
    pub fn settings_at(&self, id: ObjectId) -> anyhow::Result<Settings> {
        let signed = self.store.object(&id).context(settings::LOST)?;
        let mut settings = SignedSettings::decode(&signed)?.verify(&self.trust_root)?;
        // The settings may be older than the head that has closed the fabric.
        settings.private |= model::identity::policy::is_closed(&self.heads);
        Ok(settings)
    }

    /// Returns the settings with the HTTP port of the configuration, if this program can read that.
    ///
    /// # Errors
    /// If there are no settings.
    pub fn settings_with_port(&self) -> anyhow::Result<Settings> {
        let mut settings = self.settings()?;
        if let Ok(configuration) = self.configuration(&settings) {
            settings.http_port = configuration.ports().http;
        }
        Ok(settings)
    }

    /// Returns the configuration that `settings` name.
    ///
    /// # Errors
    /// If the store does not have it, or this program does not understand it.
    pub fn configuration(&self, settings: &Settings) -> anyhow::Result<Arc<Configuration>> {
        // Cache the last result, because the steps of one command open the fabric again and again.
        static LAST: Mutex<Option<(Settings, Arc<Configuration>)>> = Mutex::new(None);
        let files = settings::configuration_files(&self.store, settings)?;
        // The settings name the files by their hash. These fields do not affect the result.
        let key = Settings { generation: 0, previous: None, image: None, ..settings.clone() };
        let mut last = LAST.lock();
        if let Some((_, configuration)) = last.as_ref().filter(|(known, _)| *known == key) {
            return Ok(Arc::clone(configuration));
        }
        let configuration = Arc::new(self.read(&files, settings)?);
        *last = Some((key, Arc::clone(&configuration)));
        Ok(configuration)
    }

    /// Does what [`Configuration::read`] does, without reading a list of machines that this or an earlier command has read.
    ///
    /// # Errors
    /// If the configuration is not valid.
    pub fn read(&self, files: &ConfigurationFiles, settings: &Settings) -> anyhow::Result<Configuration> {
        static LAST: Mutex<Option<Arc<MachineList>>> = Mutex::new(None);
        let mut last = LAST.lock();
        let known = last.clone().or_else(|| self.cache.as_ref()?.machine_list().map(Arc::new));
        let configuration = Configuration::read_with(files, settings, known.as_ref())?;
        let list = configuration.machine_list();
        if let Some(cache) =
            self.cache.as_ref().filter(|_| known.is_none_or(|known| !Arc::ptr_eq(&known, list)))
        {
            cache.keep_machine_list(&configuration);
        }
        *last = Some(Arc::clone(list));
        Ok(configuration)
    }

    /// Returns a release; `None` if the store does not have it.
    ///
    /// # Errors
    /// If no operator of the fabric signed it.
    pub fn release(&self, id: ObjectId) -> anyhow::Result<Option<Release>> {
        let Some(signed) = self.store.object(&id) else { return Ok(None) };
        let release = SignedRelease::decode(&signed).and_then(|signed| signed.verify(&self.trust_root));
        release.map(Some).with_context(|| format!("the release {id} in the store cannot be used"))
    }

    /// Prepares the checks for assigning `image` to machines; `None` if it is not third-party.
    pub fn foreign_image<'a>(&self, image: &str, configuration: &'a Configuration) -> Option<Assignment<'a>> {
        foreign::is_image(&self.heads, image).then(|| {
            let release = find_release(&self.heads, image, None).and_then(|id| self.release(id));
            Assignment::new(&self.heads, &self.store, configuration, release.ok().flatten())
        })
    }
}

/// Signed heads, and what they lead to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The signed heads.
    pub heads: Vec<Vec<u8>>,
    /// Objects that they name.
    pub objects: Vec<Vec<u8>>,
    /// Directory of a store whose blobs are moved to the fabric's store.
    pub blobs: Option<PathBuf>,
}

/// Why a change is not signed, or not published.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// The change was signed for a state that is not the latest one.
    #[error(
        "another operator was quicker: `{operator}` changed `{name}` while this command ran, so nothing was changed. \
         Review that, and try again"
    )]
    Outdated {
        /// The name of the head.
        name: String,
        /// The name of the key that signed the latest one.
        operator: String,
    },
    /// The subject of the change is in conflict.
    #[error(
        "there are two changes of {0}, so nothing was changed: `bootfabric conflict ls` shows them, and how to keep one"
    )]
    Conflict(String),
}

impl Publication {
    /// Returns its heads, without verifying them.
    pub(crate) fn read(&self) -> impl Iterator<Item = DatedHead> {
        self.heads.iter().filter_map(|signed| DatedHead::read(signed).ok())
    }

    /// Returns the change id of the heads that an operator has decided, as opposed to those signed as a side effect.
    /// Returns `None` if there are none, or if `heads` have that change already.
    #[must_use]
    pub fn change(&self, heads: &Heads) -> Option<ChangeId> {
        self.read().find_map(|DatedHead { head, basis, .. }| {
            let change = basis.filter(|basis| basis.history.is_decided_by(&head))?.change;
            heads.get(&head.name).is_none_or(|known| known.basis.change != change).then_some(change)
        })
    }

    /// Refuses to replace a head that has changed between `before`, for which it was signed, and `now`.
    ///
    /// # Errors
    /// [`Refusal::Outdated`].
    pub fn check_conflicts(&self, before: &Fabric, now: &Heads) -> anyhow::Result<()> {
        if before.heads.signed().eq(now.signed()) { Ok(()) } else { Ok(self.check_basis(now)?) }
    }

    /// Adds its heads to `heads`.
    ///
    /// # Errors
    /// [`Refusal::Outdated`], or if `heads` refuse one of them.
    pub fn merge_into(&self, heads: &mut Heads) -> anyhow::Result<()> {
        self.check_basis(heads)?;
        Ok(merge_batch(&self.heads, |head| heads.merge(head).map(drop))?)
    }

    /// Refuses heads whose signer did not know what `heads` have under their names.
    fn check_basis(&self, heads: &Heads) -> Result<(), Refusal> {
        for signed in self.heads.iter().filter(|signed| !may_lose(signed)) {
            let Ok(DatedHead { head, basis, .. }) = DatedHead::read(signed) else { continue };
            let Some(known) = heads.get(&head.name).filter(|known| known.bytes != signed) else { continue };
            if known.head.generation >= head.generation
                || basis.is_some_and(|basis| basis.history.lacks(&known.basis.history))
            {
                return Err(Refusal::Outdated { name: head.name, operator: known.operator_name.clone() });
            }
        }
        Ok(())
    }
}

/// What changed in a store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Published {
    /// New blobs.
    pub added: Vec<BlobId>,
    /// Blobs that were removed, because nothing needs them any more.
    pub removed: Vec<BlobId>,
    /// Bytes of the removed blobs.
    pub freed: u64,
}

impl Published {
    /// Adds what a later step has changed.
    pub fn extend(&mut self, later: Self) {
        self.added.extend(later.added);
        self.removed.extend(later.removed);
        self.freed += later.freed;
    }

    /// Returns the progress of a publication that has made these changes, and has not stored its heads yet.
    #[must_use]
    pub fn progress(&self) -> Progress {
        if self.removed.is_empty() { Progress::Unchanged } else { Progress::Deleted }
    }
}

/// Publishes in a store that no node uses. Blocks.
///
/// # Errors
/// If another operator published a conflicting head first, something is missing, or the store cannot be written.
pub fn publish(store: &Store, trust_root: TrustRoot, publication: &Publication) -> anyhow::Result<Published> {
    publish_after(store, &Fabric::new(store.clone(), trust_root, Heads::default()), publication)
}

/// Does what [`publish`] does, without verifying the heads that the fabric had `before`.
///
/// # Errors
/// The same as for [`publish`].
pub fn publish_after(store: &Store, before: &Fabric, publication: &Publication) -> anyhow::Result<Published> {
    let trust_root = before.trust_root;
    let mut heads = before.heads.read_again(trust_root, &store.signed_heads()?);
    let mut published = make_room(store, trust_root, &heads, publication, &[])?;
    let progress = published.progress();
    let explain = |error| progress.explain(error);
    published.added = add_content(store, &mut heads, &trust_root, publication).map_err(explain)?;
    protect_rollouts(store, &heads).map_err(explain)?;
    save(store, &heads, &[]).map_err(explain)?;
    let rest = drop_rollouts(store, &heads).and_then(|()| tidy(store, trust_root, &heads, &[]));
    published.extend(rest.map_err(|error| Progress::InForce.explain(error))?);
    Ok(published)
}

/// On a full disk, deletes the files of the versions that `publication` removes, unless they are `in_use`.
///
/// # Errors
/// If another operator published a conflicting head first, or the store cannot be changed.
pub fn make_room(
    store: &Store,
    trust_root: TrustRoot,
    heads: &Heads,
    publication: &Publication,
    in_use: &[ObjectId],
) -> anyhow::Result<Published> {
    if store.space()?.available >= ROOM_FOR_HEADS {
        return Ok(Published::default());
    }
    let mut next = heads.clone();
    publication.merge_into(&mut next)?;
    let fabric = Fabric::new(store.clone(), trust_root, next);
    clean(&fabric, builds::releases(heads).collect(), in_use)
}

/// Merges the heads of `publication` into `heads`, then adds its objects and blobs to `store`. Returns the new blobs,
/// which stay in the store until the next start if [`follow_heads`] does not follow.
///
/// # Errors
/// The same as for [`publish`].
pub fn add_content(
    store: &Store,
    heads: &mut Heads,
    trust_root: &TrustRoot,
    publication: &Publication,
) -> anyhow::Result<Vec<BlobId>> {
    // Merge first, so that no file moves if another operator's head conflicts.
    publication.merge_into(heads)?;
    let mut added = Vec::new();
    if let Some(path) = &publication.blobs {
        let built = Store::open_reader(path, StoreOptions::default())?;
        for info in built.blobs().into_iter().filter(|info| info.complete) {
            // Verifying makes a damaged copy in the store incomplete, so that the new file replaces it.
            if let Some(known) = store.blob(&info.reference.blob) {
                known.verify()?;
            }
            if is_complete(store, &info.reference.blob) {
                continue;
            }
            // This hashes the file.
            let blob = store.adopt_file(&info.path, &|_| ())?;
            ensure!(
                blob == info.reference,
                "the node and this command have different versions: run `bootfabric node upgrade` first"
            );
            added.push(blob.blob);
        }
    }
    for object in &publication.objects {
        let id = store.put_object(object)?;
        let Ok(release) = SignedRelease::decode(object).and_then(|signed| signed.verify(trust_root)) else {
            continue;
        };
        let missing = release.roles().find(|(_, part)| !is_complete(store, &part.blob));
        if let Some((role, _)) = missing {
            anyhow::bail!(
                "the {role} of the new image {id} was removed from the store meanwhile: build it again"
            );
        }
    }
    Ok(added)
}

fn is_complete(store: &Store, blob: &BlobId) -> bool {
    store.blob(blob).is_some_and(|blob| blob.is_complete())
}
