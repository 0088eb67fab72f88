//! Speeds up a slow download with chunks from nodes that have the blob but are not neighbours.
//!
//! The exchange (the usual transfer of chunks) reaches only neighbours, the connected peers. If they send too little, this
//! downloads [directly](super::direct) from the holders, the nodes that [have the content](super::copies). It hands the chunks
//! to the exchange, which passes them on. That needs none of a holder's peer slots, which in a large fabric may all be taken.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::time::Duration;

use fabric::exchange::{ExchangeHandle, Fetch, FetchError, Priority};
use fabric::id::NodeId;
use fabric::store::Blob;
use fabric::swarm::{MemberInfo, NodeKey, SwarmHandle};
use fabric::tls::pass;
use machine::lazy_root::Holder;
use tokio::time::{Instant, sleep};

use super::direct::DirectDownloader;
use super::service::service_for_members;

/// Bytes of one request, about as many as peers ask each other for.
pub(crate) const RUN: u64 = 1 << 20;
/// Neighbours that send fewer bytes than this in a second send too little: 2 Mbit/s.
const LEAST_RATE: u64 = 250_000;
/// The time over which that rate is measured, and after which a direct download checks whether it is still needed.
const WINDOW: Duration = Duration::from_secs(1);
/// Windows in a row with too little, after which a node downloads directly although a neighbour should supply it.
const MAX_POOR_WINDOWS: u32 = 15;
/// Holders that a node dials if none of them answers over HTTP.
const DIALLED: usize = 2;

/// Downloads from holders that are not neighbours. Cheap to clone.
#[derive(Clone)]
pub(crate) struct DistantFetcher {
    pub(crate) swarm: SwarmHandle,
    pub(crate) exchange: ExchangeHandle,
    pub(crate) key: NodeKey,
}

/// The bytes that each holder has sent directly.
pub(crate) type Received = BTreeMap<NodeId, u64>;

impl DistantFetcher {
    /// Waits until `fetch` is complete. `sources` returns the nodes that have its blob, best first.
    ///
    /// # Errors
    /// As [`Fetch::wait`].
    pub(crate) async fn complete(
        &self,
        fetch: &Fetch,
        priority: Priority,
        sources: impl Fn() -> Vec<MemberInfo>,
    ) -> Result<Received, FetchError> {
        let mut received = Received::new();
        tokio::select! {
            biased;
            done = fetch.wait() => drop(done?),
            Err(error) = self.help(fetch.blob(), priority, sources, &mut received) => return Err(error),
        }
        Ok(received)
    }

    /// Makes peers of the first `holders`, if they have a place for this node.
    pub(crate) async fn dial(&self, holders: &[MemberInfo]) {
        for address in holders.iter().filter_map(MemberInfo::swarm_address).take(DIALLED) {
            self.swarm.try_address(address).await;
        }
    }

    /// Downloads directly whenever the neighbours send too little. Returns only if the store fails.
    async fn help(
        &self,
        blob: &Blob,
        priority: Priority,
        sources: impl Fn() -> Vec<MemberInfo>,
        received: &mut Received,
    ) -> Result<(), FetchError> {
        let mut direct = DirectDownloader::default();
        let mut poor_windows = 0;
        loop {
            let before = blob.held_bytes();
            sleep(WINDOW).await;
            let is_poor = blob.held_bytes().saturating_sub(before) < LEAST_RATE * WINDOW.as_secs();
            poor_windows = if is_poor { poor_windows + 1 } else { 0 };
            if poor_windows < self.allowed_poor_windows(blob, priority).await {
                continue;
            }
            loop {
                let holders = self.without_peers(sources());
                let before = blob.held_bytes();
                let own = self.download(blob, &holders, &mut direct, received).await?;
                if own == 0 {
                    // The swarm's streams are a second way to a holder whose HTTP port is blocked, or that has only parts.
                    self.dial(&holders).await;
                    break;
                }
                let from_neighbours = blob.held_bytes().saturating_sub(before + own);
                if from_neighbours > own {
                    poor_windows = 0;
                    break;
                }
            }
        }
    }

    /// Returns for how many windows the neighbours may send too little.
    ///
    /// When many nodes download at once, only the one with the lowest id among its neighbours starts a direct download early.
    /// So the holders send few copies.
    async fn allowed_poor_windows(&self, blob: &Blob, priority: Priority) -> u32 {
        let holdings = self.exchange.holdings(blob.id()).await;
        let is_near = holdings.iter().any(|holding| holding.chunks == blob.index().count());
        let follows = holdings.iter().any(|holding| holding.fetches && holding.peer < self.swarm.node());
        if is_near && priority == Priority::Prefetch {
            // The prefetch may only be waiting for more urgent downloads.
            u32::MAX
        } else if is_near || follows {
            MAX_POOR_WINDOWS
        } else {
            1
        }
    }

    fn without_peers(&self, mut nodes: Vec<MemberInfo>) -> Vec<MemberInfo> {
        let peers = self.swarm.peers();
        nodes.retain(|node| peers.iter().all(|peer| peer.member.node != node.node));
        nodes
    }

    /// Downloads missing chunks for one window, or until no holder sends any. Returns their bytes.
    async fn download(
        &self,
        blob: &Blob,
        holders: &[MemberInfo],
        direct: &mut DirectDownloader,
        received: &mut Received,
    ) -> Result<u64, FetchError> {
        let mut services = Vec::new();
        for node in holders {
            services.extend(self.service_of(node).map(|service| (service, node.node)));
        }
        direct.set(services.iter().map(|(service, _)| service.clone()).collect());
        let began = Instant::now();
        let mut asked = HashSet::new();
        let mut total = 0;
        // Nodes begin at different places, so that they have something to exchange.
        let mut from = fastrand::u32(..blob.index().count().max(1));
        while total == 0 || began.elapsed() < WINDOW {
            let Some(run) = missing_run(blob, from) else { break };
            let Some(service) = direct.next(&mut asked) else { break };
            let bytes = direct.fetch(service.clone(), blob.index(), run.clone()).await.0.concat();
            if bytes.is_empty() {
                continue;
            }
            match self.exchange.import(blob, run.start, &bytes).await {
                Ok(()) => {}
                Err(fabric::store::WriteError::Store(error)) => return Err(error.into()),
                Err(_) => break,
            }
            if let Some((_, node)) = services.iter().find(|(known, _)| *known == service) {
                *received.entry(*node).or_default() += bytes.len() as u64;
            }
            total += bytes.len() as u64;
            from = run.start;
            asked.clear();
        }
        Ok(total)
    }

    /// Returns the service at which `node` sends blobs to this node.
    pub(crate) fn service_of(&self, node: &MemberInfo) -> Option<Holder> {
        let is_private = self.swarm.is_private();
        let private = if is_private { Some((node.node, pass::sign(&self.key, node.node)?)) } else { None };
        Some(Holder { address: service_for_members(node, is_private), private })
    }
}

/// Returns the next missing chunks at or after the chunk `from`, else the first ones: about [`RUN`] bytes.
fn missing_run(blob: &Blob, from: u32) -> Option<Range<u32>> {
    let have = blob.have();
    let first = (from..have.len()).chain(0..from).find(|chunk| !have.has(*chunk))?;
    let start = blob.index().entry(first)?.range().start;
    let most = blob.index().covering(start..blob.index().size().min(start + RUN)).chunks().end;
    let end = (first..most).find(|chunk| have.has(*chunk)).unwrap_or(most);
    Some(first..end)
}
