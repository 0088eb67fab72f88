//! Keeps DHCP from offering a file of `loaders` that this node cannot serve, such as one of another node's `up --files`.
//!
//! [`MissingFiles`] reads `settings`, `release`, `held`, `members`, `services` and the topic of files. It writes no
//! subject: it tells other nodes which of these files this one has, and its DHCP service where the rest are.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use compact::SortedSet;
use fabric::id::Hash;
use model::secure_boot::SHIM;
use pxe::dhcp::loader;
use tokio::time::sleep;

use super::files::loader_names;
use super::own_files::OwnFiles;
use super::route::Route;
use super::shim::SHIM_FILE;
use super::signed_image::is_boot_file;
use crate::content::holders::{self, FileHolders};
use crate::subjects::{ActiveSettings, Member, Reader, Releases, Services, Shared, any_change};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::{SwarmView, Topic};

/// How often a node with its own files looks whether they have come or gone.
const POLL: Duration = Duration::from_secs(1);

pub(crate) struct MissingFiles {
    pub(crate) own: Option<OwnFiles>,
    pub(crate) swarm: Arc<dyn SwarmView>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) releases: Releases,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) services: Reader<Services>,
    pub(crate) holders: Topic<FileHolders>,
}

impl Task for MissingFiles {
    const NAME: &'static str = "missing-files";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut before = loader::MissingFiles::new();
        loop {
            let active = self.settings.known().await;
            let names = active.configuration.loader_files();
            let missing = self.locate(&names).await;
            for (name, holder) in &missing {
                let is_new = before.get(name) != Some(holder);
                if holder.is_none() && is_new {
                    tracing::warn!("no known node has the loader `{name}`, so its machines get no boot file");
                }
            }
            if let Some(dhcp) = self.services.get().dhcp {
                // Fails if the service has ended.
                let _ = dhcp.handle.set_missing_files(missing.clone()).await;
            }
            before = missing;
            let polls = self.own.is_some();
            let Self { settings, releases: Releases { own, held }, members, services, holders, .. } = self;
            if names.is_empty() {
                any_change([settings]).await;
                continue;
            }
            tokio::select! {
                () = any_change([settings, own, held, members, services, holders]) => {}
                () = sleep(POLL), if polls => {}
            }
        }
    }
}

impl MissingFiles {
    /// Announces those of the files that are in this node's directory, and returns those that it cannot serve.
    async fn locate(&self, names: &SortedSet<&str>) -> loader::MissingFiles {
        let mut held = SortedSet::new();
        let mut missing = loader::MissingFiles::new();
        for &written in names {
            // A client decodes or fills in such a name, so the file that it will request is not known.
            if written.contains(['%', '$']) {
                continue;
            }
            let name = written.replace('\\', "/").trim_start_matches('/').to_owned();
            let hash = Hash::of(name.as_bytes());
            if self.is_own(&name).await {
                held.insert(hash);
            } else if !self.is_built_in(&name) {
                missing.insert(written.to_owned(), self.holder_of(hash).await);
            }
        }
        holders::announce(&self.holders, self.swarm.node(), &held).await;
        missing
    }

    /// Returns the lowest address of another node that is online, and has the file whose name has this `hash`.
    async fn holder_of(&self, hash: Hash) -> Option<Ipv4Addr> {
        let mut holders = self.holders.read().await.of(hash);
        holders.remove(&self.swarm.node());
        self.swarm.members().iter().filter(|it| holders.contains(&it.node)).map(|it| it.address).min()
    }

    async fn is_own(&self, name: &str) -> bool {
        let Some(own) = &self.own else { return false };
        for name in loader_names(name).collect::<Vec<_>>() {
            if let Ok(Some(_)) = own.open(name).await {
                return true;
            }
        }
        false
    }

    /// Whether the name is a route, or a loader of an image that is here.
    fn is_built_in(&self, name: &str) -> bool {
        !matches!(Route::of(name), Route::File(_))
            || is_boot_file(name)
            || name == SHIM_FILE && self.releases.loader(SHIM).is_some()
            || loader_names(name).any(|name| self.releases.loader(name).is_some())
    }
}
