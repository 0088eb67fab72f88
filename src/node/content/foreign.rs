//! Keeps the files of foreign images.
//!
//! Every node knows their lists of files. The [keepers] and the operators' computers store the files themselves, and
//! the other nodes [relay](super::relay) them. No node runs such an image, so a former keeper drops its copy only
//! when the new keepers have theirs.
//!
//! [`ForeignImages`] reads `release`, `held`, `holders_received` and the swarm's members. It alone writes `foreign`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::exchange::Priority;
use fabric::id::ObjectId;
use fabric::store::Store;
use fabric::swarm::{MemberInfo, SwarmHandle};
use model::foreign::{self, Manifest};
use tokio::time::{sleep, timeout};

use super::fetch::Fetcher;
use super::holders;
use super::images::{KEEPERS, keepers};
use super::relay::Relay;
use crate::subjects::{
    ForeignImage, ForeignReleases, KnownRelease, Options, Ownership, Reader, Releases, Revision, Shared,
    Writer, any_change,
};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::topic::HOLDERS;

/// How long changes are batched.
const COLLECT: Duration = Duration::from_millis(500);
/// Pause after a failed download.
const RETRY: Duration = Duration::from_secs(2);
/// Timeout of the download of an index.
const INDEX_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct ForeignImages {
    pub(crate) options: Arc<Options>,
    pub(crate) fetcher: Fetcher,
    pub(crate) relay: Relay,
    /// All nodes, this one included.
    pub(crate) nodes: Reader<Arc<[MemberInfo]>>,
    pub(crate) holders_received: Reader<Revision>,
    pub(crate) foreign: Writer<ForeignReleases>,
}

impl Task for ForeignImages {
    const NAME: &'static str = "foreign-images";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        // Side by side, so that the download of one image does not delay the boots of another.
        tokio::join!(self.learn_all(), self.keep_all());
        Ok(())
    }
}

impl ForeignImages {
    /// Reads the manifest and the index of each foreign release that this node holds.
    async fn learn_all(&self) {
        let mut releases = self.fetcher.releases.clone();
        loop {
            let (all, mut has_failed) = (releases.all(), false);
            self.foreign.update(|images| images.retain(|id, _| all.contains_key(id)));
            for known in all.values().filter(|known| foreign::is_release(&known.release)) {
                if !self.foreign.get().contains_key(&known.id) {
                    has_failed |= warn(known, self.learn(known).await);
                }
            }
            let Releases { own, held } = &mut releases;
            tokio::select! {
                () = any_change([own, held]) => {}
                () = sleep(RETRY), if has_failed => {}
            }
        }
    }

    async fn learn(&self, known: &Shared<KnownRelease>) -> anyhow::Result<()> {
        let (store, release) = (self.fetcher.store.clone(), known.release.clone());
        self.fetcher.prefetch(&release.first_stage).await?;
        let index = timeout(INDEX_TIMEOUT, self.fetcher.index(release.root, Priority::Prefetch)).await;
        let index = index.ok().context("no node has sent its index")??;
        let manifest = tokio::task::spawn_blocking(move || Manifest::of(&store, &release)).await??;
        let image = Shared::new(ForeignImage { known: known.clone(), manifest, index });
        self.foreign.update(|images| drop(images.insert(known.id, image)));
        Ok(())
    }

    async fn keep_all(&self) {
        let (mut images, mut nodes) = (self.foreign.reader(), self.nodes.clone());
        let mut received = self.holders_received.clone();
        loop {
            let mut has_failed = false;
            self.announce().await;
            for image in images.get().values() {
                has_failed |= warn(&image.known, self.keep(image).await);
                self.announce().await;
            }
            tokio::select! {
                () = any_change([&mut images, &mut nodes, &mut received]) => sleep(COLLECT).await,
                () = sleep(RETRY), if has_failed => {}
            }
        }
    }

    async fn announce(&self) {
        let roots =
            self.foreign.get().into_values().filter_map(|it| self.fetcher.complete(&it.known.release.root));
        let held: BTreeSet<_> = roots.map(|blob| blob.id().0).collect();
        holders::announce(&self.fetcher.swarm, HOLDERS, &held).await;
    }

    /// Fetches the files of an image if this node keeps them, and frees their memory if enough others do.
    async fn keep(&self, image: &ForeignImage) -> anyhow::Result<()> {
        let (Fetcher { store, swarm, storage, .. }, root) = (&self.fetcher, &image.known.release.root);
        // By the blob, which versions share if only their arguments differ.
        let keepers = keepers(self.nodes.get().iter(), ObjectId(root.blob.0), root.size);
        let holders = holders::of(swarm, HOLDERS, root.blob.0).await;
        let is_operator = !storage.is_memory() && self.options.ownership != Ownership::Fabric;
        if !is_operator && !keepers.contains(&swarm.node()) {
            let copies = holders.iter().filter(|holder| keepers.contains(&holder.node)).count();
            if copies == KEEPERS && storage.is_memory() && store.blob(&root.blob).is_some() {
                self.fetcher.forget(root.blob).await?;
            }
        } else if self.fetcher.complete(root).is_none() {
            let peers = swarm.peers();
            let is_peer = |holder: &MemberInfo| peers.iter().any(|peer| peer.member.node == holder.node);
            // The exchange reuses the chunks of other versions, but reaches only peers.
            if holders.iter().any(is_peer) {
                self.fetcher.prefetch(root).await?;
            } else if !holders.is_empty() {
                self.copy(image).await?;
            }
        }
        Ok(())
    }

    /// Fetches the files of an image from nodes that are not peers.
    async fn copy(&self, ForeignImage { known, index, .. }: &ForeignImage) -> anyhow::Result<()> {
        let (store, root) = (self.fetcher.store.clone(), &known.release.root);
        self.fetcher.check_room(root)?;
        let directory = store.scratch()?;
        let path = directory.join("files");
        let copied = async {
            self.relay.copy(index, 0..root.size, &mut tokio::fs::File::create(&path).await?).await?;
            anyhow::Ok(tokio::task::spawn_blocking(move || store.adopt_file(&path, &|_| ())).await??)
        };
        let copied = copied.await;
        tokio::fs::remove_dir_all(&directory).await?;
        // From now on only the release protects the blob from garbage collection.
        operator::publish::keep_release(&self.fetcher.store, known.id)?;
        self.fetcher.exchange.seed(&copied?.blob).await?;
        Ok(())
    }
}

/// Logs a failure, and returns whether there was one.
fn warn(known: &KnownRelease, result: anyhow::Result<()>) -> bool {
    result
        .inspect_err(|error| tracing::warn!("cannot download the image {}: {error:#}", known.release.name))
        .is_err()
}

/// Returns the foreign release `id` if this node can serve its files now.
///
/// # Errors
/// Why it cannot, in words for a console.
pub(crate) async fn servable(
    images: &Reader<ForeignReleases>,
    store: &Store,
    swarm: &SwarmHandle,
    id: ObjectId,
) -> anyhow::Result<Shared<ForeignImage>> {
    let image =
        images.read(|all| all.get(&id).cloned()).context("this node has not received the image yet")?;
    let (release, blob) = (&image.known.release, image.index.blob());
    ensure!(
        store.blob(&blob).is_some_and(|blob| blob.is_complete())
            || !holders::of(swarm, HOLDERS, blob.0).await.is_empty(),
        "no node that is online has the files of {}@{}",
        release.name,
        release.version
    );
    Ok(image)
}
