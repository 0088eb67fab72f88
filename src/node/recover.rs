//! Downloads a fabric from its running machines: signed heads, settings with their history, rollouts, images.
//!
//! Everything is verified, as on a node. Machines keep only the images that they need, so some may be missing.

pub(crate) mod visitor;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use fabric::content::{BlobIndex, BlobRef, IndexObject};
use fabric::exchange::Priority;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::store::Store;
use fabric::swarm::{MemberInfo, ObjectError};
use fabric::trust::{Head, Operator, Release, SignedRelease, SignedSettings, TrustRoot};
use futures::future::try_join_all;
use model::settings::{MAX_EARLIER, remember_settings};
use operator::home::Bars;
use operator::home::peers::{KnownPeers, address_of};
use operator::publish::{Fabric, follow_heads};
use tokio::time::{Instant, sleep, timeout};

use crate::topic::HOLDERS;
use crate::transfer::copies::{Copies, Reports, Root};
use crate::transfer::objects;
use visitor::TemporaryNode;

/// How long the signed heads or one object may take to arrive.
const OBJECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval of checks whether the signed heads have arrived.
const POLL: Duration = Duration::from_millis(100);
/// A blob counts as lost when nothing of it has arrived for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of passes. Another one follows if operators, or a peer that connects later, bring newer heads.
const MAX_PASSES: usize = 3;
/// The error when no peer is left.
const ALONE: &str = "the connection to the fabric's machines was lost: run the command again";

/// Adds to `store` what the machine at `peer` and its peers have of the operator's fabric.
///
/// # Errors
/// If no machine of the fabric answers, or none has its settings.
pub async fn download(
    store: &Store,
    operator: &Operator,
    peer: SocketAddr,
    bars: Bars<'_>,
) -> anyhow::Result<()> {
    let fabric = Fabric::of(store.clone(), operator.trust_root())?;
    let visitor = TemporaryNode::join(&fabric, operator, peer).await?;
    let mut heads = Download { visitor: &visitor, store, trust_root: fabric.trust_root, bars }.run().await;
    // The next `up` then finds the fabric too.
    let members = visitor.swarm.members();
    let others = members.iter().filter(|member| member.node != visitor.swarm.node()).filter_map(address_of);
    let known = KnownPeers::read(store.path()).unwrap_or_default().updated(others);
    if heads.is_ok()
        && let Some(known) = known
        && let Err(error) = known.write(store.path())
    {
        tracing::warn!("{error:#}; `bootfabric up` may need --peer");
    }
    visitor.leave(heads.as_mut().ok()).await;
    follow_heads(store, fabric.trust_root, &heads?, &[]).map(drop)
}

struct Download<'a> {
    visitor: &'a TemporaryNode,
    store: &'a Store,
    trust_root: TrustRoot,
    bars: Bars<'a>,
}

impl Download<'_> {
    /// Returns the signed heads whose content it has downloaded.
    async fn run(&self) -> anyhow::Result<Heads> {
        let mut heads = Heads::default();
        for _ in 0..MAX_PASSES {
            let newest = self.heads().await?;
            if newest.epoch() == heads.epoch() {
                return Ok(newest);
            }
            heads = newest;
            self.find_holders().await;
            tokio::try_join!(self.settings(&heads), self.rollouts(&heads), self.images(&heads))?;
        }
        Ok(heads)
    }

    async fn heads(&self) -> anyhow::Result<Heads> {
        let swarm = &self.visitor.swarm;
        let deadline = Instant::now() + OBJECT_TIMEOUT;
        while !swarm.has_caught_up().await {
            if Instant::now() >= deadline {
                ensure!(!swarm.peers().is_empty(), ALONE);
                tracing::warn!(
                    "some machines did not answer: `bootfabric up` fetches any newer changes from them"
                );
                break;
            }
            sleep(POLL).await;
        }
        let heads = swarm.heads(Heads::clone);
        ensure!(
            heads.object(Head::CONFIG).is_some(),
            "that machine does not know the fabric's settings: name another"
        );
        Ok(heads)
    }

    /// Connects to one machine for each release that machines run: in a large fabric, no peer may have it.
    async fn find_holders(&self) {
        let members = self.visitor.swarm.members();
        let holders = members.iter().filter_map(|member| Some((member.release?, member.swarm_address()?)));
        let holders: BTreeMap<_, _> = holders.collect();
        for address in holders.into_values() {
            self.visitor.swarm.dial(address).await;
        }
        self.visitor.swarm.more_peers().await;
    }

    /// Downloads the active settings with their configuration, and as many earlier ones as machines kept.
    async fn settings(&self, heads: &Heads) -> anyhow::Result<()> {
        let mut next = heads.object(Head::CONFIG);
        for age in 0..MAX_EARLIER {
            let Some(id) = next else { break };
            let mut found = None;
            if let Some(signed) = self.object(id).await? {
                let settings = SignedSettings::decode(&signed)?.verify(&self.trust_root)?;
                let is_complete = match settings.configuration {
                    Some(configuration) => self.object(configuration).await?.is_some(),
                    None => true,
                };
                if is_complete {
                    found = Some(settings);
                }
            }
            let Some(settings) = found else {
                ensure!(
                    age > 0,
                    "no machine sent the active configuration: try again, or name another machine"
                );
                break;
            };
            remember_settings(self.store, id, &settings)?;
            next = settings.previous;
        }
        Ok(())
    }

    /// Downloads the rollouts, and the revocations of signed images.
    async fn rollouts(&self, heads: &Heads) -> anyhow::Result<()> {
        try_join_all(model::secure_boot::revocations(heads).into_iter().map(|(_, id)| self.object(id)))
            .await?;
        for id in heads.below(rollout::HEAD).filter_map(|known| known.head.object()) {
            if self.object(id).await?.is_some() {
                // The name under which a node keeps it.
                self.store.set_head(&format!("rollout.{id}"), &id)?;
            }
        }
        Ok(())
    }

    async fn images(&self, heads: &Heads) -> anyhow::Result<()> {
        let ids: BTreeSet<ObjectId> = model::builds::releases(heads).collect();
        // All at once, because it takes seconds to find that no machine has an object.
        let objects = try_join_all(ids.iter().map(|id| self.object(*id))).await?;
        let mut releases: BTreeMap<ObjectId, Release> = BTreeMap::new();
        for (id, signed) in ids.into_iter().zip(objects) {
            if let Some(signed) = signed {
                releases.insert(id, SignedRelease::decode(&signed)?.verify(&self.trust_root)?);
            }
        }
        let indexes: BTreeSet<ObjectId> =
            releases.values().flat_map(Release::blobs).map(|blob| blob.index).collect();
        try_join_all(indexes.into_iter().map(|id| self.object(id))).await?;
        // One after the other, so that a version reuses the chunks of the previous one.
        let mut tried = HashSet::new();
        for (id, release) in &releases {
            let holders = self.holders(&Root::of(*id, release)).await;
            for (role, blob) in release.roles() {
                let is_new = tried.insert(blob.blob);
                if !is_new {
                    continue;
                }
                let title = format!("{}@{} {role}", release.name, release.version);
                self.blob(blob, &holders, &title)
                    .await
                    .with_context(|| format!("cannot download {title}"))?;
            }
        }
        Ok(())
    }

    /// Returns the nodes to ask for the blobs of the release with this root, if no peer has them.
    async fn holders(&self, root: &Root) -> Vec<MemberInfo> {
        let swarm = &self.visitor.swarm;
        let reports = Reports::new(&swarm.records(HOLDERS).await);
        let copies = Copies { root, nodes: &swarm.members(), reports: &reports };
        copies.sources(swarm.node(), "").into_iter().cloned().collect()
    }

    /// Returns an object, which it adds to the store; `None` if no machine has it.
    async fn object(&self, id: ObjectId) -> anyhow::Result<Option<Bytes>> {
        if let Some(object) = self.store.object(&id) {
            return Ok(Some(object));
        }
        let peers = self.visitor.peers.clone();
        let deadline = Instant::now() + OBJECT_TIMEOUT;
        match objects::download(&self.visitor.swarm, id, None, peers, deadline).await {
            Ok(object) => {
                self.store.put_object(&object)?;
                Ok(Some(object))
            }
            Err(ObjectError::NotFound { .. }) if *self.visitor.peers.borrow() > 0 => Ok(None),
            Err(_) => bail!(ALONE),
        }
    }

    /// Downloads a blob whose index object is in the store, if the machines have all of it.
    async fn blob(&self, reference: &BlobRef, holders: &[MemberInfo], title: &str) -> anyhow::Result<()> {
        if self.store.blob(&reference.blob).is_some_and(|blob| blob.is_complete()) {
            return Ok(());
        }
        let Some(object) = self.store.object(&reference.index) else { return Ok(()) };
        if let IndexObject::IndexBlob(index) = reference.index_from(&object)? {
            self.fetch(index, holders, &|_| ()).await?;
        }
        let Some(index) = self.store.index(reference) else { return Ok(()) };
        self.fetch(BlobIndex::clone(&index), holders, &(self.bars)(title, reference.size)).await
    }

    /// Fetches the blob of `index`. If it stalls, removes the part that arrived.
    async fn fetch(&self, index: BlobIndex, holders: &[MemberInfo], bar: &dyn Fn(u64)) -> anyhow::Result<()> {
        let id = index.blob();
        let size = index.size();
        let fetch = self.visitor.exchange.fetch(index, Priority::Root).await?;
        let mut progress = fetch.progress();
        let mut held = 0;
        let mut complete = pin!(self.visitor.distant.complete(&fetch, Priority::Root, || holders.to_vec()));
        loop {
            let more = async { progress.wait_for(|now| now.bytes > held).await.map(|now| now.bytes) };
            tokio::select! {
                biased;
                done = &mut complete => {
                    done?;
                    bar(size);
                    return Ok(());
                }
                more = timeout(STALL_TIMEOUT, more) => match more {
                    Ok(bytes) => held = bytes?,
                    // The last chunk has arrived, and a slow disk is still flushing.
                    Err(_) if held == size => {}
                    Err(_) => break,
                },
            }
            bar(held);
        }
        ensure!(*self.visitor.peers.borrow() > 0, ALONE);
        self.visitor.exchange.forget(id).await;
        self.store.forget(&id)?;
        Ok(())
    }
}
