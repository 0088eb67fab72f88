//! Reads the file lists of foreign images: third-party images, such as installers.
//!
//! Every node has these lists. The [keepers](super::replicas) and the operators' computers store the files themselves, and the
//! other nodes [relay](super::relay) them.
//!
//! [`ForeignImages`] reads `release` and `held`. It alone writes `foreign`.

use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::exchange::Priority;
use fabric::id::ObjectId;
use fabric::store::Store;
use model::foreign::{self, Manifest};
use tokio::time::{sleep, timeout};

use super::fetch::Fetcher;
use super::holders::Holders;
use crate::subjects::{
    ForeignImage, ForeignReleases, KnownRelease, Reader, Releases, Shared, Writer, any_change,
};
use crate::supervisor::{OnFailure, Stops, Task};

/// Pause after a failed download.
const RETRY: Duration = Duration::from_secs(2);
/// Timeout of the download of an index.
const INDEX_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct ForeignImages {
    pub(crate) fetcher: Fetcher,
    pub(crate) foreign: Writer<ForeignReleases>,
}

impl Task for ForeignImages {
    const NAME: &'static str = "foreign-images";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut releases = self.fetcher.releases.clone();
        loop {
            let all = releases.all();
            let mut has_failed = false;
            self.foreign.update(|images| images.retain(|id, _| all.contains_key(id)));
            for known in all.values().filter(|known| foreign::is_release(&known.release)) {
                if !self.foreign.get().contains_key(&known.id)
                    && let Err(error) = self.learn(known).await
                {
                    tracing::warn!("cannot download the image {}: {error:#}", known.release.name);
                    has_failed = true;
                }
            }
            let Releases { own, held } = &mut releases;
            tokio::select! {
                () = any_change([own, held]) => {}
                () = sleep(RETRY), if has_failed => {}
            }
        }
    }
}

impl ForeignImages {
    /// Reads the manifest and the index of a release.
    async fn learn(&self, known: &Shared<KnownRelease>) -> anyhow::Result<()> {
        let store = self.fetcher.store.clone();
        let release = known.release.clone();
        self.fetcher.prefetch(&release.first_stage).await?;
        let index = timeout(INDEX_TIMEOUT, self.fetcher.index(release.root, Priority::Prefetch)).await;
        let index = index.ok().context("no node has sent its index")??;
        let manifest = tokio::task::spawn_blocking(move || Manifest::of(&store, &release)).await??;
        let image = Shared::new(ForeignImage { known: known.clone(), manifest, index });
        self.foreign.update(|images| {
            images.insert(known.id, image);
        });
        Ok(())
    }
}

/// Returns the foreign release `id` if this node can serve its files now.
///
/// # Errors
/// Why it cannot, in words for a console.
pub(crate) fn servable(
    images: &Reader<ForeignReleases>,
    store: &Store,
    holders: &Holders,
    id: ObjectId,
) -> anyhow::Result<Shared<ForeignImage>> {
    let image =
        images.read(|all| all.get(&id).cloned()).context("this node has not received the image yet")?;
    let release = &image.known.release;
    let blob = image.index.blob();
    ensure!(
        store.blob(&blob).is_some_and(|blob| blob.is_complete())
            || !holders.of_release(&image.known).is_empty(),
        "no node that is online has the files of {}@{}",
        release.name,
        release.version
    );
    Ok(image)
}
