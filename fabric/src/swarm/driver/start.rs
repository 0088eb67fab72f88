//! Starts a driver: listens, finds out the ports, and spawns the task.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use libp2p::swarm::SwarmEvent as Libp2pEvent;
use libp2p::{Multiaddr, TransportError};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::task::TaskTracker;

use super::finding::MDNS_SETTLE;
use super::{Discovery, Driver, FRAMES, Links, Replication, Serving, Timers};
use crate::swarm::address::{multiaddr, socket_addr};
use crate::swarm::admission::AdmissionControl;
use crate::swarm::admission::waiting::Applicant;
use crate::swarm::bans::Bans;
use crate::swarm::behaviour::{self, BuildError};
use crate::swarm::bulk::MAX_SERVING_BULK;
use crate::swarm::dial::{MAX_FIRST_PEERS, Source};
use crate::swarm::fair::Permits;
use crate::swarm::handle::{COMMANDS, SwarmHandle, SwarmState};
use crate::swarm::member::{Description, Presence, Revision};
use crate::swarm::members::{Members, refresh_after};
use crate::swarm::membership::Membership;
use crate::swarm::objects::{MAX_FETCHING, MAX_REQUESTS, MAX_SERVING};
use crate::swarm::protocol::{Names, ProtocolRange};
use crate::swarm::records::batch::Signer;
use crate::swarm::records::table::Table;
use crate::swarm::replicate::Replica;
use crate::swarm::shared_heads::SharedHeads;
use crate::swarm::twins::Twins;
use crate::swarm::{EVENTS, StartError, SwarmConfig, SwarmEvent};

/// Timeout for listening, which usually works at once.
const LISTENING: Duration = Duration::from_secs(5);

/// Starts the driver. With a `bulk_port` (where this node serves blobs) only members can connect; without one, any node can.
pub(in crate::swarm) async fn start(
    config: SwarmConfig,
    bulk_port: Option<u16>,
) -> Result<(SwarmHandle, mpsc::Receiver<SwarmEvent>), StartError> {
    let SwarmConfig { key, fabric: tag, heads, listen, first_peers, mdns, mut me, objects, shutdown } =
        config;
    let heads = SharedHeads::new(heads);
    let records = Table::new(Signer { key: key.clone(), tag });
    if first_peers.len() > MAX_FIRST_PEERS {
        return Err(StartError::FirstPeers { given: first_peers.len(), max: MAX_FIRST_PEERS });
    }
    let node = key.node_id();
    let names = Names::new(tag).map_err(|error| BuildError::Setup(error.to_string()))?;
    let applicant = Applicant { name: me.name.clone(), mac: me.mac, swarm_port: me.swarm_port };
    if bulk_port.is_none() {
        heads.set_open();
    }
    let admission = bulk_port.map(|port| AdmissionControl::new(node, applicant, heads.clone(), port));
    let mut swarm = behaviour::build(&key, &names, admission.clone())?;
    let (listening, listeners) = listen_on(&mut swarm, &listen).await?;

    me.node = node;
    me.protocols = ProtocolRange::OURS;
    me.voucher = heads.read(|heads| heads.voucher_of(node));
    if me.swarm_port == 0 {
        me.swarm_port = listening.first().map_or(0, SocketAddr::port);
    }
    if let Some(admission) = &admission {
        admission.listens_on(me.swarm_port);
    }
    let own = Description::sign(&key, tag, me.clone(), Revision(0), Presence::Refutes)?;

    let now = Instant::now();
    // This node tries its first peers before it uses mDNS.
    let mdns_at = mdns.then(|| if first_peers.is_empty() { now } else { now + MDNS_SETTLE });
    let mut members = Membership::new(Members::new(own), now);
    for peer in first_peers {
        members.dial().learn(peer, Source::First, now);
    }
    let tasks = TaskTracker::new();
    let shared = Arc::new(SwarmState {
        node,
        peers: parking_lot::RwLock::default(),
        members: watch::Sender::new([me].into()),
        twin: watch::Sender::new(None),
        listening,
        bans: parking_lot::Mutex::default(),
        objects,
        bulk: std::sync::OnceLock::new(),
        heads: heads.clone(),
        admission: admission.clone(),
        fetching: Semaphore::new(MAX_FETCHING),
        tasks: tasks.clone(),
    });
    let (command_sender, commands) = mpsc::channel(COMMANDS);
    let (to_driver, frames) = mpsc::channel(FRAMES);
    let (events, event_receiver) = mpsc::channel(EVENTS);
    let driver = Driver {
        swarm,
        key,
        tag,
        names,
        shared: shared.clone(),
        admission,
        commands,
        frames,
        to_driver,
        events,
        backlog: VecDeque::new(),
        shutdown,
        links: Links::default(),
        serving: Serving {
            tasks: JoinSet::new(),
            requests: Permits::new(MAX_REQUESTS),
            objects: Permits::new(MAX_SERVING),
            bulk: Permits::new(MAX_SERVING_BULK),
        },
        discovery: Discovery {
            members,
            check: None,
            twins: Twins::default(),
            former_peers: Vec::new(),
            met: Bans::default(),
            listeners: watch::Sender::new(listeners),
            mdns: None,
            mdns_mode: None,
            mdns_wanted: mdns,
            is_beacon: true,
        },
        replication: Replication { heads: Replica::new(heads), records: Replica::sparse(records, node) },
        timers: Timers {
            refresh_at: now + refresh_after(1),
            neighbours_at: None,
            members_at: now,
            mdns_at,
            suspended: super::timers::suspended(),
            forgotten_after_suspend: None,
        },
    };
    tasks.spawn(driver.run());
    tasks.close();
    Ok((SwarmHandle { commands: command_sender, shared }, event_receiver))
}

type Listeners = Vec<(libp2p::core::transport::ListenerId, Multiaddr)>;

/// Listens, and waits until the ports are known.
async fn listen_on(
    swarm: &mut libp2p::Swarm<behaviour::Behaviour>,
    addresses: &[SocketAddr],
) -> Result<(Vec<SocketAddr>, Listeners), StartError> {
    let mut waiting = HashMap::new();
    let mut listening = Vec::new();
    for &address in addresses {
        let id = swarm.listen_on(multiaddr(address)).map_err(|error| StartError::Listen {
            address,
            source: match error {
                TransportError::Other(source) => source,
                TransportError::MultiaddrNotSupported(_) => io::ErrorKind::Unsupported.into(),
            },
        })?;
        if address.port() == 0 {
            waiting.insert(id, address);
        } else {
            listening.push(address);
        }
    }
    let mut listeners = Vec::new();
    let deadline = tokio::time::sleep(LISTENING);
    tokio::pin!(deadline);
    while !waiting.is_empty() {
        let event = tokio::select! {
            event = swarm.select_next_some() => event,
            () = &mut deadline => return Err(StartError::NoAddress),
        };
        if let Libp2pEvent::NewListenAddr { listener_id, address } = event {
            if let (Some(wanted), Some(got)) = (waiting.remove(&listener_id), socket_addr(&address)) {
                listening.push((wanted.ip(), got.port()).into());
            }
            listeners.push((listener_id, address));
        }
    }
    if listening.is_empty() { Err(StartError::NoAddress) } else { Ok((listening, listeners)) }
}
