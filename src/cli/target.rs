//! The fabric that an operator's command reads and changes: through this machine's node, or in the fabric's own store
//! if no node has it open.

use std::path::{Path, PathBuf};
use std::time::Duration;

use fabric::store::{LockMode, Store, StoreError, StoreOptions};
use fabric::trust::TrustRoot;
use model::home::Home;
use model::publish::{self, Fabric, Publication, Published};
use model::secure_boot::certificate;
use model::settings::not_restored;
use node::control::status::Status;
use node::control::{NodeFabric, Request, ask_node, is_served, socket_path};
use serde::de::DeserializeOwned;

use super::args::{FabricArgs, NodeArgs};
use super::boot_warnings;
use super::convert::convert_old;

/// How long a node may take to hash and store a new image: a root of some gigabytes on a slow disk.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long a command waits for another one that writes to the store.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Options of commands that read or change a fabric.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct TargetArgs {
    #[command(flatten)]
    pub(super) common: FabricArgs,
    #[command(flatten)]
    pub(super) node: NodeArgs,
}

impl TargetArgs {
    pub(super) fn home(&self) -> anyhow::Result<Home> {
        self.common.home()
    }

    /// Reads the fabric as it is now.
    pub(super) fn open(&self) -> anyhow::Result<Fabric> {
        let trust_root = match self.home()?.trust_root() {
            Ok(trust_root) => trust_root,
            Err(error) => return self.open_node().ok_or(error),
        };
        let path = match self.node(&trust_root)? {
            Some(path) => path,
            None => self.common.path()?,
        };
        if self.common.store.is_none() && !Store::exists(&path) {
            anyhow::bail!(not_restored(self.home()?.path()));
        }
        convert_old(&self.home()?, &path)?;
        Fabric::of(Store::open_reader(&path, StoreOptions::default())?, trust_root)
    }

    /// Reads the fabric of this machine's node, for machines without a fabric directory.
    fn open_node(&self) -> Option<Fabric> {
        let NodeFabric { trust_root, store } = self.node.ask(&Request::Fabric, None).ok()?;
        Fabric::of(Store::open_reader(&store, StoreOptions::default()).ok()?, trust_root).ok()
    }

    /// Returns the answer of this machine's node; `None` if there is no node of the `fabric`.
    pub(super) fn ask_node<T: DeserializeOwned>(
        &self,
        fabric: &Fabric,
        request: &Request,
    ) -> anyhow::Result<Option<T>> {
        let node = self.node(&fabric.trust_root)?;
        node.map(|_| self.node.ask(request, None)).transpose()
    }

    /// Returns the status of this machine's node; `None` if there is no node of the `fabric`.
    pub(super) fn status(&self, fabric: &Fabric) -> anyhow::Result<Option<Status>> {
        let node = self.node(&fabric.trust_root)?;
        node.map(|_| ask_node(&self.node.state, &Request::Status, None)).transpose()
    }

    /// Refuses a node of another fabric, for commands that take their machines from this machine's node.
    pub(super) fn refuse_other_node(&self, fabric: &Fabric) -> anyhow::Result<()> {
        let Some(other) = self.other_node(fabric) else { return Ok(()) };
        anyhow::bail!("{other}: name its directory with --fabric, or this fabric's node with --state")
    }

    /// Describes this machine's node if it belongs to another fabric.
    fn other_node(&self, fabric: &Fabric) -> Option<String> {
        let node: NodeFabric = self.node.ask(&Request::Fabric, None).ok()?;
        (node.trust_root != fabric.trust_root).then(|| {
            format!("the node on this machine runs another fabric, with the store {}", node.store.display())
        })
    }

    /// Publishes what an operator signed for `fabric`, and warns of what that changes for machines with Secure Boot.
    pub(super) fn publish(&self, fabric: &Fabric, publication: Publication) -> anyhow::Result<Published> {
        let known = certificate(&fabric.heads).map(|_| boot_warnings::list(fabric));
        publication.check_conflicts(fabric, &self.open()?.heads)?;
        let published = self.deliver(fabric, publication)?;
        if let Some(known) = known
            && let Ok(changed) = self.open()
        {
            for warning in boot_warnings::list(&changed).iter().filter(|warning| !known.contains(warning)) {
                eprintln!("Warning: {warning}");
            }
        }
        Ok(published)
    }

    fn deliver(&self, fabric: &Fabric, publication: Publication) -> anyhow::Result<Published> {
        // The node may have started or ended since the fabric was read.
        if self.node(&fabric.trust_root)?.is_some() {
            return self.node.ask(&Request::Publish(publication), Some(PUBLISH_TIMEOUT));
        }
        if let Some(other) = self.other_node(fabric) {
            eprintln!(
                "Warning: {other}. This change is in {}, and does not reach it.",
                fabric.store.path().display()
            );
        }
        let options = StoreOptions { lock: LockMode::Wait(LOCK_TIMEOUT), ..StoreOptions::default() };
        let store = Store::open(fabric.store.path(), options).map_err(|error| match error {
            StoreError::Locked { .. } => {
                anyhow::anyhow!(
                    "{error}; if that is a node, name its state directory with --state, or use sudo"
                )
            }
            error => error.into(),
        })?;
        publish::publish(&store, fabric.trust_root, &publication)
    }

    /// Returns the store of this machine's node, if it belongs to the fabric and no other store was named.
    fn node(&self, trust_root: &TrustRoot) -> anyhow::Result<Option<PathBuf>> {
        // The node of another user does not concern a fabric that this user made.
        if !is_served(&socket_path(&self.node.state)).unwrap_or(false) {
            return Ok(None);
        }
        let node: NodeFabric = self.node.ask(&Request::Fabric, None)?;
        let is_same =
            |named: &Path| std::fs::canonicalize(named).ok() == std::fs::canonicalize(&node.store).ok();
        let is_meant = self.common.store.as_deref().is_none_or(is_same);
        Ok((node.trust_root == *trust_root && is_meant).then_some(node.store))
    }
}
