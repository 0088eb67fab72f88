//! Keeps DHCP from offering a configured loader that this node cannot serve, such as a file of another node's `up --files`.
//!
//! [`MissingFiles`] reads `settings`, `release`, `held`, `members`, `services` and the records of which node has which file.
//! It writes no subject (channel of node state). It announces this node's files, and tells its DHCP service where the rest are.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use fabric::id::Hash;
use operator::cold_start::loaders::{file_to_find, loader_names, requested_name};
use pxe::dhcp::loader;
use tokio::time::sleep;

use crate::content::holders::{self, FileHolders};
use crate::serve::own_files::OwnFiles;
use crate::subjects::{ActiveSettings, Member, Reader, Releases, Services, Shared, any_change};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::{SwarmView, Topic};

/// How often a node with its own files looks whether they have come or gone.
const POLL: Duration = Duration::from_secs(1);

pub(crate) struct MissingFiles {
    pub(crate) finder: FileFinder,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) releases: Releases,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) services: Reader<Services>,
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
            let polls = self.finder.own.is_some();
            let Self { settings, releases: Releases { own, held }, members, services, finder } = self;
            if names.is_empty() {
                any_change([settings]).await;
                continue;
            }
            tokio::select! {
                () = any_change([settings, own, held, members, services, &mut finder.holders]) => {}
                () = sleep(POLL), if polls => {}
            }
        }
    }
}

impl MissingFiles {
    /// Announces which of the loaders `names` are in this node's `up --files` directory.
    /// Returns the loaders that this node cannot serve, each with the address of a node that can, if there is one.
    async fn locate(&self, names: &BTreeSet<&str>) -> loader::MissingFiles {
        let mut held = BTreeSet::new();
        let mut missing = loader::MissingFiles::new();
        for &written in names {
            if let Some(name) = requested_name(written)
                && self.finder.is_own(&name).await
            {
                held.insert(Hash::of(name.as_bytes()));
            } else if let Some(name) = file_to_find(written, |name| self.releases.loader(name).is_some()) {
                missing.insert(written.to_owned(), self.finder.holder_of(&name).await);
            }
        }
        holders::announce(&self.finder.holders, self.finder.swarm.node(), &held).await;
        missing
    }
}

/// Finds the files of `up --files`, on this node and on others.
pub(crate) struct FileFinder {
    pub(crate) own: Option<OwnFiles>,
    pub(crate) swarm: Arc<dyn SwarmView>,
    pub(crate) holders: Topic<FileHolders>,
}

impl FileFinder {
    /// Whether a node that is online has the file that is `written` like this in `loaders`.
    ///
    /// Other nodes announce only the files that the active configuration names.
    pub(crate) async fn is_served(&self, written: &str) -> bool {
        let Some(name) = requested_name(written) else { return false };
        self.is_own(&name).await || self.holder_of(&name).await.is_some()
    }

    /// Returns the lowest address of another node that is online, and has the file `name`.
    async fn holder_of(&self, name: &str) -> Option<Ipv4Addr> {
        let mut holders = self.holders.read().await.of(Hash::of(name.as_bytes()));
        holders.remove(&self.swarm.node());
        let members = self.swarm.members();
        members.iter().filter(|member| holders.contains(&member.node)).map(|member| member.address).min()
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
}
