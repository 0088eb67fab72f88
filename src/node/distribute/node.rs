//! A node without a fabric: swarm, exchange and HTTP service over one store.
//!
//! One task handles the events; it ends with the swarm. [`FileNode::stop`] disconnects from the peers, stops the
//! exchange and gives responses in progress a moment to finish. If a node is dropped without it, its peers notice by
//! timeout.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use fabric::exchange::{ExchangeEvent, ExchangeHandle};
use fabric::heads::Heads;
use fabric::peering::{Peering, PeeringEvent};
use fabric::store::Store;
use fabric::swarm::{FabricTag, MemberInfo, NodeKey, Swarm, SwarmConfig, SwarmEvent, SwarmHandle};
use model::event::{Event, Events};
use model::limits::Rate;
use pxe::bind;
use pxe::files::{BootFiles, FileError, FileRequest, ServedFile};
use pxe::http::{HttpConfig, HttpServer, UploadLimit};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::address::ListenAt;
use crate::transfer::blobs::blob_for_peer;
use crate::transfer::bulk::StoredRuns;
use crate::transfer::events::report;

/// The fabric tag of all shared files. The ticket names the blob and the first peers, and there is no discovery.
const TAG: &[u8] = b"bootfabric share 1";
/// Grace period for responses in progress at shutdown.
/// A request takes a fraction of it on all but the slowest links, and a peer whose request fails asks another node.
const DRAIN: Duration = Duration::from_millis(500);

/// The settings of a node.
#[derive(Debug, Clone)]
pub struct Setup {
    /// The addresses to listen on.
    pub listen: ListenAt,
    /// The address to announce; unspecified if peers are to use the one that they see.
    pub own: Ipv4Addr,
    /// The first peers to dial.
    pub peers: Vec<SocketAddrV4>,
    /// Bandwidth limit for uploads.
    pub upload_limit: Option<Rate>,
    /// The name of this machine's rack; empty if unknown.
    pub rack: String,
}

/// A node that shares files.
pub struct FileNode {
    pub(crate) swarm: SwarmHandle,
    /// The node's chunk exchange.
    pub exchange: ExchangeHandle,
    peers: watch::Receiver<usize>,
    http: HttpServer,
    stop_swarm: CancellationToken,
    stop_http: CancellationToken,
}

impl FileNode {
    /// Starts a node over `store`. It listens when this returns.
    pub async fn start(setup: &Setup, store: Store, events: &Events) -> anyhow::Result<Self> {
        let stop_swarm = CancellationToken::new();
        let stop_http = CancellationToken::new();
        let listener = bind::tcp(setup.listen.http().into())?;
        let upload_limit = setup.upload_limit.map(|rate| Arc::new(UploadLimit::new(rate.bytes_per_second())));
        let config = HttpConfig { upload_limit: upload_limit.clone(), ..HttpConfig::default() };
        let files = Arc::new(Blobs(store.clone()));
        let http = HttpServer::serve(listener, files, config, stop_http.clone())
            .context("cannot start the HTTP service")?;
        let name =
            nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_default();
        let me = MemberInfo {
            http_port: http.local_addr().port(),
            rack: setup.rack.clone(),
            ..MemberInfo::new(name.chars().take(63).collect::<String>(), setup.own)
        };
        let swarm_config = SwarmConfig {
            key: NodeKey::generate(),
            fabric: FabricTag::of(TAG),
            heads: Heads::default(),
            listen: vec![setup.listen.swarm().into()],
            first_peers: setup.peers.iter().copied().map(Into::into).collect(),
            mdns: false,
            me,
            objects: Arc::new(store.clone()),
            shutdown: stop_swarm.clone(),
        };
        let (swarm, swarm_events) = Swarm::start(swarm_config).await?;
        swarm.serve_bulk(Arc::new(StoredRuns::new(store.clone(), upload_limit)));
        let (exchange, peering) = Peering::start(store, swarm.clone(), swarm_events, setup.rack.clone());
        let (count, peers) = watch::channel(0);
        tokio::spawn(run(peering, count, events.clone()));
        Ok(Self { swarm, exchange, peers, http, stop_swarm, stop_http })
    }

    /// Returns the port of the swarm.
    pub fn port(&self) -> u16 {
        self.swarm.listening().first().map_or(0, std::net::SocketAddr::port)
    }

    /// Returns the number of connected peers, as a watch channel.
    pub(crate) fn peers(&self) -> watch::Receiver<usize> {
        self.peers.clone()
    }

    /// Stops the node as the documentation of this module describes.
    pub async fn stop(self) {
        self.stop_swarm.cancel();
        self.swarm.stopped().await;
        self.exchange.shutdown().await;
        self.stop_http.cancel();
        self.http.stopped_within(DRAIN).await;
    }
}

/// Serves `blob/ID` and nothing else.
struct Blobs(Store);

#[async_trait]
impl BootFiles for Blobs {
    async fn open(&self, request: &FileRequest) -> Result<ServedFile, FileError> {
        match request.name.as_str().strip_prefix("blob/") {
            Some(id) => blob_for_peer(&self.0, id, &request.query),
            None => Err(FileError::NotFound),
        }
    }
}

/// Counts the peers and reports events until the swarm ends.
async fn run(mut peering: Peering, count: watch::Sender<usize>, events: Events) {
    while let Some(event) = peering.next().await {
        match &event {
            PeeringEvent::Swarm(SwarmEvent::PeerUp(..)) => count.send_modify(|count| *count += 1),
            PeeringEvent::Swarm(SwarmEvent::PeerDown(_)) => {
                count.send_modify(|count| *count = count.saturating_sub(1));
            }
            PeeringEvent::Exchange(ExchangeEvent::FirstCopyOut { blob }) => {
                events.emit(Event::FirstCopyOut { blob: blob.to_string() });
            }
            _ => {}
        }
        if let Some(event) = report(&event, |_| String::new()) {
            events.emit(event);
        }
    }
}
