//! A temporary node that joins a running fabric to download from it. It boots no machine and needs no privileges.
//!
//! In a private fabric it admits itself under a name of its own, and withdraws that name when it leaves. Its key exists
//! only in memory.
//!
//! Task: one counts the peers; it ends with the swarm.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use fabric::exchange::ExchangeHandle;
use fabric::heads::Heads;
use fabric::peering::{Peering, PeeringEvent};
use fabric::swarm::{
    AdmissionEvent, FabricTag, Incompatibility, MemberInfo, NodeKey, RetentionInfo, Swarm, SwarmConfig,
    SwarmEvent, SwarmHandle,
};
use fabric::trust::{DatedHead, Head, Operator, Signed};
use model::version::Version;
use operator::publish::{Fabric, now};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::topic;
use crate::transfer::bulk::StoredRuns;
use crate::transfer::distant::DistantFetcher;

/// Timeout of the TCP connection, and then of the first greeting.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the withdrawal of the membership may take to reach a peer.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// A temporary node.
pub(crate) struct TemporaryNode {
    pub(crate) swarm: SwarmHandle,
    pub(crate) exchange: ExchangeHandle,
    pub(crate) distant: DistantFetcher,
    /// The number of connected peers.
    pub(crate) peers: watch::Receiver<usize>,
    /// Why the first peer does not accept this node.
    refusals: mpsc::Receiver<&'static str>,
    /// The signed end of its membership in a private fabric.
    withdrawal: Option<Bytes>,
    stop: CancellationToken,
}

impl TemporaryNode {
    /// Joins the swarm of the node at `peer`, and returns when that node has accepted it.
    pub(crate) async fn join(fabric: &Fabric, operator: &Operator, peer: SocketAddr) -> anyhow::Result<Self> {
        let probe = match timeout(JOIN_TIMEOUT, TcpStream::connect(peer)).await {
            Ok(connected) => connected,
            Err(elapsed) => Err(elapsed.into()),
        };
        let mut own = probe.and_then(|stream| stream.local_addr()).map_err(|error| {
            anyhow!(
                "no node answers at {peer} ({error}): name a running machine of the fabric. This computer needs an \
                 address on its network, for example by DHCP"
            )
        })?;
        own.set_port(0);
        // Keys do not say whether their fabric is private. A node answers only one of the two kinds.
        let kinds = match fabric.settings() {
            Ok(settings) => vec![settings.private],
            Err(_) => vec![false, true],
        };
        let mut visitors = Vec::new();
        for private in kinds {
            visitors.push(Self::start(fabric, private.then_some(operator), own, peer).await?);
        }
        let answers = visitors.iter_mut().map(|visitor| Box::pin(visitor.accepted()));
        let first = timeout(JOIN_TIMEOUT, futures::future::select_all(answers)).await;
        let chosen = match first.map(|(answer, number, _)| (answer, number)) {
            Ok((answer, number)) => answer.map(|()| number),
            Err(_) => Err("does not answer as a node of this fabric: are these the keys of another fabric?"),
        };
        let chosen = chosen.map(|number| visitors.swap_remove(number));
        for other in visitors {
            other.stop().await;
        }
        let fabric = fabric.trust_root.fingerprint();
        chosen.map_err(|why| anyhow!("cannot join the fabric {fabric}: the machine at {peer} {why}"))
    }

    /// Starts the node; as a member of a private fabric if there is an `operator` to admit it.
    async fn start(
        fabric: &Fabric,
        operator: Option<&Operator>,
        own: SocketAddr,
        peer: SocketAddr,
    ) -> anyhow::Result<Self> {
        let key = NodeKey::generate();
        let stop = CancellationToken::new();
        let mut heads = fabric.heads.clone();
        // A new name, because the generations of the existing ones are not known yet.
        let name = format!("restore-{}", key.node_id().0.short());
        let mut withdrawal = None;
        if let Some(operator) = operator {
            let sign = |generation, target| {
                let head = DatedHead::new(Head { name: Head::member(&name), generation, target }, now());
                Signed::sign(operator, &head).map(|signed| signed.bytes().clone())
            };
            heads.merge(&sign(1, Some(key.node_id().0))?)?;
            withdrawal = Some(sign(2, None)?);
        }
        // This computer's IPv6 address contains no number, so the node announces no address.
        let number = if let IpAddr::V4(number) = own.ip() { number } else { Ipv4Addr::UNSPECIFIED };
        let config = SwarmConfig {
            key: key.clone(),
            fabric: FabricTag::of(fabric.trust_root.as_bytes()),
            heads,
            listen: vec![own],
            first_peers: vec![peer],
            mdns: false,
            me: MemberInfo {
                keeping: Some(RetentionInfo::default()),
                version: Version::own().announced(),
                ..MemberInfo::new(name, number)
            },
            objects: Arc::new(fabric.store.clone()),
            shutdown: stop.clone(),
        };
        let started = match operator {
            Some(_) => Swarm::start_private(config, 0).await,
            None => Swarm::start(config).await,
        };
        let (swarm, events) = started.context("cannot start a node for the download")?;
        swarm.set_eviction_order(topic::eviction_order()).await;
        swarm.serve_bulk(Arc::new(StoredRuns::new(fabric.store.clone(), None)));
        let (exchange, peering) = Peering::start(fabric.store.clone(), swarm.clone(), events, String::new());
        let (count, peers) = watch::channel(0);
        let (refused, refusals) = mpsc::channel(1);
        tokio::spawn(follow(peering, count, refused));
        let distant = DistantFetcher { swarm: swarm.clone(), exchange: exchange.clone(), key };
        Ok(Self { swarm, exchange, distant, peers, refusals, withdrawal, stop })
    }

    async fn accepted(&mut self) -> Result<(), &'static str> {
        tokio::select! {
            biased;
            Ok(_) = self.peers.wait_for(|count| *count > 0) => Ok(()),
            why = self.refusals.recv() => Err(why.unwrap_or("closed the connection")),
        }
    }

    /// Withdraws this node's membership, also in `heads`, and stops the node.
    pub(crate) async fn leave(mut self, heads: Option<&mut Heads>) {
        if let Some(withdrawal) = self.withdrawal.take() {
            // These fail if the operator's key has just been revoked, which ends the membership too.
            if let Some(heads) = heads {
                let _ = heads.merge(&withdrawal);
            }
            let _ = self.swarm.put_heads(&[withdrawal]).await;
            // Peers disconnect when they get it.
            let _ = timeout(LEAVE_TIMEOUT, self.peers.wait_for(|count| *count == 0)).await;
        }
        self.stop().await;
    }

    async fn stop(self) {
        self.stop.cancel();
        self.swarm.stopped().await;
        self.exchange.shutdown().await;
    }
}

/// Counts the peers and reports refusals until the swarm ends.
async fn follow(mut peering: Peering, count: watch::Sender<usize>, refused: mpsc::Sender<&'static str>) {
    while let Some(event) = peering.next().await {
        let PeeringEvent::Swarm(event) = event else { continue };
        // Only the first refusal is read.
        let refuse = |why| refused.try_send(why).unwrap_or(());
        match event {
            SwarmEvent::PeerUp(..) => count.send_modify(|count| *count += 1),
            SwarmEvent::PeerDown(_) => count.send_modify(|count| *count = count.saturating_sub(1)),
            SwarmEvent::Incompatible { why: Incompatibility::OtherFabric(_), .. } => {
                refuse("belongs to another fabric: use the keys of that fabric, or name another machine");
            }
            SwarmEvent::Incompatible { .. } => refuse("uses another protocol: use its version of bootfabric"),
            SwarmEvent::Admission(AdmissionEvent::Refused { .. }) => refuse(
                "refuses this operator key, which is probably revoked. With the root key, \
                 `bootfabric key replace NAME` creates a new one",
            ),
            _ => {}
        }
    }
}
