//! Publishing for an operator: the node stores what a command built and signed, applies it, and passes it on.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use fabric::exchange::ExchangeHandle;
use fabric::heads::{Heads, KnownHead, may_lose};
use fabric::id::{BlobId, ObjectId};
use fabric::store::Store;
use fabric::swarm::{MemberInfo, SwarmHandle};
use fabric::trust::{DatedHead, Head, History, TrustRoot};
use model::settings::SETTINGS_HEAD;
use operator::publish::{Progress, Publication, Published, add_content, follow_heads, make_room, save};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::heads::{self, HeadsLock};
use super::settings::SettingsClient;
use crate::content::choice::Catalog;
use crate::subjects::{KnownRelease, Reader, Shared};

/// How long another operator's head of the same generation may take to arrive.
const CONFLICT_WINDOW: Duration = Duration::from_millis(300);
/// How long a node without peers waits for one that it expects: it has just started, or has admitted a machine.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long after its start a node may still find the peers that it has had.
const JOIN_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for the heads and records of peers. It is long enough to notice that a peer has just died.
const CATCH_UP: Duration = Duration::from_secs(20);
/// Interval between checks whether heads, records or objects have arrived from peers.
const POLL: Duration = Duration::from_millis(20);

/// Whether a node knows what the rest of its fabric knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Contact {
    /// The node's peers answer, and the node's store has what they have.
    Current,
    /// The node has never seen another node.
    First,
    /// The node has had peers, or its store was restored. No peer answers, or their data has not arrived.
    CutOff,
}

/// How far a change has come. Field names are an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reach {
    /// The peers that have confirmed its arrival.
    pub confirmed: usize,
    /// The other nodes that are online. The peers pass the change on to them.
    pub online: usize,
}

impl Reach {
    pub(crate) fn new(swarm: &SwarmHandle, confirmed: usize) -> Self {
        // A machine that has just rebooted is listed under its old key too.
        let addresses: HashSet<_> = swarm.members().iter().map(MemberInfo::swarm_address).collect();
        Self { confirmed, online: addresses.len().saturating_sub(1).max(confirmed) }
    }
}

/// A node's answer to a publication.
#[derive(Debug, Serialize, Deserialize)]
pub struct Delivered {
    /// What changed in the node's store.
    #[serde(flatten)]
    pub published: Published,
    /// How far the change has come.
    pub reach: Reach,
}

/// Carries out an operator's publications.
///
/// It writes no subject (a channel of state that the node's tasks share). The tasks that write subjects learn of the
/// new heads from the swarm.
pub(crate) struct Publisher {
    pub(crate) store: Store,
    pub(crate) swarm: SwarmHandle,
    pub(crate) exchange: ExchangeHandle,
    pub(crate) trust_root: TrustRoot,
    pub(crate) lock: HeadsLock,
    pub(crate) settings: SettingsClient,
    pub(crate) catalog: Catalog,
    pub(crate) release: Reader<Option<Shared<KnownRelease>>>,
    /// The number of connected nodes.
    pub(crate) connected: Reader<usize>,
    pub(crate) has_known_peers: Reader<bool>,
    pub(crate) started: Instant,
    /// The lock that lets one publication at a time change the store, from `make_room` until `follow_heads` has ended.
    pub(crate) turn: Arc<Mutex<()>>,
}

impl Publisher {
    /// Brings the store up to date for a command that is about to sign.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub(crate) async fn catch_up(&self) -> anyhow::Result<Contact> {
        if self.has_known_peers.get() {
            let _ = timeout_at(self.started + JOIN_TIMEOUT, self.connected.until(|peers| *peers > 0)).await;
        }
        let contact = if self.swarm.peers().is_empty() && !self.has_known_peers.get() {
            Contact::First
        } else if self.swarm.is_in_contact().await && timeout(CATCH_UP, self.receive()).await.is_ok() {
            // A timeout is no error: the objects may be lost, and only a new change can replace them.
            let _ = timeout(PEER_TIMEOUT, self.receive_objects()).await;
            Contact::Current
        } else {
            Contact::CutOff
        };
        heads::save(&self.store, &self.swarm, &self.lock).await?;
        Ok(contact)
    }

    /// Waits for the heads and the records of all peers.
    async fn receive(&self) {
        while !self.swarm.has_caught_up().await {
            sleep(POLL).await;
        }
        while !self.swarm.has_all_records().await {
            sleep(POLL).await;
        }
    }

    /// Waits for the settings and the rollouts that the heads name.
    async fn receive_objects(&self) {
        let is_complete = |heads: &Heads| {
            let mut rollouts = heads.below(rollout::HEAD).filter_map(|known| known.head.object());
            let settings = self.store.head(SETTINGS_HEAD).ok().flatten();
            heads.object(Head::CONFIG) == settings && rollouts.all(|id| self.store.object(&id).is_some())
        };
        while !self.swarm.heads(is_complete) {
            sleep(POLL).await;
        }
    }

    /// Publishes what an operator signed.
    ///
    /// # Errors
    /// If another operator was quicker, something is missing, or the store cannot be written.
    pub(crate) async fn publish(&self, publication: Publication) -> anyhow::Result<Delivered> {
        let delivered = self.deliver(publication).await;
        if delivered.is_err() {
            // If another change has won, the command reads it from the store.
            let _ = heads::save(&self.store, &self.swarm, &self.lock).await;
        }
        delivered
    }

    /// Stores the content and the heads of `publication`, sends the heads to the peers, and counts their confirmations.
    async fn deliver(&self, publication: Publication) -> anyhow::Result<Delivered> {
        let signed: Vec<Bytes> = publication.heads.iter().cloned().map(Bytes::from).collect();
        let publication = Arc::new(publication);
        let turn = self.turn.lock().await;
        let mut published = self.make_room(Arc::clone(&publication)).await?;
        let progress = published.progress();
        let explain = |error| progress.explain(error);
        published.added = self.add_content(Arc::clone(&publication)).await.map_err(explain)?;
        let awaiting_admission = self.swarm.waiting();
        self.put_in_force(publication, &signed).await.map_err(explain)?;

        let cleanup = self.apply(&published.added, turn).await;
        published.extend(cleanup.map_err(|error| Progress::InForce.explain(error))?);
        // A node without peers waits for one if it has had peers before, or if the heads now admit a waiting machine.
        if self.has_known_peers.get()
            || awaiting_admission.iter().any(|machine| self.swarm.heads(|heads| heads.admits(machine.node)))
        {
            let _ = timeout(PEER_TIMEOUT, self.connected.until(|peers| *peers > 0)).await;
        }
        self.check_outcome(&signed).await?;
        let reach = Reach::new(&self.swarm, self.swarm.confirm_heads(&signed).await);
        Ok(Delivered { published, reach })
    }

    /// Returns the releases that machines boot, and this node's own.
    fn in_use(&self) -> Vec<ObjectId> {
        let own = self.release.get().map(|known| known.id);
        self.catalog.images_in_use().into_iter().flatten().chain(own).collect()
    }

    /// Frees space on a full disk: deletes the files of the versions that `publication` removes, unless they are in use.
    async fn make_room(&self, publication: Arc<Publication>) -> anyhow::Result<Published> {
        let store = self.store.clone();
        let trust_root = self.trust_root;
        let heads = self.swarm.heads(Heads::clone);
        let in_use = self.in_use();
        let done =
            tokio::task::spawn_blocking(move || make_room(&store, trust_root, &heads, &publication, &in_use))
                .await??;
        self.forget(&done.removed).await;
        Ok(done)
    }

    async fn add_content(&self, publication: Arc<Publication>) -> anyhow::Result<Vec<BlobId>> {
        let store = self.store.clone();
        let trust_root = self.trust_root;
        let mut heads = self.swarm.heads(Heads::clone);
        tokio::task::spawn_blocking(move || add_content(&store, &mut heads, &trust_root, &publication))
            .await?
    }

    /// Stores the heads, and only then passes them on: nothing takes them back from other nodes.
    async fn put_in_force(&self, publication: Arc<Publication>, signed: &[Bytes]) -> anyhow::Result<()> {
        let _lock = self.lock.lock().await;
        let store = self.store.clone();
        let mut heads = self.swarm.heads(Heads::clone);
        let write = move || {
            publication.merge_into(&mut heads)?;
            save(&store, &heads, &[])
        };
        tokio::task::spawn_blocking(write).await??;
        Ok(self.swarm.put_heads(signed).await?)
    }

    /// Removes the releases that are no longer needed, serves the `added` blobs to peers, and applies the current settings.
    /// Returns what it has removed from the store.
    async fn apply(&self, added: &[BlobId], turn: MutexGuard<'_, ()>) -> anyhow::Result<Published> {
        let lock = self.lock.lock().await;
        let store = self.store.clone();
        let trust_root = self.trust_root;
        let heads = self.swarm.heads(Heads::clone);
        let config = heads.object(Head::CONFIG);
        let in_use = self.in_use();
        let done =
            tokio::task::spawn_blocking(move || follow_heads(&store, trust_root, &heads, &in_use)).await??;
        drop((lock, turn));
        self.forget(&done.removed).await;
        for blob in added {
            self.exchange.seed(blob).await?;
        }
        if let Some(config) = config {
            self.settings.ask(config).await??;
        }
        Ok(done)
    }

    async fn forget(&self, blobs: &[BlobId]) {
        for blob in blobs {
            self.exchange.forget(*blob).await;
        }
    }

    /// Fails if another operator signed one of these heads concurrently, and that version won.
    async fn check_outcome(&self, signed: &[Bytes]) -> anyhow::Result<()> {
        if self.swarm.peers().is_empty() {
            return Ok(());
        }
        sleep(CONFLICT_WINDOW).await;
        for bytes in signed.iter().filter(|bytes| !may_lose(bytes)) {
            let DatedHead { head, basis, .. } = DatedHead::read(bytes)?;
            let history = basis.map_or_else(|| History::unknown_before(&head), |basis| basis.history);
            // The change stands if the current head has the same target, or if the history of that head includes the change.
            let keeps_it = |known: &KnownHead| {
                known.head.target == head.target || known.basis.history.includes(&history)
            };
            ensure!(
                self.swarm.heads(|heads| heads.get(&head.name).is_some_and(keeps_it)),
                "another operator changed `{}` at the same time, and that change won: `bootfabric log` shows both",
                head.name
            );
        }
        Ok(())
    }
}
