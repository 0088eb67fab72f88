//! Runs libp2p's mDNS until it is dropped.
//!
//! The library spawns a task for each interface, and never ends them: they would go on asking and answering. So it gets a
//! thread and a runtime of its own, which end with the [`Mdns`].

use std::future::poll_fn;
use std::io;
use std::time::Duration;

use libp2p::core::transport::ListenerId;
use libp2p::swarm::behaviour::{ExpiredListenAddr, FromSwarm, NewListenAddr};
use libp2p::swarm::{NetworkBehaviour, ToSwarm};
use libp2p::{Multiaddr, PeerId, mdns};
use tokio::sync::{mpsc, watch};

/// Interval of queries without peers; the first answer usually comes within 100 ms.
const EAGER: Duration = Duration::from_secs(5);
/// Interval of queries otherwise, which find the other half of a split fabric.
const CALM: Duration = Duration::from_secs(300);
/// Longest time that a node adds to [`CALM`].
const STAGGER: Duration = Duration::from_secs(60);
/// Lists of findings that may wait for the driver.
const FINDINGS: usize = 4;

/// The addresses at which the swarm listens.
pub(super) type Listeners = Vec<(ListenerId, Multiaddr)>;
/// Nodes that have answered.
pub(super) type Found = Vec<(PeerId, Multiaddr)>;

/// How often mDNS sends queries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Without peers: every few seconds.
    Eager,
    /// With peers: every few minutes.
    Calm,
}

/// A running mDNS.
pub(super) struct Mdns(mpsc::Receiver<Found>);

impl Mdns {
    /// Starts to ask for other nodes, and to answer with the `listeners`.
    pub(super) fn start(
        mode: Mode,
        local: PeerId,
        listeners: watch::Receiver<Listeners>,
    ) -> io::Result<Self> {
        let query_interval = match mode {
            Mode::Eager => EAGER,
            Mode::Calm => CALM + stagger(local),
        };
        let config = mdns::Config { ttl: CALM, query_interval, enable_ipv6: false };
        let (sender, found) = mpsc::channel(FINDINGS);
        std::thread::Builder::new().name("mdns".into()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            if let Err(error) =
                runtime.and_then(|runtime| runtime.block_on(run(config, local, listeners, sender)))
            {
                warn(&error);
            }
        })?;
        Ok(Self(found))
    }
}

/// Waits for the next findings; `None` if no mDNS runs. Cancel safe.
pub(super) async fn next(mdns: Option<&mut Mdns>) -> Option<Found> {
    mdns?.0.recv().await
}

pub(super) fn warn(error: &io::Error) {
    tracing::warn!(%error, "mDNS does not work: only first peers and their peers are found");
}

async fn run(
    config: mdns::Config,
    local: PeerId,
    mut listeners: watch::Receiver<Listeners>,
    found: mpsc::Sender<Found>,
) -> io::Result<()> {
    let mut mdns = mdns::tokio::Behaviour::new(config, local)?;
    let mut announced = Listeners::new();
    listeners.mark_changed();
    loop {
        tokio::select! {
            biased;
            () = found.closed() => return Ok(()),
            Ok(()) = listeners.changed() => {
                for &(listener_id, ref addr) in &announced {
                    mdns.on_swarm_event(FromSwarm::ExpiredListenAddr(ExpiredListenAddr { listener_id, addr }));
                }
                announced.clone_from(&listeners.borrow_and_update());
                for &(listener_id, ref addr) in &announced {
                    mdns.on_swarm_event(FromSwarm::NewListenAddr(NewListenAddr { listener_id, addr }));
                }
            }
            event = poll_fn(|context| mdns.poll(context)) => {
                if let ToSwarm::GenerateEvent(mdns::Event::Discovered(nodes)) = event {
                    let _ = found.send(nodes).await;
                }
            }
        }
    }
}

/// Returns this node's jitter, at most [`STAGGER`]. Each answer restarts the timers of all nodes, so with equal intervals
/// many would ask at once, and all would answer each of them.
fn stagger(local: PeerId) -> Duration {
    let part = local.to_bytes().last_chunk().map_or(0, |bytes| u16::from_be_bytes(*bytes));
    STAGGER * u32::from(part) / u32::from(u16::MAX)
}
